// SPDX-License-Identifier: GPL-2.0-only

//! An alias is a file in the `/dev/shm` of one node, or System V memory of one node, that leads to a segment. It has no pages of its
//! own. Memory that programs can find leaves one behind when it becomes a segment, and each node to which one of its users moves gets
//! another. To remove one is to remove all.
//!
//! An alias does not keep its node a member. The segment has a hidden name instead, so it stays when its last user has gone.

mod remote;
mod syscalls;
mod table;

pub(super) use syscalls::ShmCalls;
pub(super) use table::{start, Pending};

use super::calls::Data;
use super::leader;
use super::segment::Mount;
use crate::base::bytes::joined;
use crate::dsm::wire::Op;
use crate::procfs::text::Text;
use crate::proto::file::MAX_PATH_BYTES;
use crate::sys::fs::file::Held;
use crate::sys::mm::alias::sysv::Shm;
use crate::sys::mm::segment::Inode;
use crate::sys::prelude::*;
use core::fmt::Write;
use table::of_segment;

/// Enough for the path of an alias, or for its ID as text.
pub(super) const NAME_BYTES: usize = 272;

/// The owner of memory that others can find, and that would leave an alias behind.
pub fn owner(memory: &Held) -> Option<u32> {
    let inode = memory.vfs_inode();
    match Shm::of(memory).and_then(Shm::stat) {
        Some(stat) => Some(stat.permissions.uid),
        None => inode.has_name().then(|| inode.permissions().uid),
    }
}

/// Makes an alias of a new, empty file in `/dev/shm`, or of new, attached System V memory.
///
/// # Errors
/// `EBUSY`, `EAGAIN` when another process has found it; `EPERM` when the segment has another owner; `ENOSPC` when there are too many
/// aliases; `ENOMEM`.
pub fn create(new: &Held, segment: &Held) -> Result {
    let memory = new.is_shmem().then_some(new).ok_or(EINVAL)?;
    let inode = segment.vfs_inode().as_segment()?;
    // Its owner can remove it on all nodes.
    if owner(new) != Some(inode.permissions().uid) {
        return Err(EPERM);
    }
    let mut pending = Pending::begin(memory)?;
    if memory.open_files() > 1 {
        return Err(EBUSY);
    }
    pending.prepare(segment)?;
    pending.commit();
    // The permissions may have changed since the process has left its old node.
    follow(inode.number());
    Ok(())
}

/// Whether a segment has an alias on this node.
pub fn exists(id: u64) -> bool {
    of_segment(id).is_some()
}

/// That alias, if it is System V memory.
pub fn shm(id: u64) -> Option<Shm> {
    of_segment(id)?.alias.shm
}

/// Writes what people call it. Returns the length, 0 if there is none.
pub(super) fn name(id: u64, to: &mut [u8]) -> usize {
    of_segment(id).map_or(0, |live| match live.alias.shm {
        None => live.alias.mount.shared_name(&live.inode, to),
        Some(shm) => {
            let mut text = Text::new(to);
            write!(text, "sysv:{}", shm.id).map_or(0, |()| text.finish().len())
        }
    })
}

/// Its path, if it is a file in `/dev/shm`.
///
/// # Errors
/// `ENOMEM`.
pub fn path(id: u64) -> Result<Option<KVec<u8>>> {
    let mut path = KVec::of_zeros(MAX_PATH_BYTES)?;
    let length = name(id, &mut path);
    path.truncate(length);
    Ok(path.starts_with(b"/").then_some(path))
}

/// Removes it if the other nodes have removed theirs already. This node must have the segment open.
pub fn remove_if_late(id: u64) {
    let Some(live) = of_segment(id) else { return };
    if live.alias.segment().is_some_and(|s| !s.has_name()) {
        live.remove_here();
    }
}

/// Gives it what this node knows of the permissions of its segment. Those of a file only decide who may delete it.
fn follow(id: u64) {
    let Some(live) = of_segment(id) else { return };
    if let Some(segment) = live.alias.segment() {
        segment.locked(|| match live.alias.shm {
            Some(shm) => shm.set_permissions(segment.permissions()),
            None => live.inode.copy_owner(segment),
        });
    }
}

/// The permissions of a segment have changed. If it has aliases, these follow on all nodes.
pub(super) fn follow_all(id: u64) -> Result {
    if exists(id) {
        follow(id);
        remote::ask_all(id, Op::Follow)?;
    }
    Ok(())
}

/// Serves a call of another node.
pub(super) fn answer(id: u64, op: Op) -> Result<Data> {
    let mut number = 0;
    match op {
        Op::RemoveAlias => of_segment(id).map_or((), |live| live.remove_here()),
        Op::Attachments => number = shm(id).and_then(Shm::stat).map_or(0, |s| s.attachments),
        Op::Follow if exists(id) => {
            // If this node is no member, nothing else tells its inode.
            let mount = Mount::get()?;
            Inode::get(&mount.mounted, &leader::find(&mount, id)?.attributes)?;
            follow(id);
        }
        Op::Follow => {}
        _ => return Err(EPROTO),
    }
    joined(&[&number.to_le_bytes()])
}
