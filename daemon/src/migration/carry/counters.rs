// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files in which JVMs keep counters for jstat(1). They are mapped shared, which cannot be forwarded, so they are copied even if
//! the home stays. Other mapped files are not: their readers at home would take old contents for the program's result.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use ssi::proto::local_files::is_local;
use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;

use super::places::Id;
use super::usage::Usage;
use crate::process::maps::mappings;
use crate::process::proc;

/// Whether a path is that of a JVM's counters.
pub fn is_counters(path: &[u8]) -> bool {
    let name = path
        .strip_prefix(b"/tmp/hsperfdata_")
        .and_then(|rest| rest.splitn(2, |b| *b == b'/').nth(1));
    name.is_some_and(|pid| pid.iter().all(u8::is_ascii_digit))
}

/// The counters of the JVMs in a tree, by their paths.
#[derive(Debug)]
pub struct Counters(BTreeMap<PathBuf, Id>);

impl Counters {
    /// Finds the counters that these processes write. Blocks.
    ///
    /// # Errors
    /// When they write to another mapped temporary file, or an outsider reads the counters.
    pub fn of(pids: &[u32]) -> Result<Self, Failure> {
        let refused = |path: &PathBuf, why| {
            Err(Failure::refused(
                Reason::SharedMapping,
                format!("{}, {why}", path.display()),
            ))
        };
        let (own, mut files) = (Usage::of(pids.iter().copied()), BTreeMap::new());
        for pid in pids {
            for m in mappings(&proc::maps(*pid)) {
                let id = (m.device.0, m.device.1, m.ino);
                // The module moves these two kinds as memory.
                let is_memory = m.name.starts_with(b"/dev/shm/") || m.name.ends_with(proc::DELETED);
                if !own.shared.contains(&id) || !is_local(m.name) || is_memory {
                    continue;
                }
                if !is_counters(m.name) {
                    return refused(&proc::path(m.name), "which only a drain takes along");
                }
                files.insert(proc::path(m.name), id);
            }
        }
        let members = BTreeSet::from_iter(pids);
        let others =
            Usage::of(proc::all().filter(|pid| !files.is_empty() && !members.contains(pid)));
        match files.iter().find(|(path, id)| others.uses(path, **id)) {
            Some((path, _)) => refused(path, "which another program uses"),
            None => Ok(Self(files)),
        }
    }

    /// Whether the tree has no JVM with counters.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The usage of a tree that uses nothing else.
    pub(super) fn usage(&self) -> Usage {
        Usage {
            open: self.0.keys().cloned().collect(),
            shared: self.0.values().copied().collect(),
            storable: self.0.values().map(|id| id.2).collect(),
            ..Usage::default()
        }
    }
}
