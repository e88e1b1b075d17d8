// SPDX-License-Identifier: GPL-2.0-only

//! Inodes and paths. Dropping a reference may sleep.

use super::file::Held;
use crate::sys::c;
use crate::sys::compat;
use crate::sys::prelude::*;
use core::ptr::{from_ref, NonNull};
use kernel::page::PAGE_SHIFT;
use kernel::sync::aref::AlwaysRefCounted;
use kernel::types::Opaque;

/// The mode and the owners of a file, or of System V memory.
#[derive(Clone, Copy)]
#[allow(missing_docs)]
pub struct Permissions {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
}

/// An inode. Whoever takes a reference to it must keep its file system mounted.
#[repr(transparent)]
pub struct VfsInode(Opaque<c::inode>);

// SAFETY: Any task may use an inode and release references to it.
unsafe impl Send for VfsInode {}
// SAFETY: As above.
unsafe impl Sync for VfsInode {}

// SAFETY: An inode stays until its last reference is released.
unsafe impl AlwaysRefCounted for VfsInode {
    fn inc_ref(&self) {
        // SAFETY: It is referenced.
        unsafe { c::ihold(self.raw()) }
    }

    unsafe fn dec_ref(this: NonNull<Self>) {
        // SAFETY: The caller gives up its reference.
        unsafe { c::iput(this.as_ptr().cast()) }
    }
}

/// References to a positive dentry and its mount.
#[repr(transparent)]
pub struct PathRef(pub(in crate::sys) c::path);

// SAFETY: Any task may use a path and release references to it.
unsafe impl Send for PathRef {}
// SAFETY: As above.
unsafe impl Sync for PathRef {}

impl Drop for PathRef {
    fn drop(&mut self) {
        // SAFETY: The references are ours.
        unsafe { c::path_put(&self.0) }
    }
}

impl Clone for PathRef {
    fn clone(&self) -> Self {
        // SAFETY: It is referenced.
        unsafe { c::path_get(&self.0) };
        Self(self.0)
    }
}

impl Held {
    /// Its inode.
    pub fn vfs_inode(&self) -> &VfsInode {
        // SAFETY: An open file keeps its inode.
        unsafe { VfsInode::from_raw((*self.raw()).f_inode) }
    }
}

impl VfsInode {
    /// # Safety
    /// The inode is referenced for `'a`.
    pub(in crate::sys) unsafe fn from_raw<'a>(raw: *mut c::inode) -> &'a Self {
        // SAFETY: The type is transparent.
        unsafe { &*raw.cast() }
    }

    pub(in crate::sys) fn raw(&self) -> *mut c::inode {
        self.0.get()
    }

    pub(in crate::sys) fn mapping(&self) -> *mut c::address_space {
        // SAFETY: It is referenced.
        unsafe { (*self.raw()).i_mapping }
    }

    /// Its size, bytes.
    pub fn size(&self) -> u64 {
        // SAFETY: It is referenced.
        unsafe { c::i_size_read(self.raw()) as u64 }
    }

    /// The first offset from this one on whose page is in the page cache, or swapped out of it.
    pub fn next_page(&self, offset: u64) -> Option<u64> {
        let mut index = offset as usize >> PAGE_SHIFT;
        let last = c::MAX_LFS_FILESIZE as usize >> PAGE_SHIFT;
        // SAFETY: It is referenced. The entry is not used.
        let entry = unsafe {
            let pages = &raw mut (*self.mapping()).i_pages;
            c::xa_find(pages, &mut index, last, c::XA_PRESENT)
        };
        (!entry.is_null()).then(|| offset.max((index as u64) << PAGE_SHIFT))
    }

    /// Whether `f` is true for one of its folios. Each is referenced during its call.
    pub(in crate::sys) fn any_folio(&self, f: impl Fn(*mut c::folio) -> bool) -> bool {
        let (pages, last) = (self.mapping(), usize::MAX - 1);
        let (mut batch, mut next, mut is_found) = (c::folio_batch::default(), 0, false);
        // SAFETY: Zeros are an empty batch. It has references to the first `nr` folios.
        unsafe {
            while !is_found && c::filemap_get_folios(pages, &mut next, last, &mut batch) != 0 {
                is_found = batch.folios.iter().take(batch.nr.into()).copied().any(&f);
                c::folio_batch_release(&mut batch);
                c::_cond_resched();
            }
        }
        is_found
    }

