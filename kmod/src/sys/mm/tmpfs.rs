// SPDX-License-Identifier: GPL-2.0-only

//! The files of a tmpfs: their pages, their mappings, and the blocks of their file system.

use super::alias::attachment::memory_of;
use super::hook::Hooks;
use super::vma::VmArea;
use super::{appended, Content, Memory, PAGE, PAGE64};
use crate::sys::c;
use crate::sys::fs::file::Held;
use crate::sys::fs::inode::VfsInode;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use core::marker::PhantomData;
use core::ops::Range;
use core::ptr::{self, NonNull};
use kernel::error::{from_err_ptr, to_result};
use kernel::types::Opaque;

/// The inode of a regular file of a tmpfs. An open file keeps it while it is borrowed.
#[repr(transparent)]
pub struct Tmpfs(VfsInode);

impl core::ops::Deref for Tmpfs {
    type Target = VfsInode;

    fn deref(&self) -> &VfsInode {
        &self.0
    }
}

impl Tmpfs {
    /// # Safety
    /// The file is null, or is referenced while the result lives.
    unsafe fn of<'a>(file: *mut c::file) -> Option<&'a Self> {
        // SAFETY: The file keeps its inode, and the type is transparent.
        unsafe {
            let inode = (*NonNull::new(file)?.as_ptr()).f_inode;
            let is_regular = u32::from((*inode).i_mode) & c::S_IFMT == c::S_IFREG;
            (is_regular && c::shmem_mapping((*inode).i_mapping)).then(|| &*inode.cast())
        }
    }

    /// Whether a task has a descriptor of it.
    pub fn is_open_in(&self, task: &TaskRef) -> bool {
        let mut is_open = false;
        task.for_each_file(|file, _| is_open |= file.raw_inode() == self.raw());
        is_open
    }

    fn get_page(&self, offset: u64, how: c::sgp_type) -> Result<Option<LockedPage>> {
        let mut folio = ptr::null_mut();
        // SAFETY: The inode is kept, and is one of a tmpfs.
        to_result(unsafe {
            c::shmem_get_folio(self.raw(), offset as usize / PAGE, 0, &mut folio, how)
        })?;
        Ok((!folio.is_null()).then(|| LockedPage(folio, offset)))
    }

    /// The page at an offset. A hole gets memory.
    ///
    /// # Errors
    /// `ENOSPC`, `ENOMEM`.
    pub fn page(&self, offset: u64) -> Result<LockedPage> {
        self.get_page(offset, c::SGP_CACHE)?.ok_or(ENOMEM)
    }

    /// Calls `f` for its mappings that have one of these hooks, or for the others, until it returns something.
    pub fn find_mapper<H, T>(
        &self,
        hooks: &Hooks<H>,
        is_hooked: bool,
        f: impl FnMut(Mapper<'_>) -> Option<T>,
    ) -> Option<T> {
        // SAFETY: The inode is referenced.
        unsafe {
            c::i_mmap_lock_read(self.mapping());
            self.find_and_unlock(hooks, is_hooked, f)
        }
    }

    /// The same for those that have one of the hooks, without sleeping.
    ///
    /// # Errors
    /// `EAGAIN` while its mappings change.
    pub fn try_find_mapper<H, T>(
        &self,
        hooks: &Hooks<H>,
        f: impl FnMut(Mapper<'_>) -> Option<T>,
    ) -> Result<Option<T>> {
        // SAFETY: The inode is referenced.
        unsafe {
            let is_locked = c::i_mmap_trylock_read(self.mapping()) != 0;
            is_locked
                .then(|| self.find_and_unlock(hooks, true, f))
                .ok_or(EAGAIN)
        }
    }

    /// # Safety
    /// The caller has locked the tree of its mappings for reading.
    unsafe fn find_and_unlock<H, T>(
        &self,
        hooks: &Hooks<H>,
        is_hooked: bool,
        mut f: impl FnMut(Mapper<'_>) -> Option<T>,
    ) -> Option<T> {
        let mut found = None;
        // SAFETY: The lock keeps the tree and its mappings. The kernel does not export the functions of this tree.
        unsafe {
            let mut node = (*self.mapping()).i_mmap.rb_leftmost;
            while found.is_none() && !node.is_null() {
                let area = kernel::container_of!(node, c::vm_area_struct, shared.rb);
                if ptr::eq((&raw const (*area).vm_ops).read_volatile(), &hooks.0) == is_hooked {
                    found = f(Mapper(area, PhantomData));
                }
                node = c::rb_next(node);
            }
            c::i_mmap_unlock_read(self.mapping());
        }
        found
    }

    /// The blocks of its file system.
    pub fn blocks(&self) -> Blocks<'_> {
        // SAFETY: The inode keeps its file system, which is a tmpfs.
        unsafe {
            let info = (*(*self.raw()).i_sb).s_fs_info.cast::<c::shmem_sb_info>();
            Blocks {
                limit: (&raw const (*info).max_blocks).read_volatile() as i64,
                used: &*(&raw mut (*info).used_blocks).cast(),
            }
        }
    }
}

/// The blocks of a tmpfs, of one page each.
pub struct Blocks<'a> {
    /// How many it may use. If this is 0, it has no limit and does not count them.
    pub limit: i64,
    used: &'a Opaque<c::percpu_counter>,
}

impl Blocks<'_> {
    /// How many are used.
    pub fn used(&self) -> i64 {
        // SAFETY: The counter is borrowed, and has its own lock.
        unsafe { c::percpu_counter_sum(self.used.get()) }
    }

