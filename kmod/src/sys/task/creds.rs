// SPDX-License-Identifier: GPL-2.0-only

//! Credentials, and who may trace a process.

use super::identity::{has_other_users, overriding, own};
use crate::image::Creds;
use crate::sys::c;
use crate::sys::prelude::*;
use core::ptr::NonNull;

/// Maximum number of supplementary groups that a migration carries.
pub const MAX_GROUPS: usize = 1024;

/// The caller's credentials and supplementary groups.
pub fn creds() -> Result<(Creds, KVec<u32>)> {
    // SAFETY: Only the caller replaces its credentials, and these fields are constant. The list has that many groups.
    let (own, groups, no_new_privs) = unsafe {
        let list = (*own()).group_info;
        let groups = core::slice::from_raw_parts(
            (&raw const (*list).gid).cast::<u32>(),
            (*list).ngroups as usize,
        );
        (&*own(), groups, c::task_no_new_privs(super::current()))
    };
    if groups.len() > MAX_GROUPS {
        return Err(E2BIG);
    }
    let mut copy = KVec::new();
    copy.extend_from_slice(groups, GFP_KERNEL)?;
    let creds = Creds {
        uid: own.uid.val,
        euid: own.euid.val,
        suid: own.suid.val,
        fsuid: own.fsuid.val,
        gid: own.gid.val,
        egid: own.egid.val,
        sgid: own.sgid.val,
        fsgid: own.fsgid.val,
        cap_inheritable: own.cap_inheritable.val,
        cap_permitted: own.cap_permitted.val,
        cap_bset: own.cap_bset.val,
        cap_ambient: own.cap_ambient.val,
        // Those in a user namespace of its own mean nothing elsewhere.
        cap_effective: if has_other_users() {
            0
        } else {
            own.cap_effective.val
        },
        securebits: own.securebits,
        no_new_privs: no_new_privs.into(),
        ngroups: groups.len() as u32,
        pad: 0,
    };
    Ok((creds, copy))
}

/// The list in which the kernel keeps the supplementary groups of a task. The children of the task, and the programs that
/// it executes, have the same list. setgroups(2) makes another one, even if the groups are the same.
#[derive(PartialEq, Eq)]
pub struct GroupList(NonNull<c::group_info>);

// SAFETY: Any task may compare lists and release references to them.
unsafe impl Send for GroupList {}
// SAFETY: As above.
unsafe impl Sync for GroupList {}

impl GroupList {
    /// The list of the caller.
    pub fn of_caller() -> Self {
        // SAFETY: Each task has a list, so it is not null.
        Self(unsafe { NonNull::new_unchecked(c::get_group_info((*own()).group_info)) })
    }
}

impl Drop for GroupList {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        unsafe { c::ssi_groups_put(self.0.as_ptr()) }
    }
}

/// Runs `f` with the credentials `c` and these `groups` in place of the caller's own. Other tasks still see those.
///
/// # Errors
/// `ENOMEM`; `EINVAL` when a user or group does not exist; `E2BIG`.
pub fn acting_as<R>(c: &Creds, groups: &[u32], f: impl FnOnce() -> R) -> Result<R> {
    if groups.len() > MAX_GROUPS {
        return Err(E2BIG);
    }
    if [c.uid, c.euid, c.fsuid, c.gid, c.egid, c.fsgid].contains(&u32::MAX) {
        return Err(EINVAL);
    }
    // SAFETY: The list has room for the groups. Nobody else has it or the new credentials, and the references are ours.
    unsafe {
        let list = GroupList(NonNull::new(c::groups_alloc(groups.len() as c_int)).ok_or(ENOMEM)?);
        let to = (&raw mut (*list.0.as_ptr()).gid).cast::<u32>();
        to.copy_from(groups.as_ptr(), groups.len());
        c::groups_sort(list.0.as_ptr());
        let new = c::prepare_creds().as_mut().ok_or(ENOMEM)?;
        c::set_groups(new, list.0.as_ptr());
        [new.uid.val, new.euid.val, new.suid.val, new.fsuid.val] = [c.uid, c.euid, c.suid, c.fsuid];
        [new.gid.val, new.egid.val, new.sgid.val, new.fsgid.val] = [c.gid, c.egid, c.sgid, c.fsgid];
        new.cap_inheritable.val = c.cap_inheritable & c::CAP_VALID_MASK;
        new.cap_permitted.val = c.cap_permitted & c::CAP_VALID_MASK;
        new.cap_effective.val = c.cap_effective & c::CAP_VALID_MASK;
        new.cap_bset.val = c.cap_bset & c::CAP_VALID_MASK;
        new.cap_ambient.val = c.cap_ambient & c::CAP_VALID_MASK;
        new.securebits = c.securebits;
        Ok(overriding(&raw mut *new, f))
    }
}

/// Credentials that a task has had, or is to get.
pub struct SavedCreds(NonNull<c::cred>);

// SAFETY: Nothing changes them, and any task may release a reference.
unsafe impl Send for SavedCreds {}

impl SavedCreds {
    /// A copy of those with which the caller acts.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn of_caller() -> Result<Self> {
        // SAFETY: No preconditions.
        NonNull::new(unsafe { c::prepare_creds() })
            .map(Self)
            .ok_or(ENOMEM)
    }

    /// Makes them those of the caller.
    ///
    /// # Errors
    /// `EBUSY` while it acts with other credentials than its own.
    pub fn commit(self) -> Result {
        // SAFETY: Only the caller replaces its credentials. The kernel takes the reference.
        unsafe {
            if own() != (*super::current()).real_cred {
                return Err(EBUSY);
            }
            c::commit_creds(core::mem::ManuallyDrop::new(self).0.as_ptr());
        }
        Ok(())
    }
}

impl Drop for SavedCreds {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        unsafe { c::put_cred(self.0.as_ptr()) }
    }
}

/// [`dumpable`]: the user of the process may trace it and read its memory.
pub const DUMPABLE_BY_OWNER: u32 = 1;

/// Who may trace the caller's process: with [`DUMPABLE_BY_OWNER`] its user, otherwise only root.
pub fn dumpable() -> u32 {
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_dumpable_of(super::current()) }
}

/// Sets who may trace the caller's process, see [`dumpable`].
pub fn set_dumpable(value: u32) {
    // SAFETY: The caller is a user task; the value is bounded.
    unsafe { c::ssi_dumpable_set(value) }
}
