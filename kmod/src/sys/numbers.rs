// SPDX-License-Identifier: GPL-2.0-only

//! Lengths and indexes that cannot panic.

use core::ops::Range;

/// The length of a range of addresses, offsets or pages. Only ranges of `usize` and smaller types have `len`.
pub trait Length {
    /// How many numbers it has; 0 if it ends before its start.
    fn length(&self) -> u64;
}

impl Length for Range<u64> {
    fn length(&self) -> u64 {
        self.end.saturating_sub(self.start)
    }
}

/// The element for a number. Numbers share an element if the array is too short for all, as in a ring or a hash table.
#[allow(
    clippy::arithmetic_side_effects,
    clippy::indexing_slicing,
    reason = "the array is not empty, and the remainder is below its length"
)]
pub fn slot<T, const N: usize>(all: &[T; N], number: usize) -> &T {
    const { assert!(N > 0) };
    &all[number % N]
}
