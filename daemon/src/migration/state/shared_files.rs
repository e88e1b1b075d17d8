// SPDX-License-Identifier: MIT OR Apache-2.0

//! Open files that the target opens again by their paths: those on shared file systems, and those that every node has.

use std::collections::BTreeSet;
use std::fs::Metadata;

use ssi::proto::node_file::is_node_file;
use ssi::proto::uapi::FileId;
use unum_api::failure::Failure;

use super::{State, Target, Tree};
use crate::migration::plan::{Fate, Plan, named, paths};
use crate::process::object::Object;
use crate::process::{mounts, proc};
use crate::transport::messages::Prepare;
use crate::transport::messages::plan::{Needs, OpenFile};

#[derive(Default)]
pub(crate) struct SharedFiles {
    open: Vec<(FileId, OpenFile)>,
    /// The logs of a job that is at its home.
    logs: Vec<FileId>,
    goes_home: bool,
}

impl State for SharedFiles {
    fn survey(tree: &Tree) -> Result<Self, Failure> {
        let selection = &tree.selection;
        let mut found = Self {
            goes_home: selection.goes_home,
            ..Self::default()
        };
        let table = std::cell::LazyCell::new(|| mounts::of(selection.pid));
        let mut seen = BTreeSet::new();
        for file in tree.open().iter().flatten() {
            let ino = file.ino;
            if !selection.intent.forwards
                && is_node_file(&file.name, file.flags.cast_unsigned())
                && let Some(metadata) = file.link.metadata().ok().filter(Metadata::is_file)
            {
                let flags = file.flags & libc::O_PATH;
                if seen.insert((&file.name, flags)) && tree.reserve(&file.name) {
                    let path = file.name.clone();
                    found
                        .open
                        .push((paths::id_of(&metadata), OpenFile { path, ino, flags }));
                }
            } else if let Some(index) = tree.shared_mount_of(&file.name)
                && let device = tree.shared_mounts()[index].0
                && let flags = file.flags & paths::ACCESS
                && file.flags & libc::O_PATH == 0
                && seen.insert((&file.name, flags))
                && let Some(path) = proc::name_of(&file.link)
                && table
                    .iter()
                    .any(|m| m.id == file.mount && m.device == device)
                && tree.reserve(&path)
            {
                // Without stat(2), for which NFS would first write back all of the file.
                let id = FileId {
                    major: device.major,
                    minor: device.minor,
                    ino: ino.into(),
                };
                found.open.push((id, OpenFile { path, ino, flags }));
                found.logs.extend(
                    (file.is_log() && selection.from.allocates(selection.pid)).then_some(id),
                );
            }
        }
        Ok(found)
    }

    fn request(&self, _: &mut Prepare, needs: &mut Needs) {
        needs.open = self.open.iter().map(|file| file.1.clone()).collect();
    }

    fn plan(&self, target: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        let Some(target) = target else { return Ok(()) };
        let mut appended = BTreeSet::new();
        for ((id, file), &fails) in self.open.iter().zip(&target.fit.unopened) {
            let path = String::from_utf8_lossy(&file.path);
            // Other jobs may write to the log of a balanced one, and its user may follow it.
            if fails || plan.intent.is_automatic() && self.logs.contains(id) {
                plan.cost.may_be_improved |= fails;
                plan.directions.forwarded.push(*id);
                plan.leave_open(Object::File(path.into_owned()));
            } else if file.flags & libc::O_APPEND != 0 && !plan.intent.forwards && !self.goes_home {
                // NFS has no atomic append, and no home remains to make the appends of all writers.
                appended.insert(path);
            }
        }
        if let Some(names) = named(&appended) {
            plan.tell(
                Fate::Changed,
                &names,
                [format!(
                    "only programs on {} can safely append to {names}",
                    target.node
                )],
            );
        }
        Ok(())
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        let id: FileId = zerocopy::FromZeros::new_zeroed();
        for (what, fails) in [
            ("a log on NFS", false),
            ("an open file on NFS that the target cannot open", true),
        ] {
            table.row(what, |_, target| {
                target.fit.unopened = vec![fails];
                let file = OpenFile {
                    flags: libc::O_APPEND,
                    ..OpenFile::default()
                };
                Self {
                    open: vec![(id, file)],
                    logs: vec![id],
                    goes_home: false,
                }
            });
        }
    }
}
