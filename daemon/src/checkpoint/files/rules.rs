// SPDX-License-Identifier: MIT OR Apache-2.0

//! Makes the files of a program right for its restart, as the [plan](super::plan) says. It deletes nothing.

use std::collections::HashMap;
use std::io;

use ssi::image::PathState;

use super::View;
use super::aside::{Aside, set_aside};
use super::closed::{directories_of, is_open};
use super::compare::is_same_inode;
use super::plan::{Action, Occasion, Plan, Planner};
use super::repeats::must_go_back;
use super::restore::put_missing;
use super::rotation::{Before, overtaken};
use super::saved::{describe, put_back, replace};
use super::sparse::each_part;
use super::torn::torn_logs;
use crate::checkpoint::error::{Result, about_file, shown};
use crate::checkpoint::format::{Open, Saved, Use};
use crate::checkpoint::reader::Reader;
use crate::checkpoint::records::Summary;
use crate::checkpoint::rewrite::Changes;
use crate::process::programs::is_person;
use crate::transport::messages::Prepare;
use crate::worker::Status;

/// Gives the name of `then` to a new file, which has its earlier length and the contents of the file at `from`.
fn cut(view: &View, then: &Open, from: &[u8]) -> Result<Option<Vec<u8>>> {
    let failed = |e| about_file(&then.path, e);
    let (found, old) = view.look(from).map_err(failed)?;
    let old = old.ok_or_else(|| failed(io::ErrorKind::PermissionDenied.into()))?;
    let like = Saved {
        path: then.path.clone(),
        bytes: then.bytes,
        modified_ns: then.modified_ns,
        ..describe(view, from, &found, Some(&old))
    };
    replace(view, &like, |new| {
        each_part(&then.path, &old, then.bytes, |at, part| {
            new.write(at, part).map_err(failed)
        })
    })
}

fn state(file: &Status) -> PathState {
    let (bytes, changed_ns) = if file.is_dir() {
        (u64::MAX, 0)
    } else {
        (file.bytes, file.modified_ns)
    };
    PathState {
        ino: file.ino,
        bytes,
        changed_ns,
        ..PathState::default()
    }
}

/// The file for the output that has lost its terminal or pipe.
fn output(view: &View, summary: &Summary, request: &Prepare) -> Option<(Vec<u8>, PathState)> {
    // Some set-user-ID programs make root their real user, in a directory that a person has chosen.
    let mut others = request.needs.iter().flat_map(|needs| &needs.others);
    let is_persons =
        others.any(|all| !all.logins.is_empty() || all.uids.iter().copied().any(is_person));
    [&summary.cwd[..], b"/var/tmp"]
        .into_iter()
        .skip((view.worker.user.uid == 0 && is_persons).into())
        .find_map(|directory| {
            let path = [directory, b"/", summary.output_name().as_bytes()].concat();
            let found = view.append_to(&path).ok()?;
            (found.is_file() && found.uid == view.worker.user.uid).then(|| (path, state(&found)))
        })
}

/// Carries out the plan for the files. Returns notes.
fn carry_out(
    aside: &mut Aside<'_>,
    image: &Reader<'_>,
    (planner, plan): (&Planner<'_>, Plan<'_>),
    at: &Occasion,
    changes: &mut Changes,
) -> Result<Vec<String>> {
    let view = aside.view;
    let mut notes = Vec::new();
    for (path, action) in &plan.actions {
        if matches!(action, Action::Cut(_) | Action::PutBack)
            && view.look(path).is_ok_and(|found| found.0.nlink > 1)
        {
            notes.push(format!(
                "the hard links of {} keep its later state",
                shown(path)
            ));
        }
    }
    for path in plan.databases {
        notes.extend(
            aside
                .add_database(path, at.is_crossing)
                .map_err(|e| about_file(path, e))?,
        );
    }
    let open: HashMap<_, _> = planner
        .open
        .iter()
        .map(|file| (&file.path, *file))
        .collect();
    for (path, action) in plan.actions {
        let mut note_new = |old| match old {
            Some(old) => Some(aside.add(&path, old, at.is_crossing)),
            None => {
                aside.add_new(&path);
                (!aside.has(&path) && !at.is_other_node)
                    .then(|| format!("{} was missing, and is back", shown(&path)))
            }
        };
        let say = |what: &str| Some(format!("{} {what}", shown(&path)));
        notes.extend(match action {
            Action::Take | Action::Refuse(_) => None,
            Action::TakeAndSay(what) => say(what),
            Action::Reread => {
                changes.log_ends.insert(path.clone(), 0);
                say("was begun anew, and it reads the present one")
            }
            Action::Cut(from) => note_new(cut(view, open[&path], &from)?),
            Action::PutBack => note_new(put_back(view, image, planner.saved[&path[..]])?),
            Action::Create => {
                view.append_to(&path).map_err(|e| about_file(&path, e))?;
                aside.add_new(&path);
                say("was missing, and begins anew")
            }
            Action::Follow(name) => {
                changes.new_paths.insert(path.clone(), name.clone());
                let verb = match open[&path].used() {
                    Use::Read => "reads",
                    _ => "writes to",
                };
                say(&format!("was renamed, and it {verb} {}", shown(&name)))
            }
            Action::LeaveDead => {
                changes.dead.insert(path.clone());
                None
            }
            Action::UseKept(kept) => {
                changes.kept.push(kept.clone());
                changes.replaced.insert(path.clone());
                say(match at.is_crossing {
                    true => "is missing or different there, and it reads a copy",
                    false => "was replaced, and it reads the old one",
                })
            }
        });
    }
    let saved = image.detail.saved.iter();
    for one in saved.filter(|one| at.is_crossing && open.contains_key(&one.path)) {
        follow_mode(view, one).map_err(|e| about_file(&one.path, e))?;
    }
    Ok(notes)
}

