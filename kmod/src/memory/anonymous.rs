// SPDX-License-Identifier: GPL-2.0-only

//! Anonymous mappings whose pages are still on another node.
//!
//! The pager knows a page by the address that it had at the move, its [origin](crate::sys::mm::vma::VmArea::origin). Pages go
//! only to mappings that are still there, because mremap(2) waits for those that it concerns.

use super::pager::spaces::{by_memory, Space};
use super::pager::{Copies, Found, Load, Pager, Parcel};
use super::{needs, shared};
use crate::proto::runs::HUGE_BYTES;
use crate::sys::mm::fault::{Fault, Outcome};
use crate::sys::mm::insert::{Inserter, NewPage, Placement};
use crate::sys::mm::missing::{ForkProbes, Missing, Provider};
use crate::sys::mm::vm_flags::VM_GROWSDOWN;
use crate::sys::mm::vma::{MmapGuard, VmArea};
use crate::sys::mm::weak::WeakMemory;
use crate::sys::mm::{is_zero, pages_at, Memory, PAGE};
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::sync::wait::fatal_signal_pending;
use crate::sys::sync::work;
use core::ops::Range;
use kernel::sync::{new_mutex, Arc, Mutex};

/// The pagers, as the kernel's faults and forks reach them.
pub struct Pagers;

impl Provider for Pagers {
    fn fault(fault: Fault<'_>) -> Outcome {
        let Some(space) = by_memory::get(fault.area().memory_key()) else {
            return Outcome::SIGBUS;
        };
        let (pager, area, addr) = (&space.pager, fault.area(), fault.address());
        let (origin, block) = (area.origin(addr), area.origin(addr & !(HUGE_BYTES - 1)));
        let end = area.origin(area.end());
        let known = match origin < pager.floor(area) {
            true => Ok((fault, None)),
            false => pager.await_page(fault, origin..end),
        };
        let (fault, kept) = match known {
            Ok(known) => known,
            Err(outcome) => return outcome,
        };
        let Some(area) = fault.missing() else {
            // The second try locks the whole memory.
            return fault.retry_after(|| ());
        };
        let done = match kept.filter(|_| origin == addr) {
            Some(parcel) => put_for_fault(&space, area, addr, &parcel).map(|()| Outcome::AGAIN),
            None => {
                let may_be_huge = pager.is_settled(&(block..block.saturating_add(HUGE_BYTES)));
                Inserter::new(area).map(|mut i| i.zeros(addr, fault.writes(), may_be_huge))
            }
        };
        done.unwrap_or_else(Outcome::from)
    }

    fn dumps(area: Missing<'_>, addr: u64) {
        let space = by_memory::get(area.memory_key());
        let Some(space) =
            space.filter(|s| area.origin(addr) == addr && addr >= s.pager.floor(&area))
        else {
            return;
        };
        while matches!(space.pager.lookup(addr), Found::Absent) && !fatal_signal_pending() {
            space.pager.ask_all();
            space.pager.request(addr, area.end(), false);
        }
        if let Found::Data(parcel) = space.pager.lookup(addr) {
            let _ = put_for_fault(&space, area, addr, &parcel);
        }
    }

    fn fills_files() -> bool {
        shared::is_any_arriving()
    }

    fn advises(start: u64, bytes: u64, advice: u32) -> Result {
        let range = needs::pages(start, bytes);
        while let Some(need) = needs::of_range(nr::MADVISE, &range, [advice.into(), 0], true) {
            if fatal_signal_pending() {
                return Err(EINTR);
            }
            need.wait();
            // With a signal pending, that does not sleep.
            work::sleep(1);
        }
        Ok(())
    }

    fn serves(memory: u64) -> bool {
        by_memory::peek(memory, |_| ()).is_some()
    }

    fn forks(memory: u64, child: WeakMemory) {
        if let Some(space) = by_memory::get(memory) {
            // Such small allocations fail only for a task that is being killed.
            let _ = space.pager.join(child);
        }
    }
}

