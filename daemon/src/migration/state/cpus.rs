// SPDX-License-Identifier: MIT OR Apache-2.0

//! The CPUs to which threads are bound, and the number of CPUs, by which programs choose the number of their threads.

use unum_api::failure::Failure;

use super::{State, Target, Tree};
use crate::migration::plan::counters::read;
use crate::migration::plan::cpus::{Bindings, parse};
use crate::migration::plan::{Fate, Plan};

pub(crate) struct Cpus {
    online: usize,
    bindings: Bindings,
}

impl State for Cpus {
    fn survey(tree: &Tree) -> Result<Self, Failure> {
        Ok(Self {
            online: parse(&read("/sys/devices/system/cpu/online")).len(),
            bindings: Bindings::of(&tree.pids),
        })
    }

    fn plan(&self, target: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        if let Some(target) = target {
            let other = target
                .processors
                .filter(|there| *there as usize != self.online);
            let note =
                |there| format!("the number of CPUs changes from {} to {there}", self.online);
            plan.tell(Fate::Kept, "its threads", other.map(note));
            plan.tell(
                Fate::Changed,
                "its CPU affinity",
                self.bindings.note(target.node, &target.fit.cpus),
            );
        }
        Ok(())
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        table.row("affinity to a CPU that the target lacks", |_, target| {
            target.fit.cpus = "0-1".into();
            Self {
                online: 4,
                bindings: Bindings([parse("3")].into()),
            }
        });
    }
}
