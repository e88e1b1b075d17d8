// SPDX-License-Identifier: MIT OR Apache-2.0

//! Temporary directories of other users in which a program works or its user has files, such as a group's `/tmp/lab`.
//!
//! Each comes back with its owner and mode, whoever is resumed first.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::fchown;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use rustix::fs::{Mode, OFlags, ResolveFlags, mkdirat, openat2};
use ssi::proto::file::flag;
use ssi::proto::local_files::RUNTIME;

use super::compare::split;
use super::foreign::is_lost_in_boot;
use super::saved::describe;
use super::view::resolve;
use super::{View, is_accepted};
use crate::checkpoint::error::{Error, about_file, shown};
use crate::checkpoint::format::{Detail, Saved};
use crate::checkpoint::lock;
use crate::checkpoint::reader::Reader;
use crate::migration::carry;
use crate::process::proc;
use crate::transport::messages::carry::Offer;
use crate::transport::messages::checkpoint::Purpose;
use crate::worker::Status;

/// Nobody must use a directory before it has its owner.
static CREATING: Mutex<()> = Mutex::new(());

fn may_create(view: &View, path: &[u8]) -> bool {
    view.may_open(split(path).0, flag::READ_WRITE).is_ok()
}

/// Those above the saved files and the directories of an image, the outer ones first. Also those that were made for its user.
pub(in crate::checkpoint) fn note(view: &View, detail: &Detail) -> Vec<Saved> {
    let saved = detail.saved.iter().map(|one| match one.kind() {
        libc::S_IFDIR => &one.path[..],
        _ => split(&one.path).0.strip_suffix(b"/").unwrap_or_default(),
    });
    let working = detail.request.dirs.iter().map(Vec::as_slice);
    let used = BTreeSet::from_iter(saved.chain(working).map(proc::path));
    let levels = BTreeSet::from_iter(used.iter().flat_map(|path| path.ancestors()));
    let mut of_others = BTreeSet::new();
    let beyond_user = |level: &Path| {
        let path = level.as_os_str().as_bytes();
        let (found, _) = view.look(path).ok().filter(|found| found.0.is_dir())?;
        let is_beyond = match found.uid == view.worker.user.uid {
            true => of_others.contains(level.parent()?) && !may_create(view, path),
            false => of_others.insert(level.to_owned()),
        };
        is_beyond.then(|| describe(view, path, &found, None))
    };
    levels
        .into_iter()
        .filter(|level| is_lost_in_boot(level) && !level.starts_with(RUNTIME))
        .filter_map(beyond_user)
        .collect()
}

/// Root makes the directory, and works by descriptors, because users can change the names meanwhile.
fn create(view: &View, one: &Saved) -> io::Result<()> {
    let above = view.run(split(&one.path).0.to_vec(), |layout, above| {
        let above = resolve(layout, &above, OFlags::PATH)?;
        // A user's own file system could keep everybody waiting.
        match rustix::fs::fstatfs(&above)?.f_type == libc::FUSE_SUPER_MAGIC {
            true => Err(io::ErrorKind::CrossesDevices.into()),
            false => Ok(OwnedFd::from(above)),
        }
    })?;
    let root = view.as_root().worker;
    let _turn = lock(&CREATING);
    root.call((above, one.clone()), create_in)?
}

fn create_in((above, one): (OwnedFd, Saved)) -> io::Result<()> {
    let name = split(&one.path).1;
    mkdirat(&above, name, Mode::empty())?;
    let only = ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
    let new = File::from(openat2(
        &above,
        name,
        OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
        only,
    )?);
    let found = Status::from(new.metadata()?);
    let mut entries = fs::read_dir(format!("/proc/self/fd/{}", new.as_raw_fd()))?;
    if found.uid != 0 || found.mode & 0o777 != 0 || entries.next().is_some() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    fchown(&new, one.uid, None)?;
    let offer = Offer {
        mode: one.mode & 0o7777,
        gid: one.gid,
        modified_ns: one.modified_ns,
        attributes: one.attributes,
        ..Offer::default()
    };
    carry::complete(new, &offer)
}

/// Makes the missing ones again. Returns those that a third user has now, or that cannot be made.
pub(super) fn restore(
    view: &View,
    image: &Reader<'_>,
    accepted: &[String],
) -> BTreeMap<PathBuf, Error> {
    // An old checkpoint must not give a user a directory again that an administrator has taken from him.
    let head = image.claim.store.head(&image.claim.id);
    let is_current = head.is_some_and(|head| head.is_once() || head.purpose() == Purpose::Files);
    let (mut made, mut failed) = (BTreeSet::new(), BTreeMap::new());
    for one in &image.detail.common {
        let (path, name) = (proc::path(&one.path), shown(&one.path));
        if path.ancestors().any(|above| failed.contains_key(above)) {
            continue;
        }
        let is_missing = view
            .look(&one.path)
            .is_err_and(|e| e.kind() == io::ErrorKind::NotFound);
        let is_in_new = path.parent().is_some_and(|above| made.contains(above));
        let mut fault = None;
        if is_missing && (is_current || is_in_new || may_create(view, &one.path)) {
            fault = create(view, one).err();
            made.extend(fault.is_none().then(|| path.clone()));
        }
        drop(lock(&CREATING));
        let why = match (view.look(&one.path).map(|found| found.0.uid), fault) {
            (Ok(uid), _) if uid != 0 && uid != view.worker.user.uid && Some(uid) != one.uid => {
                format!(
                    "it belongs to another user now: user {uid} or an administrator has to remove it; to trust him, add --accept {name}"
                )
            }
            // It lies in a directory of the user, which is not back yet.
            (_, Some(e)) if e.kind() == io::ErrorKind::NotFound => continue,
            (Err(_), Some(e)) => format!("{e}; to do without it, add --accept {name}"),
            _ => continue,
        };
        if !is_accepted(accepted, &path) {
            failed.insert(path, about_file(&one.path, why));
        }
    }
    failed
}