/// The mappings that still expect pages of a range, each with its part of it.
fn expecting<'a>(
    pager: &'a Pager,
    memory: &'a MmapGuard<'_>,
    range: &Range<u64>,
) -> impl Iterator<Item = (Missing<'a>, Range<u64>)> {
    let Range { start, end } = *range;
    let unmoved = memory
        .missing(start, end)
        .filter(|area| area.origin(0) == 0);
    let parts = unmoved.map(move |area| (area, start.max(pager.floor(&area))..end.min(area.end())));
    parts.filter(|(_, part)| !part.is_empty())
}

/// Maps a copy of `data`, unless there is a page. Returns the copy.
fn put_small(
    to: &mut Inserter<'_>,
    addr: u64,
    data: &[u8],
    placement: Placement,
    is_shared: bool,
) -> Result<Option<NewPage>> {
    let mut page = to.small_page(addr, placement).ok_or(ENOMEM)?;
    page.write(0, data);
    match to.insert(addr, &mut page, is_shared) {
        true => Ok(Some(page)),
        false if to.area().is_hole(addr) => Err(ENOMEM),
        false => Ok(None),
    }
}

/// Installs a part of a load that no other space needs. A huge page is not copied again.
pub(super) fn give(
    space: &Space,
    memory: &MmapGuard<'_>,
    part: &Range<u64>,
    load: &mut Load<'_>,
) -> Result {
    for (area, part) in expecting(&space.pager, memory, part) {
        let mut to = Inserter::new(area)?;
        if let Some(huge) = load.huge.as_mut().filter(|_| part == load.range) {
            if to.admits_huge(part.start, &space.huge) && to.insert(part.start, huge, false) {
                continue;
            }
        }
        let pages = load.bytes(&part).chunks_exact(PAGE);
        for (addr, data) in part.step_by(PAGE).zip(pages).filter(|p| !is_zero(p.1)) {
            put_small(&mut to, addr, data, load.placement(), false)?;
        }
    }
    Ok(())
}

/// Installs the pages of a part of a parcel that this space still lacks.
pub(super) fn install(
    space: &Space,
    memory: &MmapGuard<'_>,
    part: &Range<u64>,
    parcel: &Parcel,
) -> Result {
    expecting(&space.pager, memory, part)
        .try_for_each(|(area, part)| put(space, area, part, parcel, &mut parcel.copies.lock()))
}

fn put_for_fault(space: &Space, area: Missing<'_>, addr: u64, parcel: &Parcel) -> Result {
    let mut copies = parcel.copies.lock();
    // Once it is given up, another thread may have discarded the page.
    let Some(kept) = space.pager.kept_at(addr) else {
        return Ok(());
    };
    let is_whole =
        parcel.huge().is_some() && kept == parcel.range && area.holds(kept.start, HUGE_BYTES);
    put(
        space,
        area,
        if is_whole { kept } else { pages_at(addr, 1)? },
        parcel,
        &mut copies,
    )
}

fn put(
    space: &Space,
    area: Missing<'_>,
    part: Range<u64>,
    parcel: &Parcel,
    copies: &mut Copies,
) -> Result {
    let mut to = Inserter::new(area)?;
    let is_shared = parcel.is_shared || space.pager.spaces(0).nth(1).is_some();
    let (start, whole) = (part.start, parcel.huge().filter(|_| part == parcel.range));
    if let Some(data) = whole.filter(|_| to.admits_huge(start, &space.huge)) {
        if copies
            .huge
            .as_ref()
            .is_some_and(|copy| to.share(start, copy))
        {
            return Ok(());
        }
        if let Some(mut page) = NewPage::huge(parcel.node) {
            page.write(0, data);
            if !to.insert(start, &mut page, is_shared) {
                // The process may have had it for a moment.
                for (addr, data) in part.step_by(PAGE).zip(page.bytes().chunks_exact(PAGE)) {
                    put_small(&mut to, addr, data, parcel.placement(), false)?;
                }
            } else if is_shared {
                copies.huge = to.freeze(start, page, data);
            }
            return Ok(());
        }
    }
    while is_shared && copies.small.len() < parcel.index(part.end) {
        copies.small.push(None, GFP_KERNEL)?;
    }
    for addr in part.step_by(PAGE).filter(|addr| area.is_hole(*addr)) {
        let copy = copies.small.get_mut(parcel.index(addr));
        if matches!(&copy, Some(Some(copy)) if to.share(addr, copy)) {
            continue;
        }
        let data = parcel.bytes(addr).ok_or(EINVAL)?;
        let page = put_small(&mut to, addr, data, parcel.placement(), is_shared)?;
        if let Some((copy, page)) = copy.zip(page) {
            *copy = to.freeze(addr, page, data);
        }
    }
    Ok(())
}

