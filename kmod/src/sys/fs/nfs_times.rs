// SPDX-License-Identifier: GPL-2.0-only

//! The times of closed files that only an NFS client with a delegation knows.
//!
//! When a delegation ends, the server takes the client's time only if that is later than the grant by its own clock. Otherwise
//! the file gets the present time, and an editor believes that somebody else has changed it.

use super::nfs::{are_equal, set_times};
use crate::sys::c;
use crate::sys::modules::Symbol;
use kernel::error::from_err_ptr;

/// Hands the times of one closed file of a user to its server. Returns whether there may be more. Waits for as long as that
/// does not answer.
pub fn send_next(user: u32) -> bool {
    // SAFETY: The type is a raw pointer.
    let Some(nfs4) = (unsafe { Symbol::<*mut c::file_system_type>::get(c"nfs4_fs_type") }) else {
        return false;
    };
    let mut found = c::ssi_nfs_closed {
        user,
        ..Default::default()
    };
    // SAFETY: The symbol keeps its module. The search refers to a regular inode, its file system and credentials, or to nothing.
    // The dentry takes over the reference to the inode, even if it cannot be made.
    unsafe {
        c::iterate_supers_type(
            nfs4.address,
            Some(c::ssi_nfs_find_closed),
            (&raw mut found).cast(),
        );
        if found.inode.is_null() {
            return false;
        }
        let (system, own) = ((*found.inode).i_sb, c::override_creds(found.opener));
        let is_done = from_err_ptr(c::d_obtain_alias(found.inode)).is_ok_and(|dentry| {
            let is_done = send(dentry);
            c::dput(dentry);
            is_done
        });
        c::revert_creds(own);
        c::put_cred(found.opener);
        c::deactivate_super(system);
        is_done
    }
}

/// Returns whether the delegation has ended.
///
/// # Safety
/// It is a regular file of NFS.
unsafe fn send(dentry: *mut c::dentry) -> bool {
    // SAFETY: The caller guarantees this. The lock keeps programs from changing the times in between.
    unsafe {
        let inode = (*dentry).d_inode;
        c::inode_lock(inode);
        let (size, atime, mtime) = (
            c::i_size_read(inode),
            c::inode_get_atime(inode),
            c::inode_get_mtime(inode),
        );
        if c::ssi_nfs_has_delegation(inode) {
            c::ssi_nfs_return_delegation(inode);
            let mut there = mtime;
            if c::ssi_nfs_ask_server(inode, &mut there) == size && !are_equal(there, mtime) {
                set_times(dentry, atime, mtime);
            }
        }
        c::inode_unlock(inode);
        !c::ssi_nfs_has_delegation(inode)
    }
}
