// SPDX-License-Identifier: GPL-2.0-only

//! Requests to another node to carry out a system call, and the wait for its answer.

use crate::base::bytes::joined;
use crate::dsm::nodes::Nodes;
use crate::link::rpc;
use crate::proto::id::NodeId;
use crate::proto::remote::{Answer, Call, Op, ASKS_AGAIN, CAN_KILL, CAN_LIMIT, CAN_NICE};
use crate::proto::wire::{self, Class, Kind};
use crate::sys::prelude::*;
use crate::sys::probe::remote::caller;
use crate::sys::sync::wait::fatal_signal_pending;
use crate::sys::sync::wait::Until;
use crate::sys::sync::work;
use crate::sys::task::{now_ns, tgid};
use crate::{link, view};
use zerocopy::little_endian::U32;

/// How long another node may take, ms. By then, a dead node is about to be declared dead.
const WAIT_MS: u32 = 10_000;
/// The same for a request that is repeated. If it were shorter, a node could carry out a call of which the caller has heard that
/// it was not.
const LAST_WAIT_MS: u32 = 2_000;
/// How long to wait for an answer that must not be lost, ms: longer than any node can be silent without being dead.
const LONGEST_WAIT_MS: u32 = 4_000_000;
/// How long to wait before a node is asked again that had too many calls, ms: at first, and at most.
const PAUSES_MS: (u32, u32) = (10, 320);
/// Maximum number of words that follow a call or an answer.
pub(super) const DATA_WORDS: usize = 64;
/// The same in bytes.
pub(super) const DATA_BYTES: usize = DATA_WORDS * 8;
/// The answer for a change to values that a thread cannot have, for which the system call returns `EINVAL`. That answer
/// would say that this module does not know the operation.
pub(super) const UNFIT: Error = EDOM;
/// The answer when a node has too many calls to carry out, which no system call may return. The call was not carried out.
pub(super) const TOO_MANY: Error = EUSERS;

/// A call with the identity and the rights of the calling task.
///
/// # Errors
/// `EACCES` when it is confined: the rules of its security module are only about processes of this machine. `ESRCH`.
pub(super) fn call_of_caller(op: Op, pid: u32) -> Result<Call> {
    let me = caller();
    if me.confined != 0 {
        return Err(EACCES);
    }
    let own = link::me().ok_or(ESRCH)?;
    let rights = [
        (me.can_kill, CAN_KILL),
        (me.can_nice, CAN_NICE),
        (me.can_limit, CAN_LIMIT),
    ];
    let rights = rights.iter().filter(|(can, _)| *can != 0);
    Ok(Call {
        uid: U32::new(me.uid),
        euid: U32::new(me.euid),
        rights: U32::new(rights.fold(0, |all, (_, right)| all | right)),
        sender: U32::new(own.known_elsewhere(tgid())),
        session: U32::new(own.known_elsewhere(me.session)),
        ..Call::new(work::random_nonzero(), op, pid)
    })
}

/// Has another node carry out a call, which `data` follows, and waits for the result.
///
/// # Errors
/// The error that the system call returns; `ESRCH` when that node is not linked; `ETIMEDOUT` when it does not answer, or has
/// too many other calls all the time; `EINTR` when the caller is being killed.
pub(super) fn ask(to: NodeId, c: &Call, data: &[u8]) -> Result<(i64, KVec<u8>)> {
    let since_ns = now_ns();
    let mut pause_ms = PAUSES_MS.0;
    let c = Call {
        rights: U32::new(c.rights.get() | ASKS_AGAIN),
        ..*c
    };
    loop {
        let passed_ms = (now_ns().saturating_sub(since_ns) / 1_000_000) as u32;
        let rest_ms = WAIT_MS.saturating_sub(passed_ms);
        match ask_within(rest_ms.max(LAST_WAIT_MS), to, &c, data) {
            Err(e) if e != TOO_MANY => return Err(e),
            Err(_) if fatal_signal_pending() => return Err(EINTR),
            Err(_) if rest_ms <= pause_ms => return Err(ETIMEDOUT),
            Err(_) => work::sleep(pause_ms),
            answer => return answer,
        }
        pause_ms = pause_ms.saturating_mul(2).min(PAUSES_MS.1);
    }
}

/// Like [`ask`], but the answer may be [`TOO_MANY`] if the call has [`ASKS_AGAIN`].
pub(super) fn ask_once(to: NodeId, c: &Call, data: &[u8]) -> Result<(i64, KVec<u8>)> {
    ask_within(WAIT_MS, to, c, data)
}

/// Like [`ask_once`], for a call whose answer must not be lost: waits until that node answers or is dead.
pub(super) fn ask_until_dead(to: NodeId, c: &Call) -> Result<(i64, KVec<u8>)> {
    ask_within(LONGEST_WAIT_MS, to, c, &[])
}

fn ask_within(limit_ms: u32, to: NodeId, c: &Call, data: &[u8]) -> Result<(i64, KVec<u8>)> {
    let frame: KVec<u8> = joined(&[wire::bytes(c), data])?;
    let pending = rpc::Pending::new(Kind::Call, c.id.get(), Nodes::of(to), None, None)?;
    pending.send(|to| link::say(to, Class::Control, Kind::Call, &frame));
    let (_, reply) = pending.next(Until::Kill, limit_ms).map_err(|_| ETIMEDOUT)?;
    let reply = reply.map_err(|_| ESRCH)?;
    let (answer, rest) = wire::split::<Answer>(&reply)?;
    let value = answer.value.get();
    if value < 0 {
        return Err(Error::from_errno(value as i32));
    }
    // New records cost all nodes something, so a refused call must not ask for them.
    if c.changes_something() {
        view::outdate();
    }
    Ok((value, joined(&[rest])?))
}

/// Handles the answer of another node.
///
/// # Errors
/// `EMSGSIZE` for an invalid frame; `ENOMEM`.
pub(super) fn answered(peer: NodeId, payload: &[u8]) -> Result {
    let (a, _) = wire::split::<Answer>(payload)?;
    let kept = payload
        .get(..const { size_of::<Answer>() + DATA_BYTES })
        .unwrap_or(payload);
    rpc::answer(Kind::Call, a.id.get(), peer, Ok(joined(&[kept])?));
    Ok(())
}

/// A node is dead: ends all waits for its answers.
pub(super) fn peer_dead(peer: NodeId) {
    rpc::peer_dead(Kind::Call, peer);
}
