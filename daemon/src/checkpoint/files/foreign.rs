// SPDX-License-Identifier: MIT OR Apache-2.0

//! Temporary files that a tree needs but its user cannot make again: pinned ones, and those of the users of its other members.
//!
//! Each is made again by its owner, under a name that is free, in a directory that only he and root control.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use ssi::proto::local_files::{PLACES, RUNTIME, is_local as is_temporary};

use super::closed::is_open;
use super::draft::{Draft, Fault, complete};
use super::pinned::{is_controlled_by, view_of};
use super::plan::Occasion;
use super::saved::{describe, list};
use super::sparse::each_part;
use super::{MAX_BYTES, View, database_of, is_accepted};
use crate::checkpoint::error::{Result, about_file, shown};
use crate::checkpoint::format::{Detail, Part, Saved};
use crate::checkpoint::reader::Reader;
use crate::checkpoint::records::Summary;
use crate::checkpoint::writer::Writer;
use crate::migration::{directories, tree_user};
use crate::process::{proc, wrappers};
use crate::worker::Status;

/// The number of the parts of the first of [`Detail::foreign`]. Those of [`Detail::saved`] are lower.
const FIRST: u32 = 15 << 20;
/// No file is added to so many.
const MAX_FILES: usize = 1000;
const MAX_NOTES: usize = 16;

pub(super) fn is_lost_in_boot(path: &Path) -> bool {
    is_temporary(path.as_os_str().as_bytes())
        && !path.starts_with("/var/tmp")
        && path != Path::new(RUNTIME)
        && PLACES.iter().all(|place| path != Path::new(place))
}

fn view_of_owner(tree: &View, summary: &Summary, uid: u32) -> View {
    let mut openers = summary.openers.recorded.values();
    if let Some(opener) = openers.find(|opener| opener.head.uid == uid) {
        return view_of(opener, tree);
    }
    tree.as_user(tree_user::account(uid))
}

/// Whether the user of `view` is the only one but root who can choose what lies above `path`.
fn has_safe_parent(view: &View, path: &[u8]) -> bool {
    proc::path(path).parent().is_some_and(|parent| {
        let parent = parent.as_os_str().as_bytes();
        view.look(parent).is_ok_and(|found| found.0.is_dir())
            && is_controlled_by(view, parent, view.worker.user.uid)
    })
}

/// Adds a file of the user of `view` to `all`, after the directories above it. Returns nothing if it could not be made again.
fn add(view: &View, path: &[u8], to: &mut Writer<'_>, all: &mut Vec<Saved>) -> Option<()> {
    let whole = proc::path(path);
    if !is_lost_in_boot(&whole) || !has_safe_parent(view, path) {
        return None;
    }
    let levels: Vec<_> = whole
        .ancestors()
        .take_while(|level| is_lost_in_boot(level))
        .collect();
    for path in levels
        .iter()
        .rev()
        .map(|level| level.as_os_str().as_bytes())
    {
        if all.iter().any(|one| one.path == path && one.mode != 0) {
            continue;
        }
        let (found, file) = view.look(path).ok().filter(|_| all.len() < MAX_FILES)?;
        let mut one = describe(view, path, &found, file.as_ref());
        if !found.is_dir() {
            let bytes = found.bytes;
            let file = file.filter(|_| bytes <= MAX_BYTES)?;
            to.claim
                .must_fit(bytes.saturating_add(to.spare_bytes))
                .ok()?;
            one.bytes = bytes;
            one.mode &= !(libc::S_ISUID | libc::S_ISGID);
            let number = FIRST + u32::try_from(all.len()).ok()?;
            let written = each_part(path, &file, bytes, |at, part| {
                to.add(Part::Saved, (number, at), part, &[])
            });
            if written.is_err() {
                // An entry without a type takes the number, because parts with it may be written.
                all.push(Saved::default());
                return None;
            }
        }
        all.push(one);
    }
    Some(())
}

/// Adds the closed files of the user of `view` in `/tmp`, such as those of `mktemp` below sudo, and in his `working` directories.
/// Returns the names of those left out.
fn add_closed(
    view: &View,
    working: &[PathBuf],
    summary: &Summary,
    to: &mut Writer<'_>,
    detail: &mut Detail,
) -> Vec<String> {
    let (mut paths, mut lost) = list(view, false).unwrap_or_default();
    // Hidden names are the locks and sockets of services, like `.X0-lock`.
    paths.retain(|path| {
        let is_near = working
            .iter()
            .any(|above| proc::path(path).starts_with(above));
        (is_near || path.starts_with(b"/tmp/") && !path.starts_with(b"/tmp/."))
            && !is_open(summary, path)
    });
    // The names that every user could take come first.
    paths.sort_by_cached_key(|path| path.split(|b| *b == b'/').count());
    let mut room = MAX_BYTES;
    for path in paths {
        let Ok((found, _)) = view.look(&path) else {
            continue;
        };
        if found.bytes <= room && add(view, &path, to, &mut detail.foreign).is_some() {
            room -= found.bytes;
        } else {
            lost.push(shown(&path));
        }
        if lost.len() > MAX_FILES {
            break;
        }
    }
    lost
}

