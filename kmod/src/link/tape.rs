// SPDX-License-Identifier: GPL-2.0-only

//! The module's end of a [tape](crate::proto::tape). For a family that comes from a disk, the source is this node itself.

use crate::base::bytes::joined;
use crate::linux::{POLLIN, POLLOUT};
use crate::proto::tape::{Head, SILENCE_MS};
use crate::proto::wire::{Kind, MAX_PAYLOAD_BYTES};
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::task;
use zerocopy::{FromZeros, IntoBytes};

table! {
    /// The tapes of arrivals, by their tokens and by those of their pagers.
    playing: Tape
}

/// A socket that does not block.
pub struct Tape(Held);

impl Tape {
    /// # Errors
    /// `EBADF` unless this is a socket of the caller.
    pub fn of_caller(fd: u32) -> Result<Self> {
        Held::of_caller(fd)
            .filter(|file| file.as_socket().is_some())
            .map(Self)
            .ok_or(EBADF)
    }

    fn send(&self, bytes: &[u8]) -> Result<usize> {
        self.0
            .as_socket()
            .ok_or(EBADF)?
            .send(&[], &mut [], bytes, 0)
    }

    fn wait(&self, events: u32) -> Result {
        let end_ns = task::now_ns() + u64::from(SILENCE_MS - 1000) * 1_000_000;
        self.0.wait_at_most(events, SILENCE_MS)?;
        (task::now_ns() < end_ns).then_some(()).ok_or(ETIMEDOUT)
    }

    /// Writes a frame. Only one task may do that.
    ///
    /// # Errors
    /// When ssid has closed its end, or does not read.
    pub fn write(&self, kind: Kind, payload: &[u8]) -> Result {
        for mut left in [head(kind, payload).as_bytes(), payload] {
            while !left.is_empty() {
                match self.send(left) {
                    Err(e) if e == EAGAIN => self.wait(POLLOUT)?,
                    sent => left = left.get(sent?..).ok_or(EIO)?,
                }
            }
        }
        Ok(())
    }

    fn fill(&self, mut left: &mut [u8]) -> Result {
        while !left.is_empty() {
            match self.0.read(left, -1) {
                Err(e) if e == EAGAIN => self.wait(POLLIN)?,
                Ok(0) => return Err(ENOTCONN),
                read => left = left.get_mut(read?..).ok_or(EIO)?,
            }
        }
        Ok(())
    }

    /// Reads the next frame into a buffer, which only grows.
    ///
    /// # Errors
    /// When ssid has closed its end, or is silent; `EPROTO`.
    pub fn read<'a>(&self, buffer: &'a mut KVVec<u8>) -> Result<(Kind, &'a [u8])> {
        let mut head = Head::new_zeroed();
        self.fill(head.as_mut_bytes())?;
        let (kind, bytes) = (
            Kind::from_u16(head.kind.get() as u16),
            head.bytes.get() as usize,
        );
        let kind = kind.filter(|_| bytes <= MAX_PAYLOAD_BYTES).ok_or(EPROTO)?;
        if buffer.len() < bytes {
            *buffer = KVVec::of_zeros(bytes)?;
        }
        let payload = buffer.get_mut(..bytes).ok_or(EIO)?;
        self.fill(payload)?;
        Ok((kind, payload))
    }
}

fn head(kind: Kind, payload: &[u8]) -> Head {
    Head {
        kind: (kind as u32).into(),
        bytes: (payload.len() as u32).into(),
    }
}

/// Sends a frame of an arrival, which begins with its token. It is so small that the socket takes all of it or nothing.
pub(super) fn send(kind: Kind, payload: &[u8]) -> Result {
    let tape = payload
        .first_chunk()
        .and_then(|token| playing::get(u64::from_le_bytes(*token)));
    let frame: KVec<u8> = joined(&[head(kind, payload).as_bytes(), payload])?;
    match tape.ok_or(ENOTCONN)?.send(&frame) {
        Err(e) if e == EAGAIN => Err(ENOBUFS),
        sent => sent.map(drop),
    }
}
