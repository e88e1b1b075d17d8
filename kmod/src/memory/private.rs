// SPDX-License-Identifier: GPL-2.0-only

//! Private mappings whose pages are still on another node.

use super::pager::{Found, Pager, Place};
use crate::sys::mm::charge::{with_swapping, Payer};
use crate::sys::mm::fault::{Fault, Outcome};
use crate::sys::mm::hook::{Hook, Hooks};
use crate::sys::mm::vma::{MmapGuard, VmArea};
use crate::sys::mm::Memory;
use crate::sys::prelude::*;
use crate::sys::sync::wait::fatal_signal_pending;
use core::ops::Range;
use kernel::sync::Arc;

static HOOKS: Hooks<Pager> = Hooks::NEW;

/// Lets a pager provide the pages of one private mapping.
///
/// # Errors
/// `EINVAL` when there is no such mapping; `ENOMEM`.
pub fn hook(memory: &Memory, start: u64, end: u64, pager: &Arc<Pager>) -> Result {
    let mut locked = memory.lock_write();
    let area = locked.areas_mut(start).next();
    let area = area.filter(|area| (area.start(), area.end()) == (start, end));
    HOOKS.attach(area.ok_or(EINVAL)?, pager.clone())
}

/// Whether this pager provides a page in a range.
pub fn is_hooked(memory: &MmapGuard<'_>, range: &Range<u64>, pager: &Pager) -> bool {
    let areas = memory.areas(range.start);
    areas
        .take_while(|area| area.start() < range.end)
        .any(|area| HOOKS.has(area, pager))
}

impl Hook for Pager {
    const IS_SHARED: bool = false;

    fn fault(&self, fault: Fault<'_>) -> Outcome {
        let (addr, end) = (fault.address(), fault.area().end());
        loop {
            match self.lookup(addr) {
                Found::Data(page) => return fault.with_page(page),
                Found::File => return fault.with_file(),
                Found::Rest if fault.has_file() => return fault.with_file(),
                Found::Rest | Found::Zero => return fault.with_zeros(),
                Found::Absent if fault.may_retry() => {
                    let is_interruptible = fault.is_interruptible();
                    return fault.retry_after(|| self.request(addr, end, is_interruptible));
                }
                // This waits with the lock held. Pages arrive without that lock, but the module's own threads must not wait for
                // each other.
                Found::Absent if !fault.is_of_kernel_thread() && !fatal_signal_pending() => {
                    self.request(addr, end, false);
                }
                Found::Absent | Found::Lost => return Outcome::SIGBUS,
            }
        }
    }

    fn unmapped(&self, area: &VmArea) {
        self.forget(area.start(), area.end());
    }
}

impl Place for Memory {
    fn payer(&self) -> Payer {
        Payer::of(self)
    }

    fn give(&self, addr: u64, data: &[u8], pager: &Pager) -> usize {
        if !self.payer().has_plenty() {
            return 0;
        }
        with_swapping(|| HOOKS.give(&self.try_lock_read()?, pager, addr, data)).unwrap_or(0)
    }

    fn install(&self, addr: u64, count: usize, pager: &Pager) -> Result<usize> {
        let locked = self.lock_read();
        let Some(area) = locked.lookup(addr).filter(|area| HOOKS.has(area, pager)) else {
            return Ok(0);
        };
        let count = count.min(area.pages_from(addr));
        match locked.populate(addr, count)? {
            0 => Err(EAGAIN),
            installed => Ok(installed),
        }
    }

    fn complete(&self, pager: &Pager) {
        for area in self.lock_write().areas_mut(0) {
            HOOKS.detach(area, pager);
        }
    }
}
