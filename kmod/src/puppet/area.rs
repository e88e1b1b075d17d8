// SPDX-License-Identifier: GPL-2.0-only

//! Sizes and addresses in a park area. The parent module has a picture of it.

use crate::sys::mm::PAGE64;

/// Size of a thread's slot. The lower half is scratch memory; the stack grows down from the top.
const SLOT_BYTES: u64 = 32 * 1024;
/// Size of the scratch memory in a slot, which orders may use.
pub const SCRATCH_BYTES: u64 = 16 * 1024;
/// Distance from a puppet's scratch memory to the start of its stack.
pub const STACK_BYTES: u64 = SLOT_BYTES - 256;
/// Offset of the signal handler's address on the park page.
const HANDLER: u64 = 0x100;
/// Offset of the restorer's address, to which nothing ever returns.
const RESTORER: u64 = 0x200;

/// Size of so many slots.
pub const fn slots_bytes(slots: u64) -> u64 {
    slots.saturating_mul(SLOT_BYTES)
}

/// Size of a park area with so many slots.
pub const fn area_bytes(slots: u64) -> u64 {
    slots_bytes(slots).saturating_add(2 * PAGE64)
}

/// The addresses that one puppet uses.
pub(super) struct Addresses {
    pub(super) syscall: u64,
    pub(super) park: u64,
    pub(super) handler: u64,
    pub(super) restorer: u64,
    pub(super) scratch: u64,
    pub(super) stack: u64,
}

impl Addresses {
    /// Those of a slot of the area at `base`.
    pub(super) fn new(base: u64, slot: u64) -> Self {
        // No program has memory at the last address, so a sum that saturates ends in a fault.
        let at = |offset: u64| base.saturating_add(offset);
        let scratch = at(area_bytes(slot));
        Self {
            syscall: at(PAGE64 - 2),
            park: at(PAGE64),
            handler: at(PAGE64 + HANDLER),
            restorer: at(PAGE64 + RESTORER),
            scratch,
            stack: scratch.saturating_add(STACK_BYTES),
        }
    }
}
