// SPDX-License-Identifier: GPL-2.0-only

//! Carries out system calls about processes of this node for callers on other nodes, with the kernel's rules for the
//! user IDs and capabilities of the caller. The task that does this has all rights, so it must ask these rules first.

use super::ask::{ask, ask_once, DATA_BYTES, DATA_WORDS, TOO_MANY, UNFIT};
use super::group::{part_of, parts, signal_parts};
use super::relations;
use super::route::{is_detached, process_of};
use crate::base::bytes::joined;
use crate::base::count::{Counted, Counts};
use crate::process::homes::home_of;
use crate::process::signals::{effective, note_sent, pass_stop, SIGSTOP};
use crate::process::{processes, Process, Role};
use crate::proto::id::NodeId;
use crate::proto::remote::{
    is_io_priority, Answer, Call, Gone, Limit, Op, Scheduling, ASKS_AGAIN, CAN_NICE, KEEP_NICE,
    PAST_DEPUTIES, RLIMIT_NOFILE,
};
use crate::proto::share::{group_of, GROUPS};
use crate::proto::view::Record;
use crate::proto::wire::{since, Class, Kind};
use crate::sys::prelude::*;
use crate::sys::probe::exits;
use crate::sys::probe::remote::leader_of;
use crate::sys::sync::table::table;
use crate::sys::sync::work::{self, random_nonzero};
use crate::sys::task::family::parent_death_signal;
use crate::sys::task::running::most_files;
use crate::sys::task::view::{next_process, no_record};
use crate::sys::task::{self, Ending, SigInfo, TaskRef};
use crate::{link, view};
use core::sync::atomic::{AtomicU64, Ordering};
use kernel::sync::Arc;
use zerocopy::little_endian::{I64, U32, U64};
use zerocopy::{FromBytes, IntoBytes};

table! {
    /// Processes here that other nodes watch.
    watched: Watchers
}

/// How often to try to set a limit that others are setting, too.
const LIMIT_TRIES: u32 = 100;
/// The nodes that watch a process, one bit for each.
pub struct Watchers(AtomicU64);

/// Calls that are carried out for other nodes: all, and those of each group of users.
static UNDER_WAY: (Counts<1>, Counts<GROUPS>) =
    (Counts::new(work::PLACES / 2), Counts::new(work::PLACES / 8));
/// Those of them that wait for a third node.
static PASSED_ON: (Counts<1>, Counts<GROUPS>) = (
    Counts::new(work::PLACES / 8),
    Counts::new(work::PLACES / 64),
);

/// Counts a call until the result is dropped.
///
/// # Errors
/// When there are too many, of all users or of the caller's group: [`TOO_MANY`], or `EAGAIN` for an earlier release.
fn count(calls: &'static (Counts<1>, Counts<GROUPS>), c: &Call) -> Result<[Counted; 2]> {
    let too_many = |_| match c.rights.get() & ASKS_AGAIN {
        0 => EAGAIN,
        _ => TOO_MANY,
    };
    let of_group = calls.1.add(group_of(c.uid.get())).map_err(too_many)?;
    Ok([of_group, calls.0.add(0).map_err(too_many)?])
}

/// Carries out a call, which `input` follows, in another task, because it may have to wait for a third node.
///
/// # Errors
/// `ENOMEM`; the errors of [`link::say`].
pub(super) fn serve(peer: NodeId, c: Call, input: &[u8]) -> Result {
    let mut copy = KVec::new();
    let input = input.get(..input.len().min(DATA_BYTES));
    copy.extend_from_slice(input.unwrap_or_default(), GFP_KERNEL)?;
    let counted = match count(&UNDER_WAY, &c) {
        Ok(counted) => counted,
        Err(e) => return answer(peer, &c, Err(e), &[]),
    };
    work::spawn(move || {
        let _counted = counted;
        let mut data = [0; DATA_WORDS];
        let r = carry_out(peer, &c, &copy, &mut data);
        if r.is_ok() && c.changes_something() {
            view::outdate();
        }
        let bytes = match r {
            Ok(n) if Op::from_u32(c.op.get()).is_some_and(Op::has_data) => n as usize,
            _ => 0,
        };
        let data = data.as_bytes().get(..bytes).unwrap_or_default();
        // This fails only if the node that asked is dead.
        let _ = link::retry(|| answer(peer, &c, r, data));
    })
}

