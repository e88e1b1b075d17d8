// SPDX-License-Identifier: GPL-2.0-only

//! The end of tasks, and of their programs.

use super::trace::{Grace, Probe};
use crate::sys::c;
use crate::sys::prelude::*;

/// What the task itself calls then. It must not sleep.
pub trait Exits {
    /// It ends, perhaps as the last thread of its process.
    fn exits(is_last: bool);
    /// It has executed another program.
    fn executed();
}

/// While an `ExitWatch` exists, the module is told when tasks and their programs end.
pub struct ExitWatch {
    _probes: [Probe; 2],
    _grace: Grace,
}

impl ExitWatch {
    /// Starts to watch.
    ///
    /// # Errors
    /// `ENOENT` when this kernel lacks the tracepoints; `ENOMEM`.
    pub fn new<T: Exits>() -> Result<Self> {
        let _grace = Grace;
        // SAFETY: The functions have the arguments of these tracepoints.
        let _probes = unsafe {
            [
                Probe::on(c"sched_process_exit", exits::<T> as *const ())?,
                Probe::on(c"sched_process_exec", executed::<T> as *const ())?,
            ]
        };
        Ok(Self { _probes, _grace })
    }
}

/// The task may be ending because there is no free memory. It is about to release its own, so it may use the kernel's reserves.
/// Without a report of its end, its parent on another node would wait for ever.
extern "C" fn exits<T: Exits>(_: *mut c_void, _: *mut c::task_struct, is_last: bool) {
    // SAFETY: This sets a flag of the caller, and restores it.
    unsafe {
        let flags = c::memalloc_noreclaim_save();
        T::exits(is_last);
        c::memalloc_noreclaim_restore(flags);
    }
}

extern "C" fn executed<T: Exits>(_: *mut c_void, _: *mut c::task_struct, _: c_int, _: *mut c_void) {
    T::executed();
}
