// SPDX-License-Identifier: GPL-2.0-only

//! Open files on NFS that were deleted. The client gives such a file a name that begins with `.nfs`, and removes that name after
//! the last close. If another client that has it open deletes that name, it renames the file again, and so takes it over.

use super::file::Held;
use crate::sys::c;
use crate::sys::prelude::*;
use kernel::error::to_result;

impl Held {
    /// Whether this client removes the file after the last close.
    pub fn is_deleted_on_nfs(&self) -> bool {
        // SAFETY: The file keeps its dentry.
        self.is_on_nfs()
            && unsafe { (*self.vfs_path().dentry).d_flags } & c::DCACHE_NFSFS_RENAMED != 0
    }

    /// Checks whether he who has opened the file may delete it.
    ///
    /// # Errors
    /// `EBUSY` if he may, but it is deleted already; the other errors of unlink(2).
    pub fn may_delete(&self) -> Result {
        // SAFETY: The file is referenced.
        to_result(self.as_opener(|| unsafe { c::ssi_nfs_unlink(self.raw(), true) }))
    }

    /// Deletes it with his rights.
    ///
    /// # Errors
    /// Those of unlink(2).
    pub fn delete(&self) -> Result {
        // SAFETY: The file is referenced.
        to_result(self.as_opener(|| unsafe { c::ssi_nfs_unlink(self.raw(), false) }))
    }
}
