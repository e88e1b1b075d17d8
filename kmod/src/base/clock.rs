// SPDX-License-Identifier: GPL-2.0-only

//! Deadlines and durations on the monotonic clock.

use crate::sys::task::now_ns;

const MS_NS: u64 = 1_000_000;

/// The time so many ms from now, ns.
pub fn in_ms(ms: u32) -> u64 {
    now_ns().saturating_add(MS_NS.saturating_mul(ms.into()))
}

/// The ms that have passed since this time.
pub fn ms_since(then_ns: u64) -> u64 {
    now_ns().saturating_sub(then_ns) / MS_NS
}
