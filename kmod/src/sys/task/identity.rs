// SPDX-License-Identifier: GPL-2.0-only

//! The effective credentials of this task, which it replaces while it acts for another one.

use super::TaskRef;
use crate::proto::file::Caller;
use crate::sys::c;
use crate::sys::prelude::*;

pub(super) fn own() -> *const c::cred {
    // SAFETY: Only the task itself changes this field.
    unsafe { (*current!().as_ptr()).cred }
}

/// The effective UID, GID and capabilities of this task.
pub fn effective() -> Caller {
    let own = own();
    // SAFETY: These fields are constant.
    let (uid, gid, capabilities) =
        unsafe { ((*own).euid.val, (*own).egid.val, (*own).cap_effective.val) };
    Caller {
        uid,
        gid,
        capabilities,
    }
}

/// Whether this task is in a user namespace of its own.
pub fn has_other_users() -> bool {
    // SAFETY: This field is constant.
    !core::ptr::addr_eq(unsafe { (*own()).user_ns }, &raw const c::init_user_ns)
}

/// Whether this task is a member of a group.
pub fn is_in_group(gid: u32) -> bool {
    // SAFETY: No preconditions.
    unsafe { c::in_egroup_p(c::kgid_t { val: gid }) != 0 }
}

/// # Safety
/// The caller gives up a reference to `creds`.
pub(super) unsafe fn overriding<T>(creds: *const c::cred, f: impl FnOnce() -> T) -> T {
    // SAFETY: The reference is held until they are reverted.
    let own = unsafe { c::override_creds(creds) };
    let done = f();
    // SAFETY: This is what the call above has returned in this task.
    unsafe {
        c::revert_creds(own);
        c::put_cred(creds);
    }
    done
}

/// Calls `f` with these credentials. With another UID or GID, it has no supplementary groups.
///
/// # Errors
/// `ENOMEM`.
pub fn with<T>(who: Caller, f: impl FnOnce() -> T) -> Result<T> {
    let now = effective();
    let is_same = (now.uid, now.gid) == (who.uid, who.gid);
    let prepare = if is_same {
        c::prepare_creds
    } else {
        c::ssi_creds_without_groups
    };
    // SAFETY: Both return a copy that nothing else uses, or null.
    let new = unsafe { prepare().as_mut() }.ok_or(ENOMEM)?;
    if !is_same {
        [new.uid.val, new.euid.val, new.suid.val, new.fsuid.val] = [who.uid; 4];
        [new.gid.val, new.egid.val, new.sgid.val, new.fsgid.val] = [who.gid; 4];
    }
    new.cap_effective.val = who.capabilities;
    // SAFETY: The reference is ours.
    Ok(unsafe { overriding(&raw mut *new, f) })
}

/// Calls `f` with credentials that carry the PID of a process on another node. A unix socket keeps the credentials of its peer, so
/// `ssi_peer_get` finds the PID there. It is in the saved group ID, marked by a saved user ID that no task can have.
///
/// # Errors
/// `ENOMEM`.
pub fn with_peer_pid<T>(pid: u32, f: impl FnOnce() -> T) -> Result<T> {
    // SAFETY: It returns a copy that nothing else uses, or null.
    let new = unsafe { c::prepare_creds().as_mut() }.ok_or(ENOMEM)?;
    (new.suid.val, new.sgid.val) = (u32::MAX, pid);
    // SAFETY: The reference is ours.
    Ok(unsafe { overriding(&raw mut *new, f) })
}

impl TaskRef {
    /// Calls `f` in a new thread that has the credentials and the cgroups of this task, unless it cannot get them.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn stand_in(self, f: impl FnOnce() + Send + 'static) -> Result {
        let done = kernel::sync::Arc::pin_init(kernel::sync::Completion::new(), GFP_KERNEL)?;
        let ends = done.clone();
        // Dropping it waits for its end.
        let _thread = crate::sys::sync::work::Thread::start_busy(c"ssi-stand-in", move |_| {
            // SAFETY: The task is referenced, and the other one is the caller.
            if unsafe { c::cgroup_attach_task_all(self.as_ptr(), current!().as_ptr()) } == 0 {
                self.acting(f);
            }
            ends.complete_all();
        })?;
        done.wait_for_completion();
        Ok(())
    }

    /// Calls `f` with the credentials of this task.
    pub fn acting<T>(&self, f: impl FnOnce() -> T) -> T {
        // SAFETY: The task is referenced, and the reference to its credentials is ours.
        unsafe { overriding(c::get_task_cred(self.as_ptr()), f) }
    }
}
