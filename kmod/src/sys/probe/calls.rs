// SPDX-License-Identifier: GPL-2.0-only

//! System calls that are delayed before they begin.

use super::{syscall, trace};
use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::sync::single::Initialised;
use crate::sys::task::{self, TaskRef, When};

/// Which system calls wait, by their numbers.
pub trait Delays {
    /// Whether the caller's may have to wait. It must not sleep: Linux 6.12 has preemption off there.
    fn holds(number: u64) -> bool;
    /// Waits until the caller may make it.
    fn wait(number: u64);
}

struct Shared {
    entered: Option<extern "C" fn(*mut c_void, *mut c::pt_regs, c_long)>,
    users: usize,
    probe: Option<trace::Probe>,
}

kernel::sync::global_lock! {
    // SAFETY: Used only when `INITIALISED` says so.
    unsafe(uninit) static SHARED: Mutex<Shared> = Shared { entered: None, users: 0, probe: None };
}
static INITIALISED: Initialised = Initialised::new();

/// Must be called when the module is loaded. Before that, [`WaitProbe::new`] fails.
pub fn init<T: Delays + 'static>() {
    super::function::init();
    // SAFETY: This runs once, and nothing uses the lock before it has returned.
    INITIALISED.once(|| unsafe {
        SHARED.init();
        SHARED.lock().entered = Some(entered::<T>);
    });
}

/// While a `WaitProbe` exists, [`Delays::holds`] is called before every system call.
pub struct WaitProbe(());

impl WaitProbe {
    /// Installs the probe, unless another one exists.
    ///
    /// # Errors
    /// `ENOENT` when this kernel lacks the tracepoint; `ENOMEM`.
    pub fn new() -> Result<Self> {
        if !INITIALISED.is_done() {
            return Err(ENODEV);
        }
        let mut s = SHARED.lock();
        if s.probe.is_none() {
            let entered = s.entered.ok_or(ENODEV)?;
            // SAFETY: `entered` takes what this tracepoint gives.
            s.probe = Some(unsafe { trace::Probe::on(c"sys_enter", entered as *const ())? });
        }
        s.users = s.users.saturating_add(1);
        Ok(Self(()))
    }
}

impl Drop for WaitProbe {
    fn drop(&mut self) {
        let mut s = SHARED.lock();
        s.users = s.users.saturating_sub(1);
        if s.users == 0 {
            drop(s.probe.take());
        }
    }
}

extern "C" fn entered<T: Delays + 'static>(_: *mut c_void, _: *mut c::pt_regs, number: c_long) {
    if !T::holds(number as u64) {
        return;
    }
    let wait = move || {
        T::wait(number as u64);
        syscall::repeat_as(number as usize);
    };
    let me = TaskRef::find(task::tid()).ok_or(ESRCH);
    let held = me.and_then(|me| me.work(When::OnReturn, wait));
    // If the call cannot be delayed, it fails with this error.
    syscall::set_result(held.map_or_else(|e| e.to_errno().into(), |()| 0));
    // SAFETY: The registers are the caller's own. The kernel skips a call with this number.
    unsafe { (*syscall::registers()).orig_ax = usize::MAX };
}
