// SPDX-License-Identifier: GPL-2.0-only

//! Directories that were deleted.

use super::file::Held;
use crate::sys::c;
use crate::sys::prelude::*;

impl Held {
    /// Whether this node has deleted it. On NFS, one that has only lost its name may have been renamed by another client.
    pub fn is_deleted_directory(&self) -> bool {
        // SAFETY: The file keeps its inode.
        let (mode, marks) = unsafe { ((*self.raw_inode()).i_mode, (*self.raw_inode()).i_flags) };
        u32::from(mode) & c::S_IFMT == c::S_IFDIR && marks & c::S_DEAD != 0
    }

    /// The caller's working directory, if that is deleted.
    ///
    /// # Errors
    /// `ENFILE`, `ENOMEM`.
    pub fn deleted_cwd() -> Result<Option<Self>> {
        // SAFETY: The caller is a user task, and the reference is ours.
        unsafe {
            let f = c::ssi_cwd_deleted();
            (!f.is_null()).then(|| Self::from_result(f)).transpose()
        }
    }

    /// Makes a deleted directory the caller's working directory.
    ///
    /// # Errors
    /// `ENOTDIR` for another file.
    pub fn enter_deleted(&self) -> Result {
        // SAFETY: The caller is a user task, and the file keeps its path.
        let enter = || unsafe { c::ssi_cwd_enter(self.vfs_path()) };
        self.is_deleted_directory().then(enter).ok_or(ENOTDIR)
    }
}
