// SPDX-License-Identifier: GPL-2.0-only

//! The answers of this node to operations of other nodes on its files, and how they are sent.

use super::request::{BULK_BYTES, REPLY_BYTES};
use crate::base::params;
use crate::link::{self, Payload, Urgency};
use crate::proto::file::Reply;
use crate::proto::id::NodeId;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::prelude::*;
use crate::sys::sync::work::{self, Queue};
use kernel::sync::{Arc, UniqueArc};
use zerocopy::little_endian::{I64, U32, U64};

/// The reply to an operation: a frame with room for its head.
pub struct Outcome {
    /// Result of the operation, or a negative errno.
    pub result: i64,
    /// The frame.
    pub frame: KVVec<u8>,
    /// Pieces of a stream that follow it.
    pub(super) ahead: [Option<Payload>; 2],
}

impl Outcome {
    /// An outcome without data.
    pub fn number(result: i64) -> Result<Self> {
        Self::with(result, &[])
    }

    /// An outcome with data.
    pub fn with(result: i64, data: &[u8]) -> Result<Self> {
        let mut frame = KVVec::with_capacity(REPLY_BYTES.saturating_add(data.len()), GFP_KERNEL)?;
        frame.resize(REPLY_BYTES, 0, GFP_KERNEL)?;
        frame.extend_from_slice(data, GFP_KERNEL)?;
        Ok(Self {
            result,
            frame,
            ahead: Default::default(),
        })
    }
}

/// Sends an answer. Waits for memory and room unless it is an error, so the thread of a link may only send errors.
pub(super) fn answer(peer: NodeId, req: u64, outcome: Result<Outcome>, flags: u32, signal: u32) {
    try_answer(peer, req, outcome, flags, signal);
}

/// Like [`answer`], but returns false if the answer, or a piece that follows it, is lost.
pub(super) fn try_answer(
    peer: NodeId,
    req: u64,
    outcome: Result<Outcome>,
    flags: u32,
    signal: u32,
) -> bool {
    answer_with(send_outcome, peer, req, outcome, flags, signal)
}

/// Like [`answer`], but does not wait for room: if there is none, another task does. The outcome has no pieces.
pub(super) fn answer_at_once(peer: NodeId, req: u64, outcome: Result<Outcome>, flags: u32) {
    answer_with(send_at_once, peer, req, outcome, flags, 0);
}

/// Sends an error itself, and any other outcome with `send`. Returns false if the answer is lost.
fn answer_with(
    send: fn(NodeId, &Reply, Outcome) -> Result,
    peer: NodeId,
    req: u64,
    outcome: Result<Outcome>,
    flags: u32,
    signal: u32,
) -> bool {
    let head = |result: i64| Reply {
        req: U64::new(req),
        file: U64::new(0),
        result: I64::new(result),
        flags: U32::new(flags),
        signal: U32::new(signal),
    };
    let sent = match outcome {
        Ok(o) => send(peer, &head(o.result), o),
        Err(e) => link::report_soon(peer, Kind::FileReply, head(e.to_errno().into())),
    };
    match sent {
        Err(e) if e != ENOTCONN => {
            pr_err!("files: an answer to n{} is lost: {:?}\n", peer.get(), e);
            false
        }
        other => other.is_ok(),
    }
}

fn send_at_once(peer: NodeId, head: &Reply, outcome: Outcome) -> Result {
    let frame = with_head(head, outcome.frame)?;
    match link::send_shared(
        peer,
        Class::Control,
        Kind::FileReply,
        frame.clone(),
        Urgency::Now,
    ) {
        Err(e) if e == ENOMEM || e == ENOBUFS => link::retry(|| {
            let frame = frame.clone();
            work::spawn_in(Queue::Reports, move || {
                let _ = send_reply(peer, &frame, Urgency::Now);
            })
        }),
        sent => sent,
    }
}

/// Completes the frame of an answer. Waits for memory.
fn with_head(head: &Reply, mut frame: KVVec<u8>) -> Result<Payload> {
    let start = frame.get_mut(..REPLY_BYTES).ok_or(EINVAL)?;
    start.copy_from_slice(wire::bytes(head));
    // `Arc::new` would drop the frame if it failed.
    let room = link::retry(|| UniqueArc::<KVVec<u8>>::new_uninit(GFP_KERNEL).map_err(Error::from))?;
    Ok(Arc::from(room.write(frame)))
}

fn send_outcome(peer: NodeId, head: &Reply, outcome: Outcome) -> Result {
    send_reply(peer, &with_head(head, outcome.frame)?, Urgency::Now)?;
    // Nobody waits for these yet, so other frames may overtake them.
    let mut pieces = outcome.ahead.iter().flatten();
    pieces.try_for_each(|piece| send_reply(peer, piece, Urgency::Bulk))
}

fn send_reply(peer: NodeId, frame: &Payload, urgency: Urgency) -> Result {
    if frame.len() > BULK_BYTES {
        let _ = link::wait_room(peer, Class::Control);
    }
    let mut fails = params::finds_no_memory();
    link::retry(|| {
        if core::mem::take(&mut fails) {
            return Err(ENOMEM);
        }
        let frame = frame.clone();
        link::send_shared(peer, Class::Control, Kind::FileReply, frame, urgency)
    })
}
