// SPDX-License-Identifier: GPL-2.0-only

//! Process groups and sessions.

use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::sync::turn::TimedLock;
use crate::sys::sync::wait::Until;
use kernel::error::to_result;

/// A user can cause [`leave_behind`] again and again. So its callers take turns, with a pause after each.
static PARTINGS: TimedLock = TimedLock::new();
const PARTING_PAUSE_MS: u32 = 50;
const PARTING_WAIT_MS: u32 = 60_000;

/// Whether a process group has members on this node. Does not sleep.
pub fn exists(group: u32) -> bool {
    // SAFETY: No requirements.
    unsafe { c::ssi_group_exists(group) }
}

/// Whether [`leave_behind`] can use this number.
pub fn can_create(number: u32) -> bool {
    // SAFETY: No requirements.
    unsafe { c::ssi_group_can_create(number) }
}

/// Puts the other members of the group that the caller leads into a new one, and likewise those of its session. This stops all
/// CPUs for a moment.
///
/// # Errors
/// `ENOSPC` when a number is taken; `EAGAIN`, `ENOMEM`, `ETIMEDOUT`, `EINTR`.
pub fn leave_behind(group: u32, session: Option<u32>) -> Result {
    let _turn = PARTINGS.lock(Until::Kill, PARTING_WAIT_MS)?;
    // SAFETY: No requirements.
    let done = unsafe { c::ssi_group_leave_behind(group, session.unwrap_or(0)) };
    super::sleep_ms(PARTING_PAUSE_MS);
    to_result(done)
}

/// Signals the caller's group as a terminal does. Returns the error with which the system call must end.
pub fn interrupt(signal: i32) -> Error {
    // SAFETY: No requirements.
    unsafe { c::ssi_group_interrupt(signal) };
    ERESTARTSYS
}
