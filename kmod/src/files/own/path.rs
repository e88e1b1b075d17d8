// SPDX-License-Identifier: GPL-2.0-only

//! Files of file systems that both nodes have mounted in the same place, like home directories on NFS. The target opens them by
//! their path.

use super::{state_in, Creator, Ends, Kind};
use crate::image::PathState;
use crate::link;
use crate::proto::file::{flag, MAX_PATH_BYTES};
use crate::puppet::Puppet;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use crate::sys::task;
use kernel::sync::Arc;
use zerocopy::IntoBytes;

pub(super) struct Path;

/// By how much two clients of NFS may disagree about when a file was changed, ns. A client with a delegation stamps the file by its own
/// clock. The server has another time, that of the write-back, and may keep it when the delegation is returned.
const NFS_SLACK_NS: u64 = 300_000_000_000;

/// The length of a file, and when its contents were changed last.
fn contents(file: &Held) -> Result<(u64, i64)> {
    const CHANGED: usize = 1;
    if file.is_plain_directory() {
        // Both may differ in its copy. No other file has this length.
        return Ok((u64::MAX, 0));
    }
    // FUSE answers only the user who has mounted it.
    let a = match file.is_on_fuse() {
        true => file.as_opener(|| file.getattr())?,
        false => file.getattr()?,
    };
    let ns = a.sec[CHANGED].get().saturating_mul(1_000_000_000);
    Ok((
        a.size.get(),
        ns.saturating_add(a.nsec[CHANGED].get().into()),
    ))
}

/// Whether a file here has the length and the time of the one at the source. With the same handle of NFS it may be newer,
/// because other machines may write to it. Without handles, one that is only read may have grown.
fn is_like(file: &Held, there: &PathState) -> bool {
    let slack_ns = if file.is_on_nfs() { NFS_SLACK_NS } else { 0 };
    contents(file).is_ok_and(|(bytes, changed_ns)| {
        if there.changed_ns == PathState::GROWING {
            return bytes >= there.bytes;
        }
        let has_grown = bytes > there.bytes && changed_ns >= there.changed_ns;
        if has_grown && there.flags & flag::ACCMODE == 0 && !file.is_on_nfs() {
            return true;
        }
        let is_as_old = changed_ns.abs_diff(there.changed_ns) <= slack_ns;
        match file.nfs_handle() == Some(there.handle) {
            true => is_as_old || changed_ns > there.changed_ns,
            false => is_as_old && bytes == there.bytes,
        }
    })
}

/// The path in the state of a file.
pub(super) fn name_in(state: &[u8]) -> &[u8] {
    state.get(size_of::<PathState>()..).unwrap_or_default()
}

impl Kind for Path {
    fn state(&self, [end, _]: Ends<'_>, _puppet: &Arc<Puppet>) -> Result<KVec<u8>> {
        let file = end.ok_or(EINVAL)?;
        let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
        let (_, n) = file.look(None, &mut path)?;
        file.return_delegation();
        if file.is_written() && !file.is_on_nfs() {
            // Other file systems need more than a write-back. That has found no error, so this takes none from the program.
            file.fsync(0, i64::MAX, false)?;
        }
        let (bytes, changed_ns) = contents(file)?;
        let state = PathState {
            ino: file.inode().ino,
            bytes,
            changed_ns,
            flags: file.flags() & flag::CARRIED,
            handle: file.nfs_handle().unwrap_or(0),
        };
        let mut v = KVec::new();
        v.extend_from_slice(state.as_bytes(), GFP_KERNEL)?;
        v.extend_from_slice(path.get(..n).ok_or(EINVAL)?, GFP_KERNEL)?;
        Ok(v)
    }

    fn create(&self, by: &Creator<'_>, _bytes: u64, state: &[u8]) -> Result<KVec<Held>> {
        let file: PathState = state_in(state)?;
        let name = name_in(state);
        if name.first() != Some(&b'/') || name.len() > MAX_PATH_BYTES || name.contains(&0) {
            return Err(EBADMSG);
        }
        let (mut path, mut groups) = (KVec::new(), KVec::new());
        path.extend_from_slice(name, GFP_KERNEL)?;
        groups.extend_from_slice(by.groups, GFP_KERNEL)?;
        let creds = by.creds;
        let opening = by.opening();
        let is_away = link::me().is_some_and(|me| !me.allocates(by.puppet.tid));
        super::only(by.puppet.ask(move || {
            let flags = match file.flags & flag::PATH {
                // It may be something else here, for which an open would wait.
                0 => file.flags & flag::CARRIED & !flag::NOFOLLOW | flag::NONBLOCK,
                _ => file.flags & (flag::PATH | flag::NOFOLLOW),
            };
            let open = || opening(&path, flags);
            let held = match creds {
                Some(c) => task::acting_as(&c, &groups, open)??,
                None => open()?,
            };
            // Two servers may have the same name in two networks, and two disks the same numbers.
            let stands_for_path = file.flags & flag::PATH != 0;
            let is_same =
                held.inode().ino == file.ino && (stands_for_path || is_like(&held, &file));
            if !is_same {
                held.put_now();
                return Err(ESTALE);
            }
            held.set_flags(file.flags, flag::NONBLOCK);
            if is_away {
                // Programs at its home may append, too, which was safe while they had the same client.
                held.append_through();
            }
            Ok(held)
        })?)
    }
}
