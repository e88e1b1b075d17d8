// SPDX-License-Identifier: GPL-2.0-only

//! Changes of files on NFS that the processes no longer have open. The client writes them back when a descriptor is closed, but
//! not when a mapping ends. At the target the processes would read old data, and this node would later overwrite newer data.
//!
//! Files that others still write to are left alone: they would make the pause as long as their writers like.

use super::refusal::{Judged, Refusal};
use crate::files::nfs;
use crate::proto::uapi::Reason;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;

/// Has the servers get these changes, as far as the users of the processes have made them.
///
/// # Errors
/// [`Reason::Unreachable`] when that takes too long.
#[inline(never)]
pub fn write_closed_files(processes: &[(u32, &TaskRef)]) -> Judged<()> {
    let mut done = KVec::new();
    for user in processes.iter().map(|p| p.1.facts().uid) {
        if done.contains(&user) {
            continue;
        }
        done.push(user, GFP_KERNEL)?;
        let why = b"an NFS server has yet to get files that this user has changed";
        match nfs::write_closed(user) {
            Err(e) if e == ETIMEDOUT => return Err(Refusal::named(Reason::Unreachable, 0, why)),
            written => written?,
        }
    }
    Ok(())
}
