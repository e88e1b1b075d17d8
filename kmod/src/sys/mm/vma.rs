// SPDX-License-Identifier: GPL-2.0-only

//! The mappings of a memory, and its lock.

use super::{Memory, PAGE64};
use crate::sys::c;
use crate::sys::fs::file::length;
use crate::sys::prelude::*;
use crate::sys::sync::turn::Releases;
use crate::sys::sync::wait::Until;
use crate::sys::sync::work::Thread;
use crate::sys::task;
use core::marker::PhantomData;
use core::ptr::{self, NonNull};
use kernel::mm::virt::VmaRef;
use kernel::sync::{Arc, SetOnce};
use kernel::types::Opaque;

/// How long to wait for the locks of other processes' memories, ms. With a file system of their own, users can hold them for any time.
pub const LOCK_MS: u32 = 1_000;

/// A mapping. While it is borrowed, it or its memory is locked.
#[repr(transparent)]
pub struct VmArea(Opaque<c::vm_area_struct>);

impl VmArea {
    /// # Safety
    /// The mapping or its memory is locked while the result lives.
    pub(in crate::sys) unsafe fn from_raw<'a>(raw: *mut c::vm_area_struct) -> &'a Self {
        // SAFETY: The type is transparent, and the lock keeps the mapping.
        unsafe { &*raw.cast() }
    }

    pub(in crate::sys) fn raw(&self) -> *mut c::vm_area_struct {
        self.0.get()
    }

    fn common(&self) -> &VmaRef {
        // SAFETY: It is locked.
        unsafe { VmaRef::from_raw(self.raw()) }
    }

    /// Its first address.
    pub fn start(&self) -> u64 {
        self.common().start() as u64
    }

    /// The first address behind it.
    pub fn end(&self) -> u64 {
        self.common().end() as u64
    }

    /// Its [`vm_flags`](super::vm_flags).
    pub fn flags(&self) -> u64 {
        self.common().flags() as u64
    }

    /// Whether it has one of these flags.
    pub fn has(&self, flags: u64) -> bool {
        self.flags() & flags != 0
    }

    /// The number of its pages from one of its addresses on.
    pub fn pages_from(&self, addr: u64) -> usize {
        (self.end().saturating_sub(addr) / PAGE64) as usize
    }

    /// The page of its file at which it begins.
    pub fn pgoff(&self) -> u64 {
        // SAFETY: It is locked.
        unsafe { (*self.raw()).vm_pgoff as u64 }
    }

    /// Whether it may have anonymous pages.
    pub fn has_own_pages(&self) -> bool {
        // SAFETY: It is locked.
        unsafe { !(*self.raw()).anon_vma.is_null() }
    }

    /// Its operations, which are null for anonymous memory.
    pub fn ops(&self) -> *const c::vm_operations_struct {
        // SAFETY: It is locked.
        unsafe { (&raw const (*self.raw()).vm_ops).read_volatile() }
    }

    pub(in crate::sys) fn raw_file(&self) -> *mut c::file {
        // SAFETY: It is locked.
        unsafe { (*self.raw()).vm_file }
    }

    pub(in crate::sys) fn private(&self) -> *mut c_void {
        // SAFETY: It is locked.
        unsafe { (*self.raw()).vm_private_data }
    }

    pub(in crate::sys) fn mm(&self) -> *mut c::mm_struct {
        self.common().mm().as_raw()
    }
}

/// A mapping whose memory is locked for writing.
pub struct AreaMut<'a>(&'a VmArea);

impl core::ops::Deref for AreaMut<'_> {
    type Target = VmArea;

    fn deref(&self) -> &VmArea {
        self.0
    }
}

impl AreaMut<'_> {
    /// Sets or clears flags. Faults in the mapping wait from now on, until the memory is unlocked.
    pub(super) fn switch(&mut self, flags: u64, is_on: bool) {
        let change = if is_on {
            c::vm_flags_set
        } else {
            c::vm_flags_clear
        };
        // SAFETY: The memory is locked for writing.
        unsafe { change(self.raw(), flags as usize) }
    }
}

/// Holds the lock of a memory.
pub struct MmapGuard<'a, const WRITES: bool = false>(*mut c::mm_struct, PhantomData<&'a Memory>);

/// Returns whether the caller has got the lock in time. The kernel has no wait with a limit for it, so a thread queues in place of the
/// caller, and is stopped at the limit.
///
/// # Safety
/// The memory is referenced.
#[inline(never)]
unsafe fn queue_for(mm: *mut c::mm_struct, writes: bool, limit_ms: u32) -> Result<bool> {
    static ENDED: Releases = Releases::new();
    let outcome = Arc::new(SetOnce::new(), GFP_KERNEL)?;
    let (report, address, owner) = (outcome.clone(), mm as usize, task::current() as usize);
    let thread = Thread::start(c"ssi-mmap-lock", move |_| {
        let (mm, owner) = (address as *mut c::mm_struct, owner as *mut c::task_struct);
        // SAFETY: The owner keeps the memory, and waits for the end of this thread.
        report.populate(unsafe { c::ssi_mmap_lock_for(mm, writes, owner) });
        ENDED.notify();
    })?;
    let _ = ENDED.wait(Until::KillHoldingLock, limit_ms, || {
        outcome.copy().is_some()
    });
    // It may still get the lock until it has ended.
    drop(thread);
    let is_locked = outcome.copy() == Some(true);
    if is_locked {
        // SAFETY: The thread has locked it in this way for the caller.
        unsafe { c::ssi_mmap_lock_received(mm, writes) };
    }
    Ok(is_locked)
}