/// Saves these files of a tree that stands still, if `may_save`. Returns notes about what a boot loses.
pub(super) fn save(
    tree: &View,
    summary: &Summary,
    may_save: bool,
    to: &mut Writer<'_>,
    detail: &mut Detail,
) -> Vec<String> {
    let mut needed: Vec<_> = detail
        .pinned
        .iter()
        .map(|one| (one.path.clone(), one.owner))
        .collect();
    let mut others = BTreeMap::<u32, Vec<PathBuf>>::new();
    // The real user counts: the directory of `su` at its prompt is not root's choice.
    for member in summary
        .openers
        .members
        .iter()
        .filter(|member| member.creds.uid != tree.worker.user.uid)
        .filter(|member| wrappers::child_of(member.pid).is_none())
    {
        let working = others.entry(member.creds.uid).or_default();
        for path in directories::working(&[member.pid]) {
            let whole = proc::path(&path);
            if is_lost_in_boot(&whole) {
                needed.push((path, member.creds.uid));
            } else if path != b"/dev/shm" {
                continue;
            }
            working.push(whole);
        }
    }
    needed.retain(|(path, _)| path.starts_with(b"/run/") || is_lost_in_boot(&proc::path(path)));
    needed.sort();
    needed.dedup();
    let mut notes = Vec::new();
    for (path, uid) in needed {
        let view = view_of_owner(tree, summary, uid);
        let owner = tree
            .look(&path)
            .or_else(|_| view.look(&path))
            .ok()
            .map(|found| found.0.uid);
        // A directory of the tree's user is among his own temporary files.
        if owner == Some(tree.worker.user.uid) && uid != tree.worker.user.uid {
            continue;
        }
        let name = shown(&path);
        if !may_save || owner != Some(uid) || add(&view, &path, to, &mut detail.foreign).is_none() {
            notes.push(format!(
                "a boot loses {name} of another user, without which it cannot go on"
            ));
        }
    }
    for (uid, working) in others.into_iter().filter(|_| may_save) {
        let view = view_of_owner(tree, summary, uid);
        let lost = add_closed(&view, &working, summary, to, detail);
        notes.extend(lost.iter().map(|name| format!("a boot loses {name}")));
    }
    notes.truncate(MAX_NOTES);
    notes
}

fn create(
    view: &View,
    image: &Reader<'_>,
    number: u32,
    one: &Saved,
) -> std::result::Result<(), Fault> {
    if !has_safe_parent(view, &one.path) {
        let why = "other users control its directory now: move that away";
        return Err(io::Error::other(why).into());
    }
    let path = proc::path(&one.path);
    let above = path.parent().unwrap_or(&path).as_os_str().as_bytes();
    let (directory, _) = view.look(above)?;
    let is_read_only = directory.uid == view.worker.user.uid && directory.mode & 0o200 == 0;
    let allow = |view: &View, more: u32| {
        is_read_only
            .then(|| view.set_mode(above, directory.mode | more))
            .transpose()
    };
    allow(view, 0o200)?;
    let written = write(view, image, number, one);
    allow(&view.renewed(), 0)?;
    written
}

fn write(
    view: &View,
    image: &Reader<'_>,
    number: u32,
    one: &Saved,
) -> std::result::Result<(), Fault> {
    if one.has_contents() {
        Draft::with_contents(view, image, number, one)?.name(&one.path)?;
    } else {
        view.create_directory(&one.path)?;
        complete(view, &one.path, one)?;
    }
    Ok(())
}

/// A journal would corrupt every version of its database but the one that was saved with it.
fn is_stray_journal(view: &View, detail: &Detail, one: &Saved) -> bool {
    database_of(&one.path).is_some_and(|path| {
        let mut all = detail.foreign.iter().chain(&detail.saved);
        view.look(path).is_ok_and(|(now, _)| {
            let state = (path, now.bytes, now.modified_ns);
            now.is_file()
                && !all.any(|then| (&then.path[..], then.bytes, then.modified_ns) == state)
        })
    })
}

/// Makes those again that are missing. Returns notes.
pub(super) fn restore(
    tree: &View,
    summary: &Summary,
    image: &Reader<'_>,
    at: &Occasion,
) -> Result<Vec<String>> {
    let (mut notes, mut views) = (Vec::new(), BTreeMap::new());
    let open = summary.by_path.values().map(|file| &file.path);
    let used = open.chain(&summary.cwds).chain(summary.directories.keys());
    let (used, mut made) = (
        Vec::from_iter(used.map(|path| proc::path(path))),
        Vec::new(),
    );
    for (number, one) in (FIRST..).zip(&image.detail.foreign) {
        let Some(uid) = one.uid else { continue };
        let path = proc::path(&one.path);
        let is_wanted = at.restores_all()
            || used.iter().any(|used| used.starts_with(&path))
            || made.iter().any(|above| path.starts_with(above));
        if is_accepted(&at.accepted, &path) && !is_open(summary, &one.path) {
            continue;
        }
        let view = views
            .entry(uid)
            .or_insert_with(|| view_of_owner(tree, summary, uid));
        let is_own = |found: &Status| found.uid == uid && !found.is_symlink();
        match view.look(&one.path) {
            Ok((found, _)) if is_own(&found) => {}
            Ok(_) => {
                return Err(about_file(
                    &one.path,
                    "a link or a file of another user has this name now: move it away, or add --accept FILE if the program never uses it",
                ));
            }
            Err(_) if !is_wanted || is_stray_journal(view, &image.detail, one) => {}
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                made.push(path);
                let what = match create(view, image, number, one) {
                    Ok(()) => "was missing, and is back".to_owned(),
                    // Another tree with a member of that user has just made it.
                    Err(_) if view.look(&one.path).is_ok_and(|found| is_own(&found.0)) => continue,
                    Err(Fault::File(e))
                        if !is_open(summary, &one.path) && view.look(&one.path).is_err() =>
                    {
                        format!("could not be restored ({e})")
                    }
                    Err(fault) => return Err(fault.about(&one.path)),
                };
                notes.push(format!("{} {what}", shown(&one.path)));
            }
            Err(e) => return Err(about_file(&one.path, e)),
        }
    }
    notes.truncate(MAX_NOTES);
    Ok(notes)
}
