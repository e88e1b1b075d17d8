// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files of users that only this machine has, and that their programs may look for by name. Those that go with
//! no program are lost. Looking at them blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::stat::makedev;
use ssi::proto::id::NodeId;
use ssi::proto::local_files::{PLACES, RUNTIME};

use crate::migration::carry::outgoing::{Delivered, Outcome};
use crate::migration::carry::places::OF_SESSIONS;
use crate::migration::state::directories::is_shared;
use crate::process::{mounts, proc, programs, queues};

/// Entries that are examined in one place.
const MAX_ENTRIES: usize = 400_000;

/// What users have in the places for temporary files.
#[derive(Debug, Default)]
pub struct Temporary {
    /// By UID: files and directories. A directory stands for all that is in it.
    pub of_users: BTreeMap<u32, BTreeSet<String>>,
    /// The places with more entries than were examined.
    pub unread: BTreeSet<PathBuf>,
}

/// Where the files of users go in one drain, by UID.
#[derive(Debug, Default)]
pub struct Owners {
    /// For those who have files: the node to which their programs should go, so that they still share them.
    hosts: BTreeMap<u32, Option<NodeId>>,
    /// For each program that takes files along, the paths that it passes over.
    passed: BTreeMap<u32, Vec<BTreeSet<PathBuf>>>,
}

impl Owners {
    /// Notes who has files.
    pub fn expect(&mut self, found: &Temporary) {
        self.hosts
            .extend(found.of_users.keys().map(|uid| (*uid, None)));
    }

    /// The first choice for a program of this user, if the load speaks for `best`.
    pub fn host(&mut self, uid: u32, best: NodeId) -> NodeId {
        self.hosts
            .get_mut(&uid)
            .map_or(best, |host| *host.get_or_insert(best))
    }

    /// A program takes files to a node.
    pub fn moves(&mut self, uid: u32, to: NodeId, carried: Option<&Outcome>) {
        let Some(carried) = carried else {
            return;
        };
        self.hosts.entry(uid).and_modify(|host| *host = Some(to));
        self.passed
            .entry(uid)
            .or_default()
            .push(carried.passed.clone());
    }

    /// A park saves the files of this user, and names those that it cannot.
    pub fn parks(&mut self, uid: u32) {
        self.passed
            .entry(uid)
            .or_insert_with(|| vec![BTreeSet::new()]);
    }

    /// Whether no program has dealt with all that is at this path.
    pub fn is_left(&self, uid: u32, path: &Path) -> bool {
        let mut programs = self.passed.get(&uid).into_iter().flatten();
        path.starts_with(queues::PLACE)
            || programs.all(|passed| {
                passed
                    .iter()
                    .any(|p| p.starts_with(path) || path.starts_with(p))
            })
    }
}

impl Temporary {
    /// Adds what is there now. Shared memory that the processes `moving` have mapped goes with them.
    pub fn look(&mut self, moving: &[u32]) {
        for queue in queues::all(moving) {
            if !queue.is_open && programs::is_person(queue.uid) {
                self.of_users
                    .entry(queue.uid)
                    .or_default()
                    .insert(queue.path);
            }
        }
        let all = mounts::of(1);
        let mut skipped = BTreeSet::from_iter(all.iter().map(|m| proc::path(&m.path)));
        let shm = fs::metadata("/dev/shm").map(|m| m.dev()).ok();
        let mapped = moving
            .iter()
            .flat_map(|pid| proc::mapped_files(*pid).unwrap_or_default());
        let mapped = mapped.map(|m| {
            (
                makedev(m.id.major.get().into(), m.id.minor.get().into()),
                m.id.ino.get(),
            )
        });
        let mapped = mapped.filter(|file| Some(file.0) == shm).collect();
        let mut places = Vec::from(PLACES.map(PathBuf::from));
        for of_user in fs::read_dir(RUNTIME).into_iter().flatten().flatten() {
            skipped.extend(OF_SESSIONS.map(|name| of_user.path().join(name)));
            places.push(of_user.path());
        }
        for place in places.iter().filter(|place| !is_shared(place, &all)) {
            self.walk(place, &skipped, &mapped);
        }
    }

    /// Sockets do not count: those on which a program listens move with it. An empty directory does, like the one that R makes for
    /// its later files.
    fn walk(&mut self, place: &Path, skipped: &BTreeSet<PathBuf>, moving: &BTreeSet<(u64, u64)>) {
        let mut budget = 0..MAX_ENTRIES;
        let mut delivered = Delivered::default();
        let mut inside = |path: &Path| {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            Vec::from_iter(entries.zip(&mut budget).map(|entry| entry.0.path()))
        };
        let device = place.metadata().map(|m| m.dev()).ok();
        for top in inside(place) {
            let (mut todo, mut owner) = (vec![top.clone()], None);
            while let Some(path) = todo.pop() {
                let file = (!skipped.contains(&path)).then(|| path.symlink_metadata().ok());
                // The alias of a segment shows another device.
                let Some(file) = file
                    .flatten()
                    .filter(|f| Some(f.dev()) == device || !place.starts_with("/dev"))
                else {
                    continue;
                };
                let owns_top = *owner.get_or_insert(file.uid()) == file.uid();
                let below = if file.is_dir() {
                    inside(&path)
                } else {
                    Vec::new()
                };
                let counts = file.is_file() || file.is_dir() && below.is_empty();
                todo.extend(below);
                if counts
                    && programs::is_person(file.uid())
                    && !moving.contains(&(file.dev(), file.ino()))
                    && !delivered.has(&path, &file)
                {
                    let name = if owns_top { &top } else { &path }.display().to_string();
                    self.of_users.entry(file.uid()).or_default().insert(name);
                    if owns_top {
                        break;
                    }
                }
            }
        }
        if budget.is_empty() {
            self.unread.insert(place.to_owned());
        }
    }
}
