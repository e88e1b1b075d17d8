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
            let (me, mut place) = (c::get_current(), c::path::default());
            c::get_fs_pwd((*me).fs.cast(), &mut place);
            let is_deleted = (*(*place.dentry).d_inode).i_flags & c::S_DEAD != 0;
            let opened = is_deleted
                .then(|| Self::from_result(c::dentry_open(&place, c::O_PATH as c_int, (*me).cred)));
            c::path_put(&place);
            opened.transpose()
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
