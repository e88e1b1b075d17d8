// SPDX-License-Identifier: GPL-2.0-only

//! The end of tasks, and of their programs.

use super::function::{Entry, Handler, OnDemand, Probe, Switch};
use super::trace::{self, Grace};
use crate::sys::c;
use crate::sys::prelude::*;
use core::sync::atomic::{AtomicPtr, Ordering::Relaxed};

/// What the task itself calls then. It must not sleep.
pub trait Exits {
    /// It ends, perhaps as the last thread of its process.
    fn exits(is_last: bool);
    /// It has executed another program.
    fn executed();
}

static PROBES: OnDemand<(Probe, trace::Probe, Grace)> = OnDemand::new();
/// Ends what [`watch`] begins.
pub static SWITCH: &dyn Switch = &PROBES;
static HANDLERS: [AtomicPtr<()>; 2] = [const { AtomicPtr::new(core::ptr::null_mut()) }; 2];

/// Must be called when the module is loaded.
pub fn init<T: Exits>() {
    HANDLERS[0].store(exits::<T> as *mut (), Relaxed);
    HANDLERS[1].store(executed::<T> as *mut (), Relaxed);
}

/// From now on, the module is told when tasks and their programs end.
///
/// # Errors
/// `ENOENT` when this kernel lacks the function or the tracepoint; `ENODEV`, `ENOMEM`.
pub fn watch() -> Result {
    let [exits, executed] = HANDLERS.each_ref().map(|handler| handler.load(Relaxed));
    if exits.is_null() || executed.is_null() {
        return Err(ENODEV);
    }
    // SAFETY: `init` has stored handlers that suit these.
    PROBES.open(|| unsafe {
        let grace = Grace;
        // In Linux 6.12, the tracepoint of exits comes when the memory is gone, and does not say whether the thread is the last.
        let exit = Probe::all(
            [c"taskstats_exit"],
            core::mem::transmute::<*mut (), Handler>(exits),
        )?;
        Ok((
            exit,
            trace::Probe::on(c"sched_process_exec", executed)?,
            grace,
        ))
    })
}

/// The task may be ending because there is no free memory. It is about to release its own, so it may use the kernel's reserves.
/// Without a report of its end, its parent on another node would wait for ever.
fn exits<T: Exits>(call: &mut Entry) {
    let is_last = call.argument(1) as c_int != 0;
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
