// SPDX-License-Identifier: GPL-2.0-only

//! What a client of a file server has written, and the server does not have yet.

use super::file::{Held, RawFile};
use crate::proto::file::flag;

#[allow(
    improper_ctypes,
    reason = "only pointers to them cross, and their layout is bindgen's"
)]
unsafe extern "C" {
    fn ssi_file_write_back(f: *mut RawFile);
    fn ssi_file_has_write_error(f: *mut RawFile) -> bool;
    fn ssi_nfs_is_loaded() -> bool;
    fn ssi_nfs_write_closed() -> bool;
    fn ssi_nfs_append_through(f: *mut RawFile);
}

/// Whether this node may have NFS mounted.
pub fn is_loaded() -> bool {
    // SAFETY: No preconditions.
    unsafe { ssi_nfs_is_loaded() }
}

/// Writes back some files of NFS that nobody has open for writing any more. Returns whether there are more. Waits for as long
/// as their servers do not answer.
pub fn write_closed() -> bool {
    // SAFETY: No preconditions.
    unsafe { ssi_nfs_write_closed() }
}

impl Held {
    /// Whether it is a regular file that is open for writing.
    pub fn is_written(&self) -> bool {
        self.is_regular() && self.flags() & flag::ACCMODE != 0 && self.flags() & flag::PATH == 0
    }

    /// Writes its changes back, and leaves an error for the program to find.
    pub fn write_back(&self) {
        // SAFETY: The file is referenced.
        unsafe { ssi_file_write_back(self.raw()) }
    }

    /// Whether the next fsync(2) will report that an earlier write has failed.
    pub fn has_write_error(&self) -> bool {
        // SAFETY: The file is referenced.
        unsafe { ssi_file_has_write_error(self.raw()) }
    }

    /// If this new file is on NFS, each append asks the server for the end, and goes there at once. Such a file keeps the module
    /// loaded.
    pub fn append_through(&self) {
        if self.is_on_nfs() && self.is_written() {
            // SAFETY: It is a regular file of NFS, with the operations of one.
            unsafe { ssi_nfs_append_through(self.raw()) }
        }
    }
}
