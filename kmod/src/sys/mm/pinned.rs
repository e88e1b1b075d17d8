// SPDX-License-Identifier: GPL-2.0-only

//! Memory of a process that any task can read and write, without faults.

use super::{PAGE, PAGE64};
use crate::sys::c;
use crate::sys::prelude::*;

/// Its pages stay when the process unmaps them, or ends. The process can change them at any time, so they are only for data that
/// nothing interprets.
///
/// # Invariants
///
/// `pages` are pinned. Outside of [`Pinned::of_caller`], they are mapped at `start`.
pub struct Pinned {
    pages: KVVec<*mut c::page>,
    start: *mut u8,
}

// SAFETY: Any task may use and release both.
unsafe impl Send for Pinned {}

impl Pinned {
    /// # Errors
    /// `EFAULT` unless the caller has so many writable pages there; `ENOMEM`.
    pub fn of_caller(addr: u64, count: usize) -> Result<Self> {
        let _caller = super::caller::Caller::new()?;
        let mut this = Self {
            pages: KVVec::with_capacity(count, GFP_KERNEL)?,
            start: core::ptr::null_mut(),
        };
        let (list, flags) = (this.pages.as_mut_ptr(), c::FOLL_WRITE | c::FOLL_LONGTERM);
        // SAFETY: The caller has memory. The list has room, and the result is the number of its entries.
        unsafe {
            let pinned = c::pin_user_pages_fast(addr as usize, count.try_into()?, flags, list);
            this.pages
                .inc_len(usize::try_from(pinned).map_err(|_| Error::from_errno(pinned))?);
            if this.pages.len() < count || addr % PAGE64 != 0 {
                return Err(EFAULT);
            }
            this.start = c::vm_map_ram(list, count as u32, c::NUMA_NO_NODE).cast();
        }
        (!this.start.is_null()).then_some(this).ok_or(ENOMEM)
    }

    /// Its contents.
    pub fn bytes(&self) -> &[u8] {
        // SAFETY: By the invariant.
        unsafe { core::slice::from_raw_parts(self.start, self.pages.len().saturating_mul(PAGE)) }
    }

    /// Copies whole pages to the page `first` and those after it, as far as there is room.
    pub fn write(&mut self, first: usize, data: &[u8]) {
        for (k, from) in (first..self.pages.len()).zip(data.chunks_exact(PAGE)) {
            // SAFETY: Both have this page.
            unsafe {
                c::copy_page(
                    self.start.cast::<[u8; PAGE]>().add(k).cast(),
                    from.as_ptr().cast_mut().cast(),
                )
            };
        }
    }
}

impl Drop for Pinned {
    fn drop(&mut self) {
        // SAFETY: By the invariant.
        unsafe {
            if !self.start.is_null() {
                c::vm_unmap_ram(self.start.cast(), self.pages.len() as u32);
            }
            c::unpin_user_pages_dirty_lock(self.pages.as_mut_ptr(), self.pages.len(), true);
        }
    }
}
