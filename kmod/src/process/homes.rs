// SPDX-License-Identifier: GPL-2.0-only

//! To which node a PID belongs.

use super::ancestor::with_deputy;
use crate::link;
use crate::proto::id::NodeId;
use crate::sys::task::{self, TaskRef};
use kernel::sync::atomic::{Atomic, Relaxed};

/// This node's ID, 0 while it has no range.
pub(super) static ME: Atomic<u32> = Atomic::new(0);
/// 1 if a peer has the range of machines that are alone.
static IS_RANGE_TAKEN: Atomic<u32> = Atomic::new(0);

/// The node that has given out a PID. None for a task from before this machine was a node. Does not sleep.
pub fn home_of(pid: u32) -> Option<NodeId> {
    let is_native = |t: TaskRef| super::processes::peek(t.tgid().into(), |_| ()).is_none();
    let is_older =
        NodeId::ALONE.allocates(pid) || link::me() == Some(NodeId::ALONE) && ME.load(Relaxed) == 0;
    match is_older && TaskRef::find(pid).is_some_and(is_native) {
        true => None,
        false => NodeId::of_pid(pid),
    }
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
