// SPDX-License-Identifier: MIT OR Apache-2.0

//! The shared file systems that the processes use. Without one, they would write to the directory below its mount point.

use std::collections::BTreeSet;

use ssi::proto::uapi::{Device, Reason};
use unum_api::failure::Failure;

use super::{State, Target, Tree};
use crate::migration::plan::{Fate, Plan};
use crate::migration::{bindings, shared_mounts};
use crate::process::proc;
use crate::transport::messages::plan::Needs;
use crate::transport::messages::{Mount, Prepare};

#[derive(Default)]
pub(crate) struct Mounts {
    all: Vec<(Device, Mount)>,
    /// The indexes of those with a working directory, or an open or mapped file. Empty if the source forwards.
    indispensable: BTreeSet<usize>,
    /// Those of `ssictl import`, which every target mounts.
    imported: Vec<Device>,
}

impl State for Mounts {
    fn survey(tree: &Tree) -> Result<Self, Failure> {
        let mut found = Self {
            all: tree.shared_mounts().to_vec(),
            imported: bindings::imported(tree.selection.pid),
            ..Self::default()
        };
        if tree.intent().forwards || found.all.is_empty() {
            return Ok(found);
        }
        for (&pid, open) in tree.pids.iter().zip(tree.open()) {
            let mapped = proc::mapped_files(pid).unwrap_or_default().into_iter();
            let paths = mapped
                .filter_map(|m| proc::name_of(&proc::mapping(pid, &m.range)))
                .chain(proc::working_directory(pid))
                .chain(open.iter().map(|file| file.name.clone()));
            found
                .indispensable
                .extend(paths.filter_map(|path| tree.shared_mount_of(&path)));
        }
        Ok(found)
    }

    fn request(&self, request: &mut Prepare, _: &mut Needs) {
        request.mounts = self.all.iter().map(|mount| mount.1.clone()).collect();
    }

    fn plan(&self, target: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        let Some(Target {
            node, answer, fit, ..
        }) = target
        else {
            return Ok(());
        };
        for (index, (_, mount)) in self.all.iter().enumerate() {
            let [source, path] =
                [&mount.source, &mount.path].map(|name| String::from_utf8_lossy(name));
            let is_mounted = answer.mounted.get(index) == Some(&true);
            let is_there = is_mounted || fit.served.get(index) == Some(&true);
            if !is_mounted && plan.intent.is_automatic() {
                return Err(Failure::refused(
                    Reason::TargetRefused,
                    format!("{node} does not have the same shared file systems"),
                ));
            }
            if !is_there && self.indispensable.contains(&index) {
                return Err(Failure::declined(
                    "missing-mount",
                    format!("{node} has not mounted {source} on {path}"),
                ));
            }
            plan.cost.may_be_improved |= !is_mounted;
            plan.add(if is_there { Fate::Kept } else { Fate::Left }, &*path);
        }
        let common = shared_mounts::common(&self.all, &answer.mounted).into_iter();
        plan.directions.devices = common
            .chain(self.imported.clone())
            .take(shared_mounts::MAX_MOUNTS)
            .collect();
        Ok(())
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        table.row("an NFS mount in use that the target lacks", |intent, _| {
            Self {
                all: vec![(zerocopy::FromZeros::new_zeroed(), Mount::default())],
                indispensable: (!intent.forwards).then_some(0).into_iter().collect(),
                ..Self::default()
            }
        });
    }
}
