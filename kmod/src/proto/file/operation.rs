// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Operations on files that are open on another node, and the replies.

use super::{ioctl, MAX_DATA_BYTES, MAX_GRANTED, MAX_SOCKET_BYTES, REQ_END};
use crate::formats::{numbered, unaligned};
use crate::proto::id::NodeId;
use crate::proto::wire::{split, Error};
use core::ffi::CStr;
use zerocopy::little_endian::{I64, U16, U32, U64};
use zerocopy::FromBytes;

numbered! {
    /// An operation on a file.
    pub enum What: u16 {
        /// Read `len` bytes at `offset`. Reply: the data.
        Read = 1,
        /// Write the data at `offset`. Reply: how many bytes.
        Write = 2,
        /// Test for the events `arg`. Reply: those that are ready. With [`Op::NOTIFY`], another reply with `req` 0
        /// follows as soon as one of them becomes ready.
        Poll = 3,
        /// `ioctl` number `arg`. The data is what its pointer argument points to; a plain argument is in `offset`.
        /// Reply: the bytes to write to the pointer.
        Ioctl = 4,
        /// `lseek` to `offset` from `arg`. Reply: the new position.
        Seek = 5,
        /// Get what `stat` returns. Reply: [`Attr`].
        Getattr = 6,
        /// `fsync` from `offset` to `arg`; with [`Op::DATASYNC`], `fdatasync`.
        Fsync = 7,
        /// Change attributes: [`SetAttr`].
        Setattr = 8,
        /// `fallocate` of `arg` bytes at `offset`, with the mode in `len`.
        Fallocate = 9,
        /// The sender has closed the file. No reply.
        Close = 10,
        /// Make files available on node `arg` too; the data is their IDs. Reply: a new ID for each.
        Grant = 11,
        /// The IDs from [`What::Grant`] will not be used. No reply.
        Revoke = 12,
        /// `fcntl` or `flock`: the data is a [`Lock`]. Reply for `F_GETLK`: a [`Lock`].
        Lock = 13,
        /// The process has closed a descriptor of the file, its last one if `arg` is 1. That ends its locks. Only for nodes
        /// whose families move. `len` is 1 if only other processes still have one.
        Unlock = 14,
        /// A call on a socket: the data begins with a [`SocketCall`](super::SocketCall). With [`Op::PERSONAL`] in `arg`, the
        /// deputy of the caller carries it out. If `pid` is that of an ancestor, `len` may have the caller's own.
        Socket = 15,
        /// Create a socket on the home of the process, without a file: its family is in `len`, type and protocol are in `arg`. The
        /// user, the group and the capabilities of the caller are in `flags`, `changed` and `offset`.
        /// Reply: its ID.
        NewSocket = 16,
        /// `inotify_add_watch` with the mask `arg`; the data is the path. Without a path: `inotify_rm_watch` of `arg`. The user and
        /// the capabilities of the caller are in `len` and `offset`. Reply: the number of the watch.
        Watch = 17,
        /// Open the file once more, with the flags in `arg`, for the user in `len`. Reply: its ID.
        Open = 18,
        /// `fcntl` with the command `arg` for a lease, whose type is in `len`. The signal about it and the descriptor of the caller are
        /// in the upper and the lower half of `offset`. Reply: its result.
        Lease = 24,
        /// Have the file system do what it does at `close`, and leave the file open: NFS writes the data to its server.
        Flush = 25,
        /// `fcntl` with the command `arg` for the capacity of a pipe, whose new value is in `len`. The capabilities of the caller that
        /// matter are in `offset`. Reply: the capacity.
        PipeSize = 26,
        /// [`What::Poll`] with [`Op::NOTIFY`] for all files whose IDs are the data. Reply: the events of each, in four bytes.
        Survey = 27,
        /// Get or change the [`Property`] `arg`, with the flags in `offset`. Reply: its size, and its value if `len` is not 0.
        Property = 28,
        /// `fcntl` with the command `arg`. For `F_SETSIG`, the signal is in `len`. For `F_SETOWN`, the owner is in `len`, and the user
        /// of the caller and the type of the owner are in the upper bits and the lowest byte of `offset`. Reply: [`Ownership`].
        Owner = 29,
        /// Like [`What::Close`], with a reply when it is done.
        Release = 30,
        /// `sendfile` of `len` bytes to `offset`. The data is the ID of the input, and `arg` the offset there. Reply: how many bytes.
        Copy = 31,
        /// Change the times and the mode as a write does before it fails.
        Touch = 32,
        /// Append to a file on NFS for the user `arg`, without an ID. The data is a [`NfsHandle`](super::NfsHandle), `len` bytes with
        /// the mount point, and what to append. Reply: how many bytes, and the offset after them; 0 if the sender has to do it.
        Append = 33,
    }
}

