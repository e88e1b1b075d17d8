// SPDX-License-Identifier: GPL-2.0-only

//! Pieces of a TCP stream that its home sends ahead, so that the link is busy while the reader makes its next call.
//!
//! A piece is a copy of bytes that still wait in the socket. Each call is carried out at home as if there were no pieces. The
//! home then compares what it has received with the piece that the caller has. If they are equal, it leaves these bytes out of
//! the answer. So no process can tell whether there was a piece, whatever happens to the socket meanwhile, and either side may
//! drop one at any time.
//!
//! Lock order: no other lock is taken under that of a piece.

use super::request::Expected;
use crate::base::count::{Counted, Counts};
use crate::link::Payload;
use crate::linux::{MSG_ERRQUEUE, MSG_OOB, MSG_PEEK, MSG_TRUNC};
use crate::proto::file::{Op, Reply, SocketAnswer, SocketCall, SocketOp};
use crate::proto::id::NodeId;
use crate::proto::wire;
use crate::sys::file::Held;
use crate::sys::prelude::*;
use kernel::sync::{new_spinlock, Arc, SpinLock};
use zerocopy::little_endian::{U32, U64};
use zerocopy::FromZeros;

/// For a call with less room, the round trip takes longer than the data.
const MIN_ROOM_BYTES: usize = 32 * 1024;
/// Fewer bytes are not worth a frame.
const MIN_PIECE_BYTES: usize = 16 * 1024;
/// A piece is so much shorter than the room of a call. That is mostly a power of two, and the frame would take twice the memory.
const HEADS_BYTES: usize = 128;
const REPLY_BYTES: usize = size_of::<Reply>();

/// Pieces that this node has received or expects, and those that it has sent: up to 32 MiB of each. Further streams do without.
static RECEIVED: Counts<1> = Counts::new(256);
static SENT: Counts<1> = Counts::new(256);

/// Whether a call takes the next bytes of the stream.
fn reads_stream(call: &SocketCall) -> bool {
    let is_special = call.flags.get() & (MSG_ERRQUEUE | MSG_OOB | MSG_PEEK | MSG_TRUNC) != 0;
    call.op.get() == SocketOp::Receive as u32 && !is_special
}

/// A piece on the node of the reader.
struct Piece {
    answer: Expected,
    /// Empty until it is first needed.
    frame: KVVec<u8>,
    used: usize,
    _counted: Counted,
}

impl Piece {
    fn expect(home: NodeId, o: &Op) -> Result<Self> {
        Ok(Self {
            _counted: RECEIVED.add(0)?,
            answer: Expected::new(home, *o)?,
            frame: KVVec::new(),
            used: 0,
        })
    }
}

/// The piece that a socket of another node has here, while no call uses it.
#[pin_data]
pub(super) struct Received {
    #[pin]
    piece: SpinLock<Option<Piece>>,
}

/// The pieces of one call: that which it has, and that which may follow its answer.
#[derive(Default)]
pub(super) struct Offer {
    present: Option<Piece>,
    next: Option<Piece>,
}

impl Received {
    /// There is no piece yet.
    pub(super) fn new() -> impl PinInit<Self> {
        pin_init!(Self { piece <- new_spinlock!(None) })
    }

    /// Takes the piece for the operation `o`, if that reads the stream, and tells the home of it in `call`.
    pub(super) fn offer(&self, home: NodeId, o: &Op, call: &mut SocketCall) -> Offer {
        if !reads_stream(call) {
            return Offer::default();
        }
        let present = self.piece.lock().take();
        let is_large = call.data_room.get() as usize >= MIN_ROOM_BYTES;
        let next = is_large.then(|| Piece::expect(home, o).ok()).flatten();
        if let Some(piece) = &present {
            call.piece = U64::new(piece.answer.req());
            call.piece_used = U32::new(piece.used as u32);
        }
        call.next_piece = U64::new(next.as_ref().map_or(0, |piece| piece.answer.req()));
        Offer { present, next }
    }

    /// Keeps that piece of a call which has this number.
    pub(super) fn keep(&self, offer: Offer, number: u64) {
        let mut pieces = [offer.present, offer.next].into_iter().flatten();
        if let Some(piece) = pieces.find(|piece| piece.answer.req() == number) {
            let of_other_thread = self.piece.lock().replace(piece);
            drop(of_other_thread);
        }
    }
}

