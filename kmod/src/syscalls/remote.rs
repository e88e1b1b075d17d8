// SPDX-License-Identifier: GPL-2.0-only

//! System calls that name a process of another node: `kill` and similar calls reach every process in the cluster, with
//! the kernel's own rules and errors, and with the caller's credentials.
//!
//! The PID of a process tells its home. The home carries out calls about the process as others see it, such as signals:
//! on the process itself, or on its deputy, which forwards them. The node that runs the process carries out calls about
//! how it runs, such as its priority. This node's kernel handles every call first. Another node is asked only if that
//! has found no such process, or only a deputy.

use super::ask::{self, ask, call_of_caller};
use super::pidfds;
use super::relations::{self, ask_deputy, guest, is_with_parent};
use super::route::{is_away, is_detached, is_for_host, node_for, process_of, reachable_node_for};
use super::serve::serve;
use super::{at_home, group, route, state, wait};
use crate::link;
use crate::process::{may_be_guest, processes, signals, strangers, untied};
use crate::proto::id::NodeId;
use crate::proto::remote::{Call, Gone, Op};
use crate::proto::wire::{self, Kind};
use crate::puppet::puppets;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use crate::sys::probe::remote::{self, Course, Hooks, Named};
use crate::sys::probe::syscall;
use crate::sys::sync::work::random_nonzero;
use crate::sys::task::family::parent_death_signal;
use crate::sys::task::{self, TaskRef};
use zerocopy::little_endian::{I32, U32, U64};

const SI_TKILL: i32 = -6;

/// Has other nodes carry out such calls, whenever their probes are on.
pub fn init() {
    remote::init(&Hooks {
        may_be_guest,
        begin,
        finish,
    });
}

/// The caller begins a call that names the process `pid`. Does not sleep.
fn begin(call: Named, pid: i32, a: [u64; 4]) -> Course {
    if matches!(call, Named::Kill | Named::Queue | Named::PidfdSend) {
        signals::note_sent(a[1] as i32);
    }
    let spares_group = call == Named::Kill && group::kill_begins(pid, a[1] as i32);
    if pid == 0 || !may_be_elsewhere(call, pid) {
        return Course::Usual;
    }
    if call.is_wait() {
        wait::begin(call, a);
        return Course::Usual;
    }
    let spares_deputy = spares_group
        || is_carried_out(call)
            && crate::process::homes::home_of_older(pid.unsigned_abs()).is_some()
        || (call.is_change(&a) && is_away(pid))
        || (call.is_signal() && route::takes_no_signals(pid.unsigned_abs()));
    match spares_deputy {
        true => Course::Hidden,
        false => Course::Finished,
    }
}

/// Whether the call has a PID as an argument, and another node can carry it out.
fn is_carried_out(call: Named) -> bool {
    call.is_signal()
        || is_for_host(call)
        || matches!(call, Named::GetGroup | Named::GetSession | Named::PidfdOpen)
}

/// Whether the process that a call names, or the group if `pid` is negative, may be on another node. Does not sleep.
fn may_be_elsewhere(call: Named, pid: i32) -> bool {
    // Programs that have nothing to do with the cluster make these calls, too.
    if is_about_caller(call) && !may_be_guest() {
        return false;
    }
    // What a guest sees here may only stand for something at its home. So may the group and session that it leads.
    let leader = match as_own(call) {
        Named::OwnParent | Named::OwnDeathSignal => Some(pid.unsigned_abs()),
        Named::OwnNewGroup | Named::OwnNewSession => {
            return relations::node_of_deputy(pid.unsigned_abs()).is_some();
        }
        Named::OwnGroup => remote::leader_of(pid, false),
        Named::OwnSession => remote::leader_of(pid, true),
        Named::OwnSocket | Named::OwnWatch | Named::OwnUnwatch | Named::OwnHostName => {
            return at_home::is_asked(pid.unsigned_abs());
        }
        Named::OwnWait4 | Named::OwnWaitId => return wait::is_asked(pid.unsigned_abs()),
        _ => None,
    };
    if let Some(leader) = leader {
        let needs_home = processes::peek(leader.into(), |p| p.needs_home()).unwrap_or(false);
        if needs_home || untied::relations(leader).is_some() {
            return true;
        }
    }
    (pid > 0 || call == Named::Kill) && node_for(call, pid.unsigned_abs()).is_some()
}