/// A program that returns over an edge finds its old file if the contents are equal. That gets the mode which it has set meanwhile.
fn follow_mode(view: &View, saved: &Saved) -> std::io::Result<()> {
    let is_outdated = view.status(&saved.path).is_ok_and(|there| {
        (there.uid, there.gid) == (view.worker.user.uid, saved.gid)
            && there.mode & libc::S_IFMT == saved.kind()
            && (there.mode ^ saved.mode) & 0o777 != 0
    });
    match is_outdated && saved.attributes.is_empty() && saved.kind() != libc::S_IFLNK {
        true => view.set_mode(&saved.path, saved.mode & 0o777),
        false => Ok(()),
    }
}

/// Notes what the module is to find in the place of an open file.
fn note_state(view: &View, file: &Open, at: &Occasion, changes: &mut Changes) -> Result<()> {
    let new_path = changes.new_paths.get(&file.path);
    let path = new_path.unwrap_or(&file.path);
    let found = match view.look(path) {
        Ok((found, _)) if new_path.is_none() || is_same_inode(file, &found) => found,
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(about_file(path, e)),
        _ => return Err(overtaken(path)),
    };
    let mut state = state(&found);
    if file.used() <= Use::Appended && found.is_file() && at.takes_growing_logs {
        state.changed_ns = PathState::GROWING;
    }
    if file.is_log() && found.bytes < file.bytes || at.may_share(file) && found.bytes > file.bytes {
        changes.log_ends.insert(file.path.clone(), found.bytes);
    }
    changes.states.insert(file.path.clone(), state);
    Ok(())
}

/// Makes the files right for a restart. None is replaced if one is refused. Returns what was done, for people.
/// The view of `aside` may reach into FUSE, which `trusted` does not.
pub(in crate::checkpoint) fn settle(
    trusted: &View,
    aside: &mut Aside<'_>,
    image: &Reader<'_>,
    summary: &Summary,
    at: &Occasion,
    changes: &mut Changes,
) -> Result<Vec<String>> {
    let (view, detail) = (aside.view, &image.detail);
    let open = detail.open.iter().filter(|file| {
        !changes.pinned.contains(&file.path) && !super::cgroup::is_reopened(&file.path, file.used())
    });
    let open = Vec::from_iter(open);
    let before = Before::of(view, &open);
    let planner = Planner::new(view, detail, summary, at, open);
    let reserved = planner.reserved();
    let needed: Vec<&[u8]> = detail
        .open
        .iter()
        .map(|file| &file.path)
        .filter(|path| !reserved.contains(*path))
        .chain(&detail.request.dirs)
        .map(Vec::as_slice)
        .collect();
    let mut notes = put_missing(trusted, image, summary, at, &needed, &reserved)?;
    let plan = planner.plan();
    before.must_hold(view, |_| false)?;
    let plan = plan?;
    if at.is_protected {
        must_go_back(view, (image, summary), at, &plan)?;
    }
    notes.extend(carry_out(aside, image, (&planner, plan), at, changes)?);
    if at.goes_back && at.is_other_boot && !at.is_other_node {
        let torn = torn_logs(view, directories_of(summary, detail), at);
        let closed = torn.iter().filter(|log| !is_open(summary, &log.path));
        notes.extend(closed.filter_map(|log| match cut(view, log, &log.path) {
            Ok(old) => Some(aside.add(&log.path, old?, false)),
            Err(e) => Some(format!(
                "a log keeps the zero bytes that a crash has left: {}",
                e.0
            )),
        }));
    }
    for (path, is_listed) in summary.directories.iter().filter(|one| at.accepts(one.0)) {
        if view.may_open(path, 0).is_err() {
            changes.dead.insert(path.clone());
        } else if *is_listed {
            changes.dead_listings.insert(path.clone());
            notes.push(format!("its listing of {} fails", shown(path)));
        }
    }
    let say_dead = |path: &Vec<u8>| format!("its descriptors of {} are dead", shown(path));
    notes.extend(changes.dead.iter().map(say_dead));
    for file in &planner.open {
        if !changes.replaced.contains(&file.path) && !changes.dead.contains(&file.path) {
            note_state(view, file, at, changes)?;
        }
    }
    before.must_hold(view, |path| aside.has(path))?;
    for path in summary
        .shared_names
        .iter()
        .filter(|path| at.goes_back && view.look(path).is_ok())
    {
        let moved = set_aside(view, path).and_then(|old| view.remove(path).map(|()| old));
        notes.push(aside.add(
            path,
            moved.map_err(|e| about_file(path, e))?,
            at.is_crossing,
        ));
    }
    changes.output = summary
        .loses_output
        .then(|| output(view, summary, &detail.request))
        .flatten();
    notes.extend(
        changes
            .output
            .iter()
            .map(|(path, _)| format!("its output goes to {}", shown(path))),
    );
    Ok(notes)
}
