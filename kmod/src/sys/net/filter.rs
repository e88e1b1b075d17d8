// SPDX-License-Identifier: GPL-2.0-only

//! Classic socket filters.

use super::socket::Sock;
use crate::sys::c;
use crate::sys::fs::file::length;
use crate::sys::prelude::*;
use kernel::error::to_result;

/// The size of an instruction.
pub const INSTRUCTION_BYTES: usize = 8;
/// The size of the longest filter.
pub const MAX_FILTER_BYTES: usize = 4096 * INSTRUCTION_BYTES;

impl Sock {
    /// The size of its filter, or 0. Copies it if there is room.
    ///
    /// # Errors
    /// `EACCES` for a filter of eBPF.
    pub fn filter(&self, to: &mut [u8]) -> Result<usize> {
        // SAFETY: It is open, and the buffer has this length.
        length(unsafe { c::ssi_filter_get(self.sk(), to.as_mut_ptr(), to.len()) } as isize)
    }

    /// Gives a new socket its filter.
    ///
    /// # Errors
    /// `EBADMSG`, `EINVAL` when that is invalid; `ENOMEM`.
    pub fn set_filter(&self, program: &[u8]) -> Result {
        // SAFETY: It is open, and the program has this length.
        to_result(unsafe { c::ssi_filter_set(self.sk(), program.as_ptr(), program.len()) })
    }
}
