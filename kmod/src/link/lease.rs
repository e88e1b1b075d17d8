// SPDX-License-Identifier: GPL-2.0-only

//! Ends all sessions when ssid has not renewed its lease: see [`crate::proto::lease`].

use crate::proto::lease::Lease;
use crate::sys::prelude::*;
use crate::sys::sync::alarm::{self, Alarm};
use crate::sys::sync::slot::Slot;
use kernel::sync::atomic::{Acquire, Atomic, Relaxed, Release};
use kernel::sync::{new_mutex, Arc, Mutex};

/// Held while sessions end, so this lock comes before all others of [`super`].
static TERM: Slot<Mutex<Lease>> = Slot::new();
/// The end of the lease, for those who must not take its lock.
static UNTIL_NS: Atomic<u64> = Atomic::new(0);
/// Time after which a node that no longer answers has surely ended what it ran for this node, ms.
static HOSTS_END_MS: Atomic<u32> = Atomic::new(0);

/// Starts without a lease.
pub(super) fn start() -> Result {
    UNTIL_NS.store(0, Relaxed);
    TERM.put(Arc::pin_init(new_mutex!(Lease::default()), GFP_KERNEL)?)
}

/// Takes no leases any more.
pub(super) fn stop() {
    drop(TERM.take());
}

/// Whether this node may share anything with other nodes now.
pub fn holds() -> bool {
    alarm::now_ns() < UNTIL_NS.load(Acquire)
}

/// Time after which a node that no longer answers has surely ended what it ran for this node, ns.
pub fn hosts_end_ns() -> u64 {
    u64::from(HOSTS_END_MS.load(Relaxed)).saturating_mul(1_000_000)
}

/// Begins or renews the lease of ssid with `change`, which gets the time and what ssid has `asked` for.
///
/// # Errors
/// `ENXIO` before Hello; `EINVAL` when `asked` ends too late.
pub fn renew(change: fn(Lease, u64, Lease) -> Option<Lease>, asked: Lease) -> Result {
    let term = TERM.get().ok_or(ENXIO)?;
    let mut lease = term.lock();
    let now_ns = alarm::now_ns();
    let next = change(*lease, now_ns, asked).ok_or(EINVAL)?;
    if lease.is_over(now_ns) {
        // The alarm may not have been handled yet. A late renewal must not undo it.
        super::end_all();
    }
    *lease = next;
    HOSTS_END_MS.store(next.hosts_end_ms(), Relaxed);
    UNTIL_NS.store(next.until_ns(), Release);
    Alarm::Lease.set(next.until_ns());
    Ok(())
}

/// Handles [`Alarm::Lease`].
pub fn rings() {
    let Some(term) = TERM.get() else { return };
    let lease = term.lock();
    if lease.is_over(alarm::now_ns()) {
        pr_warn!(
            "ssid has not renewed its lease: this node shares nothing with others until it does\n"
        );
        super::end_all();
    }
}
