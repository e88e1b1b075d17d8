// SPDX-License-Identifier: GPL-2.0-only

//! The commit of a migration at its target: the processes that were created become processes of this node.

use super::incoming::Arriving;
use super::pulse::PULSE_MS;
use crate::adopt::Adopted;
use crate::base::clock::ms_since;
use crate::base::stat::{self, Counter};
use crate::link;
use crate::linux::SIGKILL;
use crate::process::{processes, returned, Process, Role};
use crate::proto::id::NodeId;
use crate::proto::process::{Ended, Notice};
use crate::proto::wire::{self, Kind};
use crate::puppet::{Puppet, Syscall};
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task::{self, Usage};
use kernel::sync::Arc;
use zerocopy::little_endian::U32;

/// The source gives up earlier.
const STALLED_MS: u64 = 60_000;

/// A process that has arrived, but does not run yet.
pub(super) struct Arrived {
    pub(super) leader: Arc<Puppet>,
    pub(super) home: NodeId,
    pub(super) adopted: Adopted,
}

/// Waits for the commit, and makes the processes those of this node.
pub(super) fn take_over(
    a: &Arriving,
    all: &mut [Arrived],
    from: NodeId,
    pid: u32,
    here: NodeId,
) -> Result {
    // A member that was killed meanwhile can still end where it was.
    if all.iter().any(|one| one.leader.is_gone()) {
        return Err(ECANCELED);
    }
    let is_stored = from == here;
    let is_early = a.expected.memory_first;
    if is_stored {
        all.iter_mut().for_each(|one| one.adopted.fill_first());
    } else if is_early {
        await_memory(a, all, from, pid)?;
    }
    a.wait_for_commit(from, pid)?;
    if is_early
        && all
            .iter()
            .flat_map(|one| &one.adopted.pager)
            .any(|pager| !pager.is_filling())
    {
        return Err(ECANCELED);
    }
    if is_stored {
        for one in all.iter_mut() {
            let eager = one.adopted.pager.take_if(|pager| !pager.is_lazy());
            if let Some(unfinished) = eager.filter(|pager| !pager.is_whole()) {
                one.adopted.pager = Some(unfinished);
                return Err(ENOMEM);
            }
        }
    }
    // Before any later signal: the source forwards those when it knows that the commit was accepted.
    let late = a.take_signals();
    for (k, one) in all.iter_mut().enumerate() {
        one.adopted.put_signals(if k == 0 { &late } else { &[] });
    }
    let root_home = all.first().ok_or(EBADMSG)?.home;
    for (k, one) in all.iter().enumerate() {
        match settle(a, one, root_home, from, here) {
            // It was killed at the last moment, or cannot live here. The others go on.
            Err(e) if k > 0 => {
                pr_info!("process {}: {:?}\n", one.adopted.pid, e);
                give_up_member(a, one);
            }
            r => r?,
        }
    }
    a.keep_stub();
    Ok(())
}

/// Gets all pages, for as long as some arrive.
#[inline(never)]
fn await_memory(a: &Arriving, all: &mut [Arrived], from: NodeId, pid: u32) -> Result {
    all.iter_mut()
        .try_for_each(|one| one.adopted.fill_early())?;
    let pagers = || all.iter().filter_map(|one| one.adopted.pager.as_ref());
    let (mut told, mut told_ns) = (0, task::now_ns());
    for pager in pagers() {
        loop {
            let has_all = pager.await_early(PULSE_MS)?;
            let silent_ms = ms_since(told_ns);
            if a.is_decided() || silent_ms > STALLED_MS {
                return Err(ECANCELED);
            }
            if silent_ms >= PULSE_MS.into() {
                let bytes: u64 = pagers().map(|pager| pager.early_bytes()).sum();
                if bytes != told {
                    (told, told_ns) = (bytes, task::now_ns());
                    link::say(
                        from,
                        wire::Class::Control,
                        Kind::Working,
                        wire::bytes(&Notice::new(a.token, pid)),
                    )?;
                }
            }
            if has_all {
                break;
            }
        }
    }
    match all.iter().any(|one| one.leader.is_gone()) {
        true => Err(ECANCELED),
        false => Ok(()),
    }
}

