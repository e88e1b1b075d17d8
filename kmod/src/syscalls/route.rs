// SPDX-License-Identifier: GPL-2.0-only

//! The node that carries out a system call about a process: its home, or the node that runs it.

use crate::process::homes::{home_of, home_of_older};
use crate::process::{processes, untied, was_remnant, Role};
use crate::proto::id::NodeId;
use crate::puppet::puppets;
use crate::sys::probe::remote::Named;
use crate::sys::task::{self, TaskRef};
use crate::{link, view};

/// Whether a call is about how a thread runs. Then the node that runs it carries the call out.
pub(super) fn is_for_host(call: Named) -> bool {
    matches!(
        call,
        Named::GetPriority
            | Named::SetPriority
            | Named::GetAffinity
            | Named::GetIoPriority
            | Named::GetScheduler
            | Named::GetParameters
            | Named::GetAttributes
            | Named::Limit
            | Named::SetAffinity
            | Named::SetIoPriority
            | Named::SetScheduler
            | Named::SetParameters
            | Named::SetAttributes
    )
}

/// The process of this node to which a thread belongs. Does not sleep.
pub(super) fn process_of(tid: u32) -> u32 {
    TaskRef::find(tid).map_or(tid, |t| t.tgid())
}

/// The node that runs the process of this thread, if the threads here are deputies. Does not sleep.
fn host_of(tid: u32) -> Option<NodeId> {
    match processes::get(process_of(tid).into())?.role() {
        Role::Away(host) => Some(host),
        _ => None,
    }
}

/// The node that must carry out such a call about `pid`, if that is another node. Does not sleep.
pub(super) fn node_for(call: Named, pid: u32) -> Option<NodeId> {
    let (me, home) = (link::me()?, home_of_older(pid).or_else(|| home_of(pid))?);
    // A call for the host may name any thread, also one with a number of the node on which it was started.
    let host = (is_for_host(call) || is_detached(pid)).then(|| host_of(pid));
    host.flatten().or((home != me).then_some(home))
}

/// Like [`node_for`], but finds a process that does without its home even if that node is down. May sleep.
pub(super) fn reachable_node_for(call: Named, pid: u32) -> Option<NodeId> {
    let node = node_for(call, pid)?;
    if link::me() == Some(node) || link::is_up(node) {
        return Some(node);
    }
    view::refresh(0);
    view::runner(pid).or(Some(node))
}

/// Whether this is a process of this node that does without it. Only a keeper has its PID here. Does not sleep.
pub(super) fn is_detached(pid: u32) -> bool {
    processes::peek(pid.into(), |p| p.is_detached()).unwrap_or(false)
}

/// Whether this is a thread of a process of this node that another node runs. Does not sleep.
pub fn is_away(tid: i32) -> bool {
    host_of(tid.unsigned_abs()).is_some()
}

/// Whether kill(2) and similar calls must skip the task that has this PID here, because it only stands in for the process. The
/// signal is then sent as if this node had no such task. Does not sleep.
///
/// There are three cases:
/// - The process has moved on, and its remnant is ending.
/// - The process is detached, but its deputies have not ended yet. They would forward a signal that its host also gets directly,
///   so it would arrive twice.
/// - The task is a puppet from which an arriving process is being built. If the move fails, the signal would be lost with it.
pub fn takes_no_signals(pid: u32) -> bool {
    let is_puppet = |tid: u32| puppets::peek(tid.into(), |_| ()).is_some();
    let is_unknown = || processes::peek(process_of(pid).into(), |_| ()).is_none();
    // Signals from puppets do arrive: one that is to become a zombie has to kill itself.
    untied::has_last_deputies(pid)
        || is_ending_remnant(pid)
        || is_puppet(pid) && is_unknown() && !is_puppet(task::tid())
}

fn is_ending_remnant(pid: u32) -> bool {
    let known = processes::peek(pid.into(), |p| p.is_last_remnant());
    known.unwrap_or_else(|| was_remnant(pid) && TaskRef::find(pid).is_some())
}
