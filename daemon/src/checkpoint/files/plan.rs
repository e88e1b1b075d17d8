// SPDX-License-Identifier: MIT OR Apache-2.0

//! Decides what a restart does with each file of the program. It changes none.

use std::collections::{BTreeMap, HashMap, HashSet};

use ssi::proto::file::flag;
use ssi::proto::local_files::is_local as is_temporary;

use super::closed::is_unfinished;
use super::compare::{Now, compare, is_same_inode, newer_companions, renamed, split};
use super::{JOURNALS, View, database_of};
use crate::checkpoint::error::{Result, declined, shown};
use crate::checkpoint::format::{Detail, Kept, Open, Use};
use crate::checkpoint::records::{ByPath, Summary};
use crate::process::writers::Writers;
use crate::worker::Status;

/// How many files a refusal names.
const MAX_NAMED: usize = 4;
/// For how long after the image of a parked program the others may still have run, in ms.
const OF_PARK_MS: u64 = 300_000;
const OR_ACCEPT: &str = "or take it as it is with --accept FILE";
const REWRITTEN: &str = "was truncated or rewritten, and it reads on at its old position";
const NOT_CUT: &str = "is not cut, because others may have appended to it: it may get lines twice";

/// The circumstances of a restart.
#[derive(Clone, Default)]
pub(in crate::checkpoint) struct Occasion {
    /// Whether the program may have run on after the image was made.
    pub goes_back: bool,
    /// Whether it restarts by itself, so that nobody is there to follow advice.
    pub is_protected: bool,
    /// Whether it was parked, so that the programs around it have run on for a moment.
    pub is_parked: bool,
    pub is_other_node: bool,
    pub is_other_boot: bool,
    /// Whether it moves to or from an edge node. Then the files here are older than those that it brings.
    pub is_crossing: bool,
    /// Whether a node that is cut off may still have writes in its cache.
    pub has_rival: bool,
    /// Whether the module can open a log that grows meanwhile.
    pub takes_growing_logs: bool,
    /// When the image was made, since 1970.
    pub made_ms: u64,
    /// A file with a later time was changed in this boot.
    pub boot_ns: i64,
    /// The files that are taken as they are.
    pub accepted: Vec<String>,
    /// Whether that holds even for a database whose journal is open.
    pub is_forced: bool,
    /// Whether the user asks for all temporary files that are missing.
    pub wants_all_files: bool,
    /// The logs to which others may have appended.
    pub shared_logs: HashSet<Vec<u8>>,
}

impl Occasion {
    /// Whether the temporary files come back that the program does not use. Otherwise they are gone because somebody has removed them.
    pub(in crate::checkpoint) fn restores_all(&self) -> bool {
        self.is_other_boot || self.goes_back || self.wants_all_files
    }

    /// Whether another job may have had this log from the same `>`. A park does not look, because all of them end.
    pub(super) fn may_share(&self, file: &Open) -> bool {
        file.is_shared || self.is_parked && file.used() == Use::Extended
    }

    pub(super) fn accepts(&self, path: &[u8]) -> bool {
        self.accepted
            .iter()
            .any(|name| *name == String::from_utf8_lossy(path))
    }
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action<'a> {
    Take,
    /// The same, with this note.
    TakeAndSay(&'static str),
    /// The program gets a new file of that name, and reads it from its beginning.
    Reread,
    /// The program gets the file under the name that it has now.
    Follow(Vec<u8>),
    /// The program gets a new, empty file.
    Create,
    /// A new file gets its earlier length, and the contents of the file with this path.
    Cut(Vec<u8>),
    /// A new file gets its saved contents.
    PutBack,
    /// The program gets the store's copy.
    UseKept(&'a Kept),
    /// The descriptors of the file fail from now on.
    LeaveDead,
    /// What is wrong with the file, and what helps.
    Refuse(String),
}

#[derive(Default)]
pub(super) struct Plan<'a> {
    pub actions: BTreeMap<Vec<u8>, Action<'a>>,
    /// The files that are set aside together with their journals, before any of these is put back.
    pub databases: Vec<&'a [u8]>,
}

impl Plan<'_> {
    /// Whether this is the journal of a database that is set aside.
    pub(super) fn sets_aside(&self, path: &[u8]) -> bool {
        database_of(path).is_some_and(|path| self.databases.contains(&path))
    }
}

