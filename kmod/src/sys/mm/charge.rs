// SPDX-License-Identifier: GPL-2.0-only

//! Memory that the module's own threads allocate for a program, and that counts towards its cgroup.

use crate::sys::c;
use crate::sys::mm::{DataPage, Memory, PAGE};
use crate::sys::prelude::*;
use core::ptr::{self, NonNull};

/// 1 MiB, in pages: room for what others allocate meanwhile.
const PLENTY: usize = (1 << 20) / PAGE;
const UNLIMITED: usize = c::PAGE_COUNTER_MAX;

/// A memory cgroup.
///
/// # Invariants
///
/// The pointer is null, or a reference is owned.
pub struct Payer(pub(in crate::sys) *mut c::mem_cgroup);

// SAFETY: Any task may charge a cgroup and release references to it.
unsafe impl Send for Payer {}
// SAFETY: As above.
unsafe impl Sync for Payer {}

impl Payer {
    /// The one that pays for the memory of the caller.
    pub fn current() -> Self {
        // SAFETY: No requirements.
        Self(unsafe { c::get_mem_cgroup_from_mm(ptr::null_mut()) })
    }

    /// The one that pays for the memory of a process.
    pub fn of(memory: &Memory) -> Self {
        // SAFETY: The memory is referenced.
        Self(unsafe { c::get_mem_cgroup_from_mm(memory.raw()) })
    }

    /// The pages in use and their limit, of it and of each cgroup above it.
    fn counters(&self) -> impl Iterator<Item = (usize, usize)> + '_ {
        let mut next = self.0;
        // SAFETY: The cgroup is referenced, and keeps those above it.
        core::iter::from_fn(move || unsafe {
            let counter = &raw mut (*NonNull::new(next)?.as_ptr()).memory;
            next = c::parent_mem_cgroup(next);
            let max = (&raw const (*counter).max).read_volatile();
            let high = (&raw const (*counter).high).read_volatile();
            Some((c::page_counter_read(counter), max.min(high)))
        })
    }

    /// The lowest limit that it or a cgroup above it has.
    pub fn limit_pages(&self) -> u64 {
        self.counters().map(|c| c.1).fold(UNLIMITED, usize::min) as u64
    }

    /// Whether it and the machine have so much free memory that no page must be reclaimed first.
    pub fn has_room_for(&self, bytes: u64) -> bool {
        let pages = PLENTY.saturating_add(bytes as usize / PAGE);
        let has =
            |(used, limit): (usize, _)| limit == UNLIMITED || used.wrapping_add(pages) < limit;
        machine_has_plenty() && self.counters().all(has)
    }

    /// Runs `f`, and pays in place of the caller.
    pub fn pay_for<T>(&self, f: impl FnOnce() -> T) -> T {
        // SAFETY: The cgroup is referenced until it is replaced again.
        let before = unsafe { c::set_active_memcg(self.0) };
        let result = f();
        // SAFETY: Whoever has set that one still has it.
        unsafe { c::set_active_memcg(before) };
        result
    }

    /// Like [`DataPage::new`]. The page counts even beyond the limit, so this waits for no cgroup. It does not count while the machine
    /// is short of memory.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn page(&self, data: &[u8]) -> Result<DataPage> {
        // With __GFP_HIGH a cgroup may exceed its limit. The reserves of the machine are not meant.
        let flags = c::GFP_NOWAIT | c::__GFP_HIGH | c::__GFP_NOMEMALLOC | c::__GFP_ACCOUNT;
        let charged = || machine_has_plenty().then(|| DataPage::allocate(flags))?;
        DataPage::new(self.pay_for(charged), data)
    }
}

impl Clone for Payer {
    fn clone(&self) -> Self {
        if !self.0.is_null() {
            // SAFETY: The cgroup is referenced.
            unsafe { c::css_get(&raw mut (*self.0).css) };
        }
        Self(self.0)
    }
}

impl Drop for Payer {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        unsafe { c::mem_cgroup_put(self.0) }
    }
}

fn machine_has_plenty() -> bool {
    // SAFETY: No requirements.
    unsafe { c::ssi_has_free_pages(PLENTY) }
}

/// Lets the allocations of `f` swap, even in the thread of a link. If a cgroup is full after all, the kernel would otherwise kill a
/// process.
pub fn with_swapping<T>(f: impl FnOnce() -> T) -> T {
    // SAFETY: Only the caller changes its flags.
    unsafe {
        let flags = &raw mut (*c::get_current()).flags;
        let no_io = *flags & c::PF_MEMALLOC_NOIO;
        *flags &= !no_io;
        let result = f();
        *flags |= no_io;
        result
    }
}
