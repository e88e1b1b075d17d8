// SPDX-License-Identifier: GPL-2.0-only

//! What is left to read of an open directory. A position in one says nothing about a directory of another node.

use super::file::{length, Held};
use crate::sys::c;
use crate::sys::prelude::*;
use kernel::error::to_result;

/// Number of entries that are compared.
const COMPARED: u32 = 1024;

#[repr(C)]
#[derive(Default)]
struct Reading {
    context: c::dir_context,
    hash: u32,
    entries: u32,
    most: u32,
}

/// # Safety
/// `context` is that of a [`Reading`], and the name has this length.
unsafe extern "C" fn note(
    context: *mut c::dir_context,
    name: *const c_char,
    length: c_int,
    _position: i64,
    _inode: u64,
    _kind: u32,
) -> bool {
    // SAFETY: The caller guarantees this.
    let r = unsafe { &mut *context.cast::<Reading>() };
    if r.entries >= r.most {
        return false;
    }
    // SAFETY: The caller guarantees this.
    r.hash = unsafe { c::jhash(name.cast(), length as u32, r.hash) };
    r.entries = r.entries.saturating_add(1);
    true
}

impl Held {
    /// Reads up to `most` entries. Returns their number in the upper half, and a hash of their names in the lower.
    fn read_names(&self, most: u32) -> Result<u64> {
        let mut r = Reading {
            most,
            ..Reading::default()
        };
        // SAFETY: This only sets fields.
        unsafe { c::ssi_dir_context_init(&mut r.context, Some(note)) };
        loop {
            let before = r.entries;
            // SAFETY: The file is referenced, and the context is the first field.
            to_result(unsafe { c::iterate_dir(self.raw(), (&raw mut r).cast()) })?;
            if r.entries == before || r.entries >= most {
                return Ok((u64::from(r.entries) << 32) | u64::from(r.hash));
            }
        }
    }

    /// Sets the position in a directory.
    ///
    /// # Errors
    /// `EINVAL` when it has no such position.
    pub fn seek_name(&self, pos: i64) -> Result {
        // SAFETY: The file is referenced.
        length(unsafe { c::vfs_llseek(self.raw(), pos, c::SEEK_SET as c_int) } as isize).map(drop)
    }

    /// A hash of the names that come next in a directory; 0 at its end. Its position stays as it is.
    ///
    /// # Errors
    /// `EOPNOTSUPP` in `/proc`, whose positions are PIDs and descriptors, which hold on all nodes; the errors of reading it.
    pub fn next_names(&self) -> Result<u64> {
        if self.is_in_proc() {
            return Err(EOPNOTSUPP);
        }
        // SAFETY: The file is referenced.
        let pos = unsafe { (*self.raw()).f_pos };
        let twin = self.again(c::O_RDONLY | c::O_DIRECTORY | c::O_LARGEFILE)?;
        twin.seek_name(pos)?;
        twin.read_names(COMPARED)
    }

    /// Reads a directory to its end.
    ///
    /// # Errors
    /// The errors of reading it.
    pub fn skip_names(&self) -> Result {
        self.read_names(c_int::MAX as u32).map(drop)
    }
}
