// SPDX-License-Identifier: GPL-2.0-only

//! The caches of NFS. A program that moves changes its client, and must still find what it has done itself. So must its
//! parent when it has ended.
//!
//! Nobody knows which files a program has changed, so this deals with all those of its user.

use crate::base::count::Counts;
use crate::link;
use crate::linux::SIGKILL;
use crate::process::{processes, Role};
use crate::sys::fs::file::Held;
use crate::sys::fs::nfs;
use crate::sys::prelude::*;
use crate::sys::sync::wait::{Until, WaitQueue, Woken};
use crate::sys::sync::work::{self, Hold};
use crate::sys::task::{self, family::own_parent, TaskRef};
use core::sync::atomic::{AtomicBool, Ordering};
use kernel::sync::Arc;

/// How long a move waits for the servers, ms. The other node waits meanwhile.
const SERVER_MS: u32 = 10_000;
const SHARES: usize = 61;
/// The jobs, by their users. They cannot be interrupted, and stay while a server is down.
static JOBS: Counts<SHARES> = Counts::new(work::PLACES / 16);
/// Those for the ends of processes, which must not keep a move from getting one.
static END_JOBS: Counts<SHARES> = Counts::new(work::PLACES / 16);

/// Repeats `step` in another thread while it returns true.
fn run(
    jobs: &'static Counts<SHARES>,
    user: u32,
    mut step: impl FnMut() -> bool + Send + 'static,
) -> Result {
    if !nfs::is_loaded() {
        return Ok(());
    }
    let counted = jobs.add(user as usize % SHARES).map_err(|_| ETIMEDOUT)?;
    let kept = (counted, Hold::new()?);
    let is_over = Arc::new(AtomicBool::new(false), GFP_KERNEL)?;
    let waiting = Arc::pin_init(WaitQueue::new(), GFP_KERNEL)?;
    let (over, waiter) = (is_over.clone(), waiting.clone());
    work::spawn(move || {
        let _kept = kept;
        while step() && !over.load(Ordering::Acquire) {}
        over.store(true, Ordering::Release);
        waiter.wake();
    })?;
    let woken = waiting.wait(Until::Kill, SERVER_MS, || is_over.load(Ordering::Acquire));
    is_over.store(true, Ordering::Release);
    (woken == Woken::Ready).then_some(()).ok_or(ETIMEDOUT)
}

/// Writes back what a user has changed in files that nobody has open for writing any more.
///
/// # Errors
/// `ETIMEDOUT`, `ENOMEM`.
#[inline(never)]
pub fn write_closed(user: u32) -> Result {
    run(&JOBS, user, move || nfs::write_closed(user, None))
}

/// Hands the times of these open files of a user to their servers.
///
/// # Errors
/// `ETIMEDOUT`, `ENOMEM`.
#[inline(never)]
pub fn send_times(user: u32, mut files: KVVec<Held>) -> Result {
    run(&JOBS, user, move || {
        files.pop().inspect(Held::return_delegation).is_some()
    })
}

/// Whether the caller's parent has left it behind. Does not sleep.
pub fn is_parent_away() -> bool {
    processes::peek(own_parent().into(), |p| matches!(p.role(), Role::Away(_))) == Some(true)
}

/// The caller is the last thread of its process. On a host, `end` tells the home; at home, it waits for the host.
pub fn around_end(me: nfs::Opener, status: i32, end: impl FnOnce()) {
    let user_of = |tid| TaskRef::find(tid).map(|t| t.uid());
    let known = processes::peek(task::tgid().into(), |p| (p.role(), p.home));
    let has_far_parent = known.map_or_else(is_parent_away, |(role, _)| role == Role::Guest);
    // A server that is down must not delay a kill, or keep the parent from hearing of the end.
    if let Some(user) = user_of(task::tid()).filter(|_| has_far_parent && status != SIGKILL) {
        let _ = run(&END_JOBS, user, move || nfs::write_closed(user, Some(me)));
    }
    end();
    if known.is_some_and(|(_, home)| link::me() == Some(home)) {
        let users = [task::tid(), own_parent()].into_iter().filter_map(user_of);
        users.for_each(nfs::expire);
    }
}
