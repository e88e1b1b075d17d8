// SPDX-License-Identifier: GPL-2.0-only

//! Memory that is given up in place of a process, when the machine or a cgroup has run out.

use crate::sys::prelude::*;
use crate::sys::probe::function::{review_later, Entry, OnDemand, Probe, Switch, User, Users};
use crate::sys::sync::work::Hold;

/// Has such memory.
pub trait Spare {
    /// Whether there is any. Does not sleep.
    fn exists() -> bool;
    /// Frees it. The caller is inside an allocation, and may hold any lock that allows one. Afterwards none [exists](Self::exists).
    fn free();
}

static PROBE: OnDemand = OnDemand::new();
/// Removes the probe, which must stay while there are [`USERS`].
pub static SWITCH: &dyn Switch = &PROBE;
/// All [`OomProbe`]s.
pub static USERS: Users = Users::none();

/// While this exists, the OOM killer runs only when there is no spare memory. Its notifier would miss the limits of cgroups.
pub struct OomProbe {
    _counted: User,
}

impl OomProbe {
    /// # Errors
    /// `ENOENT` when this kernel lacks the function; `ENOMEM`.
    pub fn new<S: Spare>() -> Result<Self> {
        let _counted = USERS.join();
        // SAFETY: The handler suits this function.
        PROBE.open(|| unsafe { Probe::all([c"out_of_memory"], killing::<S>) })?;
        review_later();
        Ok(Self { _counted })
    }
}

/// # Safety
/// Only as the handler of `out_of_memory()`, whose callers try their allocation again if it returns true.
unsafe fn killing<S: Spare>(call: &mut Entry) {
    extern "C" fn instead<S: Spare>(_control: *mut c_void) -> bool {
        Hold::new().map(|_hold| S::free()).is_ok()
    }
    if S::exists() {
        // SAFETY: The module stays until a task sleeps, and `instead` holds it before that.
        unsafe { call.divert(instead::<S> as *const ()) };
    }
}
