// SPDX-License-Identifier: GPL-2.0-only

//! Holds the parallel jobs of make and its like before their first instruction, so that ssid can start them on another node.
//!
//! A job is held after its exec: its parent does not wait for the end of vfork(2) any more, and it has only a few pages. Any signal
//! ends the wait, and so does the move.

use crate::base::clock::in_ms;
use crate::base::events;
use crate::process::processes;
use crate::proto::uapi::{Attr, Attrs, Cmd, HOLD_MS, STARTERS};
use crate::sys::numbers::slot;
use crate::sys::prelude::*;
use crate::sys::probe::exits;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::{Until, WaitQueue, Woken};
use crate::sys::task::family::{has_sibling, is_first_program, own_parent, own_parent_name};
use crate::sys::task::{self, When};
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering::SeqCst};
use kernel::sync::Arc;

/// Further jobs run at once.
const MAX_HELD: usize = 64;
/// How long the jobs of a parent are left alone after ssid has not answered, ms.
const UNANSWERED_MS: u32 = 30_000;

table! {
    /// The jobs that wait, by PID.
    held: WaitQueue
}

/// What is known of a parent, until another one takes its place.
struct Parent {
    pid: AtomicU32,
    starts: AtomicU32,
    left_alone_until_ns: AtomicU64,
}

static PARENTS: [Parent; 251] = [const {
    Parent {
        pid: AtomicU32::new(0),
        starts: AtomicU32::new(0),
        left_alone_until_ns: AtomicU64::new(0),
    }
}; 251];
static ON_UNTIL_NS: AtomicU64 = AtomicU64::new(0);

fn parent(pid: u32) -> &'static Parent {
    let place = slot(&PARENTS, pid as usize);
    if place.pid.swap(pid, SeqCst) != pid {
        place.starts.store(0, SeqCst);
        place.left_alone_until_ns.store(0, SeqCst);
    }
    place
}

/// Whether jobs are held. Does not sleep.
pub(super) fn is_on() -> bool {
    let until_ns = ON_UNTIL_NS.load(SeqCst);
    until_ns != 0 && task::now_ns() < until_ns
}

/// The caller has executed a program. Does not sleep.
pub fn executed() {
    let is_starter = |name: [u8; 16]| {
        let name = name.split(|b| *b == 0).next();
        STARTERS.iter().any(|one| name == Some(one.as_bytes()))
    };
    // An earlier program of the job may have left local files for this one.
    if !is_on() || !is_starter(own_parent_name()) || !is_first_program() {
        return;
    }
    let (pid, parent_pid) = (task::tgid(), own_parent());
    let known = parent(parent_pid);
    let starts = known.starts.fetch_add(1, SeqCst);
    let has_moved = |pid: u32| processes::peek(pid.into(), |_| ()).is_some();
    if has_sibling()
        && known.left_alone_until_ns.load(SeqCst) <= task::now_ns()
        && !has_moved(pid)
        && !has_moved(parent_pid)
    {
        // After any error, it runs here.
        let _ = task::defer(When::OnReturn, move || {
            let _ = hold(pid, parent_pid, starts);
            held::remove(pid.into());
        });
    }
}

fn hold(pid: u32, parent_pid: u32, starts: u32) -> Result {
    if task::exiting() || held::count() >= MAX_HELD {
        return Ok(());
    }
    let queue = Arc::pin_init(WaitQueue::new(), GFP_KERNEL)?;
    held::insert(pid.into(), queue.clone())?;
    events::tell(Cmd::Held, |w| {
        w.u32(Attr::Pid, pid)?;
        w.u32(Attr::Parent, parent_pid)?;
        w.u32(Attr::Starts, starts)
    })?;
    let is_released = || held::peek(pid.into(), |_| ()).is_none();
    if queue.wait(Until::Signal, HOLD_MS, is_released) == Woken::Timeout {
        leave_alone(parent_pid, UNANSWERED_MS);
    }
    Ok(())
}

fn leave_alone(parent_pid: u32, ms: u32) {
    let known = parent(parent_pid);
    known.left_alone_until_ns.store(in_ms(ms), SeqCst);
}

/// Handles [`Cmd::Hold`].
///
/// # Errors
/// `EINVAL`, and those of [`exits::watch`].
pub fn turn_on(a: &Attrs<'_>) -> Result {
    ON_UNTIL_NS.store(in_ms(a.u32(Attr::ForMs)?), SeqCst);
    if is_on() {
        exits::watch()?;
    }
    Ok(())
}

/// Handles [`Cmd::Release`].
///
/// # Errors
/// `EINVAL`.
pub fn release(a: &Attrs<'_>) -> Result {
    leave_alone(a.u32(Attr::Parent)?, a.u32(Attr::ForMs)?);
    if let Some(queue) = held::remove(a.u32(Attr::Pid)?.into()) {
        queue.wake();
    }
    Ok(())
}
