// SPDX-License-Identifier: GPL-2.0-only

//! Private mappings of files, which ask a pager for the pages that their process had changed.

use super::pager::spaces::Space;
use super::pager::{Found, Pager, Parcel};
use crate::sys::mm::fault::{Fault, Outcome};
use crate::sys::mm::hook::{Hook, Hooks};
use crate::sys::mm::vma::{MmapGuard, VmArea};
use crate::sys::prelude::*;
use crate::sys::sync::wait::fatal_signal_pending;
use core::ops::Range;
use kernel::sync::Arc;

pub(super) static HOOKS: Hooks<Pager> = Hooks::NEW;

/// The first mapping of a file in a range for which this pager provides pages.
pub(super) fn hooked<'a>(
    memory: &'a MmapGuard<'_>,
    range: &Range<u64>,
    pager: &Pager,
) -> Option<&'a VmArea> {
    let mut areas = memory
        .areas(range.start)
        .take_while(|area| area.start() < range.end);
    areas.find(|area| HOOKS.has(area, pager))
}

/// Makes the mapping at `addr` an ordinary one, if it is hooked and has all its pages.
pub(super) fn unhook(space: &Space, addr: u64) {
    space.memory.with(|memory| {
        let mut locked = memory.lock_write();
        let area = locked.lookup_mut(addr);
        if let Some(area) = area.filter(|area| space.pager.is_settled(&(area.start()..area.end())))
        {
            HOOKS.detach(area, &space.pager);
        }
    });
}

impl Pager {
    /// Returns a fault at the start of `rest` with the parcel that has its page, if one has. Ends it if the page is not known yet.
    pub(super) fn await_page<'a>(
        &self,
        fault: Fault<'a>,
        rest: Range<u64>,
    ) -> Result<(Fault<'a>, Option<Arc<Parcel>>), Outcome> {
        loop {
            match self.lookup(rest.start) {
                Found::Data(parcel) => return Ok((fault, Some(parcel))),
                Found::Rest => return Ok((fault, None)),
                Found::Absent if fault.may_retry() => {
                    let is_interruptible = fault.is_interruptible();
                    return Err(
                        fault.retry_after(|| self.request(rest.start, rest.end, is_interruptible))
                    );
                }
                // This waits with the lock held. Pages arrive without that lock, but the module's own threads must not wait for
                // each other.
                Found::Absent if !fault.is_of_kernel_thread() && !fatal_signal_pending() => {
                    self.request(rest.start, rest.end, false);
                }
                Found::Absent | Found::Lost => return Err(Outcome::SIGBUS),
            }
        }
    }
}

impl Hook for Pager {
    const IS_SHARED: bool = false;

    fn fault(&self, fault: Fault<'_>) -> Outcome {
        let (addr, end) = (fault.address(), fault.area().end());
        match self.await_page(fault, addr..end) {
            Ok((fault, Some(parcel))) => parcel
                .page(addr)
                .map_or(Outcome::SIGBUS, |page| fault.with_page(page.clone())),
            Ok((fault, None)) => fault.with_file(),
            Err(outcome) => outcome,
        }
    }
}
