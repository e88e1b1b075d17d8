// SPDX-License-Identifier: MIT OR Apache-2.0

//! Threads that a signal has stopped in pause(2) or rt_sigsuspend(2). After a move, a handler for SIGCONT does not end their wait.

use std::collections::{BTreeMap, BTreeSet};

use unum_api::failure::Failure;

use super::{Stage, State, Target, Tree};
use crate::migration::plan::{Fate, Plan, named};
use crate::process::stat::Stat;
use crate::process::{ipc, proc};

/// The system calls that wait for a signal: `pause` and `rt_sigsuspend`.
const CALLS: [&str; 2] = ["34", "130"];

/// The processes that have such a thread, by the first process of each program.
#[derive(Default)]
pub(crate) struct Waits(BTreeMap<u32, BTreeSet<u32>>);

/// Whether a process is stopped. A signal stops all of its threads, so one that lives tells.
fn is_stopped(pid: u32) -> bool {
    proc::living(pid)
        .file_name()
        .and_then(|name| name.to_str()?.parse().ok())
        .and_then(Stat::of)
        .is_some_and(|stat| stat.is_stopped)
}

impl State for Waits {
    fn stage() -> Stage {
        Stage::Quick
    }

    fn survey(tree: &Tree) -> Result<Self, Failure> {
        let mut found = Self::default();
        if tree.selection.is_unstarted {
            return Ok(found);
        }
        for &pid in &tree.pids {
            if is_stopped(pid) && ipc::waits(pid, &CALLS) {
                let above = proc::ancestors(pid);
                let root = tree.roots().into_iter().find(|root| above.contains(root));
                let root = root.unwrap_or(tree.selection.pid);
                found.0.entry(root).or_default().insert(pid);
            }
        }
        Ok(found)
    }

    fn plan(&self, _: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        for (root, pids) in &self.0 {
            if let Some(names) = named(pids) {
                let item = plan.add(Fate::Changed, format!("the wait of process {names}"));
                item.program = Some(*root);
                item.note = Some(format!(
                    "process {names} is stopped in pause or sigsuspend, and goes on waiting after a handler for SIGCONT"
                ));
            }
        }
        Ok(())
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        table.row("a process that is stopped in `pause`", |_, _| {
            Self(BTreeMap::from([(7, BTreeSet::from([7]))]))
        });
    }
}
