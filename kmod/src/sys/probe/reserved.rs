// SPDX-License-Identifier: GPL-2.0-only

//! The IDs of stored processes and threads. The kernel's PID cursor passes over them, so only a task that asks for one gets it.

use crate::proto::id::PID_BITS;
use crate::sys::c;
use crate::sys::numbers::slot;
use core::ops::Range;
use core::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};
use kernel::sync::rcu;

const BYTES: usize = 1 << (PID_BITS - 3);
/// So many forks may have passed the probe, and not have their IDs yet.
const MARGIN: u32 = 32;
/// The margin is halved after a search of this length.
const PATIENCE: u32 = 256;

static BITS: [AtomicU8; BYTES] = [const { AtomicU8::new(0) }; BYTES];
static ARE_SOME: AtomicBool = AtomicBool::new(false);

/// Replaces them. There is one bit for each PID in the range of this node.
pub fn set(bits: &[u8]) {
    BITS.iter()
        .zip(bits)
        .for_each(|(to, from)| to.store(*from, Relaxed));
    ARE_SOME.store(bits.iter().any(|byte| *byte != 0), Relaxed);
}

/// The first place for the cursor from `at` on, from which the next IDs are not reserved.
pub(super) fn clear_from(at: u32, range: Range<u32>) -> u32 {
    if !ARE_SOME.load(Relaxed) {
        return at;
    }
    let _rcu = rcu::read_lock();
    let (mut start, mut free) = (at, 0u32);
    for (searched, nr) in (0..).zip(Iterator::chain(at..range.end, range.start..at)) {
        if nr == range.start {
            (start, free) = (nr, 0);
        }
        // SAFETY: The RCU read lock is held.
        if !unsafe { c::find_pid_ns(nr as i32, &raw mut c::init_pid_ns) }.is_null() {
            continue;
        }
        match slot(&BITS, nr as usize / 8).load(Relaxed) >> (nr % 8) & 1 {
            0 => free = free.saturating_add(1),
            _ => (start, free) = (nr.saturating_add(1), 0),
        }
        if free > MARGIN.checked_shr(searched / PATIENCE).unwrap_or(0) {
            return start;
        }
    }
    at
}