fn answer(peer: NodeId, c: &Call, r: Result<i64>, data: &[u8]) -> Result {
    let a = Answer {
        id: c.id,
        value: I64::new(r.unwrap_or_else(|e| e.to_errno().into())),
    };
    let v: KVec<u8> = joined(&[a.as_bytes(), data])?;
    link::say(peer, Class::Control, Kind::Answer, &v)
}

/// Carries out a call for a caller on another node. `input` follows the call, and `data` the answer.
fn carry_out(peer: NodeId, c: &Call, input: &[u8], data: &mut [u64; DATA_WORDS]) -> Result<i64> {
    let op = Op::from_u32(c.op.get()).ok_or(EINVAL)?;
    let me = link::me().ok_or(ESRCH)?;
    let (pid, tid) = (me.known_here(c.pid.get()), me.known_here(c.tid.get()));
    // A call about how a thread runs may name any thread.
    let process = processes::get(process_of(pid).into());
    if op == Op::Wait {
        let waited = process.ok_or(ENOENT)?.wait_for_child(peer, c)?;
        return Ok(waited.map_or(0, |w| put(w.as_bytes(), data)));
    }
    let place = process.as_ref().map(|p| (p.role(), p.home));
    let is_detached = process.as_ref().is_some_and(|p| p.is_detached());
    if op == Op::SignalRestOfGroup {
        let own = || leader_of(tid as i32, false).unwrap_or(tid);
        return signal_group(peer, c, if pid == 0 { own() } else { pid });
    }
    if op == Op::SignalGroup {
        return match place {
            Some((Role::Away(host), _)) if is_detached && host != peer => {
                signal_detached_group(peer, c, pid, host)
            }
            _ => signal_group(peer, c, pid),
        };
    }
    if let (Some((Role::Away(host), _)), true) = (place, op.is_for_host() || is_detached) {
        if host == peer {
            // Each of the two nodes takes the other one for the host, so the process is on its way.
            return Err(ESRCH);
        }
        // The host may be silent. Calls that wait for it must leave room for others.
        let _counted = count(&PASSED_ON, c)?;
        let passed_on = Call {
            id: U64::new(random_nonzero()),
            ..*c
        };
        // If the host has too many calls, the caller's node asks again, not this one.
        let (value, bytes) = ask_once(host, &passed_on, input)?;
        for (to, from) in data.iter_mut().zip(bytes.chunks_exact(8)) {
            *to = u64::read_from_bytes(from).unwrap_or(0);
        }
        return Ok(value);
    }
    if let (Some((Role::Remnant(_), _)), true) = (place, op.is_change()) {
        // It has just moved on, and its home does not know that yet.
        return Err(ESRCH);
    }
    // A process of a third node may be reached only through its home, if it needs that. A thread may have a number of another
    // node.
    let is_ours = home_of(pid).is_none_or(|home| home == me || home == peer)
        || place.is_some_and(|(_, home)| home == peer)
        || process.as_ref().is_some_and(|p| !p.needs_home());
    let t = TaskRef::find(if tid == 0 { pid } else { tid }).ok_or(ESRCH)?;
    if !is_ours || pid == 0 || (c.pid != c.tid && t.tgid() != pid) {
        return Err(ESRCH);
    }
    let mut r = KBox::new(no_record(), GFP_KERNEL)?;
    t.record(false, &mut r);
    match op {
        Op::Signal => {
            let session = me.known_elsewhere(r.session);
            if !(0..=task::SIGNALS as i32).contains(&c.arg.get()) {
                return Err(EINVAL);
            }
            if !c.may_signal(r.uid[0], r.uid[2], session) {
                return Err(EPERM);
            }
            send(c, &t, tid != 0)?;
            Ok(0)
        }
        Op::GetGroup => relation(peer, c, t.tgid(), r.pgrp),
        Op::GetSession => relation(peer, c, t.tgid(), r.session),
        Op::GetParent => Ok(me.known_elsewhere(r.ppid).into()),
        // The report of its last move may be on its way.
        Op::DeathSignal | Op::Lead if place != Some((Role::Away(peer), me)) => Err(EAGAIN),
        Op::DeathSignal => {
            Ok(parent_death_signal(&t, (c.arg.get() != 0).then_some(c.code.get())).into())
        }
        Op::Lead => relations::lead(&*process.ok_or(ESRCH)?, c),
        Op::HostName => Ok(put(&task::host_name::of_machine(), data)),
        Op::Watch if polls(peer) && process.as_ref().is_some_and(|p| !p.needs_home()) => Ok(1),
        Op::Watch => watch(peer, pid).map(|()| 0),
        _ if op.is_change() => change(op, c, &t, &r, input, data).map_err(|e| match e {
            e if e == EINVAL => UNFIT,
            e => e,
        }),
        Op::GetPriority => Ok(20i32.saturating_sub(t.nice()).into()),
        Op::GetAffinity => Ok(t.affinity(data) as i64),
        Op::GetLimits if !c.may_get_limits(r.uid, r.gid) => Err(EPERM),
        Op::GetLimits => Ok(put(t.limits()?.as_bytes(), data)),
        Op::GetScheduling => Ok(put(t.scheduling().as_bytes(), data)),
        Op::GetIoPriority => Ok(t.io_priority().into()),
        Op::GetScheduler => Ok(t.scheduling().policy_with_flag().into()),
        _ => Err(EINVAL),
    }
}

