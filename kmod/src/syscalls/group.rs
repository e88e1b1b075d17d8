// SPDX-License-Identifier: GPL-2.0-only

//! kill(2) for a process group that has members on several nodes. Each member gets the signal once.
//!
//! The kernel of the group's node signals the members there, and deputies forward that. Members that were born while their
//! family was away have no deputy there, so their host is asked to signal them. On the host, the root of the family leads a
//! group that stands for its group at home. A signal that is sent to it there also goes home, for the members outside the family.

use super::ask::{ask, call_of_caller};
use crate::link;
use crate::process::homes::home_of;
use crate::process::signals::{pass_stop, SIGSTOP};
use crate::process::{orphans, processes, root_of, with_deputy, Process, Role};
use crate::proto::id::NodeId;
use crate::proto::remote::{Call, Op, PAST_DEPUTIES};
use crate::proto::wire::Kind;
use crate::sys::prelude::*;
use crate::sys::probe::remote::leader_of;
use crate::sys::probe::syscall;
use crate::sys::sync::work::random_nonzero;
use crate::sys::task;
use crate::sys::task::groups;
use core::sync::atomic::Ordering::Relaxed;
use zerocopy::little_endian::{I32, U32, U64};

/// A host, and the number that a process group has there.
pub(super) type Part = (NodeId, u32);

/// Where a process is whose deputy is in `group`. Does not sleep.
pub(super) fn part_of(pid: u32, group: u32) -> Option<Part> {
    let place = processes::peek(pid.into(), |p| (p.role(), p.is_detached()));
    let Some((Role::Away(host), false)) = place else {
        return None;
    };
    let is_member = |pid: &u32| leader_of(*pid as i32, false) == Some(group);
    is_member(&pid).then(|| (host, root_of(pid).filter(is_member).unwrap_or(group)))
}

/// The parts of a group on other nodes that a signal concerns. Deputies answer for signal 0. Does not sleep.
///
/// # Errors
/// `ENOMEM`.
pub(super) fn parts(group: u32, signal: i32) -> Result<KVec<Part>> {
    let mut all = KVec::new();
    for part in orphans::of(group) {
        all.push(part, GFP_ATOMIC)?;
    }
    for pid in processes::keys().take_while(|_| signal != 0) {
        // The home of a family answers for the group of its root.
        let is_member = || processes::peek(pid, |p| p.has_left_with_parent()) == Some(true);
        let is_ours = |_: &Part| !is_among_guests(pid as u32) || !is_foreign(group) && is_member();
        if let Some(part) = part_of(pid as u32, group)
            .filter(is_ours)
            .or_else(|| left_by(pid as u32, group))
            .filter(|p| !all.contains(p))
        {
            all.push(part, GFP_ATOMIC)?;
        }
    }
    Ok(all)
}

/// Where the family of `root` is, if that has left members in `group`. Does not sleep.
fn left_by(root: u32, group: u32) -> Option<Part> {
    match processes::peek(root.into(), |p| (p.role(), p.former_group.load(Relaxed)))? {
        (Role::Away(host), former) if former == group && group != 0 => Some((host, group)),
        _ => None,
    }
}

fn is_among_guests(pid: u32) -> bool {
    leader_of(pid as i32, true).is_some_and(is_foreign)
}

fn is_foreign(pid: u32) -> bool {
    home_of(pid).is_some_and(|node| Some(node) != link::me())
}

/// Has the hosts send the signal of a call to the members without a deputy. Waits for that, so that signals keep their order.
/// Returns the result of kill(2), which is `here` for the members on this node.
pub(super) fn signal_parts(parts: &[Part], c: &Call, here: Result<i64>) -> Result<i64> {
    let mut all = here;
    let mut silent = 0u64;
    for &(host, group) in parts {
        let for_host = Call {
            rights: U32::new(c.rights.get() | PAST_DEPUTIES),
            id: U64::new(random_nonzero()),
            op: U32::new(Op::SignalGroup as u32),
            pid: U32::new(group),
            tid: U32::new(0),
            ..*c
        };
        let bit = 1u64 << host.get();
        if silent & bit != 0 {
            // This fails only if the host is dead.
            let _ = link::report_soon(host, Kind::Call, for_host);
            continue;
        }
        match ask(host, &for_host, &[]) {
            Ok(_) => all = Ok(0),
            Err(e) if e == ETIMEDOUT => silent |= bit,
            Err(e) if e == ESRCH && here == Err(ESRCH) && link::is_up(host) => {
                orphans::forget(group)
            }
            Err(_) => {}
        }
    }
    all
}

