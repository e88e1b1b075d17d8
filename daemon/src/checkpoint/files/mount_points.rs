// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps a stored program from starting in a bare mount point, where it would miss its files and write to another disk.

pub(in crate::checkpoint) mod bare;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use ssi::proto::local_files::is_local as is_temporary;

use super::View;
use super::plan::Occasion;
use crate::checkpoint::error::{Result, declined, shown};
use crate::checkpoint::format::MountPoint;
use crate::migration::{sandbox, tree_user};
use crate::process::mounts::Mounted;
use crate::process::proc;
use crate::transport::messages::Prepare;

/// A boot makes these anew, or they only stand for a mount.
const WITHOUT_DATA: [&str; 3] = ["tmpfs", "ramfs", "autofs"];
const OF_KERNEL: [&str; 3] = ["/proc", "/sys", "/dev"];

fn mount_of<'a>(all: &'a [Mounted], path: &Path) -> Option<&'a Mounted> {
    let above = all.iter().filter(|one| path.starts_with(one.place()));
    above.max_by_key(|one| one.path.len())
}

/// The mounts in memory on which the paths `used` are, and whose files neither a park saves nor the boot makes again.
pub(in crate::checkpoint) fn emptied<'a>(all: &'a [Mounted], used: &[&[u8]]) -> BTreeSet<&'a [u8]> {
    let paths = used.iter().filter(|path| !is_temporary(path));
    let mounts = paths.filter_map(|path| mount_of(all, &proc::path(path)));
    let is_emptied = |mount: &&Mounted| {
        let mut of_system = OF_KERNEL.iter().chain(&["/run"]);
        ["tmpfs", "ramfs"].contains(&mount.fs_type.as_str())
            && mount.path != b"/"
            && !of_system.any(|top| mount.place().starts_with(top))
    };
    let emptied = mounts.filter(is_emptied);
    emptied.map(|mount| mount.path.as_slice()).collect()
}

/// The mounts on which the paths `used` are, except for the root.
pub(in crate::checkpoint) fn in_use(all: &[Mounted], used: &[&[u8]]) -> Vec<MountPoint> {
    let mut points = Vec::new();
    for path in used.iter().map(|path| proc::path(path)) {
        if let Some(mount) = mount_of(all, &path)
            && mount.path != b"/"
            && !WITHOUT_DATA.contains(&mount.fs_type.as_str())
            && !OF_KERNEL.iter().any(|top| path.starts_with(top))
        {
            let point = MountPoint {
                path: mount.path.clone(),
                is_shared: mount.is_shared(),
            };
            if !points.contains(&point) {
                points.push(point);
            }
        }
    }
    points
}

/// The FUSE mounts that the user of a request has made, and in which no process with other rights works.
pub(in crate::checkpoint) fn own_fuse(request: &Prepare) -> Result<Vec<PathBuf>> {
    let uid = tree_user::of_request(request).uid;
    let others = request.needs.iter().flat_map(|needs| &needs.others);
    let theirs = others.flat_map(|all| &all.directories);
    let is_own = |one: &&Mounted| {
        let is_below = |path: &[u8]| proc::path(path).starts_with(one.place());
        uid != 0 && sandbox::is_of_user(one, uid) && !theirs.clone().any(|dir| is_below(&dir.path))
    };
    let all = unum_api::mounts::own()?;
    Ok(all
        .iter()
        .filter(is_own)
        .map(|one| proc::path(&one.path))
        .collect())
}

/// The paths on FUSE in the arguments and the environment of these processes. No boot mounts those again, and a job may open its files only later.
pub(in crate::checkpoint) fn mentioned_on_fuse(
    all: &[Mounted],
    pids: &BTreeSet<u32>,
) -> Vec<Vec<u8>> {
    let is_fuse = |one: &&Mounted| one.fs_type == "fuse" || one.fs_type.starts_with("fuse.");
    let mounts = Vec::from_iter(all.iter().filter(is_fuse));
    let pids = Vec::from_iter(pids.iter().copied().filter(|_| !mounts.is_empty()));
    let is_on_it = |path: &Vec<u8>| {
        mounts
            .iter()
            .any(|one| proc::path(path).starts_with(one.place()))
    };
    let mentioned = proc::mentioned_paths(&pids);
    mentioned.into_iter().filter(is_on_it).collect()
}

/// Other machines may have the same files without a mount. So there, a directory that has entries is taken.
pub(in crate::checkpoint) fn must_be_mounted(
    view: &View,
    points: &[MountPoint],
    at: &Occasion,
) -> Result<()> {
    for MountPoint { path, is_shared } in points {
        if at.is_crossing || at.is_other_node && !is_shared || at.accepts(path) {
            continue;
        }
        // This also wakes an automounter.
        let is_empty = view
            .at(path, (), |place, ()| Ok(place.read_dir()?.next().is_none()))
            .unwrap_or_else(|e| e.kind() == std::io::ErrorKind::NotFound);
        let is_there = |one: &Mounted| one.path == *path && one.fs_type != "autofs";
        if (is_empty || !at.is_other_node) && !unum_api::mounts::own()?.iter().any(is_there) {
            let name = shown(path);
            return Err(declined(
                "file-changed",
                format!("{name} is not mounted: mount it, or do without it with --accept {name}"),
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_innermost_mounts_with_data_count() {
        let all = unum_api::mounts::parse(
            b"1 0 8:1 / / rw - ext4 a rw\n\
2 1 0:2 / /tmp rw - tmpfs a rw\n\
3 1 0:3 / /home rw - autofs a rw\n\
4 3 0:4 / /home rw - nfs4 a rw\n\
5 1 8:5 / /data rw - ext4 a rw\n\
6 5 8:6 / /data/a rw - xfs a rw\n\
7 1 0:7 / /dev/pts rw - devpts a rw\n\
8 1 0:8 / /mnt/fast rw - tmpfs a rw\n",
        );
        let used = "/tmp/x /home/x /home/y /data/a /database /dev/pts/1 /mnt/fast/x".split(' ');
        let used = Vec::from_iter(used.map(str::as_bytes));
        assert_eq!(emptied(&all, &used), [&b"/mnt/fast"[..]].into());
        let found = in_use(&all, &used);
        let found = Vec::from_iter(found.iter().map(|one| (shown(&one.path), one.is_shared)));
        assert_eq!(found, [("/home".into(), true), ("/data/a".into(), false)]);
    }
}
