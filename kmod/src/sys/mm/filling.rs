// SPDX-License-Identifier: GPL-2.0-only

//! Files in memory whose pages are still on another node; see shim/filling.h.

use crate::sys::c;
use crate::sys::fs::file::{length, Held};
use crate::sys::mm::{appended, Backing, Content, Memory, PAGE};
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use core::ops::Range;
use core::ptr::NonNull;
use kernel::error::{from_err_ptr, to_result};
use kernel::sync::Arc;

/// A file in memory that is being filled. When this is dropped, which may sleep, it is an ordinary file. So it must be whole
/// then, or nobody may use it.
pub struct Filling(pub(in crate::sys) NonNull<c::ssi_filling>);

// SAFETY: Any task may use and free it.
unsafe impl Send for Filling {}
// SAFETY: It has locks of its own.
unsafe impl Sync for Filling {}

/// What happens to the processes that have a file mapped when its pages are lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mappers {
    /// They are killed.
    End,
    /// They have never run, and are given up by somebody else.
    Stay,
}

impl Filling {
    /// Begins to fill a new file, of which these are all open files. `backing` provides up to `pages` pages by their offsets,
    /// which count against the limits of `payer`. From now on, whoever opens the file waits.
    ///
    /// # Errors
    /// `EOPNOTSUPP` for another kind of file; `EBUSY` when somebody else has it open; `ENOSPC`, `ENOMEM`.
    pub fn new(
        files: &[Held],
        pages: u64,
        payer: &Memory,
        backing: Arc<dyn Backing>,
    ) -> Result<Self> {
        let mut raw = KVVec::with_capacity(files.len(), GFP_KERNEL)?;
        for file in files {
            raw.push(file.raw(), GFP_KERNEL)?;
        }
        let count = c_int::try_from(raw.len()).map_err(|_| EINVAL)?;
        let backing = KBox::into_raw(KBox::new(backing, GFP_KERNEL)?).cast();
        // SAFETY: There are as many files, which are referenced, as is the memory. The box goes to the callee.
        let new = unsafe { c::ssi_filling_new(raw.as_ptr(), count, pages, payer.raw(), backing) };
        NonNull::new(from_err_ptr(new)?).map(Self).ok_or(ENOMEM)
    }

    /// From now on, its mappings ask for their pages, and all else waits.
    ///
    /// # Errors
    /// `EBUSY` when somebody else has attached it; `EBADMSG` when it has a private mapping; `ECANCELED`.
    pub fn guard(&self) -> Result {
        // SAFETY: It is referenced.
        to_result(unsafe { c::ssi_filling_guard(self.0.as_ptr()) })
    }

    /// Copies whole pages of which its backing knows nothing yet, until that would have to wait. Returns their number.
    pub fn give(&self, offset: u64, data: &[u8]) -> usize {
        let (offset, count) = (offset & !(PAGE as u64 - 1), (data.len() / PAGE) as c_int);
        // SAFETY: It is referenced, and there are as many pages of data.
        let n =
            unsafe { c::ssi_filling_give(self.0.as_ptr(), offset, data.as_ptr().cast(), count) };
        usize::try_from(n).unwrap_or(0)
    }

    /// Places up to `count` pages that its backing has. Returns their number, or 0 if it has no use for them.
    ///
    /// # Errors
    /// `ENOMEM`, `ENOSPC`.
    pub fn install(&self, offset: u64, count: usize) -> Result<usize> {
        let offset = offset & !(PAGE as u64 - 1);
        // SAFETY: It is referenced.
        length(unsafe { c::ssi_filling_install(self.0.as_ptr(), offset, count as c_int) } as isize)
    }

    /// All pages are there: the file and its mappings become ordinary ones.
    pub fn complete(&self) {
        // SAFETY: It is referenced.
        unsafe { c::ssi_filling_complete(self.0.as_ptr()) }
    }

    /// Unless it is complete, the missing pages will never come. What has waited for them fails with `EIO`.
    pub fn lose(&self, mappers: Mappers) {
        // SAFETY: It is referenced.
        unsafe { c::ssi_filling_lose(self.0.as_ptr(), mappers == Mappers::End) }
    }

    /// Whether it is not complete, and somebody has it open or mapped, or can find it.
    pub fn is_used(&self) -> bool {
        // SAFETY: It is referenced.
        unsafe { c::ssi_filling_is_used(self.0.as_ptr()) }
    }

    /// Whether pages are on their way, and this task has a descriptor of it.
    pub fn is_open_in(&self, t: &TaskRef) -> bool {
        // SAFETY: Both are referenced.
        unsafe { c::ssi_filling_is_open(self.0.as_ptr(), t.as_ptr()) }
    }

    /// Whether pages are on their way, and this task has it mapped at one of these addresses.
    pub fn is_mapped_in(&self, t: &TaskRef, at: &Range<u64>) -> bool {
        // SAFETY: Both are referenced.
        unsafe { c::ssi_filling_is_mapped(self.0.as_ptr(), t.as_ptr(), at.start, at.end) }
    }
}

impl Drop for Filling {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        unsafe { c::ssi_filling_free(self.0.as_ptr()) }
    }
}

impl Held {
    /// The number of pages that it has, if it is a file of which a copy can be a [`Filling`].
    pub fn pages_to_fill(&self) -> Option<u64> {
        let mut pages = 0;
        // SAFETY: The file is referenced.
        unsafe { c::ssi_filling_can(self.raw(), &mut pages) }.then_some(pages)
    }

    /// Reads a page of such a file like [`Memory::read`].
    ///
    /// # Errors
    /// `EAGAIN`: try again. `EFAULT`: the page is lost. `ENOMEM`.
    pub fn read_page(&self, offset: u64, to: &mut KVVec<u8>, nowait: bool) -> Result<Content> {
        to.reserve(PAGE, GFP_KERNEL)?;
        let spare = to.spare_capacity_mut().as_mut_ptr();
        let offset = offset & !(PAGE as u64 - 1);
        // SAFETY: The file is referenced, and there is room for a page. The result is 1 only if one was written there.
        unsafe {
            let result = c::ssi_file_page_read(self.raw(), offset, spare.cast(), nowait);
            appended(to, result, false)
        }
    }

    /// The first page of such a file from `offset` on that is no hole.
    pub fn next_page(&self, mut offset: u64) -> Option<u64> {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_page_next(self.raw(), &mut offset) }.then_some(offset)
    }
}
