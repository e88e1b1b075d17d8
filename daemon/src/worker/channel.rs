// SPDX-License-Identifier: MIT OR Apache-2.0

//! Messages on the socket between the daemon and a worker: a length, bytes, and descriptors. The two ends take turns, so a read
//! never gets a part of the next message.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::BorrowedFd;

use rustix::io::Errno;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};

use super::marshal::{Reader, Writer};

/// The largest message. The longest list of a user's temporary files takes a fraction of that.
const MAX_BYTES: usize = 1 << 30;
const MAX_FILES: usize = 4;
const HEAD_BYTES: usize = size_of::<usize>();
/// Most messages fit into the first read.
const FIRST_BYTES: usize = 1024;

/// Called whenever the timeout of the socket has passed. An error ends the wait.
pub(super) type OnTimeout<'a> = &'a mut dyn FnMut() -> io::Result<()>;

fn patiently<T>(
    on_timeout: OnTimeout<'_>,
    mut call: impl FnMut() -> Result<T, Errno>,
) -> io::Result<T> {
    loop {
        match call() {
            Err(Errno::AGAIN) => on_timeout()?,
            Err(Errno::INTR) => {}
            result => return Ok(result?),
        }
    }
}

pub(super) fn send(
    socket: BorrowedFd<'_>,
    message: &Writer<'_>,
    on_timeout: OnTimeout<'_>,
) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_FILES))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !message.files.is_empty() && !control.push(SendAncillaryMessage::ScmRights(&message.files)) {
        return Err(ErrorKind::ArgumentListTooLong.into());
    }
    let head = message.bytes.len().to_ne_bytes();
    let mut rest = &mut [IoSlice::new(&head), IoSlice::new(&message.bytes)][..];
    while !rest.is_empty() {
        let sent = patiently(on_timeout, || {
            sendmsg(socket, rest, &mut control, SendFlags::NOSIGNAL)
        })?;
        IoSlice::advance_slices(&mut rest, sent);
        control.clear();
    }
    Ok(())
}

pub(super) fn receive(socket: BorrowedFd<'_>, on_timeout: OnTimeout<'_>) -> io::Result<Reader> {
    let mut message = Reader {
        bytes: vec![0; FIRST_BYTES],
        at: HEAD_BYTES,
        ..Reader::default()
    };
    let mut filled = 0;
    while filled < message.bytes.len() {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_FILES))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut room = [IoSliceMut::new(&mut message.bytes[filled..])];
        let got = patiently(on_timeout, || {
            recvmsg(socket, &mut room, &mut control, RecvFlags::CMSG_CLOEXEC)
        })?;
        if got.bytes == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        filled += got.bytes;
        for part in control.drain() {
            if let RecvAncillaryMessage::ScmRights(files) = part {
                message.files.extend(files);
            }
        }
        if let Some(head) = message.bytes[..filled].first_chunk() {
            let length = usize::from_ne_bytes(*head);
            if length > MAX_BYTES || HEAD_BYTES + length < filled || message.files.len() > MAX_FILES
            {
                return Err(ErrorKind::InvalidData.into());
            }
            message.bytes.resize(HEAD_BYTES + length, 0);
        }
    }
    Ok(message)
}