numbered! {
    /// What [`What::Property`] does. Extended attributes are those whose names begin with `user.`.
    pub enum Property: u32 {
        /// Get the `struct statfs`.
        FileSystem = 0,
        /// Get the flags of `FS_IOC_GETFLAGS`.
        Flags = 1,
        /// List the extended attributes.
        List = 2,
        /// Get one. The data is its name, and a zero.
        Get = 3,
        /// Set one to the value that follows such a name.
        Set = 4,
        /// Remove one.
        Remove = 5,
        /// Get the seals, in place of a size.
        Seals = 6,
        /// Get the first bytes of a pipe, and leave them there. Fails with `EAGAIN` if a read would wait.
        Content = 7,
        /// Get the room in a pipe, in place of a size. Fails with `EAGAIN` if it is full, and with `EPIPE` without readers.
        Room = 8,
        /// Like [`Property::Content`], but the bytes leave the pipe. The rest of a packet stays.
        Take = 9,
        /// Get the result of `FIOQSIZE`, in place of a size. Unlike stat(2), it leaves out blocks whose allocation is delayed.
        Allocated = 10,
    }
}

/// Maximum size of the name of an extended attribute, with its zero.
const MAX_XATTR_NAME_BYTES: usize = 256;

/// Parses a [`What::Property`]. Returns what it does, the name with its zero, and the value.
///
/// # Errors
/// [`Error::Length`] when one of them is too long; [`Error::Value`] for an invalid value.
pub fn property<'a>(o: &Op, data: &'a [u8]) -> Result<(Property, &'a [u8], &'a [u8]), Error> {
    let which = u32::try_from(o.arg.get()).ok().and_then(Property::from_u32);
    let which = which.ok_or(Error::Value)?;
    let name_bytes = match which {
        Property::FileSystem | Property::Flags | Property::List | Property::Seals => 0,
        Property::Content | Property::Room | Property::Take | Property::Allocated => 0,
        // The others need rights that the home cannot check for the caller.
        _ if !data.starts_with(b"user.") => return Err(Error::Value),
        _ => {
            let name = CStr::from_bytes_until_nul(data).map_err(|_| Error::Value)?;
            name.to_bytes_with_nul().len()
        }
    };
    let (name, value) = data.split_at(name_bytes);
    if name_bytes > MAX_XATTR_NAME_BYTES || value.len().max(o.len.get() as usize) > MAX_DATA_BYTES {
        return Err(Error::Length);
    }
    Ok((which, name, value))
}

impl What {
    /// Whether a reply follows.
    pub fn is_answered(self) -> bool {
        !matches!(self, What::Close | What::Revoke)
    }
}

