// SPDX-License-Identifier: GPL-2.0-only

//! Pieces of a TCP stream that its home sends ahead, so that the link is busy while the reader makes its next call.
//!
//! A piece is a copy of bytes that still wait in the socket. Each call is carried out at home as if there were no pieces. The
//! home then compares what it has received with the piece that the caller has. If they are equal, it leaves these bytes out of
//! the answer. So no process can tell whether there was a piece, whatever happens to the socket meanwhile, and either side may
//! drop one at any time.
//!
//! There is a piece for the next call, and while calls get all that they have room for, one for the call after that. Otherwise
//! the link would be idle whenever the reader has to wait for a processor.
//!
//! Lock order: no other lock is taken under that of a piece.

use super::request::{Expected, REPLY_BYTES};
use crate::base::count::{Counted, Counts};
use crate::link::Payload;
use crate::linux::{MSG_ERRQUEUE, MSG_OOB, MSG_PEEK, MSG_TRUNC};
use crate::proto::file::{Op, Reply, SocketAnswer, SocketCall, SocketOp};
use crate::proto::id::NodeId;
use crate::proto::wire;
use crate::sys::fs::file::Held;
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

/// Pieces that this node has received or expects, and those that it has sent: up to 32 MiB of each. Further streams do without.
static RECEIVED: Counts<1> = Counts::new(256);
static SENT: Counts<1> = Counts::new(256);

/// Whether a call takes the next bytes of the stream.
pub(super) fn reads_stream(call: &SocketCall) -> bool {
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

    fn number(&self) -> U64 {
        U64::new(self.answer.req())
    }
}

/// The pieces that a socket of another node has here, while no call uses them.
#[pin_data]
pub(super) struct Received {
    #[pin]
    pieces: SpinLock<[Option<Piece>; 2]>,
}

/// The pieces of one call: those which it has, and those which may follow its answer.
#[derive(Default)]
pub(super) struct Offer {
    present: [Option<Piece>; 2],
    next: [Option<Piece>; 2],
}

impl Received {
    /// There is no piece yet.
    pub(super) fn new() -> impl PinInit<Self> {
        pin_init!(Self { pieces <- new_spinlock!([None, None]) })
    }

    /// Takes the pieces for the operation `o`, if that reads the stream, and tells the home of them in `call`.
    pub(super) fn offer(&self, home: NodeId, o: &Op, call: &mut SocketCall) -> Offer {
        if !reads_stream(call) {
            return Offer::default();
        }
        let present = core::mem::take(&mut *self.pieces.lock());
        if let [Some(piece), _] = &present {
            call.piece = piece.number();
            call.piece_used = U32::new(piece.used as u32);
        }
        let is_large = call.data_room.get() as usize >= MIN_ROOM_BYTES;
        let next = [is_large, is_large && present[1].is_none()]
            .map(|wanted| wanted.then(|| Piece::expect(home, o).ok()).flatten());
        call.next_pieces = next
            .each_ref()
            .map(|piece| piece.as_ref().map_or(U64::ZERO, Piece::number));
        Offer { present, next }
    }

    /// Keeps those pieces of a call which have these numbers.
    pub(super) fn keep(&self, mut offer: Offer, numbers: [U64; 2]) {
        let kept = numbers.map(|number| {
            let mut pieces = Iterator::chain(offer.present.iter_mut(), &mut offer.next);
            pieces.find_map(|piece| piece.take_if(|piece| piece.number() == number))
        });
        if kept[0].is_some() {
            let of_other_thread = core::mem::replace(&mut *self.pieces.lock(), kept);
            drop(of_other_thread);
        }
    }
}

impl Offer {
    /// The next bytes of the first piece, which the home has left out of its answer. They may still be on their way.
    ///
    /// # Errors
    /// `EIO` when there are not so many, or the home is dead; `EINTR` when the caller is killed.
    pub(super) fn take(&mut self, bytes: usize) -> Result<&[u8]> {
        if bytes == 0 {
            return Ok(&[]);
        }
        let piece = self.present[0].as_mut().ok_or(EIO)?;
        if piece.frame.is_empty() {
            piece.frame = piece.answer.wait()?;
        }
        let rest = piece.frame.get(REPLY_BYTES.saturating_add(piece.used)..);
        let taken = rest.and_then(|rest| rest.get(..bytes)).ok_or(EIO)?;
        piece.used = piece.used.saturating_add(bytes);
        Ok(taken)
    }
}

/// A piece at the home of its socket.
struct Original {
    number: U64,
    frame: Payload,
    _counted: Counted,
}

