// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Calls on sockets that are open on another node. The data of [`What::Socket`](super::What::Socket) is a [`SocketCall`], a name,
//! control messages, data and the files to which descriptors in the control messages lead, as in an image. The reply has a
//! [`SocketAnswer`] in front of the same.

use crate::formats::{numbered, unaligned};
use crate::proto::wire::{split, Error};
use zerocopy::little_endian::{I32, I64, U32, U64};

/// Maximum length of the name of a socket.
pub const MAX_NAME_BYTES: usize = 128;
/// Maximum size of the data of one call or answer.
pub const MAX_MESSAGE_BYTES: usize = 128 * 1024;
/// Maximum size of the control messages of one call, and of a socket option.
pub const MAX_CONTROL_BYTES: usize = 4096;
/// Maximum size of the records of files that one message carries: 253 with short paths.
pub const MAX_PASSED_BYTES: usize = 64 * 1024;
/// Maximum size of all that a call or an answer has.
pub const MAX_SOCKET_BYTES: usize =
    512 + MAX_NAME_BYTES + MAX_CONTROL_BYTES + MAX_MESSAGE_BYTES + MAX_PASSED_BYTES;
/// The argument of [`SocketOp::Look`] that neither takes an error nor gives one back.
pub const KEEP_ERROR: u32 = u32::MAX;

numbered! {
    /// A call on a socket. None of them waits.
    pub enum SocketOp: u32 {
        /// Get the facts, and take the error. The error stays if `flags` is not 0, and
        /// is the result. An errno in `flags` is one that the caller gives back.
        Look = 0,
        /// `sendmsg`.
        Send = 1,
        /// `recvmsg`. The data may be a `U32`: how many bytes the system call has already.
        Receive = 2,
        /// `bind`.
        Bind = 3,
        /// `connect`.
        Connect = 4,
        /// `listen`.
        Listen = 5,
        /// `accept`. Reply: the ID of the new socket, its facts and the name of its peer.
        Accept = 6,
        /// `getsockname`, or `getpeername`.
        Name = 7,
        /// `shutdown`.
        Shutdown = 8,
        /// `setsockopt`.
        Set = 9,
        /// `getsockopt`.
        Get = 10,
        /// `ioctl`. The buffer of `SIOCGIFCONF` follows its `struct ifconf`, in which the address is 1, or 0 for none.
        Ioctl = 11,
        /// `SO_GET_FILTER`. The data is the program.
        GetFilter = 12,
        /// The same for `SO_ATTACH_FILTER`.
        SetFilter = 13,
    }
}

unaligned! {
    /// Start of a call on a socket.
    #[derive(Default)]
    pub struct SocketCall {
        /// A [`SocketOp`].
        pub op: U32,
        /// `MSG_` flags, a level of options, or a plain argument.
        pub flags: U32,
        /// A socket option, the number of an ioctl, or whether a receiver would wait for data. For a call with an address: the
        /// length of the caller's working directory, which follows all other parts if the address is a relative path.
        pub option: U32,
        /// Length of the name that follows.
        pub name_bytes: U32,
        /// Length of the control messages after it.
        pub control_bytes: U32,
        /// Length of the data after them.
        pub data_bytes: U32,
        /// Length of the records of files after the data.
        pub files_bytes: U32,
        /// The user and the group whose rights the caller has.
        pub uid: U32,
        /// See above.
        pub gid: U32,
        /// Its effective capabilities.
        pub capabilities: U64,
        /// How many bytes of control messages the reply may have.
        pub control_room: U32,
        /// How many bytes of data it may have.
        pub data_room: U32,
        /// The first piece of the stream that the caller was sent ahead; 0 if it has none.
        pub piece: U64,
        /// How many bytes of that piece it has used.
        pub piece_used: U32,
        /// Numbers for further pieces, each of which is sent as the reply to the request with that number; 0 for none.
        pub next_pieces: [U64; 2],
    }
}
const _: () = assert!(size_of::<SocketCall>() == 80);

unaligned! {
    /// What getsockopt(2) finds without asking: struct ssi_socket_facts of the C side.
    #[derive(Default)]
    #[allow(missing_docs)]
    pub struct SocketFacts {
        pub flags: U64,
        pub rcvtimeo_ms: I64,
        pub sndtimeo_ms: I64,
        pub error: I32,
        pub state: I32,
        pub sndbuf: I32,
        pub rcvbuf: I32,
        pub rcvlowat: I32,
        pub priority: I32,
        pub mark: I32,
        pub linger: I32,
        pub interface: I32,
        pub reuse: U32,
        pub accepts: U32,
        pub peer_pid: U32,
        pub peer_uid: U32,
        pub peer_gid: U32,
        pub cookie: U64,
        pub pacing: U64,
        pub sums: U32,
        pub locks: U32,
        pub stamps: U32,
        pub clock: I32,
        pub peek_off: I32,
        pub polls: I32,
    }
}
const _: () = assert!(size_of::<SocketFacts>() == 120);

