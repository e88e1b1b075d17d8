// SPDX-License-Identifier: GPL-2.0-only

//! The descendants of a process.

use crate::image::family::{Member, MAX_MEMBERS};
use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use core::ptr::NonNull;

/// The process `root` and its descendants, parents first. Empty if there is no such process.
///
/// # Errors
/// `E2BIG` when there are more than [`MAX_MEMBERS`]; `ENOMEM`.
pub fn family(root: u32) -> Result<KVVec<Member>> {
    let mut room = 16;
    loop {
        let mut v = KVVec::from_elem(Member::default(), room, GFP_KERNEL)?;
        // SAFETY: `v` has room for as many.
        let n = unsafe { c::ssi_family(root, v.as_mut_ptr(), room as c_int) } as usize;
        if n <= room {
            v.truncate(n);
            return Ok(v);
        }
        if n > MAX_MEMBERS {
            return Err(E2BIG);
        }
        room = (n + n / 4).min(MAX_MEMBERS);
    }
}

/// Sets the signal that the caller gets when its parent ends; 0 for none.
pub fn set_parent_death_signal(sig: u32) {
    // SAFETY: This is a field of the caller's own task.
    unsafe { c::ssi_parent_death_signal_set(sig as c_int) }
}

/// The signal that a thread gets when its parent ends; 0 for none. From now on it gets `new`.
pub fn parent_death_signal(thread: &TaskRef, new: Option<i32>) -> i32 {
    // SAFETY: The task is referenced.
    unsafe { c::ssi_parent_death_signal_of(thread.as_ptr(), new.unwrap_or(-1)) }
}

/// Sets the signal that the parent of the caller gets when the caller ends.
pub fn set_exit_signal(sig: u32) {
    // SAFETY: This is a field of the caller's own task.
    unsafe { c::ssi_exit_signal_set(sig as c_int) }
}

/// While it exists, a thread is interrupted when a child of its process changes, by [`wake_waiters`], and once by a timer.
pub struct Waiter(NonNull<c::ssi_waiter>);

// SAFETY: It has a reference to its thread, so any task may free it.
unsafe impl Send for Waiter {}

impl Waiter {
    /// One for the caller, whose timer expires after `ms`. `None` if there is no memory. Does not sleep.
    pub fn new(ms: u32) -> Option<Self> {
        // SAFETY: No preconditions.
        NonNull::new(unsafe { c::ssi_waiter_new(ms) }).map(Self)
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        // SAFETY: It comes from ssi_waiter_new(), and is not used again.
        unsafe { c::ssi_waiter_free(self.0.as_ptr()) }
    }
}

/// Interrupts the threads of this process that have a [`Waiter`].
pub fn wake_waiters(process: &TaskRef) {
    // SAFETY: The task is referenced, and with it what its threads share.
    unsafe { c::ssi_waiters_wake(process.as_ptr()) }
}

/// The caller's system call does not sleep, and is restarted if its result asks for that.
pub fn interrupt_caller() {
    // SAFETY: This is a flag of the caller's own task.
    unsafe { c::ssi_caller_interrupt() }
}

/// Sleeps until the caller gets a signal or is interrupted, but at most for `ms`.
pub fn sleep_interruptible(ms: u32) {
    // SAFETY: No preconditions.
    unsafe { c::ssi_sleep_interruptible(ms) }
}

/// Adds to the processor time of the children that the caller's process has reaped.
pub fn add_children_times(user_ns: u64, system_ns: u64) {
    // SAFETY: These are fields of the caller's own process, changed under their lock.
    unsafe { c::ssi_children_times_add(user_ns, system_ns) }
}
