// SPDX-License-Identifier: MIT OR Apache-2.0

//! The restrictions that the processes have from the slices of their user, like `IPAddressDeny=`. The target must have the same.

use unum_api::failure::Failure;

use super::{Stage, State, Target, Tree};
use crate::migration::cgroup_filters;
use crate::migration::plan::{Fate, Plan};
use crate::transport::messages::Prepare;
use crate::transport::messages::plan::Needs;

pub(crate) struct Filters(Vec<String>);

impl State for Filters {
    fn stage() -> Stage {
        Stage::Quick
    }

    fn survey(tree: &Tree) -> Result<Self, Failure> {
        let rules = cgroup_filters::needed_by(&tree.pids, tree.intent().in_unit)?;
        // At its home, a program returns into its own cgroup.
        Ok(Self(if tree.selection.goes_home {
            Vec::new()
        } else {
            rules
        }))
    }

    fn request(&self, _: &mut Prepare, needs: &mut Needs) {
        needs.filters.clone_from(&self.0);
    }

    fn plan(&self, _: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        for rule in &self.0 {
            plan.add(Fate::Kept, rule.as_str());
        }
        Ok(())
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        table.row("`IPAddressDeny=` of `user.slice` on all nodes", |_, _| {
            Self(vec!["IPAddressDeny=any of user.slice".into()])
        });
    }
}
