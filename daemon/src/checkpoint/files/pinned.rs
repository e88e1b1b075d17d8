// SPDX-License-Identifier: MIT OR Apache-2.0

//! Open files that a program has by other rights than those of its user, and those of root whose paths a user controls.
//!
//! They are *pinned*: a restart opens the very same file with the rights of its opener, or one that no third user can have
//! chosen. It never cuts or replaces one, because whoever controls the path would choose where that happens.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use ssi::image::{OpenedBy, PathState};
use ssi::proto::local_files::is_local as is_temporary;

use super::note::{MAX_KEPT, keep};
use super::{MAX_BYTES, View, cgroup, hash};
use crate::checkpoint::error::{Result, about_file, declined, shown};
use crate::checkpoint::format::{Detail, Kept, Pinned, Use};
use crate::checkpoint::openers::Opener;
use crate::checkpoint::records::{ByPath, Summary};
use crate::checkpoint::store::sha256;
use crate::checkpoint::writer::Writer;
use crate::sys::FileUser;
use crate::worker::Status;

/// Whether nobody but root can put another file under this path.
pub(super) fn is_roots_alone(view: &View, path: &[u8]) -> bool {
    is_controlled_by(view, path, 0)
}

/// Whether nobody but root and the user `uid` can put another file under this path.
pub(super) fn is_controlled_by(view: &View, path: &[u8], uid: u32) -> bool {
    let is_controlled = view
        .as_root()
        .run((path.to_vec(), uid), |layout, (path, uid)| {
            Ok(layout.place(&path).ancestors().all(|one| {
                match one.symlink_metadata().map(Status::from) {
                    Ok(found) => {
                        let is_closed = found.mode & 0o022 == 0 || found.mode & libc::S_ISVTX != 0;
                        [0, uid].contains(&found.uid) && (is_closed || !found.is_dir())
                    }
                    Err(e) => e.kind() == ErrorKind::NotFound,
                }
            }))
        });
    is_controlled.unwrap_or(false)
}

/// The open files by their numbers, without those that a restart takes from the new cgroup.
fn candidates(summary: &Summary) -> impl Iterator<Item = (&u32, &ByPath)> {
    summary
        .by_path
        .iter()
        .filter(|(_, file)| !cgroup::is_reopened(&file.path, file.used))
}

pub(super) fn view_of(opener: &Opener, tree: &View) -> View {
    tree.as_user(FileUser {
        uid: opener.head.uid,
        gid: opener.head.gid,
        groups: opener.groups.clone(),
    })
}

/// The rights with which the user `uid` opens a file that its opener has given to him.
fn given(mut opener: Opener, uid: u32) -> Opener {
    (opener.head.uid, opener.head.capabilities) = (uid, 0);
    opener
}

/// The rights with which a restart opens the file with this number, which may be `pinned`.
pub(super) fn opener_of(summary: &Summary, number: u32, pinned: Option<&Pinned>) -> Result<Opener> {
    let opener = summary.openers.of(number)?;
    Ok(match pinned {
        Some(pinned) if pinned.is_given => given(opener, summary.user),
        _ => opener,
    })
}

fn must_be_pinned(
    view: &View,
    summary: &Summary,
    file: &ByPath,
    opener: &Opener,
    may_go_back: bool,
) -> bool {
    let (uid, path) = (view.worker.user.uid, &file.path);
    if uid == 0 {
        let needs_no_copy = !may_go_back && file.used != Use::Read && !is_temporary(path);
        return (summary.uids.len() > 1 || opener.head.uid != 0 || needs_no_copy)
            && !is_roots_alone(view, path);
    }
    if !summary.is_mixed() && opener.head.is_only(uid) {
        return false;
    }
    let is_users = || view.look(path).is_ok_and(|found| found.0.uid == uid);
    view.reaching(&[path])
        .may_open(path, file.state.flags)
        .is_err()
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
        let may_open = |opener: &Opener| {
            view_of(opener, view)
                .may_open(path, file.state.flags)
                .is_ok()
        };
        let heir = given(opener.clone(), view.worker.user.uid);
        let is_given = opener.head.uid != 0
            && !may_open(&opener)
            && may_open(&heir)
            && view_of(&heir, view)
                .look(path)
                .is_ok_and(|found| found.0.uid == heir.head.uid);
        let view = view_of(if is_given { &heir } else { &opener }, view);
        let (found, contents) = match view
            .may_open(path, file.state.flags)
            .and_then(|()| view.look(path))
        {
            Ok(found) if found.0.ino == file.state.ino => found,
            _ if summary.openers.has_sandbox => continue,
            Ok(_) => return Err(about_file(path, "it has just been replaced: try again")),
            Err(e) => {
                let why = format!("user {} could not open it again: {e}", view.worker.user.uid);
                return Err(about_file(path, why));
            }
        };
        all.entry(path).or_insert_with(|| Pinned {
            path: path.clone(),
            owner: found.uid,
            born_ns: found.born_ns,
            is_given,
            hash: contents
                .map_or_else(Vec::new, |contents| hash(Some(&contents), file.state.bytes)),
        });
    }
    Ok(all.into_values().collect())
}

/// Whether a copy in memory can serve all descriptors with this path.
fn is_input(summary: &Summary, path: &[u8]) -> bool {
    let mut all = summary.by_path.values().filter(|one| one.path == path);
    all.all(|one| one.used == Use::Read && !one.is_locked)
}