/// The caller begins a kill(2). Returns whether this kernel must not find whom it names. Does not sleep.
#[inline(always)]
pub fn kill_begins(pid: i32, signal: i32) -> bool {
    let named = pid.unsigned_abs();
    if pid > 0 && signal == SIGSTOP && processes::peek(named.into(), |_| ()).is_some() {
        // Without memory, it is left to the deputy.
        let _ = afterwards(signal, move |_| pass_stop(named));
    }
    pid <= 0 && group_kill_begins(named, signal)
}

/// The caller has sent a signal to a group of this node, which has these parts elsewhere.
fn finish_kill(group: u32, parts: &[Part], c: &Call) {
    if c.arg.get() == SIGSTOP {
        let all = processes::keys().map(|pid| pid as u32);
        all.filter(|pid| part_of(*pid, group).is_some())
            .for_each(pass_stop);
    }
    let here = (syscall::result() == 0).then_some(0).ok_or(ESRCH);
    if signal_parts(parts, c, here).is_ok() {
        syscall::set_result(0);
    }
}

/// The caller begins to send a signal to a group, which is its own if `named` is 0. Returns whether this kernel must not find the
/// group, because only deputies of its members are here: then its node is asked. Does not sleep.
#[inline(never)]
fn group_kill_begins(named: u32, signal: i32) -> bool {
    let group = match named {
        0 => leader_of(task::tgid() as i32, false).unwrap_or(0),
        named => named,
    };
    let is_guest = |p: &Process| p.role().runs_here() && p.needs_home();
    let queued = if !is_foreign(group) {
        // Now, because the signal may end the deputies.
        parts(group, signal).and_then(|parts| match parts.is_empty() {
            true => Ok(()),
            false => afterwards(signal, move |c| finish_kill(group, &parts, &c)),
        })
    } else if signal == 0 {
        Ok(())
    } else if processes::peek(group.into(), is_guest) == Some(true) {
        afterwards(signal, move |c| signal_at_home(group, named, c))
    } else if processes::keys().any(|pid| part_of(pid as u32, group).is_some()) {
        return named != 0;
    } else if groups::exists(group)
        && with_deputy(task::tgid()).map(|d| d.1) == NodeId::of_pid(group)
    {
        afterwards(signal, move |c| signal_at_home(group, group, c))
    } else {
        Ok(())
    };
    if queued.is_err() {
        pr_warn!("signal for group {group}: not sent to other nodes\n");
    }
    false
}

/// Has the caller run `send` when this kernel has sent the signal, or has found nobody. Does not sleep.
fn afterwards(signal: i32, send: impl FnOnce(Call) + Send + 'static) -> Result {
    syscall::on_return(move || {
        let is_valid = [0, ESRCH.to_errno().into()].contains(&syscall::result());
        if let (true, Ok(mut c)) = (is_valid, call_of_caller(Op::SignalGroup, 0)) {
            c.arg = I32::new(signal);
            send(c);
        }
    })
}

/// Signals the members that are not in the group with the number `leader` on this node.
fn signal_at_home(leader: u32, named: u32, mut c: Call) {
    if let Some(home) = NodeId::of_pid(leader).filter(|home| link::version(*home) != 0) {
        c.op = U32::new(Op::SignalRestOfGroup as u32);
        (c.pid, c.tid) = (U32::new(named), U32::new(leader));
        // Most often there are none.
        let _ = ask(home, &c, &[]);
    }
}
