// SPDX-License-Identifier: GPL-2.0-only

//! Changes of files on NFS that the processes no longer have open. The client writes them back when a descriptor is closed, but
//! not when a mapping ends. At the target the processes would read old data, and this node would later overwrite newer data.
//!
//! Nobody knows who has made such a change, so all are written. Files that others still write to are left alone: they would
//! make the pause as long as their writers like.

use super::refusal::{Judged, Refusal};
use crate::base::count::Counts;
use crate::proto::uapi::Reason;
use crate::sys::nfs;
use crate::sys::prelude::*;
use crate::sys::wait::{Until, WaitQueue, Woken};
use crate::sys::work::{self, Hold};
use core::sync::atomic::{AtomicBool, Ordering};
use kernel::sync::Arc;

/// How long a move waits for the servers, ms. Its target waits meanwhile.
const SERVER_MS: u32 = 10_000;
/// The jobs that write. They cannot be interrupted, and stay while a server is down.
static JOBS: Counts<1> = Counts::new(256);

/// Has the servers get these changes.
///
/// # Errors
/// [`Reason::Unreachable`] when that takes too long.
#[inline(never)]
pub fn write_closed_files() -> Judged<()> {
    if !nfs::is_loaded() {
        return Ok(());
    }
    let slow = || {
        Refusal::named(
            Reason::Unreachable,
            0,
            b"an NFS server has yet to get changed files",
        )
    };
    let kept = (JOBS.add(0).map_err(|_| slow())?, Hold::new()?);
    let is_over = Arc::new(AtomicBool::new(false), GFP_KERNEL)?;
    let waiting = Arc::pin_init(WaitQueue::new(), GFP_KERNEL)?;
    let (over, waiter) = (is_over.clone(), waiting.clone());
    work::spawn(move || {
        let _kept = kept;
        while nfs::write_closed() && !over.load(Ordering::Acquire) {}
        over.store(true, Ordering::Release);
        waiter.wake();
    })?;
    let woken = waiting.wait(Until::Kill, SERVER_MS, || is_over.load(Ordering::Acquire));
    is_over.store(true, Ordering::Release);
    (woken == Woken::Ready).then_some(()).ok_or_else(slow)
}
