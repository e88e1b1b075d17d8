// SPDX-License-Identifier: GPL-2.0-only

//! Processes that were forked, have not called exec, and have lost their parent, as most daemons have. They may know the IDs of the
//! System V objects that their program had asked for before the fork.

use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::probe::remote::parent_of;
use crate::sys::sync::work::cond_resched;
use crate::sys::task::view::next_process;
use crate::sys::task::{self, TaskRef};

/// A process has asked for the ID of an object. The order is by program, and then by time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Asked {
    /// Its [`lineage`] and its user.
    pub(super) program: (u64, u32),
    /// When, in ns of `CLOCK_MONOTONIC`.
    pub(super) at: u64,
    /// When it was started. `None` if the object has arrived with it, whatever their ages are.
    pub(super) began: Option<u64>,
}

impl Asked {
    /// The process of this task asks now.
    pub(super) fn by(task: &TaskRef) -> Option<Self> {
        Some(Self {
            program: (lineage(task)?, task.uid()),
            at: task::now_ns(),
            began: Some(TaskRef::find(task.tgid())?.start_time()),
        })
    }
}

/// A number that a fork keeps, and an exec most likely changes.
fn lineage(of: &TaskRef) -> Option<u64> {
    // SAFETY: The task is referenced.
    Some(unsafe { c::ssi_stack_start(of.as_ptr()) }).filter(|start| *start != 0)
}

/// The lineage of a process, if it is an orphan.
fn lineage_of_orphan(process: &TaskRef) -> Option<u64> {
    let of = |pid| lineage(&TaskRef::first_of(pid)?);
    let own = (!process.has_executed()).then(|| of(process.tgid()))??;
    (parent_of(process.tgid()).and_then(of) != Some(own)).then_some(own)
}

/// Whether one of these processes, whose root comes first, is an orphan or may be a copy of one.
pub fn may_be_heirs<'a>(mut processes: impl Iterator<Item = &'a TaskRef>) -> bool {
    processes.next().is_some_and(|root| !root.has_executed())
        || processes.any(|one| lineage_of_orphan(one).is_some())
}

/// The orphans of this machine, by their lineages and the times of their forks.
pub(super) struct Orphans(KVVec<((u64, u64), TaskRef)>);

impl Orphans {
    /// Looks at all processes.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub(super) fn find() -> Result<Self> {
        let (mut all, mut from) = (KVVec::new(), 1);
        while let Some(process) = next_process(from) {
            from = process.tgid().saturating_add(1);
            if let Some(lineage) = lineage_of_orphan(&process) {
                all.push(((lineage, process.start_time()), process), GFP_KERNEL)?;
            }
            cond_resched();
        }
        all.sort_unstable_by_key(|one| one.0);
        Ok(Self(all))
    }

    /// Those that may have inherited an ID. Users can choose their lineage, so only root has heirs among other users.
    pub(super) fn heirs(&self, asked: Asked) -> impl Iterator<Item = &TaskRef> {
        let (lineage, user) = asked.program;
        let first = self.0.partition_point(|one| one.0 < (lineage, asked.at));
        let later = self.0.iter().skip(first);
        later
            .map_while(move |((own, _), one)| (*own == lineage).then_some(one))
            .filter(move |one| user == 0 || one.uid() == user)
    }
}
