// SPDX-License-Identifier: GPL-2.0-only

//! The machine on which the program of a process was started.

use crate::image::Machine;
use crate::sys::task::machine;
use core::sync::atomic::{AtomicBool, Ordering};

/// Where the program of a process was started that came to this node, or is about to leave it.
pub(super) struct Start {
    before: Machine,
    /// Whether the process has executed another program since, on this node.
    executed: AtomicBool,
}

impl Start {
    /// The program was started on this machine.
    pub(super) fn new(machine: Machine) -> Self {
        Self {
            before: machine,
            executed: AtomicBool::new(false),
        }
    }

    /// The process has executed another program on this node. Does not sleep.
    pub(super) fn renew(&self) {
        self.executed.store(true, Ordering::Relaxed);
    }

    /// Whether it has.
    pub(super) fn has_executed(&self) -> bool {
        self.executed.load(Ordering::Relaxed)
    }

    /// The machine on which the program that it runs now was started.
    pub(super) fn machine(&self) -> Machine {
        if self.has_executed() {
            return machine::machine();
        }
        self.before
    }
}