/// Whether the call names no other process.
fn is_about_caller(call: Named) -> bool {
    is_own(call)
        || call.is_wait()
        || call == Named::OwnNewSession
        || call == Named::OwnHostName
        || matches!(
            call,
            Named::OwnSocket | Named::OwnWatch | Named::OwnUnwatch | Named::OwnDeathSignal
        )
}

/// Whether the caller asks about itself.
fn is_own(call: Named) -> bool {
    matches!(call, Named::OwnParent | Named::OwnGroup | Named::OwnSession)
}

/// If a call asks for the process group or the session of a process: the same question by the process itself.
fn as_own(call: Named) -> Named {
    match call {
        Named::GetGroup => Named::OwnGroup,
        Named::GetSession => Named::OwnSession,
        call => call,
    }
}

/// Finishes a call in which a guest asks for its own parent, process group or session. The one that it sees here may only stand
/// for another one at its home.
fn finish_own(call: Named, pid: u32) {
    let here = syscall::result() as u32;
    let as_before = match call {
        Named::OwnParent => untied::relations(pid).map(|r| r.parent),
        Named::OwnSession => untied::relations(here).map(|r| r.session),
        _ => None,
    };
    if let Some(number) = as_before {
        return syscall::set_result(number.into());
    }
    let (of, op) = match call {
        Named::OwnParent if guest(here).is_some() => return,
        Named::OwnParent => (pid, Op::GetParent),
        _ if is_with_parent(here) => return,
        Named::OwnGroup => (here, Op::GetGroup),
        _ => (here, Op::GetSession),
    };
    let Some(home) = guest(of).map(|p| p.home) else {
        return;
    };
    let c = Call::new(random_nonzero(), op, of);
    // An earlier release does not know all of these operations.
    if let Ok((number, _)) = ask(home, &c, &[]) {
        syscall::set_result(home.known_here(number as u32).into());
    }
}

/// Finishes a prctl(2) that reads or sets the signal for the end of the parent. If the parent has not moved with the guest, the
/// deputy has that signal.
fn finish_death_signal(pid: u32, [option, at, ..]: [u64; 4]) {
    const PR_SET_PDEATHSIG: u64 = 1;
    let sets = option == PR_SET_PDEATHSIG;
    let (Some(home), Some(me)) = (guest(pid).map(|p| p.home), TaskRef::find(task::tid())) else {
        return;
    };
    let here = parent_death_signal(&me, None);
    let stays_here = here != 0 && !sets;
    if syscall::result() != 0 || stays_here || is_with_parent(pid) {
        return;
    }
    let c = Call {
        tid: U32::new(task::tid()),
        arg: I32::new(sets.into()),
        code: I32::new(here),
        ..Call::new(random_nonzero(), Op::DeathSignal, pid)
    };
    // A thread that was started here has no deputy.
    let Ok(signal) = ask_deputy(home, c) else {
        return;
    };
    if sets {
        // Its parent here is ssid.
        parent_death_signal(&me, Some(0));
    } else {
        // This kernel has just written there.
        let _ = task::user_write(at, &(signal as i32).to_ne_bytes());
    }
}

/// Finishes `F_GETOWN`, or `F_GETOWN_EX` with its struct `at`. This kernel has taken an owner on another node for one that has ended.
#[inline(never)]
fn finish_owner(owner: u32, [kind, is_extended, at, _]: [u64; 4]) {
    const F_OWNER_PGRP: u64 = 2;
    let Some(to) = reachable_node_for(Named::GetOwner, owner).filter(|_| syscall::result() == 0)
    else {
        return;
    };
    let (op, tid, sign) = match kind {
        F_OWNER_PGRP => (Op::SignalGroup, 0, -1),
        _ => (Op::Signal, owner, 1),
    };
    // Signal 0 only tests.
    let mut c = Call::new(random_nonzero(), op, owner);
    c.tid.set(tid);
    c.uid.set(remote::caller().uid);
    match ask(to, &c, &[]) {
        Err(e) if e != EPERM => {}
        _ if is_extended == 0 => syscall::set_result(i64::from(owner).saturating_mul(sign)),
        _ => {
            // This kernel has just written there.
            let _ = task::user_write(at.wrapping_add(4), &owner.to_ne_bytes());
        }
    }
}

