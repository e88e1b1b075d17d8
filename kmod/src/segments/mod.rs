// SPDX-License-Identifier: GPL-2.0-only

//! Segments: files of the file system `ssi_shm`, whose pages all nodes share. [`crate::dsm`] has the protocol for a page.
//!
//! A segment has no fixed home. It exists on its *members*: the nodes whose programs have it open, and those that still
//! have pages of it. One of them is its *leader*, which changes its attributes and names. Members come and go in a
//! *round*, which is also how a segment recovers when a member has died.
//!
//! | file | job |
//! |---|---|
//! | `segment` | what this node knows of a segment |
//! | `names` | the names of these segments |
//! | `payers` | the cgroups of those who have opened them |
//! | `calls` | questions to other nodes |
//! | `alive` | which nodes may be given up |
//! | `pages`, `outbox` | page faults, the messages about pages, and their second copies |
//! | `member` | the answers for which a node asks nobody else |
//! | `round` | a round, at the node that has begun it |
//! | `parting` | how far a member is that leaves in several rounds |
//! | `leader` | requests to the leader, on both sides |
//! | `append` | the turns of writers that append |
//! | `holes` | the pages that no node has touched |
//! | `room` | the room that the target of a move reserves |
//! | `users` | what keeps this node a member of a segment, and of its directories |
//! | `files` | creating, finding, naming and changing segments |
//! | `alias` | the names and System V IDs of single nodes that lead to a segment |
//! | `convert` | putting segments in the place of shared memory |
//! | `futex` | wake-ups between nodes, and mutexes whose owners have died with their nodes |
//! | `futex_calls`, `waiters` | system calls on futexes, and the threads of this node that wait in them |
//! | `fs` | the system calls on the file system |
//! | `upkeep` | the thread that repairs segments, and lets this node leave those that it does not use |
//!
//! # Lock order
//!
//! `Segment::leading` > the lock of a page > `Segment::state` > `Mount::names`, `Mount::turns`, and the locks of links.
//! Only `leading` is held while waiting for another node. Under `state`, the lock of a page is only tried.

pub mod alias;
mod alive;
mod append;
pub mod calls;
pub mod convert;
mod files;
mod fs;
mod futex;
mod futex_calls;
mod holes;
mod leader;
mod member;
mod names;
mod orphans;
mod outbox;
mod pages;
mod parting;
mod payers;
pub mod room;
mod round;
pub mod segment;
mod upkeep;
mod users;
mod waiters;

use crate::dsm::nodes::Nodes;
use crate::dsm::wire::{Call, Op};
use crate::link::rpc;
use crate::procfs::text::Text;
use crate::proto::id::NodeId;
use crate::proto::wire::{self, Kind};
use crate::sys::fs::segment::Registration;
use crate::sys::prelude::*;
use calls::Places;
use kernel::types::ScopeGuard;
use segment::{segments, MOUNT};
use zerocopy::little_endian::U64;

/// The file system can be mounted until this is dropped.
pub struct Service {
    _registration: Registration,
    _aliases: ScopeGuard<(), fn(())>,
    _waiters: ScopeGuard<(), fn(())>,
}

impl Service {
    /// Registers the file system.
    ///
    /// # Errors
    /// `EBUSY` when its name is taken.
    pub fn new() -> Result<Self> {
        segments::init();
        segment::due::init();
        Ok(Self {
            _waiters: waiters::start()?,
            _aliases: alias::start()?,
            _registration: Registration::new(&fs::Segments)?,
        })
    }
}

/// Handles a frame about segments.
///
/// # Errors
/// When the frame is invalid.
pub fn frame(peer: NodeId, kind: Kind, payload: &[u8]) -> Result {
    match kind {
        Kind::SegmentPages => pages::frame(peer, payload),
        Kind::SegmentWake => futex::frame(payload),
        Kind::SegmentAnswer => calls::answered(peer, payload),
        _ => {
            let (call, data) = wire::split::<Call>(payload)?;
            match Op::from_u32(call.op.get()) {
                Some(op) => serve(peer, op, call, data),
                None => calls::reply(peer, call, Err(EOPNOTSUPP)),
            }
        }
    }
}

