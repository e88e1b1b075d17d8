// SPDX-License-Identifier: MIT OR Apache-2.0

//! What programs like find and fakeroot remember by device and inode numbers, which differ on another machine.

use std::collections::BTreeSet;

use unum_api::failure::Failure;

use super::{Stage, State, Target, Tree};
use crate::migration::carry::Scope;
use crate::migration::intent::{Intent, Medium};
use crate::migration::plan::{Fate, Plan, inodes};

pub(crate) struct Inodes(BTreeSet<String>);

/// Whether the processes get other local disks.
fn changes_disks(intent: Intent) -> bool {
    intent.to != Medium::Disk
}

impl State for Inodes {
    fn stage() -> Stage {
        Stage::Quick
    }

    fn survey(tree: &Tree) -> Result<Self, Failure> {
        // The pass over the temporary files looks for them again while the processes stand still.
        let is_found_later = tree.selection.files == Some(Scope::All);
        if is_found_later || tree.selection.is_unstarted || !changes_disks(tree.intent()) {
            return Ok(Self(BTreeSet::new()));
        }
        Ok(Self(inodes::losses(&tree.pids, false)))
    }

    fn plan(&self, _: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        for loss in &self.0 {
            plan.add(Fate::Lost, loss.as_str());
        }
        Ok(())
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        table.row("the walk of `find` through a local disk", |intent, _| {
            Self(BTreeSet::from_iter(
                changes_disks(intent).then(|| "the walk of find".into()),
            ))
        });
    }
}
