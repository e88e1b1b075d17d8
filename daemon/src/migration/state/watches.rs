// SPDX-License-Identifier: MIT OR Apache-2.0

//! Watches of inotify(7) on shared file systems. They move, but a kernel reports only the changes that its own programs make.

use std::collections::{BTreeSet, HashSet};

use ssi::proto::uapi::Device;
use unum_api::failure::Failure;

use super::{State, Target, Tree};
use crate::migration::intent::Medium;
use crate::migration::plan::{Fate, Plan, named};
use crate::migration::shared_mounts;
use crate::process::open_on::OpenOn;
use crate::transport::messages::Mount;

#[derive(Default)]
pub(crate) struct Watches {
    /// All shared mounts in use, in the order of the target's answer.
    mounts: Vec<(Device, Mount)>,
    /// The major and minor numbers of the watched devices.
    watched: HashSet<(u32, u32)>,
}

impl State for Watches {
    fn survey(tree: &Tree) -> Result<Self, Failure> {
        let mut found = Self::default();
        if tree.intent().to != Medium::Node || tree.shared_mounts().is_empty() {
            return Ok(found);
        }
        found.mounts = tree.shared_mounts().to_vec();
        for (&pid, open) in tree.pids.iter().zip(tree.open()) {
            if open.iter().any(|file| file.name == b"anon_inode:inotify") {
                found.watched.extend(OpenOn::of(pid).watched);
            }
        }
        Ok(found)
    }

    fn plan(&self, target: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        let Some(Target { node, answer, .. }) = target else {
            return Ok(());
        };
        // Watches on a file system that the target lacks do not move.
        for device in shared_mounts::common(&self.mounts, &answer.mounted) {
            let numbers = (device.major.get(), device.minor.get());
            if !self.watched.contains(&numbers) {
                continue;
            }
            // `/proc` shows only the device of a watch, which may be mounted in several places.
            let places = self.mounts.iter().filter(|mount| mount.0 == device);
            let paths = places.map(|mount| String::from_utf8_lossy(&mount.1.path));
            if let Some(names) = named(&BTreeSet::from_iter(paths)) {
                let note = format!(
                    "its inotify watches on {names} see only what programs on {node} change"
                );
                plan.tell(Fate::Changed, &names, [note]);
            }
        }
        Ok(())
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        table.row("an inotify watch on NFS", |_, target| {
            target.answer.mounted = vec![true];
            Self {
                mounts: vec![(zerocopy::FromZeros::new_zeroed(), Mount::default())],
                watched: HashSet::from([(0, 0)]),
            }
        });
    }
}
