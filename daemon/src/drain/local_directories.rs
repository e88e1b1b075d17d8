// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files of people in directories like `/scratch`, which only this machine has. A program that has moved does not find them,
//! whether or not it had one open. Looking at them blocks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs;
use std::iter::repeat;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::base::clock::now_ms;
use crate::migration::state::directories::is_shared;
use crate::placement::reports::{notes, warns_user};
use crate::process::mounts::{self, Mounted};
use crate::process::proc;
use crate::process::programs::{Program, is_person};
use crate::process::stat::Stat;
use crate::transport::messages::Progress;

/// The directories in `/` that have no such files, or for which a move has rules of its own.
const OF_SYSTEM: [&str; 21] = [
    "bin",
    "boot",
    "dev",
    "etc",
    "home",
    "lib",
    "lib32",
    "lib64",
    "libx32",
    "lost+found",
    "opt",
    "proc",
    "root",
    "run",
    "sbin",
    "snap",
    "ssi",
    "sys",
    "tmp",
    "usr",
    "var",
];
/// Entries that are examined in one directory of `/`, the upper ones first.
const MAX_ENTRIES: usize = 50_000;

/// The time for all of them, because a drain may have a deadline.
const LOOK_IN: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct LocalWork {
    /// By UID and directory of `/`: when one of the user's files there was changed last, in seconds since 1970.
    changed: BTreeMap<u32, BTreeMap<PathBuf, i64>>,
    /// The directories of `/` that were not searched to the end.
    unsearched: BTreeSet<PathBuf>,
}

/// The directories that this machine serves by NFS. Other nodes have them, too.
fn exported() -> BTreeSet<PathBuf> {
    let table = fs::read_to_string("/var/lib/nfs/etab").unwrap_or_default();
    let paths = table
        .lines()
        .filter_map(|line| line.split_whitespace().next());
    paths.map(PathBuf::from).collect()
}

/// Whether a look at a mount could hang, or would show what other nodes have.
fn is_remote(mount: &Mounted, all: &[Mounted]) -> bool {
    is_shared(mount.place(), all) || mount.fs_type.starts_with("fuse") || mount.fs_type == "autofs"
}

impl LocalWork {
    /// Looks for the files that these programs would leave behind.
    pub(super) fn find(programs: &[Program]) -> Self {
        if programs.is_empty() {
            return Self::default();
        }
        let (all, mut skipped) = (mounts::of(1), exported());
        let remote = all.iter().filter(|mount| is_remote(mount, &all));
        skipped.extend(remote.map(|mount| mount.place().to_owned()));
        skipped.extend(OF_SYSTEM.map(|name| Path::new("/").join(name)));
        let inside = |path: &Path| {
            fs::read_dir(path)
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.path())
        };
        let (mut this, mut budgets, until) =
            (Self::default(), BTreeMap::new(), Instant::now() + LOOK_IN);
        let tops = inside(Path::new("/")).filter(|_| !skipped.contains(Path::new("/")));
        let mut todo = VecDeque::from_iter(tops.map(|top| (top.clone(), top)));
        while let Some((top, path)) = todo.pop_front() {
            if Instant::now() > until && !skipped.contains(&path) {
                this.unsearched.insert(top);
                continue;
            }
            let Some(Ok(found)) = (!skipped.contains(&path)).then(|| path.symlink_metadata())
            else {
                continue;
            };
            if found.is_dir() {
                let budget = budgets.entry(top.clone()).or_insert(0..MAX_ENTRIES);
                let entries = inside(&path).zip(&mut *budget);
                todo.extend(entries.map(|entry| (top.clone(), entry.0)));
                this.unsearched
                    .extend((budget.start == MAX_ENTRIES).then(|| top.clone()));
            }
            if is_person(found.uid()) && !found.is_symlink() {
                let newest = this
                    .changed
                    .entry(found.uid())
                    .or_default()
                    .entry(top)
                    .or_default();
                *newest = found.ctime().max(*newest);
            }
        }
        this
    }

    /// The directory in which a program may work: it was told of it, or its user's files there have changed since its start.
    pub(super) fn used_by(&self, program: &Program) -> Option<&Path> {
        let places = self.changed.get(&program.uid).into_iter().flatten();
        let places = Vec::from_iter(places.chain(self.unsearched.iter().zip(repeat(&i64::MIN))));
        places.first()?;
        let age_s = Stat::of(program.pid)?.age().as_secs();
        let started_s = (now_ms() / 1000).saturating_sub(age_s + 1).cast_signed();
        let mentioned = proc::mentioned_paths(&proc::family(program.pid));
        let is_used = |(top, changed_s): &(&PathBuf, &i64)| {
            **changed_s >= started_s
                || mentioned
                    .iter()
                    .any(|path| proc::path(path).starts_with(top))
        };
        places
            .into_iter()
            .find(is_used)
            .map(|place| place.0.as_path())
    }

    /// A warning about each of these programs, which are to move, that may work in such a directory. And a note about their
    /// users who own other files there.
    pub(super) fn reports(&self, programs: &[Program]) -> Vec<Progress> {
        let mut users = BTreeSet::from_iter(programs.iter().map(|program| program.uid));
        let mut all = Vec::new();
        for program @ Program { pid, uid, comm, .. } in programs {
            if let Some(top) = self.used_by(program).map(Path::display) {
                let comm = comm.escape_debug();
                let text = format!(
                    "{pid} {comm} may work in {top}, where the files of user {uid} stay on this machine"
                );
                all.push(warns_user(*uid, text));
                users.remove(uid);
            }
        }
        for (uid, places) in self.changed.iter().filter(|of| users.contains(of.0)) {
            let names =
                Vec::from_iter(places.keys().map(|top| top.display().to_string())).join(", ");
            all.push(notes(format!(
                "user {uid} has files in {names}, which stay on this machine"
            )));
        }
        for top in self.unsearched.iter().filter(|_| !programs.is_empty()) {
            let why = "is too large to be searched to the end";
            let top = top.display();
            all.push(notes(format!(
                "{top} {why}: any user may have files there, which stay on this machine"
            )));
        }
        all
    }
}
