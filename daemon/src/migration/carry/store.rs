// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a node knows about the local files of one user, and the removal of copies that nobody needs any more.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use ssi::proto::id::NodeId;

use super::change;
use super::journal::Journal;
use super::places::Places;
use super::usage::Usage;
use super::versions::{INCOMPLETE_NS, Versions};
use crate::worker::marshal;

#[derive(Debug, Default)]
pub(super) struct Store {
    pub(super) journal: Journal,
    pub(super) versions: Versions,
}

marshal!(Store { journal, versions });

impl Store {
    /// What a worker gets, and returns in place of this. If the worker is lost, so are only the hashes.
    pub(super) fn lend(&mut self) -> Self {
        Self {
            journal: self.journal.clone(),
            versions: std::mem::take(&mut self.versions),
        }
    }

    /// Removes a copy that nobody uses, if it has this version, is incomplete, or is an empty directory.
    pub(super) fn discard(
        &mut self,
        places: &Places,
        usage: &Usage,
        path: &Path,
        version: Option<u64>,
    ) {
        let (Some(place), Ok(found)) = (places.of(path), places.find(path)) else {
            return;
        };
        let id = place.id(found.stat.ino());
        let is_spare = !usage.uses(path, id)
            && self
                .versions
                .describe(path, &found, id)
                .is_ok_and(|(now, _)| {
                    found.stat.is_dir()
                        || Some(now.version) == version
                        || now.modified_ns == INCOMPLETE_NS
                });
        if is_spare && change::remove(places, path).is_ok() {
            self.journal.paths.remove(path);
        }
    }

    /// The user's last guest from `home` has returned there: removes the copies that have gone back, and that no other guest
    /// has brought, with the files that were added to them. Unless he `is_gone` from this node, a program may know them by name.
    pub(super) fn tidy(&mut self, places: &Places, usage: &Usage, home: u32, is_gone: bool) {
        let all = &self.journal.paths;
        let is_copy = |path: &Path| {
            all.get(path)
                .is_some_and(|h| h.is_copy && h.came_from == [home])
        };
        let spare = all
            .iter()
            .rev()
            .filter(|(path, _)| is_gone && path.ancestors().any(is_copy));
        let spare = Vec::from_iter(spare.map(|(path, h)| (path.clone(), h.returned)));
        self.versions = Versions::default();
        for (path, version) in spare {
            self.discard(places, usage, &path, version);
        }
        self.journal.guests_since_s.remove(&home);
        self.journal.arrived_s.retain(|pid, _| {
            NodeId::of_pid(*pid).is_some_and(|node| u32::from(node.get()) != home)
        });
        for history in self.journal.paths.values_mut() {
            if history.came_from.contains(&home) || history.returned.is_some() {
                // To delete what is left here means nothing for the files at home.
                history.came_from.retain(|other| *other != home);
                (history.sent_s, history.returned) = (0, None);
            }
        }
    }
}
