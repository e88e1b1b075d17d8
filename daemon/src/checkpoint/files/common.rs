// SPDX-License-Identifier: MIT OR Apache-2.0

//! Temporary directories of other users in which a program works or its user has files, such as a group's `/tmp/lab`.
//!
//! Each comes back with its owner and mode, whoever is resumed first.

use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;
use std::sync::Mutex;

use ssi::proto::file::flag;
use ssi::proto::local_files::RUNTIME;

use super::View;
use super::draft::{change, complete};
use super::foreign::{has_safe_parent, is_lost_in_boot};
use super::saved::describe;
use crate::checkpoint::error::{Result, about_file, shown};
use crate::checkpoint::format::{Detail, Saved};
use crate::checkpoint::lock;
use crate::migration::tree_user;
use crate::process::proc;

const MAX_DIRECTORIES: usize = 256;

/// Those above the saved files and the directories of an image, the outer ones first.
pub(in crate::checkpoint) fn note(view: &View, detail: &Detail) -> Vec<Saved> {
    let saved = detail.saved.iter();
    let parents = saved.filter_map(|one| Some(proc::path(&one.path).parent()?.to_owned()));
    let used =
        BTreeSet::from_iter(parents.chain(detail.request.dirs.iter().map(|path| proc::path(path))));
    let levels = BTreeSet::from_iter(used.iter().flat_map(|path| path.ancestors()));
    let of_other = |level: &Path| {
        let path = level.as_os_str().as_bytes();
        let (found, _) = view.look(path).ok()?;
        (found.is_dir() && found.uid() != view.user.uid).then(|| describe(view, path, &found, None))
    };
    levels
        .into_iter()
        .filter(|level| is_lost_in_boot(level) && !level.starts_with(RUNTIME))
        .filter_map(of_other)
        .take(MAX_DIRECTORIES)
        .collect()
}

/// Makes the missing ones again, where the user could make a directory himself. Fails if a third user has one of their names.
pub(super) fn restore(view: &View, all: &[Saved], accepted: &[String]) -> Result<()> {
    /// Nobody must find a directory before it has its mode.
    static CREATING: Mutex<()> = Mutex::new(());
    let mut made = BTreeSet::new();
    for one in all {
        let path = proc::path(&one.path);
        let (Some(uid), Some(parent)) = (one.uid, path.parent()) else {
            continue;
        };
        let is_missing = view
            .look(&one.path)
            .is_err_and(|e| e.kind() == io::ErrorKind::NotFound);
        let is_open = || {
            view.may_open(parent.as_os_str().as_bytes(), flag::READ_WRITE)
                .is_ok()
        };
        if is_missing && (made.contains(parent) || is_open()) {
            let owner = View {
                user: tree_user::account(uid),
                mounts: view.mounts.clone(),
            };
            if has_safe_parent(&owner, &one.path) {
                let _turn = lock(&CREATING);
                if change(&owner, &one.path, |at| {
                    DirBuilder::new().mode(0o700).create(at)
                })
                .is_ok()
                {
                    complete(&owner, &one.path, one).map_err(|e| about_file(&one.path, e))?;
                    made.insert(path.clone());
                }
            }
        }
        drop(lock(&CREATING));
        if let Ok((found, _)) = view.look(&one.path)
            && ![0, uid, view.user.uid].contains(&found.uid())
            && !accepted.iter().any(|above| path.starts_with(above))
        {
            let why = format!(
                "it belongs to another user now: user {} or an administrator has to remove it; to trust him, add --accept {}",
                found.uid(),
                shown(&one.path)
            );
            return Err(about_file(&one.path, why));
        }
    }
    Ok(())
}