unaligned! {
    /// Start of the reply to such a call.
    #[derive(Default)]
    pub struct SocketAnswer {
        /// ID of a new socket, which the caller must use or give back; otherwise 0.
        pub accepted: U64,
        /// `MSG_` flags, or the protocol of a new socket.
        pub flags_or_protocol: U32,
        /// Length of the name that follows.
        pub name_bytes: U32,
        /// Length of the control messages after it.
        pub control_bytes: U32,
        /// Length of the data after them.
        pub data_bytes: U32,
        /// Length of the records of files after the data.
        pub files_bytes: U32,
        /// How many bytes of the caller's piece come before the data.
        pub piece_bytes: U32,
        /// The pieces for the next two calls: such as the caller has, such as follow this answer, or 0.
        pub pieces: [U64; 2],
        /// The state of the socket after the call.
        pub facts: SocketFacts,
    }
}
const _: () = assert!(size_of::<SocketAnswer>() == 168);

/// The name, the control messages, the data and the files of a call or an answer.
pub type Parts<'a> = [&'a [u8]; 4];

fn parts(rest: &[u8], lengths: [U32; 4]) -> Result<Parts<'_>, Error> {
    let [name, control, data, files] = lengths.map(|n| n.get() as usize);
    let fits = name <= MAX_NAME_BYTES && control <= MAX_CONTROL_BYTES;
    if !fits || data > MAX_MESSAGE_BYTES || files > MAX_PASSED_BYTES {
        return Err(Error::Length);
    }
    let (name, rest) = rest.split_at_checked(name).ok_or(Error::Length)?;
    let (control, rest) = rest.split_at_checked(control).ok_or(Error::Length)?;
    match rest.split_at_checked(data) {
        Some((data, rest)) if rest.len() == files => Ok([name, control, data, rest]),
        _ => Err(Error::Length),
    }
}

/// Parses the data of a call. The last result is the caller's working directory, or empty.
///
/// # Errors
/// [`Error::Length`] when a length is wrong; [`Error::Value`] for an invalid value.
pub fn socket_call(data: &[u8]) -> Result<(&SocketCall, SocketOp, Parts<'_>, &[u8]), Error> {
    let (c, rest) = split::<SocketCall>(data)?;
    let op = SocketOp::from_u32(c.op.get()).ok_or(Error::Value)?;
    let directory_bytes = match op {
        SocketOp::Bind | SocketOp::Connect | SocketOp::Send => c.option.get() as usize,
        _ => 0,
    };
    let end = rest.len().checked_sub(directory_bytes);
    let (rest, directory) = end
        .and_then(|end| rest.split_at_checked(end))
        .ok_or(Error::Length)?;
    let parts = parts(
        rest,
        [c.name_bytes, c.control_bytes, c.data_bytes, c.files_bytes],
    )?;
    let rooms = (c.control_room.get() as usize, c.data_room.get() as usize);
    if rooms.0 > MAX_CONTROL_BYTES || rooms.1 > MAX_MESSAGE_BYTES {
        return Err(Error::Length);
    }
    Ok((c, op, parts, directory))
}

/// Parses the data of an answer.
///
/// # Errors
/// [`Error::Length`] when a length is wrong.
pub fn socket_answer(data: &[u8]) -> Result<(&SocketAnswer, Parts<'_>), Error> {
    let (a, rest) = split::<SocketAnswer>(data)?;
    let parts = parts(
        rest,
        [a.name_bytes, a.control_bytes, a.data_bytes, a.files_bytes],
    )?;
    Ok((a, parts))
}

/// The control messages in a buffer, up to the first one with a wrong length: the level and the type of each, and its data.
#[derive(Debug)]
pub struct ControlMessages<'a>(pub &'a mut [u8]);

impl ControlMessages<'_> {
    /// Size of a `struct cmsghdr`.
    const HEAD_BYTES: usize = 16;

    /// Whether none has a wrong length.
    pub fn are_valid(mut self) -> bool {
        self.by_ref().for_each(drop);
        self.0.len() < Self::HEAD_BYTES
    }
}

impl<'a> Iterator for ControlMessages<'a> {
    type Item = ((u32, u32), &'a mut [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let (length, rest) = split::<U64>(self.0).ok()?;
        let (&[level, kind], _) = split::<[U32; 2]>(rest).ok()?;
        let length = usize::try_from(length.get()).ok()?;
        self.0.get(Self::HEAD_BYTES..length)?;
        let padded = length.next_multiple_of(8).min(self.0.len());
        let (one, rest) = core::mem::take(&mut self.0).split_at_mut(padded);
        self.0 = rest;
        let data = one.get_mut(Self::HEAD_BYTES..length)?;
        Some(((level.get(), kind.get()), data))
    }
}
