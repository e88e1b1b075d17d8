// SPDX-License-Identifier: GPL-2.0-only

//! setpgid(2) and setsid(2) of processes that have moved.
//!
//! The root of a family leads a session and a group on its host, which stand for those of its deputy. So its deputy makes these
//! calls for it. Other members make them on the host, and their deputies follow, so that they get the signals of the right group.

use super::ask::ask;
use crate::link;
use crate::process::signals::leads_others;
use crate::process::{processes, returned, root_of, Process, Role};
use crate::proto::id::NodeId;
use crate::proto::remote::{Call, Op};
use crate::puppet::Syscall;
use crate::sys::prelude::*;
use crate::sys::probe::remote::{self, leader_of, Named};
use crate::sys::probe::syscall;
use crate::sys::sync::work::{self, random_nonzero};
use crate::sys::task::groups;
use crate::sys::{nr, task};
use crate::view;
use core::sync::atomic::Ordering::Relaxed;
use kernel::sync::Arc;
use zerocopy::little_endian::{I32, U64};

/// How often, and after what pause, a home is asked again that does not know yet where its process runs.
const ARRIVAL_TRIES: u32 = 100;
const ARRIVAL_PAUSE_MS: u32 = 10;
/// How long a deputy may take, ms. Its user may have stopped it.
const DEPUTY_MS: u32 = 2_000;

/// The guest with this PID.
pub(super) fn guest(pid: u32) -> Option<Arc<Process>> {
    let p = processes::get(pid.into());
    // One that is about to leave still runs here.
    p.filter(|p| p.role().runs_here() && p.needs_home() && link::me() != Some(p.home))
}

/// Whether the parent of a process that has come here has moved, too.
pub(super) fn is_with_parent(pid: u32) -> bool {
    let has_moved = |parent: u32| {
        processes::peek(parent.into(), |_| ()).is_some() || returned::of(parent).is_some()
    };
    remote::parent_of(pid).is_some_and(has_moved)
}

/// If the group and the session with this number only stand for others: the node that has those.
pub(super) fn stands_in(number: u32) -> Option<NodeId> {
    let home = guest(number)?.home;
    (leader_of(number as i32, true) == Some(number) && !is_with_parent(number)).then_some(home)
}

/// The other node on which a process that runs here was born. Does not sleep.
pub(super) fn node_of_deputy(pid: u32) -> Option<NodeId> {
    let (home, role) = processes::peek(pid.into(), |p| (p.home, p.role()))?;
    (role.runs_here() && link::me() != Some(home)).then_some(home)
}

/// The node that knows the group and the session of a process that has left this one with its parent.
pub(super) fn host_of_member(pid: u32) -> Option<NodeId> {
    match processes::peek(pid.into(), |p| (p.role(), p.has_left_with_parent()))? {
        (Role::Away(host), true) => Some(host),
        _ => None,
    }
}

/// Has the home of a guest carry out a call on its deputy.
pub(super) fn ask_deputy(home: NodeId, mut c: Call) -> Result<i64> {
    c.uid.set(remote::caller().uid);
    for _ in 0..ARRIVAL_TRIES {
        match ask(home, &c, &[]) {
            Err(e) if e == EAGAIN => work::sleep(ARRIVAL_PAUSE_MS),
            answer => return answer.map(|(value, _)| value),
        }
    }
    Err(ETIMEDOUT)
}

/// Finishes a setsid(2) or setpgid(2) for the process `pid`.
#[inline(never)]
pub(super) fn finish(call: Named, pid: u32, [_, group, ..]: [u64; 4]) {
    let Some(home) = node_of_deputy(pid) else {
        return;
    };
    let is_session = call == Named::OwnNewSession;
    let c = Call {
        arg: I32::new(is_session.into()),
        value: U64::new(leader_of(pid as i32, false).unwrap_or(pid).into()),
        ..Call::new(random_nonzero(), Op::Lead, pid)
    };
    let wants_to_lead = pid == task::tgid() && (is_session || [0, pid].contains(&(group as u32)));
    let here = syscall::result();
    if here >= 0 {
        // It may have no deputy any more.
        let _ = ask_deputy(home, c);
    } else if here == i64::from(EPERM.to_errno()) && wants_to_lead && stands_in(pid).is_some() {
        if let Ok(value) = lead_as_root(home, c) {
            syscall::set_result(value);
        }
    }
}

/// Has the deputy of the caller make its call. Those who stay in the old group or session get its real number here, as they would
/// by a move.
fn lead_as_root(home: NodeId, mut c: Call) -> Result<i64> {
    let (pid, is_session) = (c.pid.get(), c.arg.get() != 0);
    let old = |op| -> Result<u32> {
        let (number, _) = ask(home, &Call::new(random_nonzero(), op, pid), &[])?;
        Ok(home.known_here(number as u32))
    };
    let group = leads_others(pid, is_session).then(|| old(Op::GetGroup));
    let Some(group) = group.transpose()?.filter(|group| *group != pid) else {
        return ask_deputy(home, c);
    };
    let session = is_session.then(|| old(Op::GetSession)).transpose()?;
    let is_usable = |number| home.allocates(number) && groups::can_create(number);
    if !is_usable(group) || !session.is_none_or(is_usable) {
        return Err(EPERM);
    }
    c.code.set(leads_others(pid, false).into());
    let value = ask_deputy(home, c)?;
    if let Err(e) = groups::leave_behind(group, session) {
        pr_warn!("process {pid}: others have followed it into its group: {e:?}\n");
    }
    Ok(value)
}

/// Carries out [`Op::Lead`].
///
/// # Errors
/// Those of the system calls; `ETIMEDOUT`.
#[inline(never)]
pub(super) fn lead(p: &Process, c: &Call) -> Result<i64> {
    let deputy = p.leader().filter(|_| !p.is_detached()).ok_or(ESRCH)?;
    let call = |number, group: u32| {
        let order = deputy.post_call(Syscall::new(number, &[0, group.into()]), 0)?;
        deputy.outcome_within(&order, DEPUTY_MS)
    };
    let group_of = |pid: u32| leader_of(pid as i32, false).unwrap_or(0);
    let old = group_of(p.pid);
    let group = match c.value.get() as u32 {
        root if root != p.pid && root_of(p.pid) == Some(root) => group_of(root),
        group => group,
    };
    let value = match c.arg.get() {
        // If this node does not have the new group, the deputy must still leave the old one.
        0 => call(nr::SETPGID, group).or_else(|e| match e == EPERM {
            true => call(nr::SETPGID, 0),
            false => Err(e),
        }),
        _ => call(nr::SETSID, 0),
    }?;
    if c.code.get() != 0 {
        p.former_group.store(old, Relaxed);
    }
    if group_of(p.pid) != old {
        view::outdate();
    }
    Ok(value as i64)
}
