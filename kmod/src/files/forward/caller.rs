// SPDX-License-Identifier: GPL-2.0-only

//! With whose credentials the home serves a request.

use crate::proto::file::Caller;
use crate::sys::prelude::*;
use crate::sys::task::identity;

/// This task as the caller of a request.
pub(super) fn current() -> Caller {
    let mut caller = identity::effective();
    if identity::has_other_users() {
        // Its capabilities mean nothing at home.
        caller.capabilities = 0;
    }
    caller
}

/// Calls `f` with the privileges of `caller`, but never with more than this task has. The caller may have given up some since it
/// left its deputy, and a file may have been opened by somebody who has more.
///
/// # Errors
/// `EPERM` when there is no such user or group; `ENOMEM`.
pub(super) fn acting_for<T>(mut caller: Caller, f: impl FnOnce() -> T) -> Result<T> {
    let now = identity::effective();
    caller.capabilities &= now.capabilities;
    // It may have gained privileges where it runs, but not here.
    if caller == now || caller.uid == 0 && now.uid != 0 {
        return Ok(f());
    }
    if caller.uid == u32::MAX || caller.gid == u32::MAX {
        return Err(EPERM);
    }
    if caller.uid == now.uid && !identity::is_in_group(caller.gid) {
        caller.gid = Caller::NOBODY;
    }
    // Neither user may have the privileges of the other.
    if caller.uid != now.uid && now.uid != 0 {
        (caller.uid, caller.gid) = (Caller::NOBODY, Caller::NOBODY);
    }
    identity::with(caller, f)
}
