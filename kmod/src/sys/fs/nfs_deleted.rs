// SPDX-License-Identifier: GPL-2.0-only

//! Open files on NFS that were deleted. The client gives such a file a name that begins with `.nfs`, and removes that name after
//! the last close. If another client that has it open deletes that name, it renames the file again, and so takes it over.

use super::file::Held;
use crate::sys::c;
use crate::sys::compat::DCACHE_NFSFS_RENAMED;
use crate::sys::prelude::*;
use kernel::error::{from_err_ptr, to_result};

impl Held {
    /// Whether this client removes the file after the last close.
    pub fn is_deleted_on_nfs(&self) -> bool {
        self.is_on_nfs()
            // SAFETY: The file keeps its dentry.
            && unsafe { (*self.vfs_path().dentry).d_flags } & DCACHE_NFSFS_RENAMED != 0
    }

    fn unlink(&self, only_checks: bool) -> Result {
        // SAFETY: The file keeps its mount and its dentry. The name stays in its directory while that is locked.
        self.as_opener(|| unsafe {
            let (dentry, ids) = (self.vfs_path().dentry, c::file_mnt_idmap(self.raw()));
            to_result(c::mnt_want_write_file(self.raw()))?;
            let above = c::dget_parent(dentry);
            let locked = match above == dentry {
                true => Err(ENOTDIR),
                false => from_err_ptr(c::start_removing_dentry(above, dentry)),
            };
            let done = locked.and_then(|name| {
                let error = match only_checks {
                    true => c::may_delete_dentry(ids, (*above).d_inode, name, false),
                    false => c::vfs_unlink(ids, (*above).d_inode, name, core::ptr::null_mut()),
                };
                c::end_dirop(name);
                to_result(error)
            });
            c::dput(above);
            c::mnt_drop_write_file(self.raw());
            done
        })
    }

    /// Checks whether he who has opened the file may delete it.
    ///
    /// # Errors
    /// `EBUSY` if he may, but it is deleted already; the other errors of unlink(2).
    pub fn may_delete(&self) -> Result {
        self.unlink(true)
    }

    /// Deletes it with his rights.
    ///
    /// # Errors
    /// Those of unlink(2).
    pub fn delete(&self) -> Result {
        self.unlink(false)
    }
}
