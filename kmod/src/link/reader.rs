// SPDX-License-Identifier: GPL-2.0-only

//! Reads frames from a socket. It reads ahead, so that the header and the payload of a short frame take one call.

use crate::proto::compression::compressed;
use crate::proto::wire::{Kind, HEADER_BYTES};
use crate::sys::lz4;
use crate::sys::net::Socket;
use crate::sys::prelude::*;
use crate::sys::sync::work::{self, Thread};
use kernel::alloc::Allocator;

/// How much is read ahead: enough for a frame with one page. The rest of a longer one is not copied twice.
const AHEAD_BYTES: usize = 4096 + 512;
/// How long to wait before a memory allocation is tried again.
pub(super) const MEMORY_MS: u32 = 20;

/// The receiving side of a socket.
pub(super) struct Reader<'a> {
    socket: &'a Socket,
    ahead: KVec<u8>,
    /// Number of bytes at the start of `ahead` that were taken.
    taken: usize,
    /// The payload of the last compressed frame.
    packed: KVVec<u8>,
}

impl<'a> Reader<'a> {
    /// # Errors
    /// `ENOMEM` when the socket was shut before there was memory.
    pub(super) fn new(socket: &'a Socket) -> Result<Self> {
        let mut ahead = KVec::new();
        reserve(socket, &mut ahead, AHEAD_BYTES)?;
        Ok(Self {
            socket,
            ahead,
            taken: 0,
            packed: KVVec::new(),
        })
    }

    /// Takes at most `most` of the bytes that were read ahead.
    fn take(&mut self, most: usize) -> &[u8] {
        let rest = self.ahead.get(self.taken..).unwrap_or_default();
        let (first, _) = rest.split_at(most.min(rest.len()));
        self.taken = self.taken.saturating_add(first.len());
        first
    }

    /// The header of the next frame.
    ///
    /// # Errors
    /// Those of [`Socket::receive`].
    pub(super) fn header(&mut self) -> Result<[u8; HEADER_BYTES]> {
        let left = self.ahead.len().saturating_sub(self.taken);
        if left < HEADER_BYTES {
            self.ahead.copy_within(self.taken.., 0);
            self.ahead.truncate(left);
            self.taken = 0;
            let [least, most] = [HEADER_BYTES, AHEAD_BYTES].map(|all| all.saturating_sub(left));
            self.socket.receive(&mut self.ahead, least, most)?;
        }
        self.take(HEADER_BYTES).try_into().map_err(|_| EPROTO)
    }

    /// Replaces the contents of `payload` with the next `len` bytes.
    ///
    /// # Errors
    /// Those of [`Socket::receive`] and [`Reader::new`].
    pub(super) fn payload<A: Allocator>(&mut self, len: usize, payload: &mut Vec<u8, A>) -> Result {
        payload.clear();
        reserve(self.socket, payload, len)?;
        payload.extend_from_slice(self.take(len), GFP_KERNEL)?;
        let missing = len.saturating_sub(payload.len());
        self.socket.receive(payload, missing, missing)
    }

    /// Like [`Self::payload`], for a compressed frame. Returns its original kind.
    ///
    /// # Errors
    /// Also those of [`compressed`] and [`lz4::decompress`].
    pub(super) fn decompress<A: Allocator>(
        &mut self,
        len: usize,
        payload: &mut Vec<u8, A>,
    ) -> Result<Kind> {
        let mut packed = core::mem::take(&mut self.packed);
        self.payload(len, &mut packed)?;
        let (kind, bytes, block) = compressed(&packed)?;
        payload.clear();
        reserve(self.socket, payload, bytes)?;
        lz4::decompress(block, payload, bytes)?;
        self.packed = packed;
        Ok(kind)
    }
}

/// Waits for memory, because no frame may be lost.
fn reserve<A: Allocator>(socket: &Socket, buffer: &mut Vec<u8, A>, bytes: usize) -> Result {
    while buffer.reserve(bytes, GFP_KERNEL | __GFP_NOWARN).is_err() {
        if Thread::should_stop() || socket.is_shut() {
            return Err(ENOMEM);
        }
        work::sleep(MEMORY_MS);
    }
    Ok(())
}