/// The process group or the session of a process, which is `here` for its task on this node. Another node may know better.
#[inline(never)]
fn relation(peer: NodeId, c: &Call, pid: u32, here: u32) -> Result<i64> {
    let known = link::me().ok_or(ESRCH)?.known_elsewhere(here).into();
    let host = relations::host_of_member(pid).filter(|host| *host != peer);
    let home = || Some((relations::stands_in(here)?, here));
    let Some((node, about)) = host.map(|host| (host, pid)).or_else(home) else {
        return Ok(known);
    };
    let _counted = count(&PASSED_ON, c)?;
    let passed_on = Call {
        id: U64::new(random_nonzero()),
        pid: U32::new(about),
        ..*c
    };
    match ask_once(node, &passed_on, &[]) {
        // It is on its way.
        Err(e) if e == ESRCH => Ok(known),
        answer => answer.map(|(value, _)| value),
    }
}

/// Changes how the thread `t` runs, which has the record `r`.
fn change(
    op: Op,
    c: &Call,
    t: &TaskRef,
    r: &Record,
    input: &[u8],
    data: &mut [u64; DATA_WORDS],
) -> Result<i64> {
    let permitted = r.capabilities[1];
    let may = match op {
        Op::SetLimit => c.may_get_limits(r.uid, r.gid),
        Op::SetIoPriority => c.may_set_io_priority(r.uid[0], permitted),
        _ => c.may_set_priority(r.uid[0], r.uid[1], permitted),
    };
    if !may {
        return Err(EPERM);
    }
    match op {
        Op::SetPriority => t.set_nice(c.arg.get(), c.rights.get() & CAN_NICE != 0)?,
        Op::SetLimit => {
            let new = Limit::read_from_bytes(input).map_err(|_| EINVAL)?;
            return Ok(put(set_limit(c, t, new)?.as_bytes(), data));
        }
        Op::SetScheduling => {
            let wanted = Scheduling::read_from_bytes(input).map_err(|_| EINVAL)?;
            let keeps_nice = c.arg.get() == KEEP_NICE;
            let mut now = t.scheduling();
            // A real-time thread has a nice value, too.
            now.nice = t.nice();
            let wanted = wanted.completed(&now, keeps_nice);
            if !c.may_schedule(&now, &t.limits()?, &wanted) {
                return Err(EPERM);
            }
            t.schedule(&wanted, keeps_nice)?;
        }
        Op::SetAffinity => {
            let mut mask = [0u64; DATA_WORDS];
            put(input, &mut mask);
            t.set_affinity(&mask)?;
        }
        Op::SetIoPriority if is_io_priority(c.arg.get()) => t.set_io_priority(c.arg.get())?,
        _ => return Err(EINVAL),
    }
    Ok(0)
}