/// Answers a call. The thread of the link does that only if it takes no time for each page, and waits for nothing.
fn serve(peer: NodeId, op: Op, call: &Call, data: &[u8]) -> Result {
    // Requests wait for steps of rounds, so these have places of their own.
    static STEPS: Places = Places::new();
    static REQUESTS: Places = Places::new();
    let answer = move |call: &Call, data: &[u8]| member::answer(peer, op, call, data);
    match op {
        Op::Lookup
        | Op::List
        | Op::IsEmpty
        | Op::Find
        | Op::Lives
        | Op::Go
        | Op::Update
        | Op::Dropped => calls::reply(peer, call, answer(call, data)),
        Op::Extent => calls::reply(peer, call, holes::answer(peer, call)),
        Op::Room => calls::reply(peer, call, room::answer(call.segment.get())),
        Op::Futex => calls::reply(peer, call, futex::answer(data)),
        Op::Freeze
        | Op::Pause
        | Op::Recover
        | Op::Report
        | Op::Assign
        | Op::Forget
        | Op::Install => STEPS.serve(peer, call, data, answer),
        Op::Figures => REQUESTS.serve(peer, call, data, answer),
        Op::RemoveAlias | Op::Attachments | Op::Follow => {
            REQUESTS.serve(peer, call, data, move |call, _| {
                alias::answer(call.segment.get(), op)
            })
        }
        Op::Join | Op::Leave | Op::Lead | Op::Repair | Op::Change => {
            REQUESTS.serve(peer, call, data, move |call, data| {
                leader::serve(peer, op, call.segment.get(), data)
            })
        }
    }
}

/// The session with a node has ended. Programs stop using the segments that it is a member of until a round has found out
/// which copies are still current: this node may be the one that is cut off.
pub fn peer_dead(peer: NodeId) {
    rpc::peer_dead(Kind::SegmentCall, peer);
    for (_, s) in segments::all() {
        let mut state = s.state.lock();
        if state.members().has(peer) {
            s.doubt(&mut state);
            drop(state);
            s.inode.unmap();
        }
    }
}

/// Notes which nodes the majority counts as alive, and since which epoch this one; 0 if it does not.
pub fn set_alive(nodes: Nodes, since: u64) {
    if !alive::set(nodes, since) {
        return;
    }
    // The others may have gone on without this node.
    for (id, s) in segments::all() {
        if !s.state.lock().others().is_empty() {
            pr_warn!("segment {id}: lost on this node, which was declared dead\n");
            s.abandon();
        }
    }
}

/// Number of segments that no program of this node uses, and that other nodes would lose pages of if it went down.
pub fn leaving() -> u32 {
    MOUNT.get().map_or(0, |mount| mount.leaving())
}

/// The numbers of these segments, and how far each has come.
pub fn leaving_offsets() -> impl Iterator<Item = (u64, u64)> {
    segments::all().filter_map(|(id, s)| {
        let state = s.state.lock();
        let offset = state.left_up_to.saturating_mul(crate::sys::mm::PAGE64);
        state.is_leaving().then_some((id, offset))
    })
}

/// Number of segments that programs of this node use, and that other nodes may lose pages of if it goes down.
pub fn kept_open() -> u32 {
    let kept = segments::all().filter(|(_, s)| s.state.lock().is_kept_open());
    kept.count() as u32
}

/// Adds one to a figure of a segment, if the condition holds.
fn count_if(figure: &mut U64, holds: bool) {
    figure.set(figure.get().saturating_add(holds.into()));
}

/// Describes the segments of which this node is a member.
pub fn describe(text: &mut Text<'_>) {
    for (id, s) in segments::all() {
        let state = s.state.lock();
        text.line(format_args!(
            "segment {id}: {:?}, ballot {}, members {:#x}, leader n{}, {} users, {} names, {} pages stopped by rounds, {} at once",
            state.phase,
            state.ballot,
            state.members().bits(),
            state.meta.description.leader,
            state.users,
            state.meta.names.len(),
            state.recovered.all,
state.recovered.most,
        ));
    }
}
