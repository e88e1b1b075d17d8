// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files of cgroups that a stored program reads, such as its `cpu.max`. They are never copied: it gets those of its new cgroup.

use std::os::unix::ffi::OsStringExt;

use ssi::image::PathState;
use ssi::proto::id::NodeId;

use super::View;
use crate::checkpoint::error::{Result, about_file, shown};
use crate::checkpoint::format::Use;
use crate::checkpoint::records::Summary;
use crate::checkpoint::rewrite::Changes;
use crate::migration::cgroups::place;
use crate::migration::user_scope::UserScope;
use crate::process::cgroup_limits::directory;
use crate::process::proc;
use crate::transport::messages::Prepare;

/// Every cgroup has this file, which says `max`. It stands for one of a controller that is off, and so limits nothing.
const UNLIMITED: &str = "cgroup.max.depth";

/// Whether [`reopen`] takes care of an open file.
pub(super) fn is_reopened(path: &[u8], used: Use) -> bool {
    used == Use::Read && path.starts_with(b"/sys/fs/cgroup/")
}

/// Finds the files for the program of `request`, whose stub has started on the node `own`. Returns notes for people.
pub(in crate::checkpoint) fn reopen(
    view: &View,
    own: NodeId,
    request: &Prepare,
    summary: &Summary,
    changes: &mut Changes,
) -> Result<Vec<String>> {
    let mut notes = Vec::new();
    for file in summary
        .by_path
        .values()
        .filter(|file| is_reopened(&file.path, file.used))
    {
        let old = proc::path(&file.path);
        let mut groups = request.needs.iter().flat_map(|needs| &needs.cgroups);
        let group = groups.find(|group| {
            !group.limits.is_empty() && place::file_in(&group.present, &file.path).is_some()
        });
        let cgroup = directory(&match group {
            Some(group) => place::destination(&group.origin, UserScope::of(request, own)),
            None => proc::cgroup(request.pid),
        });
        let above = cgroup
            .ancestors()
            .take_while(|level| level.starts_with(directory("")));
        let candidates = group
            .is_none()
            .then(|| old.clone())
            .into_iter()
            .chain(above.map(|level| level.join(old.file_name().unwrap_or_default())))
            .chain([cgroup.join(UNLIMITED)]);
        let (path, found) = candidates
            .map(|path| path.into_os_string().into_vec())
            .find_map(|path| view.look(&path).ok().map(|found| (path, found.0)))
            .ok_or_else(|| about_file(&file.path, "this node has no cgroups"))?;
        let state = PathState {
            ino: found.ino,
            bytes: if found.is_dir() {
                u64::MAX
            } else {
                found.bytes
            },
            changed_ns: if found.is_dir() { 0 } else { found.modified_ns },
            ..PathState::default()
        };
        changes.states.insert(file.path.clone(), state);
        if path != file.path {
            notes.push(format!(
                "it reads {} in place of {}",
                shown(&path),
                shown(&file.path)
            ));
            changes.new_paths.insert(file.path.clone(), path);
        }
    }
    Ok(notes)
}