/// Ends a member that has no entry here, and tells its home that it was killed.
fn give_up_member(a: &Arriving, one: &Arrived) {
    let pid = one.adopted.pid;
    task::kill(pid);
    let moved = Notice::new(a.token, pid).with_hops(one.adopted.hops);
    let ended = Ended {
        pid: U32::new(pid),
        status: U32::new(SIGKILL as u32),
        usage: zerocopy::transmute!(Usage::default()),
    };
    let _ = link::report(one.home, Kind::Moved, wire::bytes(&moved))
        .and_then(|()| link::report(one.home, Kind::Ended, wire::bytes(&ended)));
}

/// The commit was accepted: from here on, this is the process, unless it was killed before. It came with the family whose
/// home is `root_home`, or alone.
fn settle(a: &Arriving, one: &Arrived, root_home: NodeId, from: NodeId, here: NodeId) -> Result {
    let Arrived {
        leader,
        home,
        adopted,
    } = one;
    let pid = adopted.pid;
    if leader.is_gone() {
        return Err(ECANCELED);
    }
    if *home == here {
        // Before the process is at home, because signals that came to its last host may follow at once.
        if let Err(e) = returned::note(pid, from, adopted.hops, adopted.started_on) {
            pr_warn!("process {}: cannot record its return: {:?}\n", pid, e);
        }
        // A member of a family may have been created anew.
        return match processes::get(u64::from(pid)) {
            Some(d) if d.end_record() => Ok(()),
            Some(d) => end_deputies(&d, adopted),
            None => Ok(()),
        };
    }
    let p = Process::new(
        pid,
        *home,
        adopted.comm,
        Role::Guest,
        Some(from),
        adopted.hops,
        adopted.started_on,
    )?;
    let needs_home = *home == root_home && !a.is_detached();
    if !needs_home {
        p.set_free_of_home();
    }
    p.set_groups(adopted.groups.clone());
    if adopted.has_locks {
        p.note_locks();
    }
    p.left_children.set_any(adopted.has_left_children);
    p.set_pager(adopted.pager.clone());
    processes::insert(u64::from(pid), p.clone())?;
    stat::add(Counter::Guests, 1);
    let withdrawn = || {
        let is_guest = p.replace_role(Role::Guest, Role::Ending);
        if is_guest {
            stat::add(Counter::Guests, -1);
            p.forget();
        }
        is_guest
    };
    // If the process has ended before it was in the table, its home was not told.
    if leader.is_gone() && withdrawn() {
        return Err(ECANCELED);
    }
    // Without a session with its home, a guest must end. Nothing of this one has run, so it can continue at the source.
    if !home_knows(a, &p, from) && needs_home {
        withdrawn();
        return Err(ENOTCONN);
    }
    Ok(())
}

fn end_thread(t: &Puppet) -> Result {
    t.post_call(Syscall::new(nr::EXIT, &[0]), 0)?;
    t.wait_gone()
}

/// The process is at home: those deputies end that have not become threads of it.
fn end_deputies(d: &Arc<Process>, adopted: &Adopted) -> Result {
    let threads = d.threads()?;
    if !processes::remove_exact(u64::from(d.pid), d) {
        return Err(ESRCH);
    }
    for t in threads.iter().filter(|t| !adopted.has(t.tid)) {
        // This thread has ended before the process came home. The first threads that run release the area in which its
        // deputy ends.
        if let Err(e) = end_thread(t) {
            pr_err!("thread {}: deputy did not end: {:?}\n", t.tid, e);
        }
    }
    d.set_threads(KVec::new(), 0);
    stat::add(Counter::Deputies, -1);
    Ok(())
}

/// Tells the home of a guest that it is here, unless it comes from there. Returns false if the session with its home has
/// ended since it began to arrive: the search for guests of that node may not have found this one in the table yet.
fn home_knows(a: &Arriving, p: &Process, from: NodeId) -> bool {
    if a.is_orphaned() {
        return false;
    }
    if from == p.home {
        return true;
    }
    let v = Notice::new(a.token, p.pid).with_hops(p.hops());
    link::report(p.home, Kind::Moved, wire::bytes(&v)).is_ok()
}
