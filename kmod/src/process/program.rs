// SPDX-License-Identifier: GPL-2.0-only

//! The program that a process runs: where it was started, and that the process has executed another one.

use super::{processes, returned};
use crate::image::Machine;
use crate::memory::pager;
use crate::sys::task::{machine, TaskRef};

/// The machine on which the program of a process was started that runs on this node.
pub fn started_on(pid: u32) -> Machine {
    let returned = returned::of(pid);
    // A process that executes a program while it begins to leave may only have its old record.
    if returned.as_ref().is_some_and(|r| r.start.has_executed()) {
        return machine::machine();
    }
    let known = processes::get(u64::from(pid)).map(|p| p.start.machine());
    known
        .or_else(|| returned.map(|r| r.start.machine()))
        .unwrap_or_else(machine::machine)
}

/// Whether the program of a process has come to this node by a move, of that process or of one that has forked it.
pub fn has_come_here(pid: u32) -> bool {
    let answer = |pid: u32| {
        let known = processes::peek(pid.into(), |p| !p.start.has_executed());
        known.or_else(|| {
            TaskRef::find(pid)
                .is_none_or(|t| t.has_executed())
                .then_some(false)
        })
    };
    super::ancestor::lineage(pid).find_map(answer) == Some(true)
}

/// The process has executed another program, on this node. Returns whether pages of the old program are still
/// missing. Does not sleep.
pub fn executed(pid: u32) -> bool {
    processes::peek(u64::from(pid), |p| p.start.renew());
    returned::executed(pid);
    super::devices::forget(pid);
    pager::has_one(pid)
}
