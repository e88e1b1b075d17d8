// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the user of a cluster session has mounted with `ssictl bind`.

use unum_api::failure::Failure;

use super::{Stage, State, Target, Tree};
use crate::migration::bindings;
use crate::migration::intent::Medium;
use crate::migration::plan::{Fate, Plan};

/// Whether the processes have bindings.
pub(crate) struct Bindings(bool);

impl State for Bindings {
    fn stage() -> Stage {
        Stage::Quick
    }

    fn survey(tree: &Tree) -> Result<Self, Failure> {
        Ok(Self(!bindings::common(&tree.pids)?.is_empty()))
    }

    fn plan(&self, _: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        if !self.0 {
            return Ok(());
        }
        if plan.intent.to != Medium::Node {
            return Err(bindings::refused(
                "a program with bindings cannot be stored",
            ));
        }
        if plan.intent.is_automatic() {
            return Err(bindings::refused("it has bindings"));
        }
        plan.add(Fate::Kept, "its bindings");
        Ok(())
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        table.row("a binding of `ssictl bind`", |_, _| Self(true));
    }
}
