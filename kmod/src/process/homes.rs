// SPDX-License-Identifier: GPL-2.0-only

//! To which node a PID belongs.
//!
//! A process from before this machine was a node belongs to none. It is *older*: it can be stored and resumed here, but does not move.
//! If it is older than the module too, it may have any PID. That is *misplaced* unless other nodes have a way to name it.

use super::ancestor::with_deputy;
use super::processes;
use crate::link::{self, Target};
use crate::proto::id::NodeId;
use crate::sys::prelude::*;
use crate::sys::probe::pids;
use crate::sys::sync::table::table;
use crate::sys::task::{self, TaskRef};
use kernel::sync::atomic::{Atomic, Relaxed};

/// This node's ID, 0 while it has no range.
pub(super) static ME: Atomic<u32> = Atomic::new(0);
/// 1 if a peer has the range of machines that are alone.
static IS_RANGE_TAKEN: Atomic<u32> = Atomic::new(0);

table! {
    /// The misplaced numbers of tasks, groups and sessions that were in use when this machine became a node.
    misplaced: ()
}

/// Whether a node of the cluster has the range of machines that are alone.
fn is_range_taken() -> bool {
    IS_RANGE_TAKEN.load(Relaxed) != 0 || ME.load(Relaxed) == u32::from(NodeId::ALONE.get())
}

/// Whether this is a task of an older process that was resumed since this machine is a node. Does not sleep.
fn is_resumed_older(pid: u32) -> bool {
    let home = |t: TaskRef| processes::peek(t.tgid().into(), |p| p.home);
    !is_range_taken() && TaskRef::find(pid).and_then(home) == Some(NodeId::ALONE)
}

/// Whether this number is in use here, but means something else on other nodes, or nothing. Does not sleep.
pub fn is_misplaced(nr: u32) -> bool {
    let is_used = || pids::next_used(nr).is_some_and(|next| next.0 == nr);
    link::me().is_some_and(|me| !me.has_place_for(nr))
        && (misplaced::peek(nr.into(), |&()| ()).is_some() && is_used() || is_resumed_older(nr))
}

/// Whether a process is older, and has no PID of this node.
pub fn is_older(pid: u32) -> bool {
    let Some(me) = link::me().filter(|me| !me.allocates(pid)) else {
        return false;
    };
    match processes::peek(pid.into(), |p| p.home) {
        Some(home) => home == me || is_resumed_older(pid),
        None if NodeId::ALONE.allocates(pid) && is_range_taken() => false,
        None => TaskRef::find(pid).is_some() && home_of(pid).is_none(),
    }
}

/// Whether a process that has never moved can keep its PID at a target.
pub fn keeps_pid(pid: u32, here: NodeId, target: &Target) -> bool {
    let can_be_stored = || NodeId::ALONE.allocates(pid) || pid != 1 && is_older(pid);
    here.allocates(pid) || target.stored.is_some() && can_be_stored()
}

/// The home of a member of an image that is stored here. That of its first process is `first`.
pub fn home_of_stored(pid: u32, here: NodeId, first: NodeId) -> NodeId {
    let is_older = first == NodeId::ALONE && !here.allocates(pid) && !is_range_taken();
    let home = NodeId::of_pid(pid).filter(|_| !is_older);
    home.unwrap_or(NodeId::ALONE)
}

/// The node that has given out a PID. None for a task from before this machine was a node. Does not sleep.
pub fn home_of(pid: u32) -> Option<NodeId> {
    let is_native = |t: TaskRef| processes::peek(t.tgid().into(), |_| ()).is_none();
    let is_older =
        NodeId::ALONE.allocates(pid) || link::me() == Some(NodeId::ALONE) && ME.load(Relaxed) == 0;
    match is_older && TaskRef::find(pid).is_some_and(is_native) || is_misplaced(pid) {
        true => None,
        false => NodeId::of_pid(pid),
    }
}

/// Whether a process that runs here is no guest of another node.
pub fn is_at_home(pid: u32) -> bool {
    processes::get(pid.into()).is_none_or(|p| link::me() == Some(p.home))
}

/// This node gets a link to `peer`.
pub fn note_peer(peer: NodeId) {
    if peer == NodeId::ALONE {
        IS_RANGE_TAKEN.store(1, Relaxed);
    }
}

/// Each node may have such a PID from its time alone. A calling guest means that of its home. Does not sleep.
pub fn home_of_older(pid: u32) -> Option<NodeId> {
    let is_older = NodeId::ALONE.allocates(pid)
        && link::me() != Some(NodeId::ALONE)
        && IS_RANGE_TAKEN.load(Relaxed) == 0;
    is_older
        .then(|| with_deputy(task::tgid()))?
        .map(|(_, home)| home)
}
