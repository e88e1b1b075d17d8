// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Open files: the records that describe them in an image, and the frames that carry operations to the node where a
//! file is open.
//!
//! In an image, the files are a [`Head`], then `files` records of a [`File`] and its path, padded to 8 bytes, then
//! `fds` records of [`Fd`] in ascending order. Duplicates of a descriptor refer to the same file record.
//!
//! ```text
//!   guest's node                         home of the file
//!     FileOp     Op, data        ->
//!                                <-      FileReply   Reply, data
//!     FileCancel Cancel          ->      gives up if it still waits; the reply tells what was done
//!                                <-      FileReply   Reply with req 0: a file is ready (poll)
//! ```
//!
//! The guest's node chooses `req`, which is unique on that node. Each `req` gets one reply, but 0 gets none.

mod append;
mod ioctl;
mod kind;
mod operation;
pub mod request;
mod socket;

use crate::formats::unaligned;
pub use append::{append, NfsHandle};
pub use ioctl::{ioctl, Ioctl};
pub use kind::*;
pub use operation::*;
pub use request::Caller;
pub use socket::*;

use super::wire::Error;
use crate::proto::id::NodeId;
use zerocopy::little_endian::{U16, U32, U64};
use zerocopy::FromBytes;

/// Maximum number of different open files of a process.
pub const MAX_FILES: usize = MAX_FDS;
/// Maximum number of descriptors of a process.
pub const MAX_FDS: usize = 1 << 20;
/// Largest descriptor.
pub const MAX_FD: u32 = MAX_FDS as u32 - 1;
/// Maximum length of a path or name.
pub const MAX_PATH_BYTES: usize = 4095;
/// Maximum number of bytes that one operation reads or writes.
pub const MAX_DATA_BYTES: usize = 64 * 1024;
/// Maximum size of an ioctl's argument.
pub const MAX_IOCTL_BYTES: usize = 64;
/// Maximum number of files that one [`What::Grant`] or [`What::Revoke`] names.
pub const MAX_GRANTED: usize = 4096;
/// Upper limit of request numbers, exclusive.
pub const REQ_END: u64 = 1 << 56;
/// Number of bits in a file ID below the node that assigned it.
const ID_BITS: u32 = 48;

/// The node that assigned the file ID `id`.
pub fn node_of_id(id: u64) -> Option<NodeId> {
    NodeId::new(u16::try_from(id >> ID_BITS).ok()?)
}

/// The `n`th file ID that `node` assigns.
pub fn id_of(node: NodeId, n: u64) -> u64 {
    (u64::from(node.get()) << ID_BITS) | (n & ((1 << ID_BITS) - 1))
}

/// Flags of `open(2)` that a file keeps when it moves.
pub mod flag {
    #![allow(missing_docs)]
    pub const ACCMODE: u32 = 0o3;
    /// `O_WRONLY`.
    pub const WRITE_ONLY: u32 = 0o1;
    pub const READ_WRITE: u32 = 0o2;
    /// There must be no such file yet.
    pub const NEW: u32 = 0o300;
    pub const NOCTTY: u32 = 0o400;
    pub const LARGE: u32 = 0o100_000;
    pub const APPEND: u32 = 0o2000;
    pub const NONBLOCK: u32 = 0o4000;
    pub const DIRECTORY: u32 = 0o200_000;
    pub const NOFOLLOW: u32 = 0o400_000;
    pub const PATH: u32 = 0o10_000_000;
    /// The flags that `fcntl(F_SETFL)` changes on every file.
    pub const SETTABLE: u32 = APPEND | NONBLOCK;
    /// The flags that are kept equal on both nodes: also DIRECT and NOATIME.
    pub const ALL_SETTABLE: u32 = SETTABLE | 0o40_000 | 0o1_000_000;
    /// All flags that may be in a record: the above, DSYNC, DIRECT, LARGEFILE, NOATIME, SYNC.
    pub const CARRIED: u32 = ACCMODE
        | SETTABLE
        | DIRECTORY
        | NOFOLLOW
        | PATH
        | 0o10_000
        | 0o40_000
        | 0o100_000
        | 0o1_000_000
        | 0o4_000_000;
}

/// What can be done with a file: bits of [`File::can`].
pub mod can {
    #![allow(missing_docs)]
    pub const READ: u32 = 1;
    pub const WRITE: u32 = 2;
    pub const SEEK: u32 = 4;
    pub const PREAD: u32 = 8;
    pub const PWRITE: u32 = 16;
    /// It may have locks at its home.
    pub const LOCKED: u32 = 32;
    pub const ALL: u32 = READ | WRITE | SEEK | PREAD | PWRITE | LOCKED;
}

unaligned! {
    /// Start of an image's files.
    pub struct Head {
        /// Number of [`File`] records, at most [`MAX_FILES`].
        pub files: U32,
        /// Number of [`Fd`] records, at most [`MAX_FDS`].
        pub fds: U32,
    }
}
const _: () = assert!(size_of::<Head>() == 8);

unaligned! {
    /// One open file; its path or name follows.
    pub struct File {
        /// ID of the file in the table of `home`; 0 for a file that the target opens again. For a file that it creates, the
        /// number of the [`OwnFile`](crate::image::OwnFile). For a directory that is being read, 1 more than a hash of the names
        /// that come next, or 0.
        pub id: U64,
        /// Position, for a file that the target opens again. For `/dev/tty`: the [`terminal_number`] of what it leads to, or 0.
        pub pos: U64,
        /// Node where the file is open.
        pub home: U16,
        /// A [`FileKind`].
        pub kind: U16,
        /// Bits of [`can`].
        pub can: U16,
        /// Bytes of the path or name that follows.
        pub path_bytes: U16,
        /// Bits of [`flag`].
        pub flags: U32,
        /// Type and permissions.
        pub mode: U32,
        /// Device, for a device file: major number.
        pub rdev_major: U32,
        /// Device, for a device file: minor number.
        pub rdev_minor: U32,
        /// Owner.
        pub uid: U32,
        /// Group.
        pub gid: U32,
    }
}
const _: () = assert!(size_of::<File>() == 48);