impl<const WRITES: bool> MmapGuard<'_, WRITES> {
    /// Locks a memory, and deducts the wait from `patience_ms`. That must be 0 while the caller has locked another one: a change of
    /// cpusets may wait for that, and no thread can start meanwhile.
    ///
    /// # Safety
    /// The memory is referenced while the result lives.
    pub(super) unsafe fn within(mm: *mut c::mm_struct, patience_ms: &mut u32) -> Option<Self> {
        // SAFETY: The caller guarantees this.
        let mut is_locked = unsafe { c::ssi_mmap_trylock(mm, WRITES) };
        if !is_locked && *patience_ms != 0 {
            let start_ns = task::now_ns();
            // SAFETY: As above.
            is_locked = unsafe { queue_for(mm, WRITES, *patience_ms) } == Ok(true);
            let waited_ms = task::now_ns().saturating_sub(start_ns).div_ceil(1_000_000);
            *patience_ms = patience_ms.saturating_sub(waited_ms as u32);
        }
        is_locked.then(|| Self(mm, PhantomData))
    }

    /// The mapping at an address.
    pub fn lookup(&self, addr: u64) -> Option<&VmArea> {
        self.areas(addr).next().filter(|area| area.start() <= addr)
    }

    /// The mappings that end behind an address, in ascending order.
    pub fn areas(&self, mut from: u64) -> impl Iterator<Item = &VmArea> {
        core::iter::from_fn(move || {
            // SAFETY: The memory is locked while `self` is borrowed.
            let area = unsafe {
                VmArea::from_raw(NonNull::new(c::find_vma(self.0, from as usize))?.as_ptr())
            };
            from = area.end();
            Some(area)
        })
    }
}

impl MmapGuard<'_, true> {
    /// Like [`Self::lookup`], to change it.
    pub fn lookup_mut(&mut self, addr: u64) -> Option<AreaMut<'_>> {
        self.lookup(addr).map(AreaMut)
    }

    /// Like [`Self::areas`], to change them.
    pub fn areas_mut(&mut self, from: u64) -> impl Iterator<Item = AreaMut<'_>> {
        self.areas(from).map(AreaMut)
    }
}

impl MmapGuard<'_> {
    /// Faults pages in as if they were written, whatever their protection. Returns their number.
    ///
    /// # Errors
    /// Those of the first fault.
    pub fn populate(self, addr: u64, pages: usize) -> Result<usize> {
        let (flags, mut is_locked) = (c::FOLL_WRITE | c::FOLL_FORCE, 1);
        // SAFETY: The memory is locked for reading. If the lock is released, the guard is forgotten.
        let result = unsafe {
            c::get_user_pages_remote(
                self.0,
                addr as usize,
                pages,
                flags,
                ptr::null_mut(),
                &mut is_locked,
            )
        };
        if is_locked == 0 {
            core::mem::forget(self);
        }
        length(result)
    }
}

impl<const WRITES: bool> Drop for MmapGuard<'_, WRITES> {
    fn drop(&mut self) {
        // SAFETY: The caller holds the lock in this way.
        unsafe {
            match WRITES {
                true => c::mmap_write_unlock(self.0),
                false => c::mmap_read_unlock(self.0),
            }
        }
    }
}

impl Memory {
    /// Locks it for reading.
    pub fn lock_read(&self) -> MmapGuard<'_> {
        // SAFETY: It is referenced.
        unsafe { c::mmap_read_lock(self.raw()) };
        MmapGuard(self.raw(), PhantomData)
    }

    /// The same, unless that would have to wait.
    pub fn try_lock_read(&self) -> Option<MmapGuard<'_>> {
        // SAFETY: It is referenced.
        unsafe { c::mmap_read_trylock(self.raw()) }.then(|| MmapGuard(self.raw(), PhantomData))
    }

    /// Locks it for writing.
    pub fn lock_write(&self) -> MmapGuard<'_, true> {
        // SAFETY: It is referenced.
        unsafe { c::mmap_write_lock(self.raw()) };
        MmapGuard(self.raw(), PhantomData)
    }
}

/// Locks the memory of the caller for reading, unless it has none or is killed.
pub fn lock_current() -> Option<MmapGuard<'static>> {
    let mm = current!().mm()?.as_raw();
    // SAFETY: A task keeps its memory while it runs a function of this module, and the guard is not `Send`.
    (unsafe { c::mmap_read_lock_killable(mm) } == 0).then(|| MmapGuard(mm, PhantomData))
}

/// The same, unless that would have to wait.
pub fn try_lock_current() -> Option<MmapGuard<'static>> {
    let mm = current!().mm()?.as_raw();
    // SAFETY: As above.
    unsafe { c::mmap_read_trylock(mm) }.then(|| MmapGuard(mm, PhantomData))
}
