// SPDX-License-Identifier: MIT OR Apache-2.0

//! The limits of the cgroups that the processes are in.

use ssi::proto::uapi::Reason;
use unum_api::failure::{Cause, Failure, Refusal};

use super::{Stage, State, Target, Tree};
use crate::migration::cgroups;
use crate::migration::intent::{Accepts, Medium};
use crate::migration::plan::{Fate, Plan};
use crate::transport::messages::Prepare;
use crate::transport::messages::plan::{Cgroup, Needs};

pub(crate) struct Limits(Vec<Cgroup>);

/// Why an intent does not accept what happens to the limits of a cgroup.
fn obstacle(group: &Cgroup, accepts: Accepts, to: Medium) -> Option<String> {
    match (&group.lost, &group.outer, group.members.first()) {
        (Some(what), ..) if accepts < Accepts::Anything => Some(format!("it would lose {what}")),
        _ if accepts >= Accepts::LooserLimits => None,
        (_, Some(outer), _) => Some(format!(
            "it has limits within those of {outer}: ask an administrator"
        )),
        // In a live move, the members of a tree with different limits run for a moment before they get them.
        (.., Some(pid)) if to == Medium::Node && !group.limits.is_empty() => Some(format!(
            "process {pid} has its own limits in {}: ask an administrator",
            cgroups::name(&group.present)
        )),
        _ => None,
    }
}

impl State for Limits {
    fn stage() -> Stage {
        Stage::First
    }

    fn survey(tree: &Tree) -> Result<Self, Failure> {
        Ok(Self(cgroups::of(&tree.roots(), &tree.pids, tree.intent())))
    }

    fn request(&self, _: &mut Prepare, needs: &mut Needs) {
        needs.cgroups.clone_from(&self.0);
    }

    fn plan(&self, target: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        let Some(last) = self.0.last() else {
            return Ok(());
        };
        if let Some(why) = self
            .0
            .iter()
            .find_map(|group| obstacle(group, plan.intent.accepts, plan.intent.to))
        {
            return Err(Failure::Refused(Refusal {
                cause: Cause::Limits,
                ..Refusal::new(Reason::Confined, why)
            }));
        }
        let notes = match target {
            Some(target) if target.fit.knows_cgroups => target.fit.cgroup_notes.clone(),
            Some(_) => {
                return Err(Failure::refused(
                    Reason::OlderModule,
                    format!("the limits of {}", last.present.escape_debug()),
                ));
            }
            None => cgroups::notes(&self.0),
        };
        // A parked program loses nothing unasked: its service sets the limit again, or it waits.
        let is_lost = |group: &Cgroup| group.lost.is_some() && !group.needs_force;
        let fate = if self.0.iter().any(is_lost) {
            Fate::Lost
        } else if self.0.iter().any(|group| group.outer.is_some()) {
            Fate::Changed
        } else {
            Fate::Kept
        };
        plan.add(fate, "its limits").note = (!notes.is_empty()).then(|| notes.join("; "));
        Ok(())
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        for (what, outer) in [
            ("`MemoryMax=` of its scope", None),
            ("limits within those of a slice", Some("a.slice")),
        ] {
            table.row(what, |_, target| {
                target.fit.knows_cgroups = true;
                Self(vec![Cgroup {
                    outer: outer.map(Into::into),
                    ..Cgroup::default()
                }])
            });
        }
    }
}