unaligned! {
    /// Start of [`crate::proto::wire::Kind::FileOp`]; data follows.
    pub struct Op {
        /// ID of the operation, below [`REQ_END`].
        pub req: U64,
        /// The file.
        pub file: U64,
        /// The calling process.
        pub pid: U32,
        /// The calling thread.
        pub tid: U32,
        /// A [`What`].
        pub what: U16,
        /// Bits of [`Op::NOTIFY`] and so on.
        pub how: U16,
        /// The file's flags on the sender's node, bits of [`super::flag::SETTABLE`].
        pub flags: U32,
        /// Those of the `flags` that were changed on that node.
        pub changed: U32,
        /// See [`What`].
        pub len: U32,
        /// See [`What`]; [`Op::CURRENT`] is the file's own position.
        pub offset: I64,
        /// See [`What`].
        pub arg: U64,
    }
}
const _: () = assert!(size_of::<Op>() == 56);

impl Op {
    /// In [`Op::offset`]: the file's own position.
    pub const CURRENT: i64 = -1;
    /// In [`Op::how`]: send another reply when the file is ready.
    pub const NOTIFY: u16 = 1;
    /// In [`Op::how`]: sync only the data.
    pub const DATASYNC: u16 = 2;
    /// In [`Op::how`]: as if the file were opened with `O_APPEND`.
    pub const APPEND: u16 = 4;
    /// In [`Op::how`]: as with `O_DSYNC`.
    pub const DSYNC: u16 = 8;
    /// In [`Op::how`]: as with `O_SYNC`.
    pub const SYNC: u16 = 16;
    /// In [`Op::how`]: the caller blocks or ignores SIGTTIN.
    pub const NO_TTIN: u16 = 32;
    /// In [`Op::how`]: the caller blocks or ignores SIGTTOU.
    pub const NO_TTOU: u16 = 64;
    /// In [`Op::how`]: fail with `ERESTARTNOINTR` if `O_NONBLOCK` is not as in `flags`.
    pub const SAME_MODE: u16 = 128;
    /// In [`Op::how`]: write at the position despite `O_APPEND`.
    pub const NO_APPEND: u16 = 256;
    /// In [`Op::how`]: the read is for a page fault, which fills a hole in a tmpfs.
    pub const MAPS: u16 = 512;
    /// In [`Op::arg`] of a call on a socket: it depends on the process that calls it.
    pub const PERSONAL: u64 = 1;

    /// An operation on `file`; the caller sets the other fields that `what` needs.
    pub fn new(what: What, file: u64) -> Self {
        Self {
            req: U64::new(0),
            file: U64::new(file),
            pid: U32::new(0),
            tid: U32::new(0),
            what: U16::new(what as u16),
            how: U16::new(0),
            flags: U32::new(0),
            changed: U32::new(0),
            len: U32::new(0),
            offset: I64::new(Self::CURRENT),
            arg: U64::new(0),
        }
    }
}

/// Parses the frame of an operation.
///
/// # Errors
/// [`Error::Length`] when the data does not have the length that the operation needs; [`Error::Value`] for an invalid
/// value.
pub fn op(payload: &[u8]) -> Result<(&Op, What, &[u8]), Error> {
    let (o, data) = split::<Op>(payload)?;
    let what = What::from_u16(o.what.get()).ok_or(Error::Value)?;
    if o.req.get() >= REQ_END || (o.req.get() == 0) == what.is_answered() {
        return Err(Error::Value);
    }
    let len = o.len.get() as usize;
    let room = match what {
        What::Read if len > MAX_DATA_BYTES => return Err(Error::Length),
        What::Write if len == data.len() && len <= MAX_DATA_BYTES => len,
        What::Ioctl => {
            let i =
                ioctl(u32::try_from(o.arg.get()).map_err(|_| Error::Value)?).ok_or(Error::Value)?;
            usize::from(i.input)
        }
        What::Setattr => size_of::<SetAttr>(),
        What::Copy => size_of::<U64>(),
        What::Lock => size_of::<Lock>(),
        What::Grant | What::Revoke | What::Survey
            if data.len() % 8 == 0 && data.len() / 8 <= MAX_GRANTED =>
        {
            data.len()
        }
        What::Socket => {
            super::socket_call(data)?;
            data.len()
        }
        What::Append => super::append(o.len, data).map(|_| data.len())?,
        What::Property => property(o, data).map(|_| data.len())?,
        What::Watch if data.len() <= super::MAX_PATH_BYTES && !data.contains(&0) => data.len(),
        What::Write | What::Grant | What::Revoke | What::Watch | What::Survey => {
            return Err(Error::Length)
        }
        _ => 0,
    };
    if data.len() != room {
        return Err(Error::Length);
    }
    if what == What::Grant
        && u16::try_from(o.arg.get())
            .ok()
            .and_then(NodeId::new)
            .is_none()
    {
        return Err(Error::Value);
    }
    if o.offset.get() < Op::CURRENT && !matches!(what, What::Seek | What::Ioctl | What::Watch) {
        return Err(Error::Value);
    }
    Ok((o, what, data))
}

