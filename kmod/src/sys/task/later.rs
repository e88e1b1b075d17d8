// SPDX-License-Identifier: GPL-2.0-only

//! Stops, timers and processors: state of the caller that is neither a register nor a file.

use crate::image::{Later, PosixTimer, MAX_TIMERS};
use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;

/// Size of the largest mask of processors.
pub const MAX_MASK_BYTES: usize = 1024;

impl TaskRef {
    /// Whether its process is stopped, or has got SIGSTOP and no SIGCONT since.
    pub fn is_stopping(&self) -> bool {
        // SAFETY: The task is referenced.
        unsafe { c::ssi_is_stopping(self.as_ptr()) }
    }

    /// If a signal has stopped the task, wakes it to run task work. Its process counts as stopped all the time. Returns the signal
    /// mask that the task must get back, because it takes no signals until then.
    pub fn wake_stopped(&self) -> Option<u64> {
        let mut mask = 0;
        // SAFETY: The task is referenced.
        (unsafe { c::ssi_stopped_wake(self.as_ptr(), &mut mask) } != 0).then_some(mask)
    }
}

/// The caller's process no longer counts as stopped. Nobody hears of that.
pub fn forget_stop() {
    // SAFETY: No preconditions.
    unsafe { c::ssi_stop_forget() }
}

/// If the caller's process is stopped, takes away the signals that would only stop it.
pub fn stop_once() {
    let _lock = super::signal::lock_queues();
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_stop_once() }
}

/// If a signal has stopped the caller's process, the caller stops when it returns to user mode.
pub fn stop_again() {
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_stop_again() }
}

/// The caller's process was stopped when it was captured. If it was continued since, sends it that signal again, for which a handler
/// waits now.
pub fn continue_again() {
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_continue_again() }
}

/// The state that only images of families have.
pub fn later() -> Later {
    let mut l = Later::default();
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_later_get(&mut l) };
    l
}

/// Sets that part of the state for which there is no system call.
pub fn set_later(l: &Later) {
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_later_set(l) }
}

/// Ends the timers of processor time of the caller's process, which runs elsewhere now.
pub fn stop_cpu_timers() {
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_cpu_timers_stop() }
}

/// Stops the timers of the caller's process until [`resume_timers`]. All other threads stand still.
///
/// # Errors
/// `EOPNOTSUPP` when one has a clock that cannot be carried; `E2BIG`; `ENOMEM`. None is stopped then.
pub fn pause_timers(has_some: bool) -> Result<KVVec<PosixTimer>> {
    let mut v = KVVec::new();
    if !has_some {
        return Ok(v);
    }
    v.resize(MAX_TIMERS, PosixTimer::default(), GFP_KERNEL)?;
    // SAFETY: There is room for as many.
    let n = unsafe { c::ssi_timers_pause(v.as_mut_ptr(), MAX_TIMERS as c_int) };
    let n = usize::try_from(n).map_err(|_| Error::from_errno(n))?;
    v.truncate(n);
    Ok(v)
}

/// The next timer that the caller's process creates gets this ID, if it is free.
pub fn set_next_timer(id: u32) {
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_timer_set_next(id) }
}

/// Turns a new monotonic timer of the caller into one that is [`PosixTimer::RELATIVE`].
pub fn make_relative(id: u32) {
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_timer_make_relative(id) }
}

/// How far the time of day is ahead of the caller's monotonic clock, ns.
pub fn realtime_offset_ns() -> u64 {
    // SAFETY: The kernel has this offset.
    let of_node = unsafe { c::ktime_mono_to_any(0, c::TK_OFFS_REAL) };
    of_node.wrapping_sub(super::clock_offsets().monotonic_ns) as u64
}

/// Starts those timers again that were running.
pub fn resume_timers(timers: &[PosixTimer]) {
    // SAFETY: There are as many.
    unsafe { c::ssi_timers_resume(timers.as_ptr(), timers.len() as c_int) }
}

/// The processors on which the caller may run, one bit for each. Empty if that was never restricted.
pub fn affinity() -> Result<KVec<u8>> {
    let mut v = KVec::of_zeros(MAX_MASK_BYTES)?;
    // SAFETY: The buffer has that many bytes.
    let n = unsafe { c::ssi_own_affinity(v.as_mut_ptr(), MAX_MASK_BYTES as c_int) };
    v.truncate(n as usize);
    Ok(v)
}
