// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Locks that move with their files.
//!
//! NFS cannot hand a lock to another client, but its server changes the kind of a lock in one step. So during a move both nodes
//! hold a write lock as read locks, which keep writers out. Readers who ask for the end of its range are kept out, too: each node
//! has a write lock on one of the last two bytes. One of these is free for a moment, so this is done only where nobody locks them
//! singly.

use crate::formats::aligned;

/// Maximum number of locks of the processes that move together.
pub const MAX_LOCKS: usize = 1024;

/// The bytes that each reader of an SQLite database locks with one call.
const SQLITE_READERS: (i64, i64) = (0x4000_0002, 0x4000_01ff);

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
    const UNLOCK: u32 = 2;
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

    /// The requests by which the source makes room for the target.
    pub fn given(&self) -> impl Iterator<Item = LockPart> {
        self.parts(Self::UNLOCK)
    }

    /// The requests by which the target takes that room.
    pub fn taken(&self) -> impl Iterator<Item = LockPart> {
        self.parts(Self::WRITE)
    }

    fn parts(&self, last_but_one: u32) -> impl Iterator<Item = LockPart> {
        let (start, end) = (self.start, self.end);
        let is_locked_as_one = end == i64::MAX && start < end / 2
            || end == SQLITE_READERS.1 && start <= SQLITE_READERS.0;
        let parts = match is_locked_as_one {
            true => [
                Some((Self::READ, start, end - 2)),
                Some((last_but_one, end - 1, end - 1)),
            ],
            false => [Some((Self::READ, start, end)), None],
        };
        parts.into_iter().flatten()
    }
}
const _: () = assert!(size_of::<FileLock>() == 32);
