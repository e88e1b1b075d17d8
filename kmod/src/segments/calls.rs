// SPDX-License-Identifier: GPL-2.0-only

//! Calls to other nodes about names and segments, and their answers.

use crate::base::bytes::joined;
use crate::dsm::nodes::Nodes;
use crate::dsm::wire::{Answer, Call, Op};
use crate::link::{self, rpc, Urgency};
use crate::proto::id::NodeId;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::prelude::*;
use crate::sys::sync::wait::Until;
use crate::sys::sync::work;
use kernel::sync::atomic::{Atomic, Relaxed};

/// How long another node may take, ms. The session with a silent one usually ends before.
const WAIT_MS: u32 = 40_000;

/// Number of [`Places`].
const PLACES: i32 = 128;

/// The data of an answer.
pub(super) type Data = KVVec<u8>;

/// A call about a segment.
pub(super) fn call(op: Op, segment: u64) -> Call {
    Call {
        op: (op as u32).into(),
        segment: segment.into(),
        ..Call::default()
    }
}

/// Whether this node has ever had a link to a node.
pub(super) fn was_linked(node: NodeId) -> bool {
    link::version(node) != 0
}

fn send(to: NodeId, call: &Call, data: &[u8]) -> Result {
    if !was_linked(to) {
        return Err(ENOTCONN);
    }
    let frame = joined(&[wire::bytes(call), data])?;
    link::send(to, Class::Control, Kind::SegmentCall, frame, Urgency::Now)
}

/// Sends a call whose answers are of no interest.
pub(super) fn tell(nodes: Nodes, call: &Call) {
    for node in nodes.iter() {
        // A node without a session finds out by itself.
        let _ = send(node, call, &[]);
    }
}

/// Asks several nodes at the same time, and passes the answers to `take` as they arrive, until it returns a result. Nodes
/// without a session answer `ENOTCONN`.
///
/// # Errors
/// The errors of `take`; `ETIMEDOUT`; `EINTR` when the caller is being killed; `ENOMEM`.
pub(super) fn ask_all<T>(
    nodes: Nodes,
    call: &Call,
    data: &[u8],
    mut take: impl FnMut(NodeId, Result<Data>) -> Result<Option<T>>,
) -> Result<Option<T>> {
    let count = nodes.iter().count();
    if count == 0 {
        return Ok(None);
    }
    let id = work::random_nonzero();
    let call = Call {
        number: id.into(),
        ..*call
    };
    let pending = rpc::Pending::new(Kind::SegmentCall, id, nodes, None, None)?;
    pending.send(|to| send(to, &call, data));
    let mut next = || {
        pending
            .next(Until::Kill, WAIT_MS)
            .and_then(|(node, answer)| take(node, answer))
    };
    (0..count).find_map(|_| next().transpose()).transpose()
}

/// Asks one node.
///
/// # Errors
/// The error that it answers, and those of [`ask_all`].
pub(super) fn ask(node: NodeId, call: &Call, data: &[u8]) -> Result<Data> {
    ask_all(Nodes::of(node), call, data, |_, answer| answer.map(Some))?.ok_or(EIO)
}

/// Like [`ask_all`] for all other nodes. `take` gets no answers of those that do not know what the call is about.
pub(super) fn ask_around<T>(
    me: NodeId,
    call: &Call,
    data: &[u8],
    mut take: impl FnMut(NodeId, Data) -> Result<Option<T>>,
) -> Result<Option<T>> {
    let linked = |node: &NodeId| link::version(*node) != 0;
    let others = Nodes::ALL.without(me).iter().filter(linked).collect();
    ask_all(others, call, data, |node, answer| match answer {
        Err(e) if e == ENOENT || e == ENOTCONN => Ok(None),
        answer => take(node, answer?),
    })
}

/// Answers the call of another node.
pub(super) fn reply(to: NodeId, call: &Call, result: Result<Data>) -> Result {
    if call.number.get() == 0 {
        return Ok(());
    }
    let answer = Answer {
        number: call.number,
        error: result.as_ref().map_or_else(|e| e.to_errno(), |_| 0).into(),
    };
    let frame = joined(&[wire::bytes(&answer), result.as_deref().unwrap_or_default()])?;
    match link::send(to, Class::Control, Kind::SegmentAnswer, frame, Urgency::Now) {
        Err(e) if e == ENOTCONN => Ok(()),
        sent => sent,
    }
}

/// A limit for the calls of other nodes that are carried out at the same time.
pub(super) struct Places(Atomic<i32>);

impl Places {
    pub(super) const fn new() -> Self {
        Self(Atomic::new(0))
    }

    /// Has another task answer a call with the result of `f`. If there is no place, the caller hears `EAGAIN`.
    pub(super) fn serve(
        &'static self,
        from: NodeId,
        call: &Call,
        data: &[u8],
        f: impl FnOnce(&Call, &[u8]) -> Result<Data> + Send + 'static,
    ) -> Result {
        let start = || {
            let (call, data): (Call, Data) = (*call, joined(&[data])?);
            work::spawn(move || {
                let result = f(&call, &data);
                self.0.add(-1, Relaxed);
                // Without an answer, the caller asks again.
                let _ = reply(from, &call, result);
            })
        };
        if self.0.fetch_add(1, Relaxed) < PLACES && start().is_ok() {
            return Ok(());
        }
        self.0.add(-1, Relaxed);
        reply(from, call, Err(EAGAIN))
    }
}

/// Handles the answer of another node.
pub(super) fn answered(peer: NodeId, payload: &[u8]) -> Result {
    const MAX_ERRNO: i32 = 133;
    let (answer, data) = wire::split::<Answer>(payload)?;
    let result = match answer.error.get() {
        0 => joined(&[data]),
        e if (-MAX_ERRNO..0).contains(&e) => Err(Error::from_errno(e)),
        _ => Err(EPROTO),
    };
    rpc::answer(Kind::SegmentCall, answer.number.get(), peer, result);
    Ok(())
}
