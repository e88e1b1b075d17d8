// SPDX-License-Identifier: MIT OR Apache-2.0

//! Process groups that also have members that stay. If the source does not forward, a signal for such a group can miss those that move.

use std::collections::{BTreeMap, BTreeSet};

use unum_api::failure::Failure;

use super::{Stage, State, Target, Tree};
use crate::migration::intent::{Intent, Medium};
use crate::migration::plan::{Fate, Plan, named};
use crate::process::proc;
use crate::process::stat::Stat;

/// The groups that the move splits, by the first process of each program.
#[derive(Default)]
pub(crate) struct Groups(BTreeMap<u32, BTreeSet<u32>>);

/// Whether this way of moving leaves nothing on the source that passes signals on.
fn splits_groups(intent: Intent) -> bool {
    intent.to == Medium::Node && !intent.forwards
}

/// Those of `groups` that have a living member outside of the tree. Makes one pass over `/proc`.
fn with_outsiders(tree: &Tree, groups: &BTreeSet<u32>) -> BTreeSet<u32> {
    let moving = BTreeSet::from_iter(tree.pids.iter().copied());
    let others = proc::all().filter(|pid| !moving.contains(pid));
    let mut members = Vec::from_iter(others.filter_map(|pid| {
        let stat = Stat::of(pid).filter(|stat| groups.contains(&stat.group))?;
        Some((pid, stat.group))
    }));
    if !members.is_empty() {
        // A child that was born during the pass moves, too.
        let moving = BTreeSet::from_iter(tree.selection.processes());
        members.retain(|(pid, _)| !moving.contains(pid) && proc::is_alive(*pid));
    }
    members.into_iter().map(|(_, group)| group).collect()
}

impl State for Groups {
    // Only this stage keeps the pass over `/proc` to one, and still reaches `ssictl why` without a target.
    fn stage() -> Stage {
        Stage::First
    }

    fn survey(tree: &Tree) -> Result<Self, Failure> {
        let mut found = Self::default();
        if !splits_groups(tree.intent()) {
            return Ok(found);
        }
        let group_of = |&pid: &u32| Some((pid, Stat::of(pid).filter(|stat| stat.is_alive)?.group));
        let members = BTreeMap::from_iter(tree.pids.iter().filter_map(group_of));
        let split = with_outsiders(tree, &members.values().copied().collect());
        if split.is_empty() {
            return Ok(found);
        }
        for root in tree.roots() {
            let family = proc::moving(root, tree.selection.leave_children);
            let groups = family.iter().filter_map(|pid| members.get(pid)).copied();
            found.0.insert(root, &BTreeSet::from_iter(groups) & &split);
        }
        Ok(found)
    }

    fn plan(&self, _: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        for (root, groups) in &self.0 {
            if let Some(names) = named(groups) {
                let item = plan.add(Fate::Changed, format!("process group {names}"));
                item.program = Some(*root);
                item.note = Some(format!(
                    "a signal for process group {names} can miss it, because other members stay"
                ));
            }
        }
        Ok(())
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        table.row("a process group with a member that stays", |intent, _| {
            Self(BTreeMap::from_iter(
                splits_groups(intent).then(|| (7, BTreeSet::from([5]))),
            ))
        });
    }
}
