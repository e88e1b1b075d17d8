// SPDX-License-Identifier: GPL-2.0-only

//! Interrupted system calls of the caller, which continue through a restart block or are made again.

use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::sync::single::{Claim, Single};
use kernel::error::to_result;

/// While this exists, sigtimedwait(2), semtimedop(2) and epoll_wait(2) keep their deadlines when the module interrupts them.
pub struct DeadlineWatch {
    _claim: Claim,
}

static DEADLINE_WATCH: Single = Single::new();

impl DeadlineWatch {
    /// Starts to note the deadlines.
    ///
    /// # Errors
    /// `EBUSY` when it exists already; `ENOENT` when this kernel lacks the functions that are watched.
    pub fn new() -> Result<Self> {
        let claim = DEADLINE_WATCH.claim()?;
        // SAFETY: The claim proves that the probe is not registered.
        to_result(unsafe { c::ssi_deadlines_open() })?;
        Ok(Self { _claim: claim })
    }
}

impl Drop for DeadlineWatch {
    fn drop(&mut self) {
        // SAFETY: It is registered, and only this function removes it.
        unsafe { c::ssi_deadlines_close() }
    }
}

/// If the caller is about to continue an interrupted system call through its restart block, remembers the function of
/// that block as the one of `kind`, and returns true.
pub fn learn_restart(kind: u32) -> bool {
    // SAFETY: Only the caller's own fields.
    unsafe { c::ssi_restart_learn(kind) != 0 }
}

/// Like [`learn_restart`], but the number of the system call determines the kind.
pub fn learn_restart_by_call() {
    let _ = learn_restart(0);
}

/// Whether restarts of `kind` can be set up on this node.
pub fn restart_known(kind: u32) -> bool {
    // SAFETY: No preconditions.
    unsafe { c::ssi_restart_known(kind) != 0 }
}

/// Sets the caller's restart block, if `kind` is known. Times are on this kernel's clocks.
pub fn set_restart(kind: u32, a: &[u64; 6]) {
    if restart_known(kind) {
        // SAFETY: There are six numbers, and the kind is known.
        unsafe { c::ssi_restart_set(kind, a.as_ptr()) }
    }
}

/// Has a system call that only the module has interrupted be made again, instead of failing.
pub fn restart_interrupted() {
    // SAFETY: Only the caller's own registers.
    unsafe { c::ssi_restart_interrupted() }
}
