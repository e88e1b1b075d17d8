// SPDX-License-Identifier: GPL-2.0-only

//! Credentials, and who may trace a process.

use crate::image::Creds;
use crate::sys::c;
use crate::sys::prelude::*;
use core::ptr::NonNull;
use kernel::bindings;

/// Maximum number of supplementary groups that a migration carries.
pub const MAX_GROUPS: usize = 1024;

/// The caller's credentials and supplementary groups.
pub fn creds() -> Result<(Creds, KVec<u32>)> {
    let mut c = Creds::default();
    let mut g = KVec::from_elem(0u32, MAX_GROUPS, GFP_KERNEL)?;
    // SAFETY: `g` has room for MAX_GROUPS numbers.
    unsafe { c::ssi_creds_get(&mut c, g.as_mut_ptr(), MAX_GROUPS as u32) };
    if c.ngroups as usize > MAX_GROUPS {
        return Err(E2BIG);
    }
    g.truncate(c.ngroups as usize);
    Ok((c, g))
}

/// The list in which the kernel keeps the supplementary groups of a task. The children of the task, and the programs that
/// it executes, have the same list. setgroups(2) makes another one, even if the groups are the same.
#[derive(PartialEq, Eq)]
pub struct GroupList(NonNull<bindings::group_info>);

// SAFETY: Any task may compare lists and release references to them.
unsafe impl Send for GroupList {}
// SAFETY: As above.
unsafe impl Sync for GroupList {}

impl GroupList {
    /// The list of the caller.
    pub fn of_caller() -> Self {
        // SAFETY: Each task has a list, so it is not null.
        Self(unsafe { NonNull::new_unchecked(c::ssi_groups_get()) })
    }
}

impl Drop for GroupList {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        unsafe { c::ssi_groups_put(self.0.as_ptr()) }
    }
}

/// Runs `f` with the credentials `c` and these `groups` in place of the caller's own.
///
/// # Errors
/// `ENOMEM`; `EINVAL` when a user or group does not exist; `E2BIG`.
pub fn acting_as<R>(c: &Creds, groups: &[u32], f: impl FnOnce() -> R) -> Result<R> {
    if groups.len() > MAX_GROUPS {
        return Err(E2BIG);
    }
    let c = Creds {
        ngroups: groups.len() as u32,
        ..*c
    };
    // SAFETY: There are `ngroups` groups.
    let own = unsafe { c::ssi_creds_act_as(&c, groups.as_ptr()) };
    if own.is_null() {
        return Err(EINVAL);
    }
    let r = f();
    // SAFETY: `own` are the credentials that this task had, and it has not returned to user mode since.
    unsafe { c::ssi_creds_act_as_self(own) };
    Ok(r)
}

/// [`dumpable`]: the user of the process may trace it and read its memory.
pub const DUMPABLE_BY_OWNER: u32 = 1;

/// Who may trace the caller's process: with [`DUMPABLE_BY_OWNER`] its user, otherwise only root.
pub fn dumpable() -> u32 {
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_dumpable_get() }
}

/// Sets who may trace the caller's process, see [`dumpable`].
pub fn set_dumpable(value: u32) {
    // SAFETY: The caller is a user task; the value is bounded.
    unsafe { c::ssi_dumpable_set(value) }
}

/// Ends the filtering of the caller's system calls: from now on the module makes them, not the program.
pub fn seccomp_off() {
    // SAFETY: No preconditions.
    unsafe { c::ssi_seccomp_off() }
}
