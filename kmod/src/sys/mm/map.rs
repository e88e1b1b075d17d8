// SPDX-License-Identifier: GPL-2.0-only

//! Builds a memory in the caller.

use super::caller::Caller;
use super::vm_flags::{
    VM_DROPPABLE, VM_LOCKED, VM_LOCKONFAULT, VM_MAYEXEC, VM_MAYSHARE, VM_MAYWRITE, VM_SEQ_READ,
    VM_SHARED, VM_SPECIAL, VM_WRITE,
};
use super::vma::{self, VmArea};
use super::{is_hugetlb, How};
use crate::sys::c;
use crate::sys::fs::file::{length, Held};
use crate::sys::fs::ring::PlainRing;
use crate::sys::prelude::*;
use kernel::error::to_result;

impl Caller {
    /// Like mmap(2).
    pub(in crate::sys) fn mmap(
        &self,
        file: Option<&Held>,
        (at, len): (u64, u64),
        prot: u32,
        flags: u32,
        offset: u64,
    ) -> Result<u64> {
        let file = file.map_or(core::ptr::null_mut(), Held::raw);
        let [at, len, offset] = [at, len, offset].map(|n| n as usize);
        // SAFETY: The caller has memory, and the file is referenced.
        let result = unsafe { c::vm_mmap(file, at, len, prot as usize, flags as usize, offset) };
        Ok(length(result as isize)? as u64)
    }

    /// Maps exactly `[at, at + len)`, where nothing is mapped yet.
    pub fn map(&self, file: Option<&Held>, at: u64, len: u64, how: How, offset: u64) -> Result {
        let is_adjusted = how.view || how.accounted || how.locked || how.never_exec;
        let prot = how.prot & (c::PROT_READ | c::PROT_WRITE | c::PROT_EXEC);
        if let Some(ring) = file.and_then(|file| PlainRing::of(file).ok()) {
            return ring.map(self, (at, len), prot, offset);
        }
        let kind = match (how.droppable, how.shared) {
            (true, _) => c::MAP_DROPPABLE,
            (false, true) => c::MAP_SHARED,
            (false, false) => c::MAP_PRIVATE,
        };
        let flags = kind
            | c::MAP_FIXED_NOREPLACE
            | if file.is_none() { c::MAP_ANONYMOUS } else { 0 }
            | if how.growsdown { c::MAP_GROWSDOWN } else { 0 }
            | if how.noreserve { c::MAP_NORESERVE } else { 0 };
        let map = |prot| self.mmap(file, (at, len), prot, flags, offset);
        // The kernel merges only neighbours with equal flags. No mapping has this one before it gets its advice.
        let mark_neighbour = |is_marked| {
            if how.apart || is_adjusted {
                if let Some(mut area) = self.memory().lock_write().lookup_mut(at.wrapping_sub(1)) {
                    area.switch(VM_SEQ_READ, is_marked);
                }
            }
        };
        mark_neighbour(true);
        let mapped = match how.accounted && !how.shared {
            // Only writable memory begins to count. RLIMIT_DATA or a security module may forbid that.
            true => map(prot | c::PROT_WRITE).or_else(|_| map(prot)),
            false => map(prot),
        };
        mark_neighbour(false);
        match mapped? {
            elsewhere if elsewhere != at => {
                let _ = self.unmap(elsewhere, len);
                Err(EEXIST)
            }
            _ if is_adjusted => self.adjust(file, at, len, how),
            _ => Ok(()),
        }
    }

    /// Gives a new mapping the flags that mmap(2) cannot. The tracer of a deputy may have put another one in its place.
    fn adjust(&self, file: Option<&Held>, at: u64, len: u64, how: How) -> Result {
        let memory = self.memory();
        let mut locked = memory.lock_write();
        let mut area = locked.lookup_mut(at).ok_or(EINVAL)?;
        let is_new =
            area.start() == at && at.checked_add(len) == Some(area.end()) && !area.has_own_pages();
        if !is_new || area.has(VM_SPECIAL) || is_hugetlb(area.flags()) {
            return Err(EINVAL);
        }
        if how.view {
            // SAFETY: The file is referenced.
            let pages = |file: &Held| unsafe { (*file.raw()).f_mapping };
            let wanted = pages(file.ok_or(EINVAL)?);
            if area.has(VM_WRITE | VM_SHARED) || area.with_file(pages) != Some(wanted) {
                return Err(EINVAL);
            }
            area.switch(VM_MAYWRITE, false);
            area.switch(VM_MAYSHARE, true);
        }
        if how.accounted && area.has(VM_WRITE) && !area.has(VM_SHARED) {
            // SAFETY: The mapping is private and writable, has no pages of its own, and is locked for writing.
            unsafe { c::ssi_vma_make_readonly(area.raw()) };
        }
        // SAFETY: The mapping is locked.
        let is_dax = unsafe { c::vma_is_dax(area.raw()) };
        if how.locked && !area.has(VM_LOCKED | VM_DROPPABLE) && !is_dax {
            let flags = VM_LOCKED | if how.on_fault { VM_LOCKONFAULT } else { 0 };
            // SAFETY: The memory is locked for writing, and does not count this mapping yet.
            unsafe { c::ssi_vma_mlock(area.raw(), flags) };
        }
        if how.never_exec {
            area.switch(VM_MAYEXEC, false);
        }
        Ok(())
    }

    /// Unmaps a range.
    pub fn unmap(&self, start: u64, len: u64) -> Result {
        // SAFETY: The caller has memory.
        to_result(unsafe { c::vm_munmap(start as usize, len as usize) })
    }

    /// Unmaps everything except the given range and the kernel's own mappings. New mappings are not locked any more: the kernel
    /// would fill them at once, so that the pages of the process could not be installed.
    pub fn unmap_all(&self, keep: u64, keep_end: u64) -> Result {
        self.set_future_locks(0);
        // SAFETY: The mapping is locked.
        let is_ordinary = |area: &&VmArea| unsafe { c::ssi_special_of(area.raw()) == 0 };
        let (memory, mut at) = (self.memory(), 0);
        let next = |at| {
            let locked = memory.lock_read();
            let mut ranges = locked.areas(at).filter(is_ordinary).map(range);
            ranges.find(|&(start, end)| start < keep || end > keep_end)
        };
        while let Some((start, end)) = next(at) {
            self.unmap(start, (start..end).length())?;
            at = end;
        }
        Ok(())
    }

    /// Start and end of the first mapping that ends after `at`. Unlike [`Memory::vmas`](super::Memory::vmas), this includes park
    /// areas.
    ///
    /// # Errors
    /// `EINTR` when the caller is being killed.
    pub fn mapping_after(&self, at: u64) -> Result<Option<(u64, u64)>> {
        let locked = vma::lock_current().ok_or(EINTR)?;
        let first = locked.areas(at).next();
        Ok(first.map(range))
    }
}

fn range(area: &VmArea) -> (u64, u64) {
    (area.start(), area.end())
}