pub(super) struct Planner<'a> {
    view: &'a View,
    detail: &'a Detail,
    summary: &'a Summary,
    at: &'a Occasion,
    pub open: Vec<&'a Open>,
    /// The numbers of the regular files whose contents are in the image.
    pub saved: HashMap<&'a [u8], u32>,
    /// The new names of open files.
    renamed: HashMap<&'a [u8], Vec<u8>>,
    writers: Writers,
}

fn journals_of(path: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    JOURNALS.iter().map(move |ending| [path, ending].concat())
}

/// The rules for a file that has kept its name, and that no other program writes. `None` if none of them helps.
fn decide(file: &Open, now: Now, is_saved: bool, at: &Occasion) -> Option<Action<'static>> {
    let is_exposed = at.has_rival && !file.is_local && file.used() != Use::Read;
    Some(match now {
        Now::Same if is_exposed => Action::Cut(file.path.clone()),
        Now::Same => Action::Take,
        Now::Grown | Now::Changed if at.accepts(&file.path) => Action::Take,
        // Others have appended, as they could have while it ran.
        Now::Grown
            if !(at.goes_back || at.is_crossing && file.goes_back)
                && file.used() <= Use::Appended =>
        {
            Action::Take
        }
        Now::Grown if at.goes_back && file.is_log() => Action::Cut(file.path.clone()),
        _ if is_saved
            && (file.goes_back
                || file.is_local
                    && at.is_other_node
                    && (file.used() != Use::Read || now == Now::Missing)) =>
        {
            Action::PutBack
        }
        _ => return None,
    })
}

impl<'a> Planner<'a> {
    /// `open` are the files of `detail` to which these rules apply.
    pub(super) fn new(
        view: &'a View,
        detail: &'a Detail,
        summary: &'a Summary,
        at: &'a Occasion,
        open: Vec<&'a Open>,
    ) -> Self {
        let saved = detail
            .saved
            .iter()
            .zip(0..)
            .filter(|(one, _)| one.kind() == libc::S_IFREG);
        let is_held = |file: &Open| {
            let mut all = summary.by_path.values();
            all.any(|one| one.path == file.path && (one.is_mapped || one.is_locked))
        };
        let may_be_here = |file: &&&Open| {
            (file.used() != Use::Read || !at.goes_back && !is_held(file))
                && !(at.is_crossing || file.is_local && at.is_other_node)
        };
        Self {
            view,
            detail,
            summary,
            at,
            saved: saved.map(|(one, k)| (&one.path[..], k)).collect(),
            renamed: open
                .iter()
                .filter(may_be_here)
                .filter_map(|file| Some((&file.path[..], renamed(view, file)?)))
                .collect(),
            open,
            writers: Writers::default(),
        }
    }

    /// The saved files that must not be made again just because they are temporary and missing. The journal of a checkpoint would
    /// corrupt a later database, if the restart were then refused.
    pub(super) fn reserved(&self) -> HashSet<Vec<u8>> {
        if !self.at.goes_back {
            return self.renamed.keys().map(|path| path.to_vec()).collect();
        }
        let rewritten = self
            .open
            .iter()
            .filter(|file| file.used() == Use::Rewritten);
        let unfinished = self.detail.unfinished.iter().map(|file| file.path.clone());
        rewritten
            .flat_map(|file| journals_of(&file.path))
            .chain(unfinished)
            .collect()
    }