/// Sets a resource limit of a process whose limits the caller may use. Returns the old limit.
fn set_limit(c: &Call, t: &TaskRef, new: Limit) -> Result<Limit> {
    let which = usize::try_from(c.arg.get()).map_err(|_| EINVAL)?;
    if new[0] > new[1] {
        return Err(EINVAL);
    }
    let most_files = if which == RLIMIT_NOFILE {
        most_files()
    } else {
        0
    };
    // What the caller may do depends on the old limit, which another task may change at the same time.
    for _ in 0..LIMIT_TRIES {
        let old = *t.limits()?.get(which).ok_or(EINVAL)?;
        if !c.may_set_limit(which, old, new, most_files) {
            return Err(EPERM);
        }
        if t.replace_limit(which as u32, old, new)? {
            return Ok(old);
        }
    }
    Err(EAGAIN)
}

/// Puts the data of an answer where [`serve`] finds it. Returns the number of bytes.
fn put(from: &[u8], data: &mut [u64; DATA_WORDS]) -> i64 {
    let to = data.as_mut_bytes().get_mut(..from.len());
    to.map_or(0, |to| {
        to.copy_from_slice(from);
        from.len() as i64
    })
}

/// Sends the signal of a call that is known to be permitted. Signal 0 only tests whether it would be.
fn send(c: &Call, t: &TaskRef, thread: bool) -> Result {
    if c.arg.get() == 0 {
        return Ok(());
    }
    let me = link::me().ok_or(ESRCH)?;
    let i = SigInfo {
        signo: c.arg.get(),
        code: c.code.get(),
        pid: me.known_here(c.sender.get()) as i32,
        uid: c.uid.get(),
        value: c.value.get(),
        thread_directed: thread.into(),
        ..SigInfo::default()
    };
    note_sent(i.signo);
    let r = if thread {
        t.signal_thread(&i)
    } else {
        t.signal(&i)
    };
    if i.signo == SIGSTOP {
        pass_stop(t.tgid());
    }
    // A zombie is still there, but takes no signals.
    r.or_else(|e| if e == ESRCH { Ok(()) } else { Err(e) })
}

/// Signals a process group of this node whose leader runs on `host` without a deputy. Other members may still be here.
fn signal_detached_group(peer: NodeId, c: &Call, group: u32, host: NodeId) -> Result<i64> {
    let _counted = count(&PASSED_ON, c)?;
    let here = signal_group(peer, c, group);
    let passed_on = Call {
        id: U64::new(random_nonzero()),
        ..*c
    };
    // If the host has too many calls, this node asks again. The caller's node would signal the members here twice.
    let there = ask(host, &passed_on, &[]).map(|(value, _)| value);
    match here {
        Err(e) if e == ESRCH || there.is_ok() => there,
        _ => here,
    }
}