/// Finishes a system call of the caller. The kernel has carried it out, and has found no process here, or only a
/// deputy.
fn finish(call: Named, pid: i32, a: [u64; 4]) {
    match call {
        Named::OwnSocket => return at_home::new_socket(pid.unsigned_abs(), a),
        Named::OwnWatch | Named::OwnUnwatch => return at_home::watch(call, a),
        Named::OwnNewGroup | Named::OwnNewSession => {
            return relations::finish(call, pid.unsigned_abs(), a)
        }
        Named::OwnHostName => return super::host_name::finish(pid.unsigned_abs(), a[0]),
        Named::GetOwner => return finish_owner(pid.unsigned_abs(), a),
        Named::OwnDeathSignal => return finish_death_signal(pid.unsigned_abs(), a),
        _ => {}
    }
    if is_own(call) {
        return finish_own(call, pid.unsigned_abs());
    }
    let here = syscall::result();
    // A stub opens the pidfds of arriving processes, which still count as running on their source.
    if call == Named::PidfdOpen && here >= 0 && puppets::get(task::tid().into()).is_some() {
        return;
    }
    let stands_for_another = |pid| guest(pid).is_some() || untied::relations(pid).is_some();
    if is_own(as_own(call)) && here > 0 && stands_for_another(here as u32) {
        return finish_own(as_own(call), pid.unsigned_abs());
    }
    let nobody = match call {
        Named::PidfdSend | Named::LocalPidfd => EBADF,
        Named::LocalEinval => EINVAL,
        _ => ESRCH,
    };
    let is_away =
        link::me() == NodeId::of_pid(pid.unsigned_abs()) || is_for_host(call) && is_away(pid);
    let Some(to) = reachable_node_for(call, pid.unsigned_abs()) else {
        if is_away && call.is_change(&a) && here == i64::from(nobody.to_errno()) {
            // The process was away when the call began, so the kernel was not to find it. Now it is back, or has ended.
            syscall::repeat();
        }
        return;
    };
    let is_kept = is_detached(pid.unsigned_abs());
    // A stub has the PID of the process that is about to arrive, and belongs to root.
    let is_refused = call.is_signal() && pid > 0 && here == i64::from(EPERM.to_errno());
    let runs_here =
        || processes::get(process_of(pid as u32).into()).is_some_and(|p| p.role().runs_here());
    let may_be_stub = is_refused && remote::caller().confined == 0 && !runs_here();
    if here != i64::from(nobody.to_errno()) && (!is_away || here < 0) && !is_kept && !may_be_stub {
        return;
    }
    if call == Named::PidfdOpen && here >= 0 {
        // The kernel has opened one for the task that stands in for the process.
        drop(Held::take(here as u32));
    }
    let r = reach_out(call, to, pid, a);
    syscall::set_result(r.unwrap_or_else(|e| e.to_errno().into()));
}

