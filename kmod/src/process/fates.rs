// SPDX-License-Identifier: GPL-2.0-only

//! How the last processes have ended that had moved to this node, and which of them have lost a descendant to a signal. A drain asks
//! for that, because only their parents learn it otherwise.

use super::ancestor::lineage;
use super::{processes, returned, Role};
use crate::linux::SIGPIPE;
use crate::memory::source::forking;
use crate::proto::uapi::{FATE_OF_DESCENDANT, MAX_VALUE_BYTES};
use crate::sys::numbers::slot;
use crate::sys::prelude::*;
use crate::sys::task;
use core::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

/// Entries of a ring. All rings fit into one answer.
const KEPT: usize = MAX_VALUE_BYTES / size_of::<[u32; 3]>() / 3;
/// An entry has the wait status in its lowest 16 bits, then the PID, and then the time in seconds, which wraps around.
const PID_SHIFT: u32 = 16;
const TIME_SHIFT: u32 = PID_SHIFT + 22;

struct Ring {
    next: AtomicUsize,
    entries: [AtomicU64; KEPT],
}

/// For those that have exited, those that were killed, and descendants. So many short jobs do not displace one that was killed.
static RINGS: [Ring; 3] = [const {
    Ring {
        next: AtomicUsize::new(0),
        entries: [const { AtomicU64::new(0) }; KEPT],
    }
}; 3];

fn now() -> u64 {
    (task::now_ns() / 1_000_000_000) << TIME_SHIFT
}

/// Notes the end of a process. Needs no memory, whose lack may be the cause.
pub(super) fn note(pid: u32, status: i32) {
    let [exited, killed, _] = &RINGS;
    let ring = if status & 0x7f == 0 { exited } else { killed };
    add(ring, pid, status);
}

/// If a signal other than SIGPIPE ends this process: its nearest ancestor that has moved here. Does not sleep.
pub(super) fn bereaved(pid: u32, status: i32) -> Option<u32> {
    if matches!(status & 0x7f, 0 | SIGPIPE) {
        return None;
    }
    // The fork for a checkpoint is always killed.
    if forking::peek(lineage(pid).nth(1)?.into(), |_| ()).is_some() {
        return None;
    }
    lineage(pid).skip(1).find(|&up| {
        processes::peek(up.into(), |p| p.role() == Role::Guest)
            .unwrap_or_else(|| returned::of(up).is_some())
    })
}

/// Notes the end of a process that has never moved, if an ancestor is [`bereaved`].
pub(super) fn note_unmoved(pid: u32, status: i32) {
    if let Some(ancestor) = bereaved(pid, status) {
        add(&RINGS[2], ancestor, status);
    }
}

fn add(ring: &Ring, pid: u32, status: i32) {
    let entry = now() | (u64::from(pid) << PID_SHIFT) | u64::from(status as u16);
    slot(&ring.entries, ring.next.fetch_add(1, Relaxed)).store(entry, Relaxed);
}

/// The value of [`Attr::Fates`](crate::proto::uapi::Attr::Fates).
///
/// # Errors
/// `ENOMEM`.
pub fn all() -> Result<KVVec<[u32; 3]>> {
    let mut all = KVVec::new();
    for (ring, mark) in RINGS.iter().zip([0, 0, FATE_OF_DESCENDANT]) {
        for entry in ring
            .entries
            .iter()
            .map(|e| e.load(Relaxed))
            .filter(|e| *e != 0)
        {
            let end = entry % (1 << TIME_SHIFT);
            let age_s = now().wrapping_sub(entry & !end) >> TIME_SHIFT;
            all.push(
                [
                    (end >> PID_SHIFT) as u32,
                    u32::from(end as u16) | mark,
                    age_s as u32,
                ],
                GFP_KERNEL,
            )?;
        }
    }
    Ok(all)
}