/// Names a terminal by its device.
pub fn terminal_number(major: u32, minor: u32) -> u64 {
    (u64::from(major) << 32) | u64::from(minor)
}

impl File {
    /// The kind of the file, if the number is valid.
    pub fn file_kind(&self) -> Option<FileKind> {
        FileKind::from_u16(self.kind.get())
    }

    fn check(&self, path: &[u8]) -> Result<(), Error> {
        let kind = self.file_kind().ok_or(Error::Value)?;
        let sound = NodeId::new(self.home.get()).is_some()
            && u32::from(self.can.get()) & !can::ALL == 0
            && self.flags.get() & !flag::CARRIED == 0
            && self.mode.get() < 1 << 16
            && kind.admits(self.mode.get())
            && self.rdev_major.get() < 1 << 12
            && self.rdev_minor.get() < 1 << 20
            && path.len() <= MAX_PATH_BYTES
            && !path.contains(&0)
            && match kind.way() {
                // Without an ID it was lost with its home.
                Way::Forward => {
                    let id = self.id.get();
                    (id == 0 || node_of_id(id).is_some()) && !path.is_empty()
                }
                Way::Reopen => {
                    let may_have_id = kind == FileKind::Directory && self.pos.get() != 0;
                    (may_have_id || self.id.get() == 0) && path.first() == Some(&b'/')
                }
                Way::Create => (1..1 << 32).contains(&self.id.get()),
            };
        if sound {
            Ok(())
        } else {
            Err(Error::Value)
        }
    }
}

unaligned! {
    /// One descriptor.
    pub struct Fd {
        /// Its number.
        pub fd: U32,
        /// Index of its file among the records: the lower 16 bits.
        pub file: U16,
        /// [`Fd::CLOEXEC`] or 0. The upper byte has the upper bits of the index.
        pub flags: U16,
    }
}
const _: () = assert!(size_of::<Fd>() == 8);

impl Fd {
    /// In [`Fd::flags`]: closed by exec.
    pub const CLOEXEC: u16 = 1;

    /// The descriptor `fd` of the file with this index.
    pub fn new(fd: u32, index: usize, cloexec: bool) -> Self {
        Self {
            fd: U32::new(fd),
            file: U16::new(index as u16),
            flags: U16::new((index >> 16 << 8) as u16 | if cloexec { Self::CLOEXEC } else { 0 }),
        }
    }

    /// The index of its file among the records.
    pub fn index(&self) -> usize {
        usize::from(self.flags.get() >> 8) << 16 | usize::from(self.file.get())
    }
}

/// Bytes of a [`File`] record with a path of `path` bytes.
pub const fn file_bytes(path: usize) -> usize {
    size_of::<File>().saturating_add(path.saturating_add(7) & !7)
}

/// The files of an image, after all records were checked.
#[derive(Clone, Copy, Debug)]
pub struct Files<'a> {
    files: &'a [u8],
    fds: &'a [Fd],
}

impl<'a> Files<'a> {
    /// Checks all records.
    ///
    /// # Errors
    /// [`Error::Length`] unless the bytes are exactly what the head says; [`Error::Value`] for an
    /// invalid value, descriptors out of order, or a descriptor without a file.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Error> {
        let (head, body) = super::wire::split::<Head>(bytes)?;
        let (files, fds) = (head.files.get() as usize, head.fds.get() as usize);
        if files > MAX_FILES || fds > MAX_FDS {
            return Err(Error::Value);
        }
        let mut rest = body;
        for _ in 0..files {
            let (f, path, next) = Self::take(rest)?;
            f.check(path)?;
            rest = next;
        }
        let used = body.len().saturating_sub(rest.len());
        let all = body.get(..used).ok_or(Error::Length)?;
        let fds = match <[Fd]>::ref_from_prefix_with_elems(rest, fds) {
            Ok((v, [])) => v,
            _ => return Err(Error::Length),
        };
        let mut next = 0;
        for d in fds {
            let n = d.fd.get();
            if n < next
                || n > MAX_FD
                || d.index() >= files
                || d.flags.get() & 0xff & !Fd::CLOEXEC != 0
            {
                return Err(Error::Value);
            }
            next = n.saturating_add(1);
        }
        Ok(Self { files: all, fds })
    }

    fn take(bytes: &'a [u8]) -> Result<(&'a File, &'a [u8], &'a [u8]), Error> {
        let (f, rest) = super::wire::split::<File>(bytes)?;
        let n = usize::from(f.path_bytes.get());
        let path = rest.get(..n).ok_or(Error::Length)?;
        let next = rest.get(n.next_multiple_of(8)..).ok_or(Error::Length)?;
        Ok((f, path, next))
    }

    /// The files with their paths, in order.
    pub fn files(&self) -> impl Iterator<Item = (&'a File, &'a [u8])> {
        let mut rest = self.files;
        core::iter::from_fn(move || {
            let (f, path, next) = Self::take(rest).ok()?;
            rest = next;
            Some((f, path))
        })
    }

    /// The descriptors, ascending.
    pub fn fds(&self) -> &'a [Fd] {
        self.fds
    }
}

#[cfg(test)]
mod tests;
