// SPDX-License-Identifier: GPL-2.0-only

//! The range from which the kernel takes new PIDs.

use super::trace;
use crate::sys::c;
use crate::sys::handlers::handlers;
use crate::sys::prelude::*;
use crate::sys::sync::single::{Claim, Single};
use kernel::bindings;
use kernel::error::to_result;
use kernel::sync::atomic::{Atomic, Relaxed};

/// The range from which new PIDs are taken; empty while there is none.
static FIRST: Atomic<u32> = Atomic::new(0);
static END: Atomic<u32> = Atomic::new(0);

const MARKS: usize = 4096;
/// Tasks that chose the PID of their last child themselves, by a hash of the task.
static CHOSEN: [Atomic<u64>; MARKS] = [const { Atomic::new(0) }; MARKS];

fn mark(task: u64) -> &'static Atomic<u64> {
    let hash = task.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 52;
    &CHOSEN[(hash as usize) % MARKS]
}

/// Keeps new PIDs in a range until it is dropped.
pub struct Steering {
    probe: Option<trace::Probe>,
    _claim: Claim,
}

static STEERING: Single = Single::new();

impl Steering {
    /// From now on, new PIDs are in `first..end`, and [`crate::sys::handlers::Handlers::task_born`] is called for each of them. When
    /// `most` PIDs are in use, no task is created any more.
    ///
    /// # Errors
    /// `EBUSY` when there is another one; the errors of the probes: `ENOENT` when this kernel lacks them, `ENOMEM`.
    pub fn start(first: u32, end: u32, most: u32) -> Result<Self> {
        let claim = STEERING.claim()?;
        FIRST.store(first, Relaxed);
        END.store(end, Relaxed);
        // SAFETY: The claim proves that the probe is not registered.
        to_result(unsafe { c::ssi_pids_probe(most) })?;
        let mut s = Self {
            probe: None,
            _claim: claim,
        };
        // SAFETY: `forked` has the arguments of this tracepoint.
        s.probe = Some(unsafe { trace::Probe::on(c"sched_process_fork", forked as *const ())? });
        steer();
        Ok(s)
    }
}

impl Drop for Steering {
    fn drop(&mut self) {
        drop(self.probe.take());
        trace::synchronize();
        // SAFETY: It is registered. This waits for handlers that are running.
        unsafe { c::ssi_pids_unprobe() };
    }
}

/// Moves the kernel's PID cursor back into the range.
fn steer() {
    let (first, end) = (FIRST.load(Relaxed), END.load(Relaxed));
    // SAFETY: The cursor may be read and set at any time: the search for a free PID only starts there.
    unsafe {
        let at = c::ssi_pids_cursor();
        if at < first || at >= end {
            c::ssi_pids_cursor_set(first);
        }
    }
}

/// Called before a PID is allocated for a child of `task`. `chosen`: the task chose the PID. Preemption is off.
pub(in crate::sys) fn allocating(task: u64, chosen: bool) {
    let mark = mark(task);
    if chosen {
        mark.store(task, Relaxed);
        return;
    }
    if mark.load(Relaxed) == task {
        mark.store(0, Relaxed);
    }
    steer();
}

/// Called after a task has got its PID and before it runs, with preemption off.
unsafe extern "C" fn forked(
    _data: *mut c_void,
    parent: *mut bindings::task_struct,
    child: *mut bindings::task_struct,
) {
    // SAFETY: The tracepoint gives valid tasks.
    let number = unsafe { c::ssi_task_number(child) };
    let chosen = mark(parent as u64).load(Relaxed) == parent as u64;
    (handlers().task_born)(number, chosen);
}

/// While a `Choice` exists, one task at a time can be allowed to choose the PID of a new task, without the privilege for
/// that.
pub struct Choice {
    task: crate::sys::task::TaskRef,
}

impl Choice {
    /// Prepares this for `task`.
    ///
    /// # Errors
    /// `EBUSY` when other callers do the same for a long time; `ENOMEM`; the errors of the probe.
    pub fn new(task: crate::sys::task::TaskRef) -> Result<Self> {
        // SAFETY: The task is referenced until the end.
        to_result(unsafe { c::ssi_pids_choice(task.as_ptr()) })?;
        Ok(Self { task })
    }

    /// From now on, `task` may choose instead of the one before.
    pub fn give_to(&mut self, task: crate::sys::task::TaskRef) {
        // SAFETY: The choice has begun. Both tasks are referenced until this returns.
        unsafe { c::ssi_pids_choice_for(task.as_ptr()) }
        self.task = task;
    }

    /// Allows the PID `nr`, and no other any more.
    pub fn allow(&self, nr: u32) {
        // SAFETY: No preconditions.
        unsafe { c::ssi_pids_choice_set(nr) }
    }
}

impl Drop for Choice {
    fn drop(&mut self) {
        // SAFETY: The choice has begun, and only this ends it.
        unsafe { c::ssi_pids_choice_end() }
    }
}

/// Tries to free the PID `nr` for a process that returns, if only the group or the session that it has left here still has it.
/// These get a new number, for which all CPUs stop for a moment.
pub fn reclaim(nr: u32) {
    // SAFETY: The pointer is to two numbers.
    unsafe { c::ssi_pids_renumber(nr, FIRST.load(Relaxed), END.load(Relaxed)) };
}

/// One more than the largest possible PID.
pub fn max() -> u32 {
    // SAFETY: No preconditions.
    u32::try_from(unsafe { c::ssi_pids_max() }).unwrap_or(0)
}

/// The first PID in use from `nr` on, and the name of its task, padded with zeros.
pub fn next_used(nr: u32) -> Option<(u32, [u8; 16])> {
    let mut comm = [0; 16];
    // SAFETY: There is room for a name.
    let found = unsafe { c::ssi_pids_next(nr, comm.as_mut_ptr()) };
    (found != 0).then_some((found, comm))
}

/// The module parameter `numbers` of test builds; 0: the default.
#[cfg(SSI_BENCH)]
pub fn most_numbers() -> u32 {
    // SAFETY: The parameter does not change while the module is loaded.
    unsafe { c::ssi_most_numbers }
}
