// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tells users of their FUSE mounts that a boot has not made again, and of the files that have appeared in the bare mount points.
//!
//! A program that is known to use such a mount waits for it. Any other may open a path there at any time. The mount point stays as
//! it is: what keeps a program from writing there would end that program, and keep fusermount(1) out as well. Everything here blocks.

use std::collections::BTreeSet;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, io};

use rustix::fs::CWD;
use rustix::mount::{OpenTreeFlags, open_tree};
use ssi::proto::local_files::RUNTIME;
use unum_api::reboot::{BootFate, BootItem};

use crate::base::user::User;
use crate::checkpoint::error::shown;
use crate::checkpoint::format::MountPoint;
use crate::checkpoint::lock;
use crate::migration::{sandbox, tree_user};
use crate::process::mounts::Mounted;
use crate::process::proc;
use crate::worker::Worker;

/// Has a file for each user, with the paths of their bare mount points. Each ends with a zero byte.
const DIRECTORY: &str = "/run/ssid/unmounted";
/// The most mount points of one user.
const MAX_POINTS: usize = 64;
/// How long a login waits for a look into one of them.
const LOOK_IN: Duration = Duration::from_secs(5);

/// Held while a file in [`DIRECTORY`] is changed.
static CHANGING: Mutex<()> = Mutex::new(());

fn read(uid: u32) -> BTreeSet<Vec<u8>> {
    let text = fs::read(format!("{DIRECTORY}/{uid}")).unwrap_or_default();
    let paths = text.split(|byte| *byte == 0).filter(|p| !p.is_empty());
    paths.map(<[u8]>::to_vec).collect()
}

fn change(uid: u32, how: impl FnOnce(&mut BTreeSet<Vec<u8>>)) {
    let _changing = lock(&CHANGING);
    let mut paths = read(uid);
    how(&mut paths);
    let text = Vec::from_iter(paths.into_iter().flat_map(|p| p.into_iter().chain([0])));
    let mut builder = fs::DirBuilder::new();
    let made = builder.recursive(true).mode(0o700).create(DIRECTORY);
    if let Err(e) = made.and_then(|()| fs::write(format!("{DIRECTORY}/{uid}"), text)) {
        tracing::warn!(uid, "cannot note the mounts that are missing: {e}");
    }
}

/// The FUSE mounts of a user, and those that are still missing since the last boot. Sessions make their own in [`RUNTIME`].
pub(in crate::checkpoint) fn of_user(uid: u32) -> Vec<MountPoint> {
    let mut all = unum_api::mounts::own().unwrap_or_default();
    all.retain(|one| {
        uid != 0 && sandbox::is_of_user(one, uid) && !one.place().starts_with(RUNTIME)
    });
    let mut paths = read(uid);
    paths.extend(all.into_iter().map(|one| one.path));
    let point = |path| MountPoint {
        path,
        is_shared: false,
    };
    paths.into_iter().take(MAX_POINTS).map(point).collect()
}

/// Notes those of these `points` that are not mounted. The programs of the user are about to resume.
pub(in crate::checkpoint) fn note(uid: u32, points: &[MountPoint]) {
    let all = unum_api::mounts::own().unwrap_or_default();
    let mut bare = Vec::from_iter(points.iter().map(|point| point.path.clone()));
    bare.retain(|path| all.iter().all(|one| one.path != *path));
    if !bare.is_empty() {
        change(uid, |paths| paths.extend(bare));
    }
}

/// A copy of the mount below the one at `path`, without the mounts on it, and the rest of the path.
fn beneath(all: &[Mounted], path: &Path) -> Option<(OwnedFd, PathBuf)> {
    let below = super::mount_of(all, path.parent()?).filter(|m| !m.fs_type.starts_with("fuse"))?;
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let rest = path.strip_prefix(below.place()).ok()?.to_owned();
    Some((open_tree(CWD, below.place(), flags).ok()?, rest))
}

/// In a worker: whether a directory has entries. Its path begins at `top`, if there is one.
fn has_entries((top, path): (Option<OwnedFd>, PathBuf)) -> io::Result<bool> {
    let start = top
        .as_ref()
        .map(|fd| format!("/proc/self/fd/{}", fd.as_raw_fd()));
    let path = Path::new(&start.unwrap_or_default()).join(path);
    Ok(path.read_dir()?.next().is_some())
}

/// What a user has to hear of their mount points. Once that `is_told` to them, only the empty and bare ones are looked at again.
fn news(uid: u32, is_told: bool) -> Vec<String> {
    let paths = read(uid);
    if paths.is_empty() {
        return Vec::new();
    }
    let all = unum_api::mounts::own().unwrap_or_default();
    let worker = Worker::outside_slice(tree_user::account(uid), LOOK_IN);
    let about = |path: Vec<u8>| {
        let (name, is_mounted) = (shown(&path), all.iter().any(|one| one.path == path));
        let place = match is_mounted {
            true => beneath(&all, &proc::path(&path)).map(|(top, rest)| (Some(top), rest))?,
            false => (None, proc::path(&path)),
        };
        let found = worker.call(place, has_entries).ok()?.ok();
        if is_told && (is_mounted || found != Some(false)) {
            change(uid, |paths| paths.retain(|other| *other != path));
        }
        match (is_mounted, found == Some(true)) {
            (true, false) => None,
            (true, true) => Some(format!(
                "the mount at {name} hides files that programs may have written there while it was missing: unmount it to get them"
            )),
            (false, true) => Some(format!(
                "{name} is not mounted, and programs may have written files to the bare directory: move them away, and mount it again"
            )),
            (false, false) => Some(format!(
                "{name} is not mounted, so what programs write there stays on this machine: mount it again, or remove the directory"
            )),
        }
    };
    paths.into_iter().filter_map(about).collect()
}

/// The warnings about the mount points that a user may see. `only_news` is for a login.
pub(in crate::checkpoint) fn warnings(user: User, only_news: bool) -> Vec<BootItem> {
    let files = fs::read_dir(DIRECTORY).into_iter().flatten().flatten();
    let uids = files.filter_map(|file| file.file_name().to_str()?.parse().ok());
    let warnings = |uid: u32| {
        let warning = move |text| BootItem {
            uid: Some(uid),
            pid: None,
            fate: BootFate::Warning,
            text,
        };
        news(uid, only_news).into_iter().map(warning)
    };
    let may_see = |uid: &u32| *uid == user.uid || user.is_admin && !only_news;
    uids.filter(may_see).flat_map(warnings).collect()
}
