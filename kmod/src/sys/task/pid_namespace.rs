// SPDX-License-Identifier: GPL-2.0-only

//! The PID namespace for the children of the caller. Linux 6.12 lets no program open it or mount its `/proc` while it is empty.

use crate::sys::c;
use crate::sys::prelude::*;
use kernel::error::to_result;

/// Opens the namespace, and returns the caller's new descriptor.
///
/// # Errors
/// `EMFILE`, `ENOMEM`.
pub fn open() -> Result<u32> {
    // SAFETY: It only uses the namespaces of the caller, which nobody else changes.
    let fd = unsafe { c::ssi_pid_namespace_open() };
    to_result(fd).map(|()| fd.unsigned_abs())
}

/// Has a new procfs show the namespace. `context` is the caller's descriptor from fsopen(2).
///
/// # Errors
/// `EBADF` or `EINVAL` when the descriptor is something else.
pub fn show_in(context: u32) -> Result {
    // SAFETY: As above. It checks the descriptor.
    to_result(unsafe { c::ssi_pid_namespace_show_in(context) })
}
