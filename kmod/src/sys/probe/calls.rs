// SPDX-License-Identifier: GPL-2.0-only

//! System calls that are delayed before they begin.

use super::trace;
use crate::sys::c;
use crate::sys::handlers::handlers;
use crate::sys::prelude::*;
use crate::sys::sync::single::Initialised;
use crate::sys::task::{self, When};
use kernel::bindings;

struct Shared {
    users: usize,
    probe: Option<trace::Probe>,
}

kernel::sync::global_lock! {
    // SAFETY: Used only when `INITIALISED` says so.
    unsafe(uninit) static SHARED: Mutex<Shared> = Shared { users: 0, probe: None };
}
static INITIALISED: Initialised = Initialised::new();

/// Must be called when the module is loaded. Before that, [`WaitProbe::new`] fails.
pub fn init() {
    super::function::init();
    // SAFETY: This runs once, and nothing uses the lock before it has returned.
    INITIALISED.once(|| unsafe { SHARED.init() });
}

/// While a `WaitProbe` exists, [`crate::sys::handlers::Handlers::call_waits`] is called before every system call.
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
            // SAFETY: `entered` takes what this tracepoint gives.
            s.probe = Some(unsafe { trace::Probe::on(c"sys_enter", entered as *const ())? });
        }
        s.users += 1;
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

/// The first two arguments of the system call that the caller begins, or that was delayed.
pub fn arguments() -> [u64; 2] {
    let mut two = [0; 2];
    // SAFETY: There is room for two numbers, and each task has saved registers.
    unsafe { c::ssi_call_arguments(two.as_mut_ptr()) };
    two
}

/// Called before a system call. It may sleep, but must not wait for anything.
unsafe extern "C" fn entered(_data: *mut c_void, regs: *mut bindings::pt_regs, number: c_long) {
    let flags = |indirect: bool| {
        let mut flags = 0;
        // SAFETY: The registers are the caller's own, and a failed read of user memory is handled.
        let r = unsafe { c::ssi_call_flags(regs, indirect.into(), &mut flags) };
        (r == 0).then_some(flags)
    };
    // SAFETY: No preconditions.
    if !(handlers().call_waits)(number as u64, &flags) || unsafe { c::ssi_call_is_native() } == 0 {
        return;
    }
    let held = task::job(move || {
        (handlers().wait_for_call)(number as u64);
        // SAFETY: The caller returns from the call that was skipped.
        unsafe { c::ssi_call_again(number) };
    })
    .and_then(|job| {
        let me = task::TaskRef::find(task::tid()).ok_or(ESRCH)?;
        me.work(When::OnReturn, job)
    });
    let ax = held.map_or_else(|e| e.to_errno(), |()| 0);
    // SAFETY: The registers are the caller's own. If the call cannot be delayed, it fails with this error.
    unsafe { c::ssi_call_skip(regs, ax as c_long) };
}