/// The file IDs in the data of [`What::Grant`] and [`What::Revoke`].
pub fn ids(data: &[u8]) -> &[U64] {
    <[U64]>::ref_from_bytes(data).unwrap_or(&[])
}

unaligned! {
    /// Start of [`crate::proto::wire::Kind::FileReply`]; data follows.
    pub struct Reply {
        /// ID of the operation; 0 for a notification about a file.
        pub req: U64,
        /// The file, for a notification.
        pub file: U64,
        /// Result of the operation, or a negative errno. For a notification, the events that are ready.
        pub result: I64,
        /// The file's flags at its home, bits of [`super::flag::SETTABLE`].
        pub flags: U32,
        /// A signal that the operation sends to its caller (SIGXFSZ), 0 for none.
        pub signal: U32,
    }
}
const _: () = assert!(size_of::<Reply>() == 32);

/// Parses the frame of a reply.
///
/// # Errors
/// [`Error::Length`] when there is more data than any operation returns; [`Error::Value`] for an invalid value.
pub fn reply(payload: &[u8]) -> Result<(&Reply, &[u8]), Error> {
    let (r, data) = split::<Reply>(payload)?;
    if data.len() > MAX_SOCKET_BYTES {
        return Err(Error::Length);
    }
    if r.req.get() >= REQ_END || r.result.get() < -4095 {
        return Err(Error::Value);
    }
    Ok((r, data))
}

unaligned! {
    /// [`crate::proto::wire::Kind::FileCancel`].
    pub struct Cancel {
        /// ID of the operation to cancel.
        pub req: U64,
    }
}

unaligned! {
    /// Who gets which signal from an open file.
    pub struct Ownership {
        /// As in `struct f_owner_ex`.
        pub kind: U32,
        /// The thread, process or group.
        pub owner: U32,
        /// 1 if the home of the file has the owner, or its deputy. Otherwise it is on another node, or has ended.
        pub is_present: U32,
        /// As `F_GETSIG` returns it.
        pub signal: U32,
    }
}

unaligned! {
    /// A lock of a file: struct ssi_lock of the C side.
    #[derive(Default)]
    pub struct Lock {
        /// Its first byte.
        pub start: I64,
        /// Its last byte.
        pub end: I64,
        /// `F_GETLK`, `F_SETLK` or `F_SETLKW`.
        pub cmd: U32,
        /// `F_RDLCK`, `F_WRLCK` or `F_UNLCK`.
        pub kind: U32,
        /// One of [`Lock::OF_PROCESS`] and so on.
        pub owner: U32,
        /// The process that has the lock, as `F_GETLK` returns it.
        pub pid: U32,
    }
}
const _: () = assert!(size_of::<Lock>() == 32);

