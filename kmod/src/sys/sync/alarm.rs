// SPDX-License-Identifier: GPL-2.0-only

//! Alarms: calls at a set time. Their clock also counts while the machine sleeps. An alarm that became due in that time
//! rings before any program continues.

use super::single::{Claim, Single};
use crate::formats::numbered;
use crate::sys::c;
use crate::sys::prelude::*;
use kernel::sync::atomic::{Acquire, Atomic, Release};
use kernel::types::Opaque;

numbered! {
    /// The alarms of the module.
    pub enum Alarm: u32 {
        /// The lease of ssid ends.
        Lease = 0,
        /// Nodes that no longer answer have ended what they ran for this node.
        Hosts = 1,
        /// Tasks have ended, and there was no memory to handle that.
        Ends = 2,
        /// Some probes may be needed no more.
        Probes = 3,
        /// It is time to ask for the detached processes of which there are pidfds.
        Pidfds = 4,
        /// The gate for the connections of parked programs has been shut for long enough.
        Gate = 5,
    }
}

#[repr(C)]
struct Clock {
    timer: Opaque<c::hrtimer>,
    work: Opaque<c::work_struct>,
}

// SAFETY: The kernel has locks for both.
unsafe impl Sync for Clock {}

static CLOCKS: [Clock; Alarm::COUNT] = [const {
    Clock {
        timer: Opaque::uninit(),
        work: Opaque::uninit(),
    }
}; Alarm::COUNT];
/// Whether the clocks are initialised, and may be set.
static ARE_ON: Atomic<bool> = Atomic::new(false);

/// What alarms do.
pub trait Ring {
    /// An alarm rings. May sleep.
    fn ring(alarm: Alarm);
}

/// After a sleep this runs before any program does, and so does the work: neither can be frozen.
///
/// # Safety
/// The timer is that of an initialised [`Clock`].
unsafe extern "C" fn due(timer: *mut c::hrtimer) -> c::hrtimer_restart {
    // SAFETY: The timer is the first field of an initialised clock.
    unsafe { c::schedule_work((*timer.cast::<Clock>()).work.get()) };
    // SAFETY: Zero is HRTIMER_NORESTART, whether the bindings have a number or a struct for it.
    unsafe { core::mem::zeroed() }
}

extern "C" fn ring<R: Ring>(work: *mut c::work_struct) {
    let number = CLOCKS.iter().position(|clock| clock.work.get() == work);
    if let Some(alarm) = number.and_then(|n| Alarm::from_u32(n as u32)) {
        R::ring(alarm);
    }
}

impl Alarm {
    /// Has the alarm ring at this time of [`now_ns`] instead of the time that was set before.
    pub fn set(self, at_ns: u64) {
        if let Some(clock) = CLOCKS.get(self as usize).filter(|_| ARE_ON.load(Acquire)) {
            // SAFETY: The timer is initialised.
            unsafe {
                c::hrtimer_start_range_ns(clock.timer.get(), at_ns as i64, 0, c::HRTIMER_MODE_ABS)
            }
        }
    }

    /// Has the alarm ring after this time.
    pub fn set_within(self, ms: u32) {
        self.set(now_ns().saturating_add(u64::from(ms).saturating_mul(1_000_000)));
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
    pub fn new<R: Ring>() -> Result<Self> {
        let claim = ALARMS.claim()?;
        let (name, key) = (
            c"ssi alarm".as_char_ptr(),
            kernel::static_lock_class!().as_ptr(),
        );
        for Clock { timer, work } in &CLOCKS {
            // SAFETY: The claim proves that neither is in use. Name and key are static.
            unsafe {
                c::hrtimer_setup(
                    timer.get(),
                    Some(due),
                    c::CLOCK_BOOTTIME as c_int,
                    c::HRTIMER_MODE_ABS,
                );
                c::init_work_with_key(work.get(), Some(ring::<R>), false, name, key);
            }
        }
        ARE_ON.store(true, Release);
        Ok(Self { _claim: claim })
    }
}

impl Drop for Alarms {
    fn drop(&mut self) {
        ARE_ON.store(false, Release);
        // Twice, because work that was running may have set a timer again.
        for clock in CLOCKS.iter().cycle().take(2 * Alarm::COUNT) {
            // SAFETY: Both are initialised.
            unsafe {
                c::hrtimer_cancel(clock.timer.get());
                c::cancel_work_sync(clock.work.get());
            }
        }
    }
}

/// Time since the machine has started, including the time that it slept, ns.
pub fn now_ns() -> u64 {
    // SAFETY: No preconditions.
    unsafe { c::ktime_get_boottime_ns() }
}