impl Offer {
    /// The next bytes of the piece, which the home has left out of its answer. They may still be on their way.
    ///
    /// # Errors
    /// `EIO` when there are not so many, or the home is dead; `EINTR` when the caller is killed.
    pub(super) fn take(&mut self, bytes: usize) -> Result<&[u8]> {
        if bytes == 0 {
            return Ok(&[]);
        }
        let piece = self.present.as_mut().ok_or(EIO)?;
        if piece.frame.is_empty() {
            piece.frame = piece.answer.wait()?;
        }
        let rest = piece.frame.get(REPLY_BYTES + piece.used..);
        let taken = rest.and_then(|rest| rest.get(..bytes)).ok_or(EIO)?;
        piece.used += bytes;
        Ok(taken)
    }
}

/// A piece at the home of its socket.
struct Original {
    number: u64,
    frame: Payload,
    _counted: Counted,
}

impl Original {
    /// Copies what the next call will probably receive, if that is enough.
    fn of(socket: &Held, call: &SocketCall) -> Option<Self> {
        let room = call.data_room.get() as usize;
        let bytes = socket.prefetch(room.saturating_sub(HEADS_BYTES));
        if bytes < MIN_PIECE_BYTES {
            return None;
        }
        let counted = SENT.add(0).ok()?;
        let head = Reply {
            req: call.next_piece,
            ..Reply::new_zeroed()
        };
        let mut frame = KVVec::with_capacity(REPLY_BYTES + bytes, GFP_KERNEL).ok()?;
        frame
            .extend_from_slice(wire::bytes(&head), GFP_KERNEL)
            .ok()?;
        socket.copy_waiting(&mut frame);
        Some(Self {
            number: call.next_piece.get(),
            frame: Arc::new(frame, GFP_KERNEL).ok()?,
            _counted: counted,
        })
    }

    /// What the caller has not used of it.
    fn rest(&self, call: &SocketCall) -> Option<&[u8]> {
        let used = call.piece_used.get() as usize;
        let rest = self.frame.get(REPLY_BYTES + used..);
        rest.filter(|_| self.number == call.piece.get())
    }
}

/// The piece of a socket of this node that was last sent ahead.
#[pin_data]
pub(super) struct Sent {
    #[pin]
    piece: SpinLock<Option<Original>>,
}

impl Sent {
    /// There is no piece yet.
    pub(super) fn new() -> impl PinInit<Self> {
        pin_init!(Self { piece <- new_spinlock!(None) })
    }

    /// The length of the piece.
    pub(super) fn bytes(&self) -> Option<usize> {
        let piece = self.piece.lock();
        piece.as_ref().map(|piece| piece.frame.len() - REPLY_BYTES)
    }

    /// Drops the piece, so that no later answer relies on it.
    pub(super) fn forget(&self) {
        let old = self.piece.lock().take();
        drop(old);
    }

    /// Leaves out of the answer to a call what the caller has of its `data`. Returns the rest, and the frame of the next piece,
    /// which must be sent after the answer.
    pub(super) fn shorten<'a>(
        &self,
        socket: &Held,
        call: &SocketCall,
        answer: &mut SocketAnswer,
        data: &'a [u8],
    ) -> (&'a [u8], Option<Payload>) {
        if call.piece.get() == 0 && call.next_piece.get() == 0 {
            if reads_stream(call) {
                self.forget();
            }
            return (data, None);
        }
        let old = self.piece.lock().take();
        let held = old.as_ref().and_then(|old| old.rest(call));
        let held = held.unwrap_or_default();
        let (first, rest) = data.split_at(held.len().min(data.len()));
        if data.is_empty() || !held.starts_with(first) {
            // Another process reads the socket, too.
            return (data, None);
        }
        answer.piece_bytes = U32::new(first.len() as u32);
        answer.data_bytes = U32::new(rest.len() as u32);
        let (piece, frame) = if first.len() < held.len() {
            (old, None)
        } else if call.next_piece.get() != 0 && data.len() >= MIN_PIECE_BYTES {
            let new = Original::of(socket, call);
            let frame = new.as_ref().map(|new| new.frame.clone());
            (new, frame)
        } else {
            (None, None)
        };
        answer.piece = U64::new(piece.as_ref().map_or(0, |piece| piece.number));
        let of_other_thread = core::mem::replace(&mut *self.piece.lock(), piece);
        drop(of_other_thread);
        (rest, frame)
    }
}