fn reach_out(call: Named, to: NodeId, pid: i32, a: [u64; 4]) -> Result<i64> {
    let me = remote::caller();
    let own = link::me().ok_or(ESRCH)?;
    let named = pid.unsigned_abs();
    let thread = if is_for_host(call) { named } else { 0 };
    // The code of a signal from kill(2) is 0.
    let mut c = Call {
        tid: U32::new(thread),
        arg: I32::new(a[1] as i32),
        ..call_of_caller(Op::Signal, named)?
    };
    match call {
        Named::Kill if pid < 0 => c.op = U32::new(Op::SignalGroup as u32),
        Named::Kill => {}
        Named::Tkill => {
            c.tid = c.pid;
            c.code = I32::new(SI_TKILL);
        }
        Named::Tgkill => {
            c.tid = U32::new(a[1] as u32);
            c.arg = I32::new(a[2] as i32);
            c.code = I32::new(SI_TKILL);
        }
        Named::Queue => take_info(&mut c, a[2])?,
        Named::QueueThread => {
            c.tid = U32::new(a[1] as u32);
            c.arg = I32::new(a[2] as i32);
            take_info(&mut c, a[3])?;
        }
        Named::PidfdSend if a[2] != 0 => take_info(&mut c, a[2])?,
        Named::PidfdSend => {}
        Named::PidfdOpen => return pidfds::open(to, c, a[1] as u32),
        Named::GetPriority => c.op = U32::new(Op::GetPriority as u32),
        Named::GetIoPriority => c.op = U32::new(Op::GetIoPriority as u32),
        Named::GetScheduler => c.op = U32::new(Op::GetScheduler as u32),
        Named::GetGroup | Named::GetSession => {
            let op = if call == Named::GetGroup {
                Op::GetGroup
            } else {
                Op::GetSession
            };
            c.op = U32::new(op as u32);
            let (number, _) = ask(to, &c, &[])?;
            return Ok(own.known_here(number as u32).into());
        }
        Named::SetPriority => {
            c.op = U32::new(Op::SetPriority as u32);
            c.arg = I32::new(a[2] as i32);
            c.value = U64::new(me.permitted);
        }
        Named::GetAffinity => {
            c.op = U32::new(Op::GetAffinity as u32);
            let (_, mask) = ask(to, &c, &[])?;
            let room = a[1] as usize;
            let mask = mask.get(..room.min(mask.len())).unwrap_or_default();
            if room % 8 != 0 || mask.is_empty() {
                return Err(EINVAL);
            }
            task::user_write(a[2], mask)?;
            return Ok(mask.len() as i64);
        }
        Named::Limit => {
            c.value = U64::new(me.gid.into());
            return state::limit(to, c, a);
        }
        Named::GetParameters => return state::parameters(to, c, a),
        Named::GetAttributes => return state::attributes(to, c, a),
        Named::SetAffinity
        | Named::SetIoPriority
        | Named::SetScheduler
        | Named::SetParameters
        | Named::SetAttributes => {
            c.value = U64::new(me.permitted);
            return state::change(call, to, c, a);
        }
        Named::Local | Named::LocalPidfd | Named::LocalEinval => return refuse(to, c),
        Named::OwnParent
        | Named::OwnGroup
        | Named::OwnSession
        | Named::OwnSocket
        | Named::OwnHostName
        | Named::OwnWatch
        | Named::OwnUnwatch
        | Named::OwnDeathSignal
        | Named::OwnNewGroup
        | Named::OwnNewSession
        | Named::GetOwner
        | Named::OwnWait4
        | Named::OwnWaitId => return Err(EINVAL),
    }
    ask(to, &c, &[]).map(|(value, _)| value)
}

/// The error of a call that reaches only processes of the node on which it is made: `EPERM` if there is such a process.
fn refuse(to: NodeId, mut c: Call) -> Result<i64> {
    c.op = U32::new(Op::Signal as u32);
    c.tid = c.pid;
    // Signal 0 only tests.
    c.arg = I32::new(0);
    ask(to, &c, &[]).and(Err(EPERM))
}

/// Reads the siginfo of a caller of rt_sigqueueinfo(2). Only the kernel may use codes that stand for the kernel.
fn take_info(c: &mut Call, at: u64) -> Result {
    let i = task::read_siginfo(at)?;
    if i.code >= 0 || i.code == SI_TKILL {
        return Err(EPERM);
    }
    c.code = I32::new(i.code);
    c.value = U64::new(i.value);
    Ok(())
}

/// Handles a frame about such calls.
///
/// # Errors
/// `EMSGSIZE` for an invalid frame; `ENOMEM`; the errors of [`link::say`].
pub fn frame(peer: NodeId, kind: Kind, payload: &[u8]) -> Result {
    match kind {
        Kind::Call => {
            let (c, data) = wire::split::<Call>(payload)?;
            serve(peer, strangers::here(peer, c), data)
        }
        Kind::Answer => ask::answered(peer, payload),
        _ => {
            pidfds::gone(peer, wire::split::<Gone>(payload)?.0);
            Ok(())
        }
    }
}

/// A node is dead: ends all waits for its answers and its processes.
pub fn peer_dead(peer: NodeId) {
    ask::peer_dead(peer);
    pidfds::peer_dead(peer);
}
