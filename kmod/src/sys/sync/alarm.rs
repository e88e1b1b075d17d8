// SPDX-License-Identifier: GPL-2.0-only

//! Alarms: calls at a set time. Their clock also counts while the machine sleeps. An alarm that became due in that time
//! rings before any program continues.

use super::single::{Claim, Single};
use crate::formats::numbered;
use crate::sys::c;
use crate::sys::prelude::*;

numbered! {
    /// The alarms of the module. [`crate::sys::handlers::Handlers::alarm`] is called when one rings.
    pub enum Alarm: u32 {
        /// The lease of ssid ends.
        Lease = 0,
        /// Nodes that no longer answer have ended what they ran for this node.
        Hosts = 1,
        /// Tasks have ended, and there was no memory to handle that.
        Ends = 2,
    }
}

const _: () = assert!(Alarm::COUNT <= c::SSI_ALARMS as usize);

impl Alarm {
    /// Has the alarm ring at this time of [`now_ns`] instead of the time that was set before.
    pub fn set(self, at_ns: u64) {
        // SAFETY: The timers are valid while `Alarms` exists, and nothing sets one before or after.
        unsafe { c::ssi_alarm_set(self as c_uint, at_ns) }
    }

    /// Has the alarm ring after this time.
    pub fn set_within(self, ms: u32) {
        self.set(now_ns().saturating_add(u64::from(ms) * 1_000_000));
    }
}

/// While this exists, alarms can be set.
pub struct Alarms {
    _claim: Claim,
}

static ALARMS: Single = Single::new();

impl Alarms {
    /// Must be created before the first alarm is set.
    ///
    /// # Errors
    /// `EBUSY` when it exists already.
    pub fn new() -> Result<Self> {
        let claim = ALARMS.claim()?;
        // SAFETY: The claim proves that no timer is in use.
        unsafe { c::ssi_alarms_start() };
        Ok(Self { _claim: claim })
    }
}

impl Drop for Alarms {
    fn drop(&mut self) {
        // SAFETY: The timers are initialised. None runs any more when this returns.
        unsafe { c::ssi_alarms_stop() }
    }
}

/// Time since the machine has started, including the time that it slept, ns.
pub fn now_ns() -> u64 {
    // SAFETY: No preconditions.
    unsafe { c::ssi_boottime_ns() }
}
