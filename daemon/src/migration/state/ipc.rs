// SPDX-License-Identifier: MIT OR Apache-2.0

//! System V queues and semaphores that the processes may share with relatives that stay: what a process got from its parent, it
//! may use later. If no relative stays, the module takes along what only these processes use.

use std::collections::BTreeSet;

use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;

use super::{Stage, State, Target, Tree};
use crate::migration::intent::{Accepts, Medium};
use crate::migration::plan::{Fate, Plan};
use crate::process::{ipc, proc};

pub(crate) struct SharedIpc {
    /// The name of one shared queue or set of semaphores.
    shared: Option<String>,
    /// Whether the user owns any. Nothing tells which of their IDs the processes know.
    has_owner: bool,
}

/// Names an object that the processes `pids` below `roots` share with relatives. Blocks.
pub(crate) fn shared_by(roots: &[u32], pids: &[u32]) -> Option<String> {
    let moving = BTreeSet::from_iter(pids);
    let copies = roots.iter().copied().flat_map(proc::copies);
    let staying = Vec::from_iter(copies.filter(|copy| !moving.contains(copy)));
    (!staying.is_empty()).then(|| ipc::used_by(&[pids, &staying].concat()))?
}

impl State for SharedIpc {
    fn stage() -> Stage {
        Stage::First
    }

    fn survey(tree: &Tree) -> Result<Self, Failure> {
        let has_run = !tree.selection.is_unstarted;
        let is_owner = |uid: &u32| ipc::owners().contains(uid);
        Ok(Self {
            shared: has_run
                .then(|| shared_by(&tree.roots(), &tree.pids))
                .flatten(),
            has_owner: has_run && proc::uids(tree.selection.pid).first().is_some_and(is_owner),
        })
    }

    fn plan(&self, _: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        match &self.shared {
            Some(what) if plan.intent.to == Medium::Node => {
                return Err(Failure::refused(Reason::SysvIpc, what));
            }
            // A restart in this boot finds the object where it is.
            shared => {
                let note =
                    |what| format!("its image lacks what it may share with its relatives: {what}");
                plan.tell(Fate::Changed, "System V objects", shared.as_ref().map(note));
            }
        }
        let intent = plan.intent;
        if self.has_owner && (intent.to != Medium::Disk || intent.accepts == Accepts::Anything) {
            // With a note, `--strict` would refuse every park of such a user.
            let is_drain = intent.to == Medium::Node && !intent.forwards;
            let note = "of its user's System V queues and semaphores, it keeps only those that it has used last";
            plan.add(Fate::Left, "the other System V objects of its user")
                .note = is_drain.then(|| note.to_owned());
        }
        Ok(())
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        table.row("semaphores of a parent that stays", |_, _| Self {
            shared: Some("semaphores 1".into()),
            has_owner: false,
        });
        table.row(
            "a queue of its user that another program has used last",
            |_, _| Self {
                shared: None,
                has_owner: true,
            },
        );
    }
}
