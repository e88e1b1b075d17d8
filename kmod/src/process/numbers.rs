// SPDX-License-Identifier: GPL-2.0-only

//! The PIDs of this node. New processes get one from its range; only older ones have others. If
//! none is left, no process can be created. That may come before the kernel's limit for tasks: the PID of a process that has
//! ended stays in use as long as a process group or a session has its name.

use super::homes::{misplaced, ME};
use crate::base::params;
use crate::proto::id::{NodeId, MAX_NODE, PID_BITS};
use crate::sys::prelude::*;
use crate::sys::probe::pids::{self, Steering};
use kernel::sync::atomic::{Atomic, Relaxed};
use kernel::sync::Arc;

/// The number of PIDs that the kernel must support: the ranges of all nodes.
const NUMBERS: u32 = (MAX_NODE as u32 + 1) << PID_BITS;

/// Number of new tasks with a PID outside the range.
static STRAYS: Atomic<u64> = Atomic::new(0);

/// Keeps new PIDs in the range of this node, until it is dropped.
pub struct Range {
    _steering: Steering,
}

impl Range {
    /// From now on, new PIDs come from the range of `me`.
    ///
    /// # Errors
    /// `ERANGE` when `kernel.pid_max` does not cover all ranges; `EEXIST` when a process from an image of another
    /// cluster has the PID of another node. Both are logged. Also `ENOMEM`, and the errors of the probes.
    pub fn claim(me: NodeId) -> Result<Self> {
        // First the probes, then the check: processes that are created after it are in the range.
        let range = Self::take(me)?;
        let mut from = 1;
        while let Some((nr, comm)) = pids::next_used(from) {
            if !me.has_place_for(nr) && super::processes::peek(nr.into(), |_| ()).is_none() {
                misplaced::replace(nr.into(), Arc::new((), GFP_KERNEL)?)?;
            } else if !me.has_place_for(nr) {
                let len = comm.iter().position(|&b| b == 0).unwrap_or(comm.len());
                let comm = comm.get(..len).unwrap_or(&[]);
                pr_err!(
                    "process {} ({}) has a number that {} cannot have: end it before joining\n",
                    nr,
                    kernel::str::BStr::from_bytes(comm),
                    me
                );
                return Err(EEXIST);
            }
            from = nr.checked_add(1).ok_or(EOVERFLOW)?;
        }
        // From here on, a PID outside the range is an error. Before that, it can come from a fork that was under way.
        ME.store(me.get().into(), Relaxed);
        Ok(range)
    }

    /// The same for a machine in no cluster.
    ///
    /// # Errors
    /// Those of [`Self::claim`], but for `EEXIST`.
    pub fn take(me: NodeId) -> Result<Self> {
        let max = pids::max()?;
        if max < NUMBERS {
            pr_err!("kernel.pid_max is {}, it must be {}\n", max, NUMBERS);
            return Err(ERANGE);
        }
        let steering = Steering::start(me.first_pid(), me.end_pid(), params::most_numbers(), born)?;
        Ok(Self {
            _steering: steering,
        })
    }
}

impl Drop for Range {
    fn drop(&mut self) {
        ME.store(0, Relaxed);
        misplaced::keys().for_each(|nr| drop(misplaced::remove(nr)));
    }
}

/// Called when a task was created; `chosen` if its parent chose the PID. Preemption is off.
fn born(nr: u32, chosen: bool) {
    crate::memory::source::born(nr);
    super::devices::inherit(nr);
    super::end::forget_remnant(nr);
    super::orphans::forget(nr);
    let me = u16::try_from(ME.load(Relaxed)).ok().and_then(NodeId::new);
    if me.is_none_or(|me| me.allocates(nr)) {
        return;
    }
    drop(misplaced::remove(nr.into()));
    if chosen {
        return;
    }
    // Log only powers of two: this shows the count, but does not fill the log.
    let n = STRAYS.fetch_add(1, Relaxed).wrapping_add(1);
    if n.is_power_of_two() {
        pr_err!(
            "a new process has the number {}, outside of this node's range ({} so far)\n",
            nr,
            n
        );
    }
}