impl Pager {
    /// The first part of a range in which a stack was at the move.
    pub fn stack_in(&self, range: &Range<u64>) -> Option<Range<u64>> {
        let (stack, ()) = self.spaces.lock().stacks.next(range.start)?;
        Some(stack.start.max(range.start)..stack.end.min(range.end)).filter(|part| !part.is_empty())
    }

    /// The lowest origin of a mapping that may have a page. A stack may have grown to where another mapping was.
    fn floor(&self, area: &VmArea) -> u64 {
        let all = area.origin(area.start())..area.origin(area.end());
        match area.has(VM_GROWSDOWN) {
            true => self.stack_in(&all).map_or(all.end, |part| part.start),
            false => all.start,
        }
    }

    /// Gives each anonymous mapping of the process a reverse map. Without one, a child would share no later page of it, and a core
    /// dump would leave it out.
    pub(super) fn prepare_mappings(&self) {
        let Some(space) = self.spaces(0).next() else {
            return;
        };
        let prepare_next = |from| {
            space.memory.with(|memory| {
                let locked = memory.lock_read();
                let area =
                    (!memory.is_unstable()).then(|| locked.missing(from, u64::MAX).next())??;
                area.prepare().ok().map(|()| area.end())
            })?
        };
        core::iter::successors(Some(0), |from| prepare_next(*from)).for_each(drop);
    }

    /// Whether a child would get its pages too.
    pub fn follows_forks(&self) -> bool {
        self.spaces.lock().probes.is_some()
    }

    /// Sees to that.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn follow_forks(&self) -> Result {
        let probes = ForkProbes::new::<Pagers>()?;
        self.prepare_mappings();
        self.spaces.lock().probes = Some(probes);
        Ok(())
    }
}

/// The processes of one arrival that share pages. The first lends its reverse map to all.
pub struct Relatives(Arc<Mutex<Option<WeakMemory>>>);

impl Relatives {
    /// # Errors
    /// `ENOMEM`.
    pub fn new() -> Result<Self> {
        Arc::pin_init(new_mutex!(None), GFP_KERNEL).map(Self)
    }

    /// Adds a memory that has all its mappings, and has had no fault in those that lack pages.
    ///
    /// # Errors
    /// `ESRCH` when the first has ended; `ENOMEM`.
    pub fn add(&self, memory: &Memory) -> Result {
        let probes = ForkProbes::new::<Pagers>()?;
        let (mut first, new) = (self.0.lock(), WeakMemory::of(memory));
        let Some(first) = first.as_ref().filter(|first| first.key() != new.key()) else {
            *first = Some(new);
            let locked = memory.lock_write();
            let donor = locked.missing(0, u64::MAX).next().ok_or(ESRCH)?;
            return locked.relate_to(donor, &probes);
        };
        let related = first.with(|first| {
            let locked = first.lock_read();
            let donor = locked.missing(0, u64::MAX).next().ok_or(ESRCH)?;
            memory.lock_write().relate_to(donor, &probes)
        });
        related.ok_or(ESRCH)?
    }
}