    fn exists(&self, path: &[u8]) -> bool {
        self.view.status(path).is_ok()
    }

    fn writer_of(&self, path: &[u8]) -> Option<u32> {
        let (found, _) = self.view.look(path).ok()?;
        let mut all = self.writers.of(path, found.ino).iter().copied();
        // In a rehearsal, the program itself is still there.
        all.find(|pid| !self.summary.pids.contains(pid))
    }

    fn is_opened(&self, file: &Open, how: impl Fn(&ByPath) -> bool) -> bool {
        self.summary
            .by_path
            .values()
            .any(|one| one.path == file.path && how(one))
    }

    /// The store's copy of an input.
    fn kept(&self, file: &Open) -> Option<&'a Kept> {
        // A user who has edited an input in place may well mean the program to see that.
        let is_edited = !self.at.is_other_node
            && self
                .view
                .look(&file.path)
                .is_ok_and(|(now, _)| is_same_inode(file, &now) && now.uid != 0);
        let is_fit =
            file.used() == Use::Read && !is_edited && !self.is_opened(file, |one| one.is_locked);
        self.detail
            .kept
            .iter()
            .find(|kept| is_fit && kept.path == file.path && kept.bytes == file.bytes)
    }

    /// Whether the program waits for changes of a file that it reads, as `tail -f` does.
    fn is_followed(&self, file: &Open) -> bool {
        self.summary.watched.contains(&file.path)
            && !self.is_opened(file, |one| one.is_mapped || one.is_locked)
    }

    /// Whether a changed file is a log that was truncated or begun anew, while its lines went into a file like `NAME.1.gz`.
    fn was_rotated(&self, file: &Open, found: &Status) -> bool {
        let is_own_log = file.is_log() && found.uid == self.view.worker.user.uid;
        let needs_old_lines = |one: &ByPath| match one.state.flags & flag::ACCMODE {
            0 => {
                let has_unread = file.is_log() || one.position < file.bytes;
                one.is_mapped || has_unread && !self.is_followed(file)
            }
            mode => mode == flag::READ_WRITE || one.used == Use::Rewritten,
        };
        let is_numbered = |path: &Vec<u8>| {
            path.get(file.path.len() + 1)
                .is_some_and(u8::is_ascii_digit)
        };
        found.is_file()
            && found.bytes < file.bytes
            && (is_same_inode(file, found) || is_own_log)
            && !self.is_opened(file, needs_old_lines)
            && newer_companions(self.view, &file.path, self.at.made_ms)
                .iter()
                .any(is_numbered)
            && (file.used() != Use::Extended || self.writer_of(&file.path).is_none())
    }

    /// The rules for a log that has changed in a way which its reader or writer would have met while it ran.
    fn of_busy_log(&self, file: &Open, now: Now) -> Option<Action<'a>> {
        let is_changed = matches!(now, Now::Grown | Now::Changed) && file.bytes != u64::MAX;
        if !is_changed || self.at.is_crossing || file.is_local && self.at.is_other_node {
            return None;
        }
        let found = self.view.status(&file.path).ok()?;
        if file.used() == Use::Read && self.is_followed(file) && found.ino == file.ino {
            let is_same = is_same_inode(file, &found);
            return match now {
                _ if self.at.goes_back => is_same.then_some(Action::Take),
                Now::Grown => Some(Action::Take),
                _ if is_same => Some(Action::TakeAndSay(REWRITTEN)),
                // `tail -F` cannot tell a new log from the old one if it has got the same inode number.
                _ => Some(Action::Reread),
            };
        }
        (!self.at.goes_back && self.was_rotated(file, &found)).then_some(Action::TakeAndSay(
            "was rotated, and it goes on with the present one",
        ))
    }

    /// The rules for a log that was opened with `>` for several jobs. They had one position in it, and now each has its own.
    fn of_shared_output(&self, file: &Open, now: Now) -> Option<Action<'a>> {
        if !self.at.may_share(file)
            || !file.is_shared && now == Now::Same
            || !matches!(now, Now::Same | Now::Grown)
        {
            return None;
        }
        let why = match self.writer_of(&file.path) {
            _ if self.at.accepts(&file.path) => return Some(Action::Take),
            Some(pid) => format!(
                "is not open for appending, and process {pid} writes to it, too: end that process or store both together"
            ),
            None if now == Now::Same => return None,
            None if !self.at.goes_back => return Some(Action::Take),
            None if self.at.is_protected => return Some(Action::TakeAndSay(NOT_CUT)),
            None => "may have lines of another job, and is not cut: to go on at its end, add --accept FILE".into(),
        };
        Some(Action::Refuse(why))
    }

    fn of_open(&self, file: &Open) -> Action<'a> {
        let at = self.at;
        let path = &file.path[..];
        let now = compare(self.view, file, path);
        let is_taken = at.accepts(path) && now != Now::Missing;
        if let Some(name) = self
            .renamed
            .get(path)
            .filter(|_| !at.goes_back && !is_taken)
            && (file.used() != Use::Rewritten || now == Now::Missing)
            && (file.used() <= Use::Appended || compare(self.view, file, name) == Now::Same)
        {
            return Action::Follow(name.clone());
        }
        if let Some(action) = self
            .of_shared_output(file, now)
            .or_else(|| self.of_busy_log(file, now))
        {
            return action;
        }
        let is_shared = || {
            at.goes_back
                && file.used() == Use::Appended
                && (at.shared_logs.contains(path)
                    || at.is_protected && self.writer_of(path).is_some())
        };
        match now {
            Now::Same if is_shared() => return Action::Take,
            Now::Grown if is_shared() => return Action::TakeAndSay(NOT_CUT),
            _ => {}
        }
        // A database that is taken as it is must not get an earlier journal.
        let is_saved =
            self.saved.contains_key(path) && !database_of(path).is_some_and(|one| at.accepts(one));
        let action = decide(file, now, is_saved, at)
            .or_else(|| self.kept(file).map(Action::UseKept))
            .unwrap_or_else(|| self.of_displaced(file, now, is_saved));
        let action = self.or_last_resort(file, action);
        let is_other_state = match action {
            Action::Refuse(_) => true,
            Action::LeaveDead => !at.is_forced,
            Action::Take => now != Now::Same && !at.is_forced,
            _ => false,
        };
        is_other_state
            .then(|| self.of_busy_database(file, now))
            .flatten()
            .unwrap_or(action)
    }

    /// A program can do without a regular file that cannot be opened, unless it has mapped it.
    fn or_last_resort(&self, file: &Open, action: Action<'a>) -> Action<'a> {
        let is_accepted = self.at.accepts(&file.path);
        let is_closed = |one: &ByPath| self.view.may_open(&one.path, one.state.flags).is_err();
        let applies = || {
            file.bytes != u64::MAX
                && !self.is_opened(file, |one| one.is_mapped)
                && self.is_opened(file, is_closed)
        };
        match action {
            Action::Refuse(_) | Action::Take if is_accepted && applies() => Action::LeaveDead,
            Action::Refuse(why) if !file.is_log() && !self.exists(&file.path) && applies() => {
                Action::Refuse(format!("{why}, or do without it with --accept FILE"))
            }
            action => action,
        }
    }

    /// A program whose journal is open has a transaction or an index in its memory. It would corrupt another state of these files.
    fn of_busy_database(&self, file: &Open, now: Now) -> Option<Action<'a>> {
        let is_open = |path: &[u8]| {
            let mut all = self.open.iter();
            all.any(|one| one.path == path && one.used() == Use::Rewritten)
        };
        let path = database_of(&file.path).unwrap_or(&file.path);
        // Mere readers change the `-shm`.
        if file.path.ends_with(b"-shm")
            || !is_open(path)
            || !journals_of(path).any(|one| is_open(&one))
        {
            return None;
        }
        let what = match now {
            Now::Missing => "is missing",
            _ => "has changed",
        };
        let name = shown(path);
        Some(Action::Refuse(match self.saved.contains_key(path) {
            true => {
                format!("{what}: move {name} away with its journals, and it gets the saved ones")
            }
            false => format!("{what}: restore {name} with its journals"),
        }))
    }

    /// The rules for a file that was renamed, removed or begun anew.
    fn of_displaced(&self, file: &Open, now: Now, is_saved: bool) -> Action<'a> {
        let at = self.at;
        let path = &file.path[..];
        let renamed = self.renamed.get(path);
        let found = self.view.look(path).ok().map(|found| found.0);
        // A program that was parked later has written it, as it could have while the reader ran.
        let is_of_park = |found: &Status| {
            let at_ms = u64::try_from(found.modified_ns / 1_000_000).unwrap_or(0);
            (is_same_inode(file, found) || is_temporary(path))
                && found.modified_ns < at.boot_ns
                && at_ms.abs_diff(at.made_ms) < OF_PARK_MS
        };
        if at.is_parked
            && at.is_other_boot
            && file.used() == Use::Read
            && !self.is_opened(file, |one| one.is_mapped || one.is_locked)
            && found.as_ref().is_some_and(is_of_park)
        {
            return Action::TakeAndSay(REWRITTEN);
        }
        let own = found.filter(|found| found.is_file() && found.uid == self.view.worker.user.uid);
        // The program has renamed its result, and begun the next one under the old name.
        let is_successor = (file.used() == Use::Extended
            || is_unfinished(path) && file.used() != Use::Read)
            && own
                .as_ref()
                .is_some_and(|found| at.is_protected || !is_same_inode(file, found));
        // Without its directory, its file system may not be mounted yet.
        let is_free = now == Now::Missing && file.used() != Use::Read && self.exists(split(path).0);
        if at.goes_back && (is_successor || is_free) {
            if is_saved {
                return Action::PutBack;
            }
            if let Some(name) = renamed {
                return Action::Cut(name.clone());
            }
        }
        let is_rotated = file.used() == Use::Appended
            && !self.is_opened(file, |one| {
                matches!(one.state.flags & flag::ACCMODE, 0 | flag::READ_WRITE)
            })
            && (!at.goes_back || renamed.is_some());
        let can_begin = file.is_log() && is_free;
        match now {
            Now::Missing if can_begin && (is_rotated || at.accepts(path)) => Action::Create,
            Now::Missing if can_begin => Action::Refuse(
                "is missing: restore it, or begin an empty one with --accept FILE".into(),
            ),
            Now::Missing => Action::Refuse(
                "is missing: restore it, or resume with --accept FILE, after which each use of it fails".into(),
            ),
            _ if is_rotated && own.is_some() => {
                Action::TakeAndSay("was rotated or has changed, and it appends to the present one")
            }
            _ => Action::Refuse(format!("has changed: restore it, {OR_ACCEPT}")),
        }
    }

    /// The program will rename a closed file again. If a later one has its name, that would become a wrong result.
    fn of_unfinished(&self, file: &Open) -> Option<Action<'a>> {
        let path = &file.path[..];
        if !self.at.goes_back || self.at.accepts(path) || !self.saved.contains_key(path) {
            return None;
        }
        let Ok((found, _)) = self.view.look(path) else {
            return self.exists(split(path).0).then_some(Action::PutBack);
        };
        if is_same_inode(file, &found)
            || compare(self.view, file, path) == Now::Same
            || self.writer_of(path).is_some()
        {
            return None;
        }
        Some(
            match self.at.is_other_boot && found.modified_ns < self.at.boot_ns {
                true => Action::PutBack,
                false => Action::Refuse(format!(
                    "is a later file than the one that it may be about to rename: move it away, {OR_ACCEPT}"
                )),
            },
        )
    }

    /// A database and its journals go back together, or not at all: with a journal of another moment, it would be corrupt.
    fn add_journals(&self, database: &'a Open, plan: &mut Plan<'a>) {
        let path = &database.path[..];
        let is_saved = |path: &[u8]| self.saved.contains_key(path);
        let differs = |journal: Vec<u8>| match plan.actions.get(&journal) {
            Some(action) => *action != Action::Take,
            None => is_saved(&journal) || self.exists(&journal),
        };
        let goes_back = match plan.actions.get(path) {
            Some(Action::PutBack) => true,
            Some(Action::Take | Action::Cut(_)) => {
                self.at.goes_back
                    && is_saved(path)
                    && !self.at.accepts(path)
                    && journals_of(path).any(differs)
            }
            _ => false,
        };
        if !goes_back {
            return;
        }
        plan.databases.push(path);
        for one in journals_of(path).chain([path.to_vec()]) {
            if is_saved(&one) && !matches!(plan.actions.get(&one), Some(Action::Refuse(_))) {
                plan.actions.insert(one, Action::PutBack);
            }
        }
        for other in newer_companions(self.view, path, self.at.made_ms) {
            if self.at.goes_back
                && !self.at.accepts(&other)
                && journals_of(path).all(|journal| journal != other)
            {
                let why = format!(
                    "may belong to a later state of {}: move it away, {OR_ACCEPT}",
                    shown(path)
                );
                plan.actions.entry(other).or_insert(Action::Refuse(why));
            }
        }
    }

    /// Fails if one of the files is refused.
    pub(super) fn plan(&self) -> Result<Plan<'a>> {
        let mut plan = Plan::default();
        for file in &self.detail.unfinished {
            plan.actions.extend(
                self.of_unfinished(file)
                    .map(|action| (file.path.clone(), action)),
            );
        }
        for file in &self.open {
            plan.actions.insert(file.path.clone(), self.of_open(file));
        }
        let mut rewritten = Vec::from_iter(
            self.open
                .iter()
                .filter(|file| file.used() == Use::Rewritten),
        );
        rewritten.sort_by_key(|file| &file.path);
        let mut journals = HashSet::new();
        for file in rewritten {
            if !journals.contains(&file.path) {
                self.add_journals(file, &mut plan);
                journals.extend(journals_of(&file.path));
            }
        }
        let refusal = |(path, action): (&Vec<u8>, &Action<'_>)| match action {
            Action::Refuse(why) => Some(format!("{} {why}", shown(path))),
            Action::Cut(_) | Action::PutBack => self.writer_of(path).map(|pid| {
                format!(
                    "{} has changed, and process {pid} writes to it: end that process, {OR_ACCEPT}",
                    shown(path)
                )
            }),
            _ => None,
        };
        let refused = Vec::from_iter(plan.actions.iter().filter_map(refusal).take(MAX_NAMED));
        match refused.is_empty() {
            true => Ok(plan),
            false => Err(declined("file-changed", refused.join("; "))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_log_is_cut_and_only_when_its_program_goes_back() {
        const CUT: Option<Action<'_>> = Some(Action::Cut(Vec::new()));
        const TAKE: Option<Action<'_>> = Some(Action::Take);
        let of = |now, goes_back| {
            [Use::Read, Use::Appended, Use::Extended, Use::Rewritten].map(|used| {
                let file = Open {
                    used: used.into(),
                    ..Open::default()
                };
                decide(
                    &file,
                    now,
                    true,
                    &Occasion {
                        goes_back,
                        ..Occasion::default()
                    },
                )
            })
        };
        assert_eq!(of(Now::Grown, true), [None, CUT, CUT, None]);
        assert_eq!(of(Now::Grown, false), [TAKE, TAKE, None, None]);
        assert_eq!(of(Now::Changed, true), [None, None, None, None]);
    }
}