/// Signals a process group as kill(2) does: succeeds if at least one of its processes could be signalled.
fn signal_group(peer: NodeId, c: &Call, group: u32) -> Result<i64> {
    let me = link::me().ok_or(ESRCH)?;
    let is_from_home = NodeId::of_pid(group) == Some(peer);
    if !(0..=task::SIGNALS as i32).contains(&c.arg.get()) {
        return Err(EINVAL);
    }
    let signalled = (peer, c.tid.get());
    let mut parts = parts(group, c.arg.get())?;
    parts.retain(|part| *part != signalled);
    let _counted = (!parts.is_empty())
        .then(|| count(&PASSED_ON, c))
        .transpose()?;
    let stands_in = is_from_home && processes::peek(group.into(), |p| p.needs_home()) == Some(true);
    // Those that were born on an earlier host have deputies there, but do not need them.
    let all_have_deputies = !stands_in && c.rights.get() & PAST_DEPUTIES != 0;
    // A keeper is no member, and the home of the group has signalled the deputies of its guests.
    let is_left_out = |p: Arc<Process>| {
        p.is_detached()
            || (is_from_home && p.home == peer && (p.needs_home() || all_have_deputies))
            || part_of(p.pid, group) == Some(signalled)
    };
    let mut r = KBox::new(no_record(), GFP_KERNEL)?;
    let (mut from, mut all) = (1, Err(ESRCH));
    while let Some(t) = next_process(from) {
        from = t.tgid().saturating_add(1);
        t.record(false, &mut r);
        if r.pgrp != group || processes::get(t.tgid().into()).is_some_and(is_left_out) {
            continue;
        }
        let sent = if c.may_signal(r.uid[0], r.uid[2], me.known_elsewhere(r.session)) {
            let mut c = *c;
            if stands_in {
                c.arg.set(effective(&t, c.arg.get()));
            }
            send(&c, &t, false).map(|()| 0)
        } else {
            Err(EPERM)
        };
        if all.is_err() {
            all = sent;
        }
    }
    signal_parts(&parts, c, all)
}

/// Has a node told when a process here ends.
fn watch(peer: NodeId, pid: u32) -> Result {
    let bit = 1 << peer.get();
    if let Some(w) = watched::get(pid.into()) {
        w.0.fetch_or(bit, Ordering::Relaxed);
    } else {
        let w = Arc::new(Watchers(AtomicU64::new(bit)), GFP_KERNEL)?;
        match watched::insert(pid.into(), w) {
            // Another node was first.
            Err(e) if e == EEXIST => return watch(peer, pid),
            r => r?,
        }
    }
    exits::watch().inspect_err(|_| drop(watched::remove(pid.into())))?;
    // The process may have ended before its watcher was recorded. A zombie is still found.
    let lives = |t: TaskRef| t.threads().is_ok_and(|threads| !threads.is_empty());
    if !TaskRef::find(pid).is_some_and(lives) {
        ended(pid);
        // The watchers may have been told just before this one was added to them.
        return tell_gone(peer, pid);
    }
    Ok(())
}

/// Whether a node asks by itself for the end of a detached process.
fn polls(peer: NodeId) -> bool {
    // A link that is being replaced has the version 0.
    !(1..since::DETACHED_PIDFDS).contains(&link::version(peer))
}

fn tell_gone(peer: NodeId, pid: u32) -> Result {
    let me = link::me().ok_or(ESRCH)?;
    let gone = Gone {
        pid: U32::new(me.known_elsewhere(pid)),
        is_detached: U32::new((polls(peer) && is_detached(pid)).into()),
    };
    link::report_soon(peer, Kind::Gone, gone)
}

/// Whether another node watches this process. Does not sleep.
pub fn is_watched(pid: u32) -> bool {
    watched::get(pid.into()).is_some()
}

/// Like [`process::find_missed_ends`](crate::process::find_missed_ends), for processes that other nodes watch.
pub fn find_missed_ends() -> bool {
    let mut is_ending = false;
    for (pid, _) in watched::all() {
        match task::process_ending(pid as u32) {
            Ending::No => {}
            Ending::Soon => is_ending = true,
            Ending::Over => ended(pid as u32),
        }
    }
    is_ending
}

/// A process of this node has ended: tells the nodes that watch it.
pub fn ended(pid: u32) {
    let Some(w) = watched::remove(pid.into()) else {
        return;
    };
    for n in 1..=crate::proto::id::MAX_NODE {
        let peer = NodeId::new(n).filter(|_| w.0.load(Ordering::Relaxed) & 1 << n != 0);
        if let Some(peer) = peer {
            // A node that is gone need not be told.
            let _ = tell_gone(peer, pid);
        }
    }
}
