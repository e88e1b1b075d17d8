// SPDX-License-Identifier: GPL-2.0-only

//! How a call on a socket sleeps.

use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::sync::wait::signal_pending;
use kernel::types::Opaque;

/// How long a call may still wait, in jiffies.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub struct Timeout(pub(super) c_long);

impl Timeout {
    /// So many milliseconds.
    pub fn of_ms(ms: u32) -> Self {
        Self(kernel::time::msecs_to_jiffies(ms) as c_long)
    }

    /// The same, and one more tick, because the first one has begun already.
    pub fn at_least(ms: u32) -> Self {
        Self(Self::of_ms(ms).0.saturating_add(1))
    }

    /// Whether the call must not wait.
    pub fn is_over(self) -> bool {
        self.0 == 0
    }

    /// Checks that no signal is pending.
    ///
    /// # Errors
    /// That of a call with this timeout which a signal ends.
    pub fn check_signals(self) -> Result {
        match signal_pending() {
            // SAFETY: No preconditions.
            true => Err(Error::from_errno(unsafe { c::sock_intr_errno(self.0) })),
            false => Ok(()),
        }
    }

    /// Sleeps for at most `ms` of the time.
    ///
    /// # Errors
    /// `EAGAIN` when it was over already; those of [`Self::check_signals`].
    pub fn pause(&mut self, ms: u32) -> Result {
        let step = self.0.min(Self::of_ms(ms).0);
        // SAFETY: No preconditions.
        let left = unsafe { c::schedule_timeout_interruptible(step) };
        if self.is_over() {
            return Err(EAGAIN);
        }
        if self.0 != c::MAX_SCHEDULE_TIMEOUT {
            self.0 = self.0.saturating_sub(step.saturating_sub(left));
        }
        self.check_signals()
    }
}

/// Sleeps until a wake-up since the last call, a signal, or the end of the time. Returns the rest of that.
pub type Sleep<'a> = &'a dyn Fn(Timeout) -> Timeout;

/// Calls `f` while this task is in a wait queue. It misses no wake-up, even if it sleeps elsewhere meanwhile.
///
/// # Safety
/// `head` is valid during the call.
pub(super) unsafe fn with_waiter<T>(
    head: *mut c::wait_queue_head,
    f: impl FnOnce(Sleep<'_>) -> T,
) -> T {
    let waiter = Opaque::<c::wait_queue_entry>::zeroed();
    let entry = waiter.get();
    // SAFETY: The entry does not move until it is removed below.
    unsafe {
        c::init_wait_entry(entry, 0);
        (*entry).func = Some(c::woken_wake_function);
        c::add_wait_queue(head, entry);
    }
    // SAFETY: The entry is that of this task, and has the function that goes with this one.
    let done = f(&|time| Timeout(unsafe { c::wait_woken(entry, c::TASK_INTERRUPTIBLE, time.0) }));
    // SAFETY: It was added above.
    unsafe { c::remove_wait_queue(head, entry) };
    done
}
