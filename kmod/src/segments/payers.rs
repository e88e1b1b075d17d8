// SPDX-License-Identifier: GPL-2.0-only

//! The cgroup towards which the pages count that a leader takes over from a member that leaves.

use crate::sys::prelude::*;
use crate::sys::segment::Payer;
use kernel::rbtree::RBTree;
use kernel::sync::Arc;

/// The cgroups of those who have opened a segment on this node.
#[derive(Default)]
pub(super) struct Payers {
    /// By numbers that grow.
    open: RBTree<u64, Arc<Payer>>,
    next: u64,
    closed_last: Option<Arc<Payer>>,
}

impl Payers {
    /// The caller opens the segment. Returns the number for [`Payers::remove`], which is not 0.
    pub(super) fn add(&mut self) -> Result<u64> {
        self.next += 1;
        let payer = Arc::new(Payer::current(), GFP_KERNEL)?;
        self.open
            .try_create_and_insert(self.next, payer, GFP_KERNEL)?;
        Ok(self.next)
    }

    pub(super) fn remove(&mut self, number: u64) {
        self.closed_last = self.open.remove(&number).or(self.closed_last.take());
    }

    /// That of the oldest open file, or else of the one that was closed last.
    pub(super) fn first(&self) -> Option<Arc<Payer>> {
        self.open
            .values()
            .next()
            .or(self.closed_last.as_ref())
            .cloned()
    }
}
