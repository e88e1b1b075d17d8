// SPDX-License-Identifier: GPL-2.0-only

//! Which nodes a segment may go on without.
//!
//! Silence is no reason: the silent node may be the one that has the majority. A node is given up only when the majority
//! has declared it dead, and when it has had the time to stop its programs from reading their copies.

use crate::dsm::nodes::Nodes;
use crate::link::lease::hosts_end_ns;
use crate::proto::id::{NodeId, MAX_NODE};
use crate::sys::task::now_ns;
use kernel::sync::atomic::{Atomic, Full, Relaxed};

/// For each node, when this one heard that it does not count as alive; 0 if it does.
static DEAD_SINCE_NS: [Atomic<u64>; MAX_NODE as usize + 1] =
    [const { Atomic::new(0) }; MAX_NODE as usize + 1];
/// The epoch since which this node counts as alive.
static ALIVE_SINCE: Atomic<u64> = Atomic::new(0);

/// Notes what the majority says. Returns whether it has declared this node dead since the last time.
pub(super) fn set(alive: Nodes, since: u64) -> bool {
    for (node, dead_since) in Nodes::ALL.iter().zip(DEAD_SINCE_NS.iter().skip(1)) {
        if alive.has(node) {
            dead_since.store(0, Relaxed);
        } else {
            let _ = dead_since.cmpxchg(0, now_ns(), Relaxed);
        }
    }
    let before = ALIVE_SINCE.xchg(since, Full);
    before != since && before != 0
}

/// Whether no program of this node uses any page of a segment any more.
pub(super) fn is_given_up(node: NodeId) -> bool {
    let since_ns = DEAD_SINCE_NS.get(usize::from(node.get()));
    let since_ns = since_ns.map_or(0, |since| since.load(Relaxed));
    since_ns != 0 && now_ns().saturating_sub(since_ns) > hosts_end_ns()
}
