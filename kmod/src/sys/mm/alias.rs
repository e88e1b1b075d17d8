// SPDX-License-Identifier: GPL-2.0-only

//! Aliases: files in `/dev/shm` and System V memory of this node that lead to segments. shim/alias.h says more.

use crate::proto::file::MAX_PATH_BYTES;
use crate::sys::c;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use kernel::error::to_result;

impl Held {
    /// Makes an alias of this new file in `/dev/shm`, or of this new, attached System V memory.
    ///
    /// # Errors
    /// `EBUSY`, `EAGAIN` when another process has found it; `EPERM` when the segment has another owner; `ENOSPC` when there are too many aliases; `ENOMEM`.
    pub fn become_alias(&self, segment: &Self) -> Result {
        // SAFETY: Both files are referenced.
        to_result(unsafe { c::ssi_alias_adopt(self.raw(), segment.raw()) })
    }

    /// The ID of the segment whose pages this file has; 0 if there is none.
    pub fn segment(&self) -> u64 {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_segment_of(self.raw()) }
    }
}

/// Whether a segment has an alias on this node.
pub fn exists(segment: u64) -> bool {
    // SAFETY: No requirements.
    unsafe { c::ssi_alias_exists(segment) }
}

/// The path of that alias, if it is a file in `/dev/shm`.
///
/// # Errors
/// `ENOMEM`.
pub fn path(segment: u64) -> Result<Option<KVec<u8>>> {
    let mut path = KVec::of_zeros(MAX_PATH_BYTES)?;
    // SAFETY: There is that much room.
    let n = unsafe { c::ssi_alias_path(segment, path.as_mut_ptr(), path.len() as c_int) };
    path.truncate(n as usize);
    Ok((n != 0).then_some(path))
}

/// Removes the alias of a segment on this node.
pub fn remove(segment: u64) {
    // SAFETY: No requirements.
    unsafe { c::ssi_alias_remove_here(segment, false) };
}

/// The same if the other nodes have removed theirs already. This node must have the segment open.
pub fn remove_if_late(segment: u64) {
    // SAFETY: No requirements.
    unsafe { c::ssi_alias_remove_here(segment, true) };
}

/// How often processes of this node have attached it.
pub fn attachments(segment: u64) -> u64 {
    // SAFETY: No requirements.
    unsafe { c::ssi_alias_attachments(segment) }
}

/// Gives it the permissions and the owners that this node knows of the segment.
pub fn follow(segment: u64) {
    // SAFETY: No requirements.
    unsafe { c::ssi_alias_follow(segment) };
}

/// The user and the group that have created it, if it is System V memory.
pub fn creator(segment: u64) -> Option<[u32; 2]> {
    let mut ids = [0; 2];
    // SAFETY: The pointer is to two numbers.
    unsafe { c::ssi_alias_creator(segment, ids.as_mut_ptr()) }.then_some(ids)
}

/// Sets these. The process that has created the alias counts as its creator only if it is `pid`.
pub fn set_creator(segment: u64, ids: [u32; 2], pid: u32) {
    // SAFETY: The pointer is to two numbers.
    unsafe { c::ssi_alias_set_creator(segment, ids.as_ptr(), pid) };
}
