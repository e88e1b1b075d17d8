// SPDX-License-Identifier: GPL-2.0-only

//! Open files that the target replaces with others, which serve the program as well.

use crate::image::OwnKind;
use crate::link::Target;
use crate::proto::file::{flag, FileKind, MAX_PATH_BYTES};
use crate::proto::node_file::{is_node_file, process_in};
use crate::proto::wire::since;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;

const READ_BY_ALL: u32 = 0o004;

/// The kind of such a file. As long as this node lives, a file that can be forwarded is better than any other.
#[inline(never)]
pub(super) fn kind_of(
    file: &Held,
    target: &Target,
    moves: &dyn Fn(u32) -> bool,
) -> Result<Option<OwnKind>> {
    let only_names = file.flags() & flag::PATH != 0;
    if file.is_deleted_directory() {
        return Ok(Some(OwnKind::Deleted));
    }
    // In an image, ssid chooses the cgroup whose file is opened.
    let is_of_cgroup =
        file.is_of_cgroup() && target.has(since::CGROUP_FILES) && target.stored.is_none();
    if !(target.for_good && (only_names || file.is_of_kernel() || is_of_cgroup)) {
        return Ok(None);
    }
    let mut path = KVec::of_zeros(MAX_PATH_BYTES + 1)?;
    let Ok((facts, n)) = file.look(None, &mut path) else {
        return Ok(None);
    };
    path.truncate(n);
    // A program such as htop is looking at a process that the target does not have, as if that had just ended.
    let is_stranger = process_in(&path).is_some_and(|pid| pid != 1 && !moves(pid));
    if is_stranger && file.is_of_kernel() && FileKind::Directory.admits(facts.mode) {
        return Ok(Some(OwnKind::Deleted));
    }
    // Reading takes data from some that only root may read, such as /proc/kmsg.
    let is_public = facts.uid == 0 && facts.mode & READ_BY_ALL != 0;
    let is_plain = file.is_regular() && facts.unlinked | facts.internal | facts.locked == 0;
    Ok((is_public && is_plain && is_node_file(&path, facts.flags)).then_some(OwnKind::NodeFile))
}
