// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a restart does with each file that the program had open. It deletes nothing.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};

use ssi::image::PathState;

use super::aside::{Aside, set_aside};
use super::restore::put_missing;
use super::saved::{describe, put_back, replace};
use super::sparse::each_part;
use super::{MAX_BYTES, View, hash, modified_ns};
use crate::checkpoint::error::{Result, about_file, declined, shown};
use crate::checkpoint::format::{Open, Saved, Use};
use crate::checkpoint::reader::Reader;
use crate::checkpoint::records::Summary;
use crate::checkpoint::rewrite::Changes;
use crate::process::programs::is_person;
use crate::process::{proc, ties};
use crate::transport::messages::Prepare;

/// The circumstances of a restart.
#[derive(Clone, Default)]
pub(in crate::checkpoint) struct Occasion {
    /// Whether the program may have run on after the image was made.
    pub goes_back: bool,
    pub is_other_node: bool,
    pub is_other_boot: bool,
    /// Whether it moves to or from an edge node. Then the files here are older than those that it brings.
    pub is_crossing: bool,
    /// Whether a node that is cut off may still have writes in its cache.
    pub has_rival: bool,
    /// The files that are taken as they are.
    pub accepted: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Now {
    Same,
    Grown,
    Changed,
    Missing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Take,
    /// A new file gets its earlier length.
    Cut,
    /// A new file gets its saved contents.
    PutBack,
    /// The program gets the store's copy.
    UseKept,
    Refuse,
}

fn compare(view: &View, then: &Open) -> Now {
    let Ok((found, file)) = view.look(&then.path) else {
        return Now::Missing;
    };
    if then.bytes == u64::MAX {
        return if found.is_file() {
            Now::Changed
        } else {
            Now::Same
        };
    }
    let is_untouched =
        (found.ino(), found.len(), modified_ns(&found)) == (then.ino, then.bytes, then.modified_ns);
    // A store through a mapping may change no time.
    if is_untouched && (then.used() != Use::Rewritten || then.hash.is_empty()) {
        return Now::Same;
    }
    let is_sure = then.bytes <= MAX_BYTES
        || modified_ns(&found) == then.modified_ns
        || matches!(then.used(), Use::Appended | Use::Extended);
    match found.is_file()
        && is_sure
        && !then.hash.is_empty()
        && hash(file.as_ref(), then.bytes) == then.hash
    {
        true if found.len() == then.bytes => Now::Same,
        true => Now::Grown,
        false => Now::Changed,
    }
}

fn decide(file: &Open, now: Now, is_saved: bool, is_kept: bool, at: &Occasion) -> Action {
    let is_log = matches!(file.used(), Use::Appended | Use::Extended);
    let is_exposed = at.has_rival && !file.is_local && file.used() != Use::Read;
    match now {
        Now::Same if is_exposed => Action::Cut,
        Now::Same => Action::Take,
        Now::Grown | Now::Changed
            if at.accepted.iter().any(|name| name.as_bytes() == file.path) =>
        {
            Action::Take
        }
        // Others have appended, as they could have while it ran.
        Now::Grown
            if !(at.goes_back || at.is_crossing && file.goes_back)
                && file.used() <= Use::Appended =>
        {
            Action::Take
        }
        Now::Grown if at.goes_back && is_log => Action::Cut,
        _ if is_saved
            && (file.goes_back
                || file.is_local
                    && at.is_other_node
                    && (file.used() != Use::Read || now == Now::Missing)) =>
        {
            Action::PutBack
        }
        _ if is_kept && file.used() == Use::Read => Action::UseKept,
        _ => Action::Refuse,
    }
}

/// A process of the user on this machine that would go on writing to the file that is set aside.
fn writer_of(view: &View, file: &Open) -> Option<u32> {
    let writes = |open: &ties::Open| {
        open.name == file.path && open.flags & libc::O_ACCMODE != libc::O_RDONLY
    };
    proc::all().find(|pid| {
        proc::belongs_to(*pid, view.user.uid) && ties::files_here(*pid).iter().any(writes)
    })
}

fn cut(view: &View, then: &Open) -> Result<Option<Vec<u8>>> {
    let failed = |e| about_file(&then.path, e);
    let (found, old) = view.look(&then.path).map_err(failed)?;
    let old = old.ok_or_else(|| failed(io::ErrorKind::PermissionDenied.into()))?;
    let like = Saved {
        bytes: then.bytes,
        modified_ns: then.modified_ns,
        ..describe(view, &then.path, &found, Some(&old))
    };
    replace(view, &like, |new| {
        each_part(&then.path, &old, then.bytes, |at, part| {
            new.write_all_at(part, at).map_err(failed)
        })
    })
}

fn state(file: &Metadata) -> PathState {
    let (bytes, changed_ns) = if file.is_dir() {
        (u64::MAX, 0)
    } else {
        (file.len(), modified_ns(file))
    };
    PathState {
        ino: file.ino(),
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
        .skip((view.user.uid == 0 && is_persons).into())
        .find_map(|directory| {
            let path = [directory, b"/", summary.output_name().as_bytes()].concat();
            let found = view.append_to(&path).ok()?;
            (found.is_file() && found.uid() == view.user.uid).then(|| (path, state(&found)))
        })
}

/// Makes the files right for a restart. None is replaced if one is refused. Returns what was done, for people.
pub(in crate::checkpoint) fn settle(
    aside: &mut Aside<'_>,
    image: &Reader<'_>,
    summary: &Summary,
    at: &Occasion,
    changes: &mut Changes,
) -> Result<Vec<String>> {
    let (view, detail) = (aside.view, &image.detail);
    let needed: Vec<&[u8]> = detail
        .open
        .iter()
        .map(|file| &file.path)
        .chain(&detail.request.dirs)
        .map(Vec::as_slice)
        .collect();
    let mut notes = put_missing(view, image, at.is_other_boot, &needed, &at.accepted)?;
    let saved: std::collections::HashMap<_, _> = detail
        .saved
        .iter()
        .zip(0..)
        .filter(|(one, _)| one.mode & libc::S_IFMT == libc::S_IFREG)
        .map(|(one, k)| (&one.path, k))
        .collect();
    let (mut actions, mut refused) = (Vec::new(), Vec::new());
    for file in &detail.open {
        if changes.pinned.contains(&file.path)
            || super::cgroup::is_reopened(&file.path, file.used())
        {
            continue;
        }
        let is_locked = || {
            summary
                .by_path
                .values()
                .any(|one| one.is_locked && one.path == file.path)
        };
        let kept = detail
            .kept
            .iter()
            .find(|kept| kept.path == file.path && kept.bytes == file.bytes && !is_locked());
        // A user who has edited an input in place may well mean the program to see that.
        let is_edited = || {
            !at.is_other_node
                && view
                    .look(&file.path)
                    .is_ok_and(|(now, _)| now.ino() == file.ino && now.uid() != 0)
        };
        let (kept, now) = (kept.filter(|_| !is_edited()), compare(view, file));
        match decide(
            file,
            now,
            saved.contains_key(&file.path),
            kept.is_some(),
            at,
        ) {
            Action::Refuse => refused.push(format!(
                "{} {}",
                shown(&file.path),
                if now == Now::Missing {
                    "is missing"
                } else {
                    "has changed"
                }
            )),
            Action::Cut | Action::PutBack if let Some(pid) = writer_of(view, file) => {
                refused.push(format!(
                    "{} has changed, and process {pid} writes to it",
                    shown(&file.path)
                ))
            }
            Action::UseKept => {
                let how = if at.is_crossing {
                    "is missing or different there, and it reads a copy"
                } else {
                    "was replaced, and it reads the old one"
                };
                notes.push(format!("{} {how}", shown(&file.path)));
                changes.kept.extend(kept.cloned());
                changes.replaced.insert(file.path.clone());
            }
            action => actions.push((file, action)),
        }
    }
    if !refused.is_empty() {
        refused.truncate(4);
        return Err(declined(
            "file-changed",
            format!(
                "{}: restore it, or take it as it is with --accept FILE",
                refused.join(", ")
            ),
        ));
    }
    for (file, action) in actions {
        let old = match action {
            Action::Cut => cut(view, file)?,
            Action::PutBack => put_back(view, image, saved[&file.path])?,
            _ => None,
        };
        notes.extend(old.map(|old| aside.add(&file.path, old, at.is_crossing)));
        let (found, _) = view
            .look(&file.path)
            .map_err(|e| about_file(&file.path, e))?;
        changes.states.insert(file.path.clone(), state(&found));
    }
    for path in summary
        .shared_names
        .iter()
        .filter(|path| at.goes_back && view.look(path).is_ok())
    {
        let moved = set_aside(view, path)
            .and_then(|old| view.at(path, |path| fs::remove_file(path)).map(|()| old));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_log_is_cut_and_only_when_its_program_goes_back() {
        let of = |used: Use, now, goes_back| {
            let file = Open {
                used: used.into(),
                ..Open::default()
            };
            decide(
                &file,
                now,
                true,
                false,
                &Occasion {
                    goes_back,
                    ..Occasion::default()
                },
            )
        };
        let uses = [Use::Read, Use::Appended, Use::Extended, Use::Rewritten];
        assert_eq!(
            uses.map(|used| of(used, Now::Grown, true)),
            [Action::Refuse, Action::Cut, Action::Cut, Action::Refuse]
        );
        assert_eq!(
            uses.map(|used| of(used, Now::Grown, false)),
            [Action::Take, Action::Take, Action::Refuse, Action::Refuse]
        );
        assert_eq!(
            uses.map(|used| of(used, Now::Changed, true)),
            [Action::Refuse; 4]
        );
    }
}
