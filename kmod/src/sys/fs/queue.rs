// SPDX-License-Identifier: GPL-2.0-only

//! POSIX message queues.

use super::file::{length, Held};
use crate::image::QueueState;
use crate::sys::c;
use crate::sys::prelude::*;

/// The type of their file system, which no header has.
pub(super) const MAGIC: u32 = 0x1980_0202;
/// The largest message, and the largest size of all messages with their heads, of a queue that moves. Linux allows less by default.
pub const MAX_MESSAGE_BYTES: u32 = 16 << 10;
const MAX_BYTES: u64 = 1000 << 10;

fn room_of(s: &QueueState) -> u64 {
    u64::from(s.capacity).saturating_mul(u64::from(s.message_bytes).saturating_add(16))
}

impl Held {
    /// The limits of a queue that can move: it is not too large, and notifies nobody.
    pub fn queue_limits(&self) -> Option<QueueState> {
        let mut s = QueueState::default();
        let is_queue = self.magic() == MAGIC && self.is_regular() && !self.has_mode(c::FMODE_PATH);
        let is_quiet = is_queue
            // SAFETY: The file keeps its inode, which is that of a queue.
            && !unsafe {
                c::ssi_mqueue_look(self.raw_inode(), &mut s.capacity, &mut s.message_bytes)
            };
        (is_quiet && s.message_bytes <= MAX_MESSAGE_BYTES && room_of(&s) <= MAX_BYTES).then_some(s)
    }

    /// The messages of such a queue, which stay there.
    ///
    /// # Errors
    /// `EOPNOTSUPP` for another file; `ENOMEM`.
    pub fn queue_messages(&self) -> Result<KVVec<u8>> {
        let room = room_of(&self.queue_limits().ok_or(EOPNOTSUPP)?);
        let mut all = KVVec::of_zeros(room as usize)?;
        // SAFETY: The file is a queue, and the buffer has the length given.
        let n =
            unsafe { c::ssi_mqueue_messages(self.raw_inode(), all.as_mut_ptr(), room as c_int) };
        all.truncate(length(n as isize)?);
        Ok(all)
    }

    /// Deletes the name of a queue.
    pub fn delete_queue(&self) {
        if self.magic() == MAGIC && self.is_regular() {
            // SAFETY: The file keeps its mount and its inode.
            unsafe { c::ssi_names_delete(self.vfs_path().mnt, self.raw_inode()) }
        }
    }
}
