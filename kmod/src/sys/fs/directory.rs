// SPDX-License-Identifier: GPL-2.0-only

//! What is left to read of an open directory.

use super::file::Held;
use crate::sys::c;
use crate::sys::prelude::*;
use kernel::error::to_result;

impl Held {
    /// Sets the position in a directory, as a 64-bit program does.
    ///
    /// # Errors
    /// `EINVAL` when it has no such position.
    pub fn seek_name(&self, pos: i64) -> Result {
        // SAFETY: The file is referenced.
        to_result(unsafe { c::ssi_directory_seek(self.raw(), pos) })
    }

    /// A hash of the names that come next in a directory; 0 at its end. Its position stays as it is.
    ///
    /// # Errors
    /// `EOPNOTSUPP` in `/proc`, whose positions hold on all nodes; the errors of reading it.
    pub fn next_names(&self) -> Result<u64> {
        // SAFETY: The file is referenced.
        let r = unsafe { c::ssi_directory_rest(self.raw()) };
        u64::try_from(r).map_err(|_| Error::from_errno(r as c_int))
    }

    /// Reads a directory to its end.
    ///
    /// # Errors
    /// The errors of reading it.
    pub fn skip_names(&self) -> Result {
        // SAFETY: The file is referenced.
        to_result(unsafe { c::ssi_directory_finish(self.raw()) })
    }
}
