// SPDX-License-Identifier: GPL-2.0-only

//! Process groups of this node that have members on a host, although the guest that led them there has ended.
//!
//! A note lasts until the host has found no member, one of its two numbers is given out again, or a later note takes its slot.
//! Nothing here sleeps.

use crate::proto::id::NodeId;
use crate::sys::numbers::slot;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// In each: the group, its number on the host, and the host; or 0.
static NOTES: [AtomicU64; 256] = [const { AtomicU64::new(0) }; 256];
static IS_USED: AtomicBool = AtomicBool::new(false);
const PID_MASK: u32 = (1 << 24) - 1;

/// The members of `group` that are on `host` are in the group `there`.
pub(super) fn note(group: u32, host: NodeId, there: u32) {
    let note = u64::from(group) | (u64::from(there) << 24) | (u64::from(host.get()) << 48);
    slot(&NOTES, there as usize).store(note, Relaxed);
    IS_USED.store(true, Relaxed);
}

fn all() -> impl Iterator<Item = (&'static AtomicU64, u32, (NodeId, u32))> {
    let slots = NOTES.iter().take_while(|_| IS_USED.load(Relaxed));
    slots.filter_map(|slot| {
        let note = slot.load(Relaxed);
        let part = (
            NodeId::new((note >> 48) as u16)?,
            (note >> 24) as u32 & PID_MASK,
        );
        Some((slot, note as u32 & PID_MASK, part))
    })
}

/// The hosts with such members of a group, and the number that it has there.
pub fn of(group: u32) -> impl Iterator<Item = (NodeId, u32)> {
    all().filter(move |note| note.1 == group).map(|note| note.2)
}

/// Removes the notes with this number.
pub fn forget(number: u32) {
    for (slot, group, (_, there)) in all() {
        if number == group || number == there {
            slot.store(0, Relaxed);
        }
    }
}
