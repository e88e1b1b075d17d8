// SPDX-License-Identifier: GPL-2.0-only

//! Locks with a time limit, for holders that a user can stop.

use super::wait::{Until, WaitQueue, Woken};
use crate::sys::prelude::*;
use crate::sys::{c, task};
use kernel::sync::atomic::{Acquire, Atomic, Full, Release};

/// Counts how often something was released, and wakes those who want it. With a table of holders, it is a lock for each key.
pub struct Releases(Atomic<u32>);

impl Releases {
    /// Needs no further initialisation.
    #[expect(clippy::new_without_default, reason = "used for statics")]
    pub const fn new() -> Self {
        Self(Atomic::new(0))
    }

    /// Calls `attempt` now and after each release, until it succeeds. It may sleep.
    ///
    /// # Errors
    /// `ETIMEDOUT`, `EINTR`.
    pub fn wait(&self, until: Until, limit_ms: u32, mut attempt: impl FnMut() -> bool) -> Result {
        // SAFETY: This is one of the kernel's static queues. Others wait there for keys, so only wake_up_var() wakes it.
        let queue = unsafe { &*c::__var_waitqueue(self.0.as_ptr().cast()).cast::<WaitQueue>() };
        let end_ns = task::now_ns().saturating_add(u64::from(limit_ms).saturating_mul(1_000_000));
        loop {
            let seen = self.0.load(Acquire);
            if attempt() {
                return Ok(());
            }
            let left_ns = end_ns.checked_sub(task::now_ns()).ok_or(ETIMEDOUT)?;
            let left_ms = left_ns.div_ceil(1_000_000) as u32;
            if queue.wait(until, left_ms, || self.0.load(Acquire) != seen) == Woken::Signal {
                return Err(EINTR);
            }
        }
    }

    /// Follows each release. Does not sleep.
    pub fn notify(&self) {
        self.0.fetch_add(1, Full);
        // SAFETY: The address is only a key.
        unsafe { c::wake_up_var(self.0.as_ptr().cast()) }
    }
}

/// A lock that any task may release.
pub struct TimedLock {
    is_taken: Atomic<bool>,
    releases: Releases,
}

/// Holds a [`TimedLock`].
pub struct Turn<'a>(&'a TimedLock);

impl TimedLock {
    /// A free lock.
    #[expect(clippy::new_without_default, reason = "used for statics")]
    pub const fn new() -> Self {
        Self {
            is_taken: Atomic::new(false),
            releases: Releases::new(),
        }
    }

    /// Takes the lock.
    ///
    /// # Errors
    /// `ETIMEDOUT`, `EINTR`.
    pub fn lock(&self, until: Until, limit_ms: u32) -> Result<Turn<'_>> {
        let take = || !self.is_taken.xchg(true, Full);
        self.releases.wait(until, limit_ms, take)?;
        Ok(Turn(self))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.is_taken.store(false, Release);
        self.0.releases.notify();
    }
}