impl Lock {
    /// In [`Lock::cmd`].
    pub const GET: u32 = 5;
    /// In [`Lock::cmd`].
    pub const SET: u32 = 6;
    /// In [`Lock::cmd`]: waits until the lock is free.
    pub const SET_WAIT: u32 = 7;
    /// In [`Lock::kind`].
    pub const UNLOCK: u32 = 2;
    /// In [`Lock::owner`]: a lock of `fcntl` that belongs to the process.
    pub const OF_PROCESS: u32 = 0;
    /// In [`Lock::owner`]: a lock of `fcntl` that belongs to the open file.
    pub const OF_OPEN_FILE: u32 = 1;
    /// In [`Lock::owner`]: a lock of `flock`.
    pub const OF_WHOLE_FILE: u32 = 2;
    /// In [`Lock::owner`], for [`Lock::GET`]: the lock of the open file that has the index `start`. The answer says who owns it, or
    /// has [`Lock::UNLOCK`] if there are not as many.
    pub const LISTED: u32 = 3;
    /// In [`Lock::owner`], never in a frame: a lease. `start` is the descriptor of the caller, and `end` the signal about it.
    pub const LEASE: u32 = 4;

    /// Whether all values are valid.
    pub fn is_valid(&self) -> bool {
        (Self::GET..=Self::SET_WAIT).contains(&self.cmd.get())
            && self.kind.get() <= Self::UNLOCK
            && match self.owner.get() {
                Self::OF_PROCESS | Self::OF_OPEN_FILE => true,
                Self::OF_WHOLE_FILE => self.cmd.get() != Self::GET,
                owner => owner == Self::LISTED && self.cmd.get() == Self::GET,
            }
            && 0 <= self.start.get()
            && self.start.get() <= self.end.get()
    }
}

unaligned! {
    /// What `stat` returns: struct ssi_attr of the C side.
    #[derive(Default)]
    #[allow(missing_docs)]
    pub struct Attr {
        pub ino: U64,
        pub size: U64,
        pub blocks: U64,
        pub attributes: U64,
        pub attributes_mask: U64,
        /// Times of the last access, change of content and change of attributes, and of creation: seconds.
        pub sec: [I64; 4],
        /// The nanoseconds of these times.
        pub nsec: [U32; 4],
        pub dev_major: U32,
        pub dev_minor: U32,
        pub rdev_major: U32,
        pub rdev_minor: U32,
        pub mode: U32,
        pub nlink: U32,
        pub uid: U32,
        pub gid: U32,
        pub blksize: U32,
        /// Which of these fields are valid, as in `statx`.
        pub mask: U32,
    }
}
const _: () = assert!(size_of::<Attr>() == 128);

unaligned! {
    /// Attributes to change.
    #[derive(Default)]
    #[allow(missing_docs)]
    pub struct SetAttr {
        pub size: U64,
        /// Times of the last access and change of content: seconds.
        pub sec: [I64; 2],
        /// The nanoseconds of these times.
        pub nsec: [U32; 2],
        /// Which attributes to change: bits of [`SetAttr::SIZE`] and so on.
        pub valid: U32,
        pub mode: U32,
        pub uid: U32,
        pub gid: U32,
    }
}
const _: () = assert!(size_of::<SetAttr>() == 48);

impl SetAttr {
    /// In [`SetAttr::valid`].
    pub const SIZE: u32 = 1;
    /// In [`SetAttr::valid`].
    pub const MODE: u32 = 2;
    /// In [`SetAttr::valid`].
    pub const UID: u32 = 4;
    /// In [`SetAttr::valid`].
    pub const GID: u32 = 8;
    /// In [`SetAttr::valid`]: set to the current time, unless [`SetAttr::ATIME_SET`] is given too.
    pub const ATIME: u32 = 16;
    /// In [`SetAttr::valid`]: set to the current time, unless [`SetAttr::MTIME_SET`] is given too.
    pub const MTIME: u32 = 32;
    /// In [`SetAttr::valid`].
    pub const ATIME_SET: u32 = 64;
    /// In [`SetAttr::valid`].
    pub const MTIME_SET: u32 = 128;
    /// All of them.
    pub const ALL: u32 = 255;
}
