// SPDX-License-Identifier: GPL-2.0-only

//! References to inodes, paths and mounts. Dropping one may sleep.

use super::file::Held;
use crate::sys::c;
use crate::sys::prelude::*;
use core::ptr::{from_ref, NonNull};
use kernel::error::from_err_ptr;

/// The mode and the owners of a file, or of System V memory.
#[derive(Clone, Copy)]
#[allow(missing_docs)]
pub struct Permissions {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
}

/// A reference to an inode. Whoever clones it must keep its file system mounted.
#[repr(transparent)]
pub struct InodeRef(pub(in crate::sys) *mut c::inode);

/// A reference to a mount.
pub struct MountRef(*mut c::vfsmount);

/// References to a positive dentry and its mount.
#[repr(transparent)]
pub struct PathRef(pub(in crate::sys) c::path);

macro_rules! counted {
    ($type:ty, |$it:ident| $get:expr, $put:expr) => {
        // SAFETY: Any task may use the object and release references to it.
        unsafe impl Send for $type {}
        // SAFETY: As above.
        unsafe impl Sync for $type {}

        impl Clone for $type {
            fn clone(&self) -> Self {
                let $it = self.0;
                // SAFETY: It is referenced.
                unsafe { $get };
                Self($it)
            }
        }

        impl Drop for $type {
            fn drop(&mut self) {
                let $it = self.0;
                // SAFETY: The reference is ours.
                unsafe { $put }
            }
        }
    };
}
counted!(InodeRef, |it| c::ihold(it), c::iput(it));
counted!(MountRef, |it| c::mntget(it), c::mntput(it));
counted!(PathRef, |it| c::path_get(&it), c::path_put(&it));

impl InodeRef {
    /// # Safety
    /// The inode is referenced while the pointer is borrowed.
    pub(in crate::sys) unsafe fn lent(inode: &*mut c::inode) -> &Self {
        // SAFETY: The type is transparent.
        unsafe { &*from_ref(inode).cast() }
    }

    /// The inode of a file.
    pub fn of(file: &Held) -> &Self {
        // SAFETY: An open file keeps its inode.
        unsafe { Self::lent(&(*file.raw()).f_inode) }
    }

    /// Identifies it for as long as it is referenced.
    pub fn identity(&self) -> u64 {
        self.0 as u64
    }

    /// Its inode number.
    pub fn number(&self) -> u64 {
        // SAFETY: It is referenced.
        unsafe { (*self.0).i_ino }
    }

    /// Whether its link count is not 0.
    pub fn has_name(&self) -> bool {
        // SAFETY: It is referenced.
        unsafe { (&raw const (*self.0).__bindgen_anon_1.i_nlink).read_volatile() != 0 }
    }

    /// Its type, its permissions and its owners.
    pub fn permissions(&self) -> Permissions {
        // SAFETY: It is referenced.
        unsafe {
            Permissions {
                mode: (*self.0).i_mode.into(),
                uid: c::i_uid_read(self.0),
                gid: c::i_gid_read(self.0),
            }
        }
    }

    /// Gives it the owner of another one, without telling its file system.
    pub fn copy_owner(&self, from: &Self) {
        // SAFETY: Both are referenced.
        unsafe { (&raw mut (*self.0).i_uid).write_volatile((*from.0).i_uid) }
    }

    /// Runs `f` under its spinlock.
    pub fn locked<T>(&self, f: impl FnOnce() -> T) -> T {
        // SAFETY: It is referenced.
        unsafe {
            c::spin_lock(&raw mut (*self.0).i_lock);
            let result = f();
            c::spin_unlock(&raw mut (*self.0).i_lock);
            result
        }
    }
}

impl MountRef {
    /// The mount of a file.
    pub fn of(file: &Held) -> Self {
        // SAFETY: The file keeps its mount.
        Self(unsafe { c::mntget(PathRef::of(file).0.mnt) })
    }

    /// Writes the path by which shm_open(3) finds one of its inodes. Returns the length, 0 if there is none.
    pub fn shared_name(&self, inode: &InodeRef, to: &mut [u8]) -> usize {
        let max = to.len() as c_int;
        // SAFETY: Both are referenced, and the buffer has this length.
        unsafe { c::ssi_shared_name_of(self.0, inode.0, to.as_mut_ptr(), max) as usize }
    }

    /// Deletes all names of one of its inodes.
    pub fn unlink(&self, inode: &InodeRef) {
        // SAFETY: Both are referenced.
        unsafe { c::ssi_names_delete(self.0, inode.0) }
    }
}

impl PathRef {
    /// The path of a file.
    pub fn of(file: &Held) -> &Self {
        // SAFETY: An open file keeps its path, and the type is transparent.
        unsafe { &*from_ref(file.vfs_path()).cast() }
    }

    /// Its inode.
    pub fn inode(&self) -> &InodeRef {
        // SAFETY: A referenced dentry keeps its inode.
        unsafe { InodeRef::lent(&(*self.0.dentry).d_inode) }
    }

    /// Opens it with the credentials of `like`, or else of the caller. Checks no permissions.
    pub(in crate::sys) fn open(&self, flags: u32, like: Option<&Held>) -> Result<Held> {
        // SAFETY: The file or the caller keeps the credentials. The reference to the new file is ours.
        unsafe {
            let cred = like.map_or((*c::get_current()).cred, |f| (*f.raw()).f_cred);
            let file = from_err_ptr(c::dentry_open(&self.0, flags as c_int, cred))?;
            Ok(Held::from_raw(NonNull::new_unchecked(file)))
        }
    }
}
