// SPDX-License-Identifier: GPL-2.0-only

//! The program that a process runs: where it was started, and that the process has executed another one.

use super::{processes, returned};
use crate::image::Machine;
use crate::memory::pager;
use crate::sys::task::machine;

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

/// The process has executed another program, on this node. Returns whether pages of the old program are still
/// missing. Does not sleep.
pub fn executed(pid: u32) -> bool {
    processes::peek(u64::from(pid), |p| p.start.renew());
    returned::executed(pid);
    super::devices::forget(pid);
    pager::has_one(pid)
}
