// SPDX-License-Identifier: GPL-2.0-only

//! How the last processes have ended that had moved to this node. A drain asks for that, because only their parents learn it
//! otherwise.

use crate::sys::prelude::*;
use crate::sys::task;
use core::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

/// Entries of a ring.
const KEPT: usize = 1024;
/// An entry has the wait status in its lowest 16 bits, then the PID, and then the time in seconds, which wraps around.
const PID_SHIFT: u32 = 16;
const TIME_SHIFT: u32 = PID_SHIFT + 22;

struct Ring {
    next: AtomicUsize,
    entries: [AtomicU64; KEPT],
}

/// Those that were killed have a ring of their own, so that many short jobs do not displace them.
static RINGS: [Ring; 2] = [const {
    Ring {
        next: AtomicUsize::new(0),
        entries: [const { AtomicU64::new(0) }; KEPT],
    }
}; 2];

fn now() -> u64 {
    (task::now_ns() / 1_000_000_000) << TIME_SHIFT
}

/// Notes the end of a process. Needs no memory, whose lack may be the cause.
pub(super) fn note(pid: u32, status: i32) {
    let ring = &RINGS[usize::from(status & 0x7f != 0)];
    let entry = now() | (u64::from(pid) << PID_SHIFT) | u64::from(status as u16);
    ring.entries[ring.next.fetch_add(1, Relaxed) % KEPT].store(entry, Relaxed);
}

/// The value of [`Attr::Fates`](crate::proto::uapi::Attr::Fates).
///
/// # Errors
/// `ENOMEM`.
pub fn all() -> Result<KVVec<[u32; 3]>> {
    let mut all = KVVec::new();
    let entries = RINGS.iter().flat_map(|ring| &ring.entries);
    for entry in entries.map(|e| e.load(Relaxed)).filter(|e| *e != 0) {
        let end = entry % (1 << TIME_SHIFT);
        let age_s = now().wrapping_sub(entry - end) >> TIME_SHIFT;
        all.push(
            [(end >> PID_SHIFT) as u32, (end as u16).into(), age_s as u32],
            GFP_KERNEL,
        )?;
    }
    Ok(all)
}
