// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Locks that move with their files.
//!
//! NFS cannot hand a lock to another client, but its server changes the kind of a lock in one step. So during a move both nodes
//! hold a write lock as read locks, which keep writers out. One of them always has a write lock on one of its last two bytes,
//! which keeps out the readers who ask for both:
//!
//! 1. The source keeps the last byte, and shares the others with the target.
//! 2. After the commit it unlocks these, and the target takes the last but one.
//! 3. The source sees that, and shares the last byte.
//! 4. It sees that the target has its share, and unlocks. The target takes all.

use crate::formats::aligned;

/// Maximum number of locks of the processes that move together.
pub const MAX_LOCKS: usize = 1024;

aligned! {
    /// Body of [`super::Kind::Lock`].
    #[derive(Default)]
    pub struct FileLock {
        /// Its first byte.
        pub start: i64,
        /// Its last byte.
        pub end: i64,
        /// The number of the open file through which it was set.
        pub number: u32,
        /// The process that has set it.
        pub pid: u32,
        /// [`Self::OF_PROCESS`], [`Self::OF_OPEN_FILE`] or [`Self::OF_WHOLE_FILE`].
        pub owner: u32,
        /// 1 for a write lock.
        pub is_exclusive: u16,
        /// 1 if an NFS server keeps it.
        pub is_remote: u16,
    }
}

/// A kind of lock, with its first and its last byte.
pub type LockPart = (u32, i64, i64);

impl FileLock {
    /// `F_RDLCK`.
    pub const READ: u32 = 0;
    /// `F_WRLCK`.
    pub const WRITE: u32 = 1;
    /// In [`Self::owner`], as for a forwarded lock: a POSIX lock.
    pub const OF_PROCESS: u32 = 0;
    /// An OFD lock.
    pub const OF_OPEN_FILE: u32 = 1;
    /// A lock of flock(2).
    pub const OF_WHOLE_FILE: u32 = 2;

    /// Whether a program can have such a lock.
    pub fn is_valid(&self) -> bool {
        let has_range = match self.owner {
            Self::OF_PROCESS | Self::OF_OPEN_FILE => 0 <= self.start && self.start <= self.end,
            Self::OF_WHOLE_FILE => (self.start, self.end) == (0, i64::MAX),
            _ => false,
        };
        has_range && self.is_exclusive <= 1 && self.is_remote <= 1
    }

    /// The lock as the program has it.
    pub fn whole(&self) -> LockPart {
        (self.is_exclusive.into(), self.start, self.end)
    }

    /// Whether the two nodes cannot both have all of it.
    pub fn is_divided(&self) -> bool {
        self.is_exclusive != 0 && self.is_remote != 0
    }

    /// Whether one of the nodes always has a write lock on a byte of it.
    pub fn is_guarded(&self) -> bool {
        self.is_divided() && self.start < self.end
    }

    /// What both nodes have of a divided lock until the commit.
    pub fn shared(&self) -> LockPart {
        (
            Self::READ,
            self.start,
            self.start.max(self.end.saturating_sub(1)),
        )
    }

    /// A lock of this kind on its last byte.
    pub fn last(&self, kind: u32) -> LockPart {
        (kind, self.end, self.end)
    }

    /// The same for the byte before.
    pub fn last_but_one(&self, kind: u32) -> LockPart {
        let byte = self.end.saturating_sub(1);
        (kind, byte, byte)
    }
}
const _: () = assert!(size_of::<FileLock>() == 32);
