// SPDX-License-Identifier: GPL-2.0-only

//! Files that processes only read, and the copies that a target makes of them.

use super::file::{length, Held};
use crate::sys::c;
use crate::sys::mm::Memory;
use crate::sys::prelude::*;
use core::ffi::CStr;
use core::ptr::NonNull;
use kernel::error::to_result;

impl Held {
    /// A file in memory that is marked as a copy. Without `has_name`, `/proc` shows it as deleted.
    ///
    /// # Errors
    /// Those of [`Held::in_memory`].
    pub fn new_copy(path: &[u8], bytes: u64, has_name: bool) -> Result<Self> {
        let file = Self::in_memory(path, bytes)?;
        file.mark_as_copy();
        if has_name {
            // SAFETY: Nobody else has the file yet.
            to_result(unsafe { c::ssi_copy_name(file.raw()) })?;
        }
        Ok(file)
    }

    /// Its POSIX ACL; empty if it has none.
    ///
    /// # Errors
    /// `EAGAIN` when that grows meanwhile; `ENOMEM`.
    pub fn acl(&self) -> Result<KVec<u8>> {
        let get = |to: &mut [u8]| {
            // SAFETY: The file is referenced, and the buffer has this length.
            length(
                unsafe { c::ssi_copy_acl_get(self.raw(), to.as_mut_ptr().cast(), to.len()) }
                    as isize,
            )
        };
        let mut acl = KVec::of_zeros(get(&mut [])?)?;
        let bytes = get(&mut acl)?;
        acl.truncate(bytes);
        (acl.len() == bytes).then_some(acl).ok_or(EAGAIN)
    }

    /// Gives a copy such an ACL.
    ///
    /// # Errors
    /// `EINVAL`, `ENOMEM`.
    pub fn set_acl(&self, acl: &[u8]) -> Result {
        // SAFETY: The file is referenced, and the buffer has this length.
        to_result(unsafe { c::ssi_copy_acl_set(self.raw(), acl.as_ptr().cast(), acl.len()) })
    }

    /// Notes that a new file in memory, or a new socket, replaces one of another node. Writing does not change its times.
    pub fn mark_as_copy(&self) {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_copy_mark(self.raw()) }
    }

    /// Whether its inode has that mark.
    pub fn is_copy(&self) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_is_copy(self.raw()) }
    }

    /// Its length, without a question to a file server.
    pub fn cached_size(&self) -> u64 {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_cached_size(self.raw()) }
    }

    /// Reads what lies behind the end of a file in memory, in its last page. `tail` has that length, and contains zeros.
    ///
    /// # Errors
    /// `ENOMEM`, `EIO`.
    pub fn read_tail(&self, tail: &mut [u8]) -> Result {
        // SAFETY: The file is referenced, and the buffer has this length.
        to_result(unsafe { c::ssi_file_tail(self.raw(), tail.as_mut_ptr(), tail.len(), false) })
    }

    /// Writes there. The file keeps its size.
    ///
    /// # Errors
    /// `ENOMEM`, `ENOSPC`.
    pub fn write_tail(&self, tail: &[u8]) -> Result {
        // SAFETY: As above. The buffer is only read.
        to_result(unsafe {
            c::ssi_file_tail(self.raw(), tail.as_ptr().cast_mut(), tail.len(), true)
        })
    }

    /// Whether anybody on this node has its inode open for writing.
    pub fn has_writer(&self) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_has_writer(self.raw()) }
    }

    /// Whether a program of some user answers for it.
    pub fn is_on_fuse(&self) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_is_on_fuse(self.raw()) }
    }

    /// Whether this is a unix socket of this node that was connected to `path`.
    pub fn has_peer(&self, path: &CStr) -> bool {
        // SAFETY: The file is referenced, and the path ends with a zero.
        unsafe { c::ssi_file_has_peer(self.raw(), path.to_bytes_with_nul().as_ptr()) }
    }
}

impl Memory {
    /// The file of the program.
    pub fn program(&self) -> Option<Held> {
        // SAFETY: The memory is referenced.
        let f = NonNull::new(unsafe { c::ssi_program_file(self.raw()) })?;
        // SAFETY: The reference is ours.
        Some(unsafe { Held::from_raw(f) })
    }
}