impl Original {
    /// Copies what a call with this much `room` will probably receive after `skipped` bytes, if that is enough.
    fn of(socket: &Held, number: U64, skipped: usize, room: usize) -> Option<Self> {
        let waiting = socket.prefetch(room).saturating_sub(skipped);
        let bytes = waiting.min(room.saturating_sub(HEADS_BYTES));
        if bytes < MIN_PIECE_BYTES {
            return None;
        }
        let counted = SENT.add(0).ok()?;
        let head = Reply {
            req: number,
            ..Reply::new_zeroed()
        };
        let mut frame = KVVec::with_capacity(REPLY_BYTES.saturating_add(bytes), GFP_KERNEL).ok()?;
        frame
            .extend_from_slice(wire::bytes(&head), GFP_KERNEL)
            .ok()?;
        socket.copy_waiting(skipped, &mut frame);
        Some(Self {
            number,
            frame: Arc::new(frame, GFP_KERNEL).ok()?,
            _counted: counted,
        })
    }

    /// What the caller has not used of it.
    fn rest(&self, call: &SocketCall) -> Option<&[u8]> {
        let used = call.piece_used.get() as usize;
        let rest = self.frame.get(REPLY_BYTES.saturating_add(used)..);
        rest.filter(|_| self.number == call.piece)
    }
}

/// Chooses the pieces for the two calls after `call`, which has received `bytes`. `second` is the piece that the caller already
/// has for the next call. Also returns the frames of those pieces that are new.
fn choose_pieces(
    socket: &Held,
    call: &SocketCall,
    bytes: usize,
    second: Option<Original>,
) -> ([Option<Original>; 2], [Option<Payload>; 2]) {
    let room = call.data_room.get() as usize;
    let is_long = bytes >= MIN_PIECE_BYTES;
    // A second piece was copied for a call that begins a whole `room` after the first piece.
    let is_steady = bytes == room && call.piece_used.get() == 0;
    let mut numbers = call.next_pieces.into_iter().filter(|n| n.get() != 0);
    let mut copy = |skipped: usize| Original::of(socket, numbers.next()?, skipped, room);
    let mut pieces = [second.filter(|_| is_steady), None];
    let mut frames = [None, None];
    if pieces[0].is_none() && (is_long || is_steady) {
        pieces[0] = copy(0);
        frames[0] = pieces[0].as_ref().map(|piece| piece.frame.clone());
    }
    if pieces[0].is_some() && is_long && is_steady {
        pieces[1] = copy(room);
        frames[1] = pieces[1].as_ref().map(|piece| piece.frame.clone());
    }
    (pieces, frames)
}

/// The pieces of a socket of this node that were last sent ahead.
#[pin_data]
pub(super) struct Sent {
    #[pin]
    pieces: SpinLock<[Option<Original>; 2]>,
}

impl Sent {
    /// There is no piece yet.
    pub(super) fn new() -> impl PinInit<Self> {
        pin_init!(Self { pieces <- new_spinlock!([None, None]) })
    }

    /// The length of the pieces.
    pub(super) fn bytes(&self) -> usize {
        let pieces = self.pieces.lock();
        let all = pieces.iter().flatten();
        all.map(|piece| piece.frame.len().saturating_sub(REPLY_BYTES))
            .sum()
    }

    /// Drops the pieces, so that no later answer relies on them.
    pub(super) fn forget(&self) {
        let old = core::mem::take(&mut *self.pieces.lock());
        drop(old);
    }

    /// Leaves out of the answer to a call what the caller has of its `data`. Returns the rest, and the frames of new pieces,
    /// which must be sent after the answer.
    pub(super) fn shorten<'a>(
        &self,
        socket: &Held,
        call: &SocketCall,
        answer: &mut SocketAnswer,
        data: &'a [u8],
    ) -> (&'a [u8], [Option<Payload>; 2]) {
        let mut frames = [None, None];
        if !reads_stream(call) {
            return (data, frames);
        }
        let mut pieces = core::mem::take(&mut *self.pieces.lock());
        let held = pieces[0].as_ref().and_then(|piece| piece.rest(call));
        let held = held.unwrap_or_default();
        let (first, rest) = data.split_at(held.len().min(data.len()));
        if data.is_empty() || !held.starts_with(first) {
            // Another process reads the socket, too.
            return (data, frames);
        }
        answer.piece_bytes = U32::new(first.len() as u32);
        answer.data_bytes = U32::new(rest.len() as u32);
        if first.len() == held.len() {
            // The caller has used up the first piece. If it had none, the second is of no use either.
            pieces[0] = None;
            let second = pieces[1].take().filter(|_| !first.is_empty());
            (pieces, frames) = choose_pieces(socket, call, data.len(), second);
        }
        answer.pieces = pieces
            .each_ref()
            .map(|piece| piece.as_ref().map_or(U64::ZERO, |piece| piece.number));
        let of_other_thread = core::mem::replace(&mut *self.pieces.lock(), pieces);
        drop(of_other_thread);
        (rest, frames)
    }
}
