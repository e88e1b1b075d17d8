// SPDX-License-Identifier: GPL-2.0-only

//! Headway: a number that changes as long as a task gets on with its work. Waits end when it stays the same for too long.

use super::{Act, Next, Puppet};
use crate::sys::prelude::*;
use crate::sys::probe::syscall::as_64_bit;
use crate::sys::task::TaskRef;
use kernel::sync::Arc;

/// The headway of a thread that runs code of the module. One that only polls uses too little CPU time to make any.
pub fn headway_of(tid: u32) -> u64 {
    const STEP_NS: u64 = 50_000_000;
    TaskRef::find(tid).map_or(0, |t| t.runtime_ns() / STEP_NS)
}

impl Puppet {
    /// Its headway with its orders. CPU time counts only in an act, because its user can keep it busy elsewhere.
    pub fn headway(&self) -> u64 {
        let (steps, acts) = {
            let i = self.inner.lock();
            (i.steps, i.acts && !i.busy)
        };
        steps.wrapping_add(if acts { headway_of(self.tid) } else { 0 })
    }

    /// Runs an act in the caller, which is this puppet.
    pub(super) fn perform(self: &Arc<Self>, act: &mut Act) -> Result<Next> {
        {
            let mut i = self.inner.lock();
            (i.steps, i.acts) = (i.steps.wrapping_add(1), true);
        }
        let next = as_64_bit(|| act(self));
        self.inner.lock().acts = false;
        next
    }
}
