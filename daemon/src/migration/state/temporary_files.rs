// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files of the user in `/tmp` and like places. Nobody knows which of their names a program remembers.

use ssi::proto::id::NodeId;
use unum_api::failure::Failure;

use super::{Stage, State, Target, Tree};
use crate::migration::carry::Scope;
use crate::migration::carry::outgoing::staying;
use crate::migration::intent::Medium;
use crate::migration::plan::{Fate, Plan};
use crate::process::proc;
use crate::process::programs::is_person;

const FILES: &str = "the temporary files of its user";

pub(crate) struct TemporaryFiles {
    from: NodeId,
    copied: Option<Scope>,
    /// In a dry run that copies none: the names of the first ones.
    staying: Vec<String>,
}

impl State for TemporaryFiles {
    fn stage() -> Stage {
        Stage::Quick
    }

    fn survey(tree: &Tree) -> Result<Self, Failure> {
        let selection = &tree.selection;
        let user = (selection.is_dry && !selection.intent.takes_files)
            .then(|| proc::file_user(selection.pid))
            .flatten();
        Ok(Self {
            from: selection.from,
            copied: selection.files,
            staying: user
                .iter()
                .filter(|user| is_person(user.uid))
                .flat_map(staying)
                .collect(),
        })
    }

    fn plan(&self, target: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        let from = self.from;
        if self.copied == Some(Scope::Counters) {
            let note = "jstat finds the present counters of a JVM only on the node where it runs";
            plan.tell(Fate::Changed, "the counters of a JVM", [note.to_owned()]);
        }
        if let Some(carried) = target.and_then(|target| target.carried.as_ref()) {
            plan.cost.may_be_improved |= carried.may_be_improved;
            for loss in &carried.losses {
                plan.add(Fate::Lost, loss.as_str());
            }
        }
        let (fate, note) = match plan.intent.to {
            Medium::Node if self.copied == Some(Scope::All) => (Fate::Kept, None),
            Medium::Disk if plan.intent.takes_files => (Fate::Kept, None),
            Medium::Edge => (
                Fate::Left,
                Some(format!("files that it does not have open stay on {from}")),
            ),
            _ if self.staying.is_empty() => (Fate::Left, None),
            _ => {
                let names = self.staying.join(", ");
                (
                    Fate::Left,
                    Some(format!(
                        "these files of its user stay on {from}, except shared memory that it has open or mapped: {names}"
                    )),
                )
            }
        };
        plan.add(fate, FILES).note = note;
        Ok(())
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        table.row("a closed file in `/tmp`", |intent, _| Self {
            from: NodeId::ALONE,
            copied: intent.takes_files.then_some(Scope::All),
            staying: Vec::new(),
        });
    }
}
