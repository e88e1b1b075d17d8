// SPDX-License-Identifier: MIT OR Apache-2.0

//! Open files that a program has by other rights than those of its user, and those of root whose paths a user controls.
//!
//! They are *pinned*: a restart opens the very same file with the rights of its opener, or fails. It never cuts, copies or
//! replaces one, because whoever controls the path would choose where that happens.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;

use ssi::image::PathState;
use ssi::proto::local_files::is_local as is_temporary;

use super::{View, born_ns, cgroup, hash, modified_ns};
use crate::checkpoint::error::{Result, about_file, declined, shown};
use crate::checkpoint::format::{Detail, Pinned, Use};
use crate::checkpoint::openers::Opener;
use crate::checkpoint::records::{ByPath, Summary};
use crate::sys::FileUser;

/// Whether nobody but root can put another file under this path.
pub(super) fn is_roots_alone(view: &View, path: &[u8]) -> bool {
    view.place(path)
        .ancestors()
        .all(|one| match one.symlink_metadata() {
            Ok(found) => {
                let is_closed = found.mode() & 0o022 == 0 || found.mode() & libc::S_ISVTX != 0;
                found.uid() == 0 && (is_closed || !found.is_dir())
            }
            Err(e) => e.kind() == ErrorKind::NotFound,
        })
}

/// The open files by their numbers, without those that a restart takes from the new cgroup.
fn candidates(summary: &Summary) -> impl Iterator<Item = (&u32, &ByPath)> {
    summary
        .by_path
        .iter()
        .filter(|(_, file)| !cgroup::is_reopened(&file.path, file.used))
}

fn view_of(opener: &Opener, tree: &View) -> View {
    View {
        user: FileUser {
            uid: opener.head.uid,
            gid: opener.head.gid,
            groups: opener.groups.clone(),
        },
        mounts: tree.mounts.clone(),
    }
}

/// Tells a file from a later one with the same inode number. 0 if its file system does not know.
fn must_be_pinned(
    view: &View,
    summary: &Summary,
    file: &ByPath,
    opener: &Opener,
    may_go_back: bool,
) -> bool {
    let (uid, path) = (view.user.uid, &file.path);
    if uid == 0 {
        let needs_no_copy = !may_go_back && file.used != Use::Read && !is_temporary(path);
        return (summary.uids.len() > 1 || opener.head.uid != 0 || needs_no_copy)
            && !is_roots_alone(view, path);
    }
    if !summary.is_mixed() && opener.head.is_only(uid) {
        return false;
    }
    let is_users = || view.look(path).is_ok_and(|found| found.0.uid() == uid);
    view.may_open(path, file.state.flags).is_err()
        || summary.is_mixed()
            && !(opener.head.is_only(uid) || is_users() || is_roots_alone(view, path))
}

/// Finds the pinned files of processes that stand still. `may_go_back`: a restart may have to undo what they write later.
pub(in crate::checkpoint) fn note(
    view: &View,
    summary: &Summary,
    may_go_back: bool,
) -> Result<Vec<Pinned>> {
    let mut all = BTreeMap::new();
    for (number, file) in candidates(summary) {
        let (path, opener) = (&file.path, summary.openers.of(*number)?);
        if !must_be_pinned(view, summary, file, &opener, may_go_back) {
            continue;
        }
        let view = view_of(&opener, view);
        let (found, contents) = match view
            .may_open(path, file.state.flags)
            .and_then(|()| view.look(path))
        {
            Ok(found) if found.0.ino() == file.state.ino => found,
            _ if summary.openers.has_sandbox => continue,
            Ok(_) => return Err(about_file(path, "it has just been replaced: try again")),
            Err(e) => {
                let why = format!("user {} could not open it again: {e}", view.user.uid);
                return Err(about_file(path, why));
            }
        };
        all.entry(path).or_insert_with(|| Pinned {
            path: path.clone(),
            owner: found.uid(),
            born_ns: born_ns(&found),
            hash: contents
                .map_or_else(Vec::new, |contents| hash(Some(&contents), file.state.bytes)),
        });
    }
    Ok(all.into_values().collect())
}

/// What a restart has found under the path of a pinned file.
#[derive(Clone, Copy)]
pub(in crate::checkpoint) struct Found {
    pub state: PathState,
    pub owner: u32,
}

/// Checks the pinned files for a restart, and returns them by their paths. The contents of `accepted` ones may have changed.
pub(in crate::checkpoint) fn check(
    view: &View,
    summary: &Summary,
    detail: &Detail,
    goes_back: bool,
    accepted: &[String],
) -> Result<BTreeMap<Vec<u8>, Found>> {
    let noted = BTreeMap::from_iter(detail.pinned.iter().map(|one| (&one.path, one)));
    let ordinary = BTreeMap::from_iter(detail.open.iter().map(|one| (&one.path, &one.hash)));
    let mut all = BTreeMap::new();
    for (number, file) in candidates(summary) {
        let (path, then) = (&file.path, &file.state);
        let pinned = noted.get(path);
        // Release 0.3.0 has noted no file as pinned.
        let is_beyond_user = || match view.user.uid {
            _ if !ordinary.contains_key(path) => !summary.openers.has_sandbox,
            0 => summary.uids.len() > 1 && !is_roots_alone(view, path),
            _ => view
                .may_open(path, then.flags)
                .is_err_and(|e| e.kind() == ErrorKind::PermissionDenied),
        };
        if pinned.is_none() && !(summary.is_mixed() && is_beyond_user()) {
            continue;
        }
        let view = view_of(&summary.openers.of(*number)?, view);
        let refused = |what: &str| declined("file-changed", format!("{} {what}", shown(path)));
        let is_same = |now: &Metadata| {
            now.ino() == then.ino
                && pinned.is_none_or(|then| {
                    then.owner == now.uid() && [0, born_ns(now)].contains(&then.born_ns)
                })
        };
        let Some((now, contents)) = view.look(path).ok().filter(|found| is_same(&found.0)) else {
            return Err(refused(&format!(
                "is not the file that user {} has opened: move that very file back, with no symbolic link in its path",
                view.user.uid
            )));
        };
        let mut state = *then;
        if now.is_file() {
            (state.bytes, state.changed_ns) = (now.len(), modified_ns(&now));
        }
        // All files begin with the contents of an empty one.
        let sum = pinned
            .map(|one| &one.hash)
            .or(ordinary.get(path).copied().filter(|_| then.bytes != 0));
        let begins_alike = || {
            sum.is_some_and(|sum| !sum.is_empty() && *sum == hash(contents.as_ref(), then.bytes))
        };
        let may_grow = !goes_back && file.used <= Use::Appended;
        let is_fit = state == *then
            || (state.bytes == then.bytes || may_grow) && begins_alike()
            || accepted.iter().any(|name| name.as_bytes() == *path);
        if !is_fit {
            return Err(refused("has changed: take it as it is with --accept FILE"));
        }
        all.insert(
            path.clone(),
            Found {
                state,
                owner: now.uid(),
            },
        );
    }
    Ok(all)
}
