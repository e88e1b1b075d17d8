// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a node remembers about the files of a user that it has sent or received.
//!
//! Each copy comes with the versions from which it has developed, and replaces only one of these. So a node may forget everything at
//! its boot: it then takes what it lacks, and what has developed from the files on its disks.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use prost::Message;

use super::places::bytes;
use super::versions::{MAX_FILES, now_s};
use crate::process::proc;
use crate::worker::marshal;

/// Versions that are kept of one file. The first ones are those that its home may still have.
const MAX_PAST: usize = 64;
const FIRST_KEPT: usize = 16;
/// Guests whose arrival is remembered.
const MAX_GUESTS: usize = 1024;
/// Moves that follow each other within this time count as parts of one drain.
const RECENT_S: i64 = 15 * 60;

pub(super) fn is_recent(time_s: i64) -> bool {
    now_s().saturating_sub(time_s) < RECENT_S
}

/// What is known about one path.
#[derive(Clone, PartialEq, Message)]
pub(super) struct History {
    /// The versions that it has had.
    #[prost(fixed64, repeated, tag = "1")]
    pub(super) past: Vec<u64>,
    /// When it was offered to this node, unless it has been sent since.
    #[prost(int64, tag = "2")]
    pub(super) received_s: i64,
    #[prost(int64, tag = "3")]
    pub(super) sent_s: i64,
    /// The homes of the guests with which it came.
    #[prost(uint32, repeated, tag = "4")]
    pub(super) came_from: Vec<u32>,
    /// Whether this node had no such file before.
    #[prost(bool, tag = "5")]
    pub(super) is_copy: bool,
    /// The version that has gone home with a program.
    #[prost(fixed64, optional, tag = "6")]
    pub(super) returned: Option<u64>,
    /// When it has last gone with a program.
    #[prost(int64, tag = "7")]
    pub(super) delivered_s: i64,
    /// Its device and inode number here when it came.
    #[prost(uint64, tag = "8")]
    pub(super) device: u64,
    #[prost(uint64, tag = "9")]
    pub(super) ino: u64,
}

impl History {
    /// It comes with a guest from `home`, or with a program of this node if that is 0.
    pub(super) fn comes(&mut self, home: u32, is_new: bool) {
        self.is_copy = home != 0 && (self.is_copy || is_new);
        if home != 0 && !self.came_from.contains(&home) {
            self.came_from.push(home);
        }
    }

    pub(super) fn add(&mut self, version: u64) {
        if !self.past.contains(&version) {
            self.past.push(version);
        }
        if self.past.len() > MAX_PAST {
            self.past.remove(FIRST_KEPT);
        }
    }
}

#[derive(Clone, PartialEq, Message)]
struct StoredJournal {
    #[prost(bytes = "vec", repeated, tag = "1")]
    paths: Vec<Vec<u8>>,
    #[prost(message, repeated, tag = "2")]
    histories: Vec<History>,
    #[prost(btree_map = "uint32, int64", tag = "3")]
    guests_since_s: BTreeMap<u32, i64>,
    #[prost(btree_map = "uint32, int64", tag = "4")]
    arrived_s: BTreeMap<u32, i64>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Journal {
    pub(super) paths: BTreeMap<PathBuf, History>,
    /// By home: when its first guest came.
    pub(super) guests_since_s: BTreeMap<u32, i64>,
    /// By PID: when a guest first came. A drain may fetch it home, and send it here again.
    pub(super) arrived_s: BTreeMap<u32, i64>,
}

marshal!(messages: History);
marshal!(Journal {
    paths,
    guests_since_s,
    arrived_s
});

impl Journal {
    /// A copy that has only these paths.
    pub(super) fn excerpt(&self, paths: impl Iterator<Item = PathBuf>) -> Self {
        let known = paths.filter_map(|path| {
            self.paths
                .get(&path)
                .cloned()
                .map(|history| (path, history))
        });
        Self {
            paths: known.collect(),
            guests_since_s: self.guests_since_s.clone(),
            arrived_s: BTreeMap::new(),
        }
    }

    /// Takes back an [`Self::excerpt`] to which paths may have been added.
    pub(super) fn merge(&mut self, excerpt: Self) {
        for (path, history) in excerpt.paths {
            *self.of(&path) = history;
        }
        self.guests_since_s = excerpt.guests_since_s;
    }

    /// It is empty if the file is missing or damaged.
    pub(super) fn load(file: &Path) -> Self {
        let stored =
            StoredJournal::decode(&fs::read(file).unwrap_or_default()[..]).unwrap_or_default();
        Self {
            paths: stored
                .paths
                .iter()
                .map(|path| proc::path(path))
                .zip(stored.histories)
                .collect(),
            guests_since_s: stored.guests_since_s,
            arrived_s: stored.arrived_s,
        }
    }

    pub(super) fn save(&self, file: &Path) -> io::Result<()> {
        let stored = StoredJournal {
            paths: self.paths.keys().map(|path| bytes(path)).collect(),
            histories: self.paths.values().cloned().collect(),
            guests_since_s: self.guests_since_s.clone(),
            arrived_s: self.arrived_s.clone(),
        };
        DirBuilder::new()
            .mode(0o700)
            .recursive(true)
            .create(file.with_file_name(""))?;
        let new = file.with_extension("new");
        fs::write(&new, stored.encode_to_vec())?;
        fs::rename(new, file)
    }

    /// A guest comes at `time_s`. If it `is_alone`, the earlier ones from its home do not count any more.
    pub(super) fn arrives(&mut self, pid: u32, home: u32, time_s: i64, is_alone: bool) {
        let first_s = *self.arrived_s.entry(pid).or_insert(time_s);
        let since_s = self.guests_since_s.entry(home).or_insert(first_s);
        if is_alone || first_s < *since_s {
            *since_s = first_s;
        }
        if self.arrived_s.len() > MAX_GUESTS {
            self.arrived_s.pop_first();
        }
    }

    pub(super) fn of(&mut self, path: &Path) -> &mut History {
        if self.paths.len() >= 2 * MAX_FILES && !self.paths.contains_key(path) {
            let time = |h: &History| h.received_s.max(h.sent_s);
            let oldest = self.paths.values().map(time).min();
            self.paths.retain(|_, h| Some(time(h)) != oldest);
        }
        self.paths.entry(path.to_owned()).or_default()
    }
}
