// SPDX-License-Identifier: GPL-2.0-only

//! The cgroup towards which the pages count that a leader takes over from a member that leaves, and those that another
//! node saves here.

use crate::sys::prelude::*;
use crate::sys::segment::{Folio, Inode, Payer};
use kernel::rbtree::RBTree;
use kernel::sync::Arc;

/// Such pages leave so many pages of the cgroup to its programs.
pub(super) const SPARE_PAGES: u32 = 1024;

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

    /// The page for contents that have arrived. The link waits meanwhile, so a cgroup that would have to reclaim does not pay.
    pub(super) fn allocate<'a>(&self, inode: &'a Inode, index: u64) -> Result<Folio<'a>> {
        if let Some(folio) = inode.page(index) {
            return Ok(folio);
        }
        match self.first().filter(|payer| payer.has_room(SPARE_PAGES)) {
            Some(payer) => inode.allocate_for(&payer, index),
            None => inode.allocate(index),
        }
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
