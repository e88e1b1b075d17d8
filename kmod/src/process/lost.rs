// SPDX-License-Identifier: GPL-2.0-only

//! Processes of this node whose host no longer answers.
//!
//! The host may be alive: cut off, frozen, or without its ssid. It ends its guests too, but this node cannot see when.
//! A parent that is told of the end may start its program again, and two copies must not run. So the deputies end, and
//! with them the process for its parent, when the host reports that it has ended everything. Otherwise they end after
//! the time in which each node that is alive has done so, see [`lease`](crate::proto::lease).

use super::role::Role;
use super::{processes, Process};
use crate::link::lease;
use crate::proto::id::NodeId;
use crate::proto::location::Lost;
use crate::sys::sync::alarm::{self, Alarm};
use crate::sys::task;
use kernel::sync::Arc;

/// How often [`wait_until_ended`] looks at the clock, ms.
const WAIT_MS: u32 = 250;

impl Process {
    /// The node that runs the process no longer answers. It is `by`, if known. [`rings`] must follow.
    pub(super) fn mark_lost(&self, by: Option<NodeId>) {
        let ended_ns = alarm::now_ns().saturating_add(lease::hosts_end_ns());
        let mut s = self.state.lock();
        if let Role::Away(_) = s.role {
            s.location.lose(Lost { by, ended_ns });
        }
    }

    /// The node that runs the process no longer answers. It is `by`, if known.
    pub fn lose(&self, by: Option<NodeId>) {
        self.mark_lost(by);
        rings();
    }

    /// If the process is lost: the node that has to end it, and when it has surely done so.
    pub(super) fn lost(&self) -> Option<Lost> {
        let s = self.state.lock();
        s.location
            .lost()
            .filter(|_| matches!(s.role, Role::Away(_)))
    }
}

impl Process {
    fn kill_deputies_of_lost(self: &Arc<Self>) {
        if self.end_record() {
            return;
        }
        {
            let mut s = self.state.lock();
            // Another node may have reported it meanwhile.
            if s.location.lost().is_none() || !matches!(s.role, Role::Away(_)) {
                return;
            }
            s.role = Role::Ending;
        }
        task::kill(self.pid);
    }
}

/// Ends the deputies of lost processes for which `is_over` returns true. Returns when the next one has surely ended.
fn end_lost(is_over: impl Fn(&Lost) -> bool) -> Option<u64> {
    let mut next = None;
    for (_, p) in processes::all() {
        match p.lost() {
            Some(l) if is_over(&l) => p.kill_deputies_of_lost(),
            Some(l) => next = Some(next.map_or(l.ended_ns, |n: u64| n.min(l.ended_ns))),
            None => {}
        }
    }
    next
}

/// Ends the deputies of those lost processes that have surely ended by now. Handles [`Alarm::Hosts`].
pub fn rings() {
    let now_ns = alarm::now_ns();
    if let Some(next) = end_lost(|l| l.ended_ns <= now_ns) {
        Alarm::Hosts.set(next);
    }
}

/// A node has ended everything that it ran for this node before.
pub fn settled(peer: NodeId) {
    end_lost(|l| l.by == Some(peer));
}

/// Waits until a node that has just stopped to answer has surely ended what it ran for this node.
pub fn wait_until_ended() {
    let until_ns = alarm::now_ns().saturating_add(lease::hosts_end_ns());
    while alarm::now_ns() < until_ns {
        crate::sys::sync::work::sleep(WAIT_MS);
    }
}
