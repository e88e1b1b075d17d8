// SPDX-License-Identifier: GPL-2.0-only

//! Page faults in segments.

use super::opened;
use crate::sys::c;
use crate::sys::mm::segment::{Need, Node};
use crate::sys::mm::PAGE64;
use crate::sys::prelude::*;
use crate::sys::sync::wait::Until;
use core::mem::ManuallyDrop;
use kernel::mm::virt::VmaRef;

pub(super) const OPERATIONS: &c::vm_operations_struct = &c::vm_operations_struct {
    fault: Some(fault),
    map_pages: Some(map_pages),
    page_mkwrite: Some(page_mkwrite),
    // SAFETY: Each operation may be missing.
    ..unsafe { core::mem::zeroed() }
};

/// The mapping of a fault, its open segment, and the page. The file of attached System V memory is the kernel's own.
///
/// # Safety
/// The fault is under way in a segment, and has the lock of its mapping.
unsafe fn place(vmf: *mut c::vm_fault) -> (*mut c::vm_area_struct, *mut c::file, u64) {
    // SAFETY: The caller guarantees this.
    unsafe {
        let (vma, index) = (
            (*vmf).__bindgen_anon_1.vma,
            (*vmf).__bindgen_anon_1.pgoff as u64,
        );
        match c::ssi_is_cluster_memory((*(*vma).vm_file).f_inode) {
            true => (vma, (*vma).vm_file, index),
            false => (vma, (*vma).vm_private_data.cast(), index),
        }
    }
}

/// Waits under the lock of the mapping, but only for as long as a fault may wait for a disk. Most answers come in that time, and
/// the fault need not be repeated. Returns whether it is worth trying again.
///
/// # Safety
/// As for [`place`].
unsafe fn wait_briefly(vmf: *mut c::vm_fault, need: Need) -> bool {
    // SAFETY: The caller guarantees this.
    unsafe {
        let (vma, file, index) = place(vmf);
        // mlock(2) and others keep the lock of the memory from page to page, until a fault releases it.
        c::mmap_lock_is_contended((*vma).vm_mm) == 0
            && opened(file)
                .wait(index, need, Until::KillHoldingLock)
                .is_ok()
    }
}

/// # Safety
/// The kernel calls it for a fault in a segment, under the lock of the mapping.
pub(in crate::sys) unsafe extern "C" fn fault(vmf: *mut c::vm_fault) -> c::vm_fault_t {
    // SAFETY: The lock of the mapping keeps its file. Without the lock, a reference does, and the mapping is not used.
    unsafe {
        let ((vma, file, index), flags) = (place(vmf), (*vmf).flags);
        let (open, has) = (opened(file), |wanted: u32| flags & wanted == wanted);
        // A write to a private mapping only reads the segment.
        let writes = has(c::FAULT_FLAG_WRITE) && VmaRef::from_raw(vma).flags() & c::VM_SHARED != 0;
        let need = if writes { Need::WRITE } else { Need::default() };
        let may_wait = !has(c::FAULT_FLAG_RETRY_NOWAIT);
        if index >= Node::from_raw((*file).f_inode).size().div_ceil(PAGE64) {
            return c::VM_FAULT_SIGBUS;
        }
        let mut page = match has(c::FAULT_FLAG_ALLOW_RETRY) {
            true => open.try_page(index, need),
            false => open.lock_page(index, need),
        };
        if page.as_ref().err() == Some(&EAGAIN) && may_wait && wait_briefly(vmf, need) {
            page = open.try_page(index, need);
        }
        // The kernel gets its reference and its lock.
        match page.map(ManuallyDrop::new) {
            Ok(page) => {
                page.offer();
                if writes {
                    c::folio_set_checked(page.raw());
                }
                (*vmf).page = page.raw().cast();
                return c::VM_FAULT_LOCKED;
            }
            Err(e) if e != EAGAIN => return c::vmf_error(e.to_errno()),
            Err(_) if !may_wait => return c::VM_FAULT_RETRY,
            Err(_) => {}
        }
        // Signals end a fault only in user mode. In a system call, the kernel would repeat it at once.
        let until = match has(c::FAULT_FLAG_INTERRUPTIBLE | c::FAULT_FLAG_USER) {
            true => Until::Signal,
            false => Until::Kill,
        };
        // Without the lock, so that the other threads go on. The repeated fault finds any error again.
        c::get_file(file);
        c::release_fault_lock(vmf);
        let _ = open.wait(index, need, until);
        c::fput(file);
        c::VM_FAULT_RETRY
    }
}

/// The kernel hides the flags of the fault from this, so it cannot release the lock of the memory. Instead of waiting long, it
/// unmaps the page: the next fault waits then.
///
/// # Safety
/// The kernel calls it for a fault in a segment, under the lock of the mapping.
pub(in crate::sys) unsafe extern "C" fn page_mkwrite(vmf: *mut c::vm_fault) -> c::vm_fault_t {
    // SAFETY: The kernel holds the mapping and the page. The folios of segments have one page.
    unsafe {
        let (file, folio) = (place(vmf).1, (*vmf).page.cast::<c::folio>());
        let index = c::ssi_segment_index(folio);
        let lock = || {
            c::folio_lock(folio);
            match c::ssi_segment_is_cut(folio) {
                true => Err(ESTALE),
                false if c::folio_test_checked(folio) => Ok(()),
                false => opened(file).try_write(index),
            }
        };
        let mut right = lock();
        if right == Err(EAGAIN) {
            c::ssi_segment_add_waiters(folio, 1);
            c::folio_unlock(folio);
            wait_briefly(vmf, Need::WRITE);
            right = lock();
            c::ssi_segment_add_waiters(folio, -1);
        }
        if right.is_ok() {
            c::folio_set_owner_2(folio);
            return c::VM_FAULT_LOCKED;
        }
        if !c::ssi_segment_is_cut(folio) {
            c::unmap_mapping_pages((*file).f_mapping, index as usize, 1, false);
        }
        c::folio_unlock(folio);
        c::VM_FAULT_NOPAGE
    }
}

/// Maps the neighbours of a page that is read. The page itself is left to its own fault, which notices streams. Only with this
/// function does the kernel handle faults without the lock of the whole memory.
///
/// # Safety
/// The kernel calls it for a fault in a segment, under the lock of the mapping.
pub(in crate::sys) unsafe extern "C" fn map_pages(
    vmf: *mut c::vm_fault,
    first: usize,
    last: usize,
) -> c::vm_fault_t {
    // SAFETY: Both ranges lie in the one that the kernel has passed.
    unsafe {
        let own = (*vmf).__bindgen_anon_1.pgoff;
        match (first < own)
            .then(|| c::filemap_map_pages(vmf, first, own.saturating_sub(1)))
            .unwrap_or(0)
        {
            0 if own < last => c::filemap_map_pages(vmf, own.saturating_add(1), last),
            result => result,
        }
    }
}
