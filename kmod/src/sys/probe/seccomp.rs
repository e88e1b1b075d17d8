// SPDX-License-Identifier: GPL-2.0-only

//! Lets the system calls that the module has ordered pass the seccomp filters of a puppet. The filters are never turned off.

use super::function::{Entry, OnDemand, Probe, Switch};
use super::syscall;
use crate::sys::c;
use crate::sys::prelude::*;

static PROBE: OnDemand = OnDemand::new();
/// Ends what [`pass_orders`] begins.
pub static SWITCH: &dyn Switch = &PROBE;

/// Which calls pass.
pub trait Orders {
    /// Whether the caller was ordered to make the call that returns to `ip`. Then it keeps the module loaded. Must not sleep.
    fn is_ordered(ip: u64, number: u64, arguments: [u64; 6]) -> bool;
}

/// Must be called before a task with filters gets an order.
///
/// # Errors
/// `ENOENT`, `ENOMEM`.
pub fn pass_orders<T: Orders>() -> Result {
    // SAFETY: The handler is written for this function.
    PROBE.open(|| unsafe { Probe::all([c"__seccomp_filter"], filtering::<T>) })
}

extern "C" fn permit() -> c_int {
    c::SSI_SECCOMP_PERMIT as c_int
}

/// # Safety
/// Only as the handler of that function.
unsafe fn filtering<T: Orders>(call: &mut Entry) {
    // SAFETY: The registers are the caller's own.
    let ip = unsafe { (*syscall::registers()).ip } as u64;
    if !syscall::is_compat() && T::is_ordered(ip, syscall::number() as u64, syscall::arguments()) {
        // SAFETY: It ignores the arguments, and its result suits an int and a bool.
        unsafe { call.divert(permit as *const ()) };
    }
}
