// SPDX-License-Identifier: GPL-2.0-only

//! Deputies: what the threads of a process become when it runs on another node.

use crate::capture::{Sent, Snapshot};
use crate::files::leftovers;
use crate::link;
use crate::linux::SIGCHLD;
use crate::process;
use crate::proto::file::MAX_FDS;
use crate::puppet::{act_of, Expect, Next, Order, Puppet, Syscall};
use crate::sys::fs::file;
use crate::sys::fs::file_lock::close_keeping_locks;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task::family::{parent_death_signal, set_exit_signal};
use crate::sys::task::later::{
    continue_again, forget_stop, stop_again, stop_cpu_timers, stop_once,
};
use crate::sys::task::{self, Queue, TaskRef};
use kernel::sync::Arc;

/// A deputy, and an order that it carries out when it has closed the files of its process.
pub(super) type Closer = (Arc<Puppet>, Arc<Order>);

/// Turns every thread into a puppet that waits at its park page and receives signals for `process`.
///
/// From here on, each signal is in one place. Signals that are in the image are removed from their queues here, and
/// later ones are forwarded to the target.
///
/// If its children have left with it, their deputies end here without a word: the process itself hears of its children
/// where it runs. If its parent has left with it, its own deputy ends without a word, too.
///
/// # Errors
/// `ESRCH` when the process was killed; `ENOMEM`.
pub(super) fn turn_into_deputies(
    snapshot: &Snapshot,
    process: &Arc<process::Process>,
    with_children: bool,
    with_parent: bool,
) -> Result<Option<Closer>> {
    let puppets = snapshot.threads()?;
    let leader = puppets.first().ok_or(ESRCH)?;
    let Sent {
        common,
        mut threads,
    } = snapshot.take_sent();
    let owner = process.clone();
    let all = snapshot.threads()?;
    let was_stopped = snapshot.was_stopped();
    let keeps_locks = snapshot.take_files().is_some_and(|f| f.keeps_locks());
    // Before any thread lets signals in: it could take a signal for the process that is also in the image.
    leader.act_stopped(move |p| {
        if with_children {
            task::ignore_child_signals();
        }
        if with_parent {
            // Only such children vanish when their parent ignores them.
            set_exit_signal(SIGCHLD as u32);
        }
        p.catch_signals();
        task::drop_waiting(Queue::Process, &common);
        // A tracer or a reader of its memory would see nothing of the process now, but could see it after its
        // return.
        stop_cpu_timers();
        if was_stopped {
            stop_once();
            continue_again();
        }
        if was_stopped && with_parent {
            // The remnant of its parent may end here. The kernel would hang up a stopped job that is orphaned by that.
            forget_stop();
        }
        owner.hide_from_its_user(task::dumpable() == task::DUMPABLE_BY_OWNER);
        task::set_dumpable(0);
        // Its user can attach no more, and no tracer can have got hold of the threads while they stood still.
        if task::seccomp::is_filtered_and_traced() {
            all.iter().for_each(|one| one.set_exposed());
        }
        if keeps_locks {
            empty_table(p);
        }
        Ok(Next::Stay)
    })?;
    for p in &puppets {
        if let Some(t) = TaskRef::find(p.tid).filter(|_| with_parent) {
            // The end of the deputy above it is no news for the process.
            parent_death_signal(&t, Some(0));
        }
        p.set_owner(Some(process.clone()));
        p.set_open(true);
        let place = threads.binary_search_by_key(&p.tid, |t| t.0);
        let own = place
            .ok()
            .and_then(|k| threads.get_mut(k))
            .map_or(KVVec::new(), |t| core::mem::take(&mut t.1));
        p.post_stopped(act_of(move |p: &Arc<Puppet>| {
            task::drop_waiting(Queue::Thread, &own);
            if was_stopped {
                stop_once();
            }
            // Other signals wait until the puppet is at its page.
            task::set_mask(!0, None);
            task::forget_user_memory();
            p.point_at_park();
            Ok(Next::Leave)
        })?)?;
    }
    // The files of the process are open on another node now, or are held by the table of files.
    if !keeps_locks {
        process.close_files(leader)?;
    }
    let closed = act_of(|_| {
        leftovers::await_homes();
        Ok(Next::Stay)
    })
    .and_then(|wait| leader.post(wait));
    let mut calls = KVec::new();
    // They are stopped, and run at the target.
    for id in snapshot.timers() {
        let delete = Syscall::new(nr::TIMER_DELETE, &[id.into()]);
        calls.push(delete.expecting(Expect::Anything), GFP_KERNEL)?;
    }
    if !calls.is_empty() {
        leader.post_calls(calls, 0)?;
    }
    // What is left on another node ends soon, and must not stand still before. Nobody looks at the deputies below the first
    // one, and they would not hear when their process is continued.
    if was_stopped && !with_parent && link::me() == Some(process.home) {
        for p in &puppets {
            p.post(act_of(|_| {
                stop_again();
                Ok(Next::Breathe)
            })?)?;
        }
    }
    snapshot.forget_threads();
    Ok(closed.ok().map(|closed| (leader.clone(), closed)))
}

/// Closes the descriptors of the caller, whose table of files owns the locks of its process from now on. The table outlives the
/// caller, so this cannot be left to an order that a kill would discard. Only the flush, which may take long, comes later.
fn empty_table(me: &Puppet) {
    let open = file::descriptors(None, MAX_FDS).unwrap_or_default();
    close_keeping_locks();
    let flush = act_of(move |_| {
        for one in open {
            let _ = one.file.flush();
        }
        Ok(Next::Breathe)
    });
    // The file is flushed again when the process closes it after a write.
    let _ = flush.and_then(|flush| me.post(flush));
}
