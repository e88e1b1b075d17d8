// SPDX-License-Identifier: GPL-2.0-only

//! Counts with a maximum, for what other nodes can make this one hold.

use crate::sys::prelude::*;
use kernel::sync::atomic::{Atomic, Relaxed};

/// `N` counts with the same maximum, for example one for each node.
pub struct Counts<const N: usize> {
    max: usize,
    counts: [Atomic<usize>; N],
}

/// What is counted until this is dropped.
pub struct Counted(&'static Atomic<usize>, usize);

impl<const N: usize> Counts<N> {
    /// Counts up to `max`.
    pub const fn new(max: usize) -> Self {
        Self {
            max,
            counts: [const { Atomic::new(0) }; N],
        }
    }

    /// Adds one to the count number `which`.
    ///
    /// # Errors
    /// `ENOMEM` when that has reached the maximum.
    pub fn add(&'static self, which: usize) -> Result<Counted> {
        self.add_many(which, 1)
    }

    /// Adds `n` to the count number `which`.
    ///
    /// # Errors
    /// `ENOMEM` when that would pass the maximum.
    pub fn add_many(&'static self, which: usize, n: usize) -> Result<Counted> {
        let count = self.counts.get(which).ok_or(EINVAL)?;
        let before = count.fetch_add(n, Relaxed);
        let counted = Counted(count, n);
        if before.saturating_add(n) <= self.max {
            Ok(counted)
        } else {
            Err(ENOMEM)
        }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Relaxed);
    }
}