/// Keeps copies of the pinned files that a tree of root only reads, as far as there is room.
pub(super) fn keep_inputs(view: &View, summary: &Summary, to: &Writer<'_>, detail: &mut Detail) {
    let copy = |number: u32, file: &ByPath| {
        let view = view_of(&summary.openers.of(number).ok()?, view);
        let (found, contents) = view.look(&file.path).ok()?;
        let bytes = file.state.bytes;
        let contents = contents.filter(|_| found.ino == file.state.ino && bytes <= MAX_BYTES)?;
        to.claim
            .must_fit(bytes.saturating_add(to.spare_bytes))
            .ok()?;
        let name = sha256(contents.first(bytes), |_| Ok(())).ok()?;
        keep(to.claim, &file.path, name, &found, contents.first(bytes)).ok()?
    };
    for (number, file) in candidates(summary) {
        if view.worker.user.uid == 0
            && detail.kept.len() < MAX_KEPT
            && detail.pinned.iter().any(|one| one.path == file.path)
            && detail.kept.iter().all(|kept| kept.path != file.path)
            && is_input(summary, &file.path)
        {
            detail.kept.extend(copy(*number, file));
        }
    }
}

/// Whether the file `now` has the type and the owner of a pinned one.
fn is_alike(file: &ByPath, then: &Pinned, now: &Status) -> bool {
    let has_type = if now.is_dir() {
        file.state.bytes == u64::MAX
    } else {
        now.is_file() && now.nlink == 1 && !then.hash.is_empty()
    };
    has_type && now.uid == then.owner
}

/// Whether another file of the same owner in the place of a pinned one gives no other user a right.
fn may_succeed(tree: &View, opener: &Opener, then: &Pinned) -> bool {
    tree.worker.user.uid == 0 && opener.head.is_only(then.owner)
        || is_controlled_by(tree, &then.path, then.owner)
}

/// What a restart has found under the path of a pinned file.
pub(in crate::checkpoint) struct Found {
    pub state: PathState,
    pub owner: u32,
    /// Whether others may append to it until it is opened.
    pub may_grow: bool,
    /// The store's copy, if the program gets that instead.
    pub kept: Option<Kept>,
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
    let is_all_root = view.worker.user.uid == 0 && summary.uids.len() == 1;
    let or_accept = match is_all_root {
        true => ", or take another file of the same owner with --accept FILE",
        false => "",
    };
    for (number, file) in candidates(summary) {
        let (path, then) = (&file.path, &file.state);
        let pinned = noted.get(path);
        // Release 0.3.0 has noted no file as pinned.
        let is_beyond_user = || match view.worker.user.uid {
            _ if !ordinary.contains_key(path) => !summary.openers.has_sandbox,
            0 => summary.uids.len() > 1 && !is_roots_alone(view, path),
            _ => view
                .reaching(&[path])
                .may_open(path, then.flags)
                .is_err_and(|e| e.kind() == ErrorKind::PermissionDenied),
        };
        if pinned.is_none() && !(summary.is_mixed() && is_beyond_user()) {
            continue;
        }
        let opener = opener_of(summary, *number, pinned.copied())?;
        let refused = |what: &str| declined("file-changed", format!("{} {what}", shown(path)));
        let is_same = |now: &Status| {
            now.ino == then.ino
                && pinned.is_none_or(|then| {
                    then.owner == now.uid && [0, now.born_ns].contains(&then.born_ns)
                })
        };
        let is_accepted = accepted.iter().any(|name| name.as_bytes() == *path);
        let is_successor = |now: &Status| {
            pinned.is_some_and(|then| {
                is_alike(file, then, now)
                    && (is_accepted && is_all_root || may_succeed(view, &opener, then))
            })
        };
        let looked = view_of(&opener, view)
            .look(path)
            .ok()
            .filter(|found| is_same(&found.0) || is_successor(&found.0));
        let is_present = looked.as_ref().is_some_and(|(now, contents)| {
            is_same(now)
                || is_accepted
                || now.bytes == then.bytes
                    && pinned.is_some_and(|one| one.hash == hash(contents.as_ref(), then.bytes))
        });
        if !is_present
            && view.worker.user.uid == 0
            && is_input(summary, path)
            && let Some(kept) = detail
                .kept
                .iter()
                .find(|kept| kept.path == *path && kept.bytes == then.bytes)
        {
            let found = Found {
                state: *then,
                owner: OpenedBy::ANY_OWNER,
                may_grow: false,
                kept: Some(kept.clone()),
            };
            all.insert(path.clone(), found);
            continue;
        }
        let Some((now, contents)) = looked else {
            return Err(refused(&format!(
                "is not the file that user {} has opened: move that very file back, with no symbolic link in its path{or_accept}",
                opener.head.uid
            )));
        };
        let mut state = PathState {
            ino: now.ino,
            ..*then
        };
        if now.is_file() {
            (state.bytes, state.changed_ns) = (now.bytes, now.modified_ns);
        }
        // All files begin with the contents of an empty one.
        let sum = pinned
            .map(|one| &one.hash)
            .or(ordinary.get(path).copied().filter(|_| then.bytes != 0));
        let begins_alike = || {
            sum.is_some_and(|sum| !sum.is_empty() && *sum == hash(contents.as_ref(), then.bytes))
        };
        let may_grow =
            !goes_back && file.used <= Use::Appended && (is_same(&now) || then.bytes != 0);
        let is_fit = now.is_dir()
            || is_same(&now) && state == *then
            || (state.bytes == then.bytes || may_grow) && begins_alike()
            || is_accepted;
        if !is_fit {
            return Err(refused("has changed: take it as it is with --accept FILE"));
        }
        all.insert(
            path.clone(),
            Found {
                state,
                owner: now.uid,
                may_grow: may_grow && now.is_file(),
                kept: None,
            },
        );
    }
    Ok(all)
}