    /// Removes all its pages from all mappings.
    pub fn unmap(&self) {
        // SAFETY: It is referenced.
        unsafe { c::unmap_mapping_range(self.mapping(), 0, 0, 0) }
    }

    /// Identifies it for as long as it is referenced.
    pub fn identity(&self) -> u64 {
        self.raw() as u64
    }

    /// Its inode number.
    pub fn number(&self) -> u64 {
        // SAFETY: It is referenced.
        unsafe { compat::number_of(self.raw()) }
    }

    /// Whether its link count is not 0.
    pub fn has_name(&self) -> bool {
        // SAFETY: It is referenced.
        unsafe { (&raw const (*self.raw()).__bindgen_anon_1.i_nlink).read_volatile() != 0 }
    }

    /// Its type, its permissions and its owners.
    pub fn permissions(&self) -> Permissions {
        // SAFETY: It is referenced.
        unsafe {
            Permissions {
                mode: (*self.raw()).i_mode.into(),
                uid: c::i_uid_read(self.raw()),
                gid: c::i_gid_read(self.raw()),
            }
        }
    }

    /// Gives it the owner of another one, without telling its file system.
    pub fn copy_owner(&self, from: &Self) {
        // SAFETY: Both are referenced.
        unsafe { (&raw mut (*self.raw()).i_uid).write_volatile((*from.raw()).i_uid) }
    }

    /// Runs `f` under its spinlock.
    pub fn locked<T>(&self, f: impl FnOnce() -> T) -> T {
        // SAFETY: It is referenced.
        unsafe {
            c::spin_lock(&raw mut (*self.raw()).i_lock);
            let result = f();
            c::spin_unlock(&raw mut (*self.raw()).i_lock);
            result
        }
    }
}

impl PathRef {
    /// The root of its mount.
    pub fn root(&self) -> Self {
        // SAFETY: The mount is referenced, and keeps its root. The new references go to the result.
        let (mnt, dentry) = unsafe { (c::mntget(self.0.mnt), c::dget((*self.0.mnt).mnt_root)) };
        Self(c::path { mnt, dentry })
    }

    /// Writes the path by which shm_open(3) finds an inode of its mount. Returns the length, 0 if there is none.
    pub fn shared_name(&self, inode: &VfsInode, to: &mut [u8]) -> usize {
        let max = to.len() as c_int;
        // SAFETY: Both are referenced, and the buffer has this length.
        unsafe { c::ssi_shared_name_of(self.0.mnt, inode.raw(), to.as_mut_ptr(), max) as usize }
    }

    /// Deletes all names of an inode of its mount.
    pub fn unlink(&self, inode: &VfsInode) {
        // SAFETY: Both are referenced.
        unsafe { c::ssi_names_delete(self.0.mnt, inode.raw()) }
    }

    /// The path of a file.
    pub fn of(file: &Held) -> &Self {
        // SAFETY: An open file keeps its path, and the type is transparent.
        unsafe { &*from_ref(file.vfs_path()).cast() }
    }

    /// Its inode.
    pub fn inode(&self) -> &VfsInode {
        // SAFETY: A referenced dentry keeps its inode.
        unsafe { VfsInode::from_raw((*self.0.dentry).d_inode) }
    }

    /// Opens it with the credentials of `like`, or else of the caller. Checks no permissions.
    pub(in crate::sys) fn open(&self, flags: u32, like: Option<&Held>) -> Result<Held> {
        // SAFETY: The file or the caller keeps the credentials. The reference to the new file is ours.
        unsafe {
            let cred = like.map_or((*c::get_current()).cred, |f| (*f.raw()).f_cred);
            Held::from_result(c::dentry_open(&self.0, flags as c_int, cred))
        }
    }
}