    /// Counts more as used, or fewer.
    pub fn add(&self, blocks: i64) {
        // SAFETY: As above.
        unsafe { c::percpu_counter_add(self.used.get(), blocks) }
    }
}

/// A mapping that was found by its file. The lock of the file's mappings keeps it, its addresses, and the struct of its memory.
pub struct Mapper<'a>(*mut c::vm_area_struct, PhantomData<&'a Tmpfs>);

impl Mapper<'_> {
    /// Its memory, if that is one of a living process.
    pub fn memory(&self) -> Option<Memory> {
        // SAFETY: The struct is kept. The new reference goes to the result.
        unsafe {
            let mm = (*self.0).vm_mm;
            let lives = c::ssi_mm_unstable(mm) == 0 && c::mmget_not_zero(mm);
            NonNull::new(mm).filter(|_| lives).map(Memory)
        }
    }

    /// Whether it belongs to this task, and has one of these addresses.
    pub fn is_in(&self, task: &TaskRef, at: &Range<u64>) -> bool {
        // SAFETY: Both are kept.
        unsafe { c::ssi_vma_is_in(self.0, task.as_ptr(), at.start, at.end) }
    }

    /// Kills its process.
    pub fn kill(&self) {
        // SAFETY: The struct of the memory is kept.
        unsafe { super::weak::WeakMemory::of_raw((*self.0).vm_mm) }.kill();
    }
}

/// A page of a file: the folio, which is locked and referenced, and an offset in the file that lies in it.
pub struct LockedPage(*mut c::folio, u64);

impl LockedPage {
    fn address(&self) -> *mut u8 {
        // SAFETY: The folio has this page.
        unsafe { c::lowmem_page_address(c::folio_file_page(self.0, self.1 as usize / PAGE)).cast() }
    }

    /// Overwrites it.
    pub fn write(&self, data: &[u8]) {
        // SAFETY: The folio is locked, and no Rust reference points into it.
        unsafe {
            ptr::copy_nonoverlapping(data.as_ptr(), self.address(), data.len().min(PAGE));
            c::folio_mark_dirty(self.0);
        }
    }
}

impl Drop for LockedPage {
    fn drop(&mut self) {
        // SAFETY: The lock and the reference are ours.
        unsafe {
            c::folio_unlock(self.0);
            c::folio_put(self.0);
        }
    }
}

impl VmArea {
    /// The inode of its file, if that is one of a tmpfs.
    pub fn tmpfs(&self) -> Option<&Tmpfs> {
        // SAFETY: The mapping keeps its file.
        unsafe { Tmpfs::of(self.raw_file()) }
    }
}

impl Held {
    /// Its inode, if that is one of a tmpfs.
    pub fn tmpfs(&self) -> Option<&Tmpfs> {
        // SAFETY: The file is referenced.
        unsafe { Tmpfs::of(self.raw()) }
    }

    /// The file that has the pages, if this one is an attachment of System V shared memory.
    pub fn behind_attachment(&self) -> Option<Self> {
        // SAFETY: An attachment keeps the other file.
        memory_of(self).map(|file| Self::clone(&*unsafe { Self::lent(file) }))
    }

    /// The number of its pages, if those of a copy can arrive while that is in use. Drivers take the pages of a file that has seals
    /// without asking, and one that can get seals may have them in a moment.
    pub fn pages_to_fill(&self) -> Option<u64> {
        // SAFETY: The inode is kept, and is one of a tmpfs.
        unsafe {
            let info = c::SHMEM_I(self.tmpfs()?.raw());
            let pages = (&raw const (*info).alloced).read_volatile() as u64;
            ((*info).seals & !c::F_SEAL_EXEC == c::F_SEAL_SEAL).then_some(pages)
        }
    }

    /// Reads a page of such a file like [`Memory::read`].
    ///
    /// # Errors
    /// `EAGAIN`: try again. `EFAULT`: the page is lost. `ENOMEM`.
    pub fn read_page(&self, offset: u64, to: &mut KVVec<u8>, nowait: bool) -> Result<Content> {
        to.reserve(PAGE, GFP_KERNEL)?;
        let inode = self.tmpfs().ok_or(EFAULT)?;
        let page = if offset & !(PAGE64 - 1) >= inode.size() {
            None
        } else if nowait {
            let (index, flags) = (offset as usize / PAGE, c::FGP_LOCK | c::FGP_NOWAIT);
            // SAFETY: The inode is kept.
            let folio = unsafe { c::__filemap_get_folio(inode.mapping(), index, flags, 0) };
            Some(LockedPage(from_err_ptr(folio).map_err(|_| EAGAIN)?, offset))
        } else {
            let page = inode.get_page(offset, c::SGP_READ);
            page.map_err(|e| if e == ENOMEM { e } else { EFAULT })?
        };
        // SAFETY: The folio is locked, and `to` has room for a page.
        unsafe {
            match page {
                Some(page) if c::folio_contain_hwpoisoned_page(page.0) => Err(EFAULT),
                // A folio that fallocate(2) has added is not cleared yet.
                Some(page) if c::folio_test_uptodate(page.0) => {
                    let spare = to.spare_capacity_mut().as_mut_ptr();
                    ptr::copy_nonoverlapping(page.address(), spare.cast(), PAGE);
                    appended(to, 1, false)
                }
                _ => Ok(Content::Zero),
            }
        }
    }
}
