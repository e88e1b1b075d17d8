// SPDX-License-Identifier: GPL-2.0-only

//! Process groups and sessions.

use crate::sys::c;
use crate::sys::prelude::*;
use kernel::error::to_result;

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
/// `ENOSPC` when a number is taken; `EAGAIN`, `ENOMEM`.
pub fn leave_behind(group: u32, session: Option<u32>) -> Result {
    // SAFETY: No requirements.
    to_result(unsafe { c::ssi_group_leave_behind(group, session.unwrap_or(0)) })
}

/// Signals the caller's group as a terminal does. Returns the error with which the system call must end.
pub fn interrupt(signal: i32) -> Error {
    // SAFETY: No requirements.
    unsafe { c::ssi_group_interrupt(signal) };
    ERESTARTSYS
}
