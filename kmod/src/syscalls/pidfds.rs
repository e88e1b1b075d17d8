// SPDX-License-Identifier: GPL-2.0-only

//! How pidfds learn of the end of a process on another node. Its home reports that, unless the process is detached: it may then
//! outlive its home and move on, so the node of the pidfd asks for it as kill(2) would.

use super::ask::ask;
use super::route::reachable_node_for;
use crate::process::processes;
use crate::proto::id::{NodeId, PID_BITS};
use crate::proto::remote::{Call, Gone, Op};
use crate::sys::fs::pidfd::{self, Pidfd, Watch};
use crate::sys::prelude::*;
use crate::sys::probe::remote::Named;
use crate::sys::sync::alarm::Alarm;
use crate::sys::sync::work::random_nonzero;
use crate::sys::task::{self, Ending};
use crate::view;
use core::ops::Range;
use core::sync::atomic::{AtomicBool, Ordering::SeqCst};

/// Pause between two questions about a detached process.
const POLL_MS: u32 = 1000;
/// For so long it has to be missing. For a moment of a move, no node admits to having it.
const MISSING_NS: u64 = 2_000_000_000;

/// Whether [`Alarm::Pidfds`] is set, or is being handled. To set it again would put it off.
static IS_DUE: AtomicBool = AtomicBool::new(false);

fn only(pid: u32) -> Range<u32> {
    pid..pid.saturating_add(1)
}

fn poll_soon(watch: &Watch) {
    watch.is_polled.store(true, SeqCst);
    if !IS_DUE.swap(true, SeqCst) {
        Alarm::Pidfds.set_within(POLL_MS);
    }
}

/// Carries out pidfd_open(2) for the process of a call, for which `to` answers.
pub(super) fn open(to: NodeId, mut c: Call, flags: u32) -> Result<i64> {
    c.op.set(Op::Watch as u32);
    // First the pidfd: otherwise the report of the process's end could arrive before the pidfd is known.
    let fd = Pidfd::new(c.pid.get(), flags)?;
    if ask(to, &c, &[])?.0 != 0 {
        poll_soon(fd.watch());
    }
    Ok(fd.install())
}

/// Handles the report of a home.
pub(super) fn gone(peer: NodeId, report: &Gone) {
    let pid = report.pid.get();
    if peer.allocates(pid) || NodeId::ALONE.allocates(pid) {
        match report.is_detached.get() {
            0 => pidfd::for_each(only(pid), Watch::end),
            _ => pidfd::for_each(only(pid), poll_soon),
        }
    }
}

/// A node is dead, and so are the processes that need it as their home.
pub(super) fn peer_dead(peer: NodeId) {
    let first = u32::from(peer.get()) << PID_BITS;
    pidfd::for_each(first..first.saturating_add(1 << PID_BITS), |watch| {
        if !watch.is_polled.load(SeqCst) {
            watch.end();
        }
    });
}

fn is_missing(pid: u32) -> bool {
    let is_guest = processes::peek(pid.into(), |p| p.role().runs_here()) == Some(true);
    let Some(to) = reachable_node_for(Named::Kill, pid).filter(|_| !is_guest) else {
        return task::process_ending(pid) == Ending::Over;
    };
    // Signal 0 only tests.
    if ask(to, &Call::new(random_nonzero(), Op::Signal, pid), &[]).err() != Some(ESRCH) {
        return false;
    }
    // A home that has just booted may not know yet where the process is.
    view::refresh(0);
    view::runner(pid).is_none()
}

/// Asks once for each detached process of which there is a pidfd. Waits for other nodes.
pub fn poll() {
    let (mut asked, mut was_missing) = (0, false);
    pidfd::for_each(0..u32::MAX, |watch| {
        let Some(pid) = watch.living().filter(|_| watch.is_polled.load(SeqCst)) else {
            return;
        };
        if pid != asked {
            (asked, was_missing) = (pid, is_missing(pid));
        }
        let now_ns = task::now_ns();
        match watch.missing_since_ns.load(SeqCst) {
            _ if !was_missing => watch.missing_since_ns.store(0, SeqCst),
            0 => watch.missing_since_ns.store(now_ns, SeqCst),
            since_ns if now_ns.saturating_sub(since_ns) >= MISSING_NS => watch.end(),
            _ => {}
        }
    });
    // Only now, so that no two rounds overlap.
    IS_DUE.store(false, SeqCst);
    pidfd::for_each(0..u32::MAX, |watch| {
        if watch.living().is_some() && watch.is_polled.load(SeqCst) {
            poll_soon(watch);
        }
    });
}
