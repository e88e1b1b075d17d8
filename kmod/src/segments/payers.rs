// SPDX-License-Identifier: GPL-2.0-only

//! The cgroup towards which the pages count that a leader takes over from a member that leaves, and those that another
//! node saves here.

use crate::sys::mm::charge::Payer;
use crate::sys::mm::segment::{free_pages, limit_pages, Folio, Inode};
use crate::sys::prelude::*;
use kernel::rbtree::RBTree;
use kernel::sync::Arc;

/// Such pages leave so many pages of the cgroup to its programs.
pub(super) const SPARE_PAGES: u32 = 1024;
/// And this part of the node's room for segments.
const SPARE_PART: u64 = 8;
/// Number of open files among whose cgroups one with room for a second copy is searched.
const MAX_ASKED: usize = 8;

/// For how many such pages of a segment this node has room.
pub(super) fn room(inode: &Inode) -> u64 {
    let free = free_pages().saturating_sub(limit_pages() / SPARE_PART);
    inode.reserved().saturating_add(free)
}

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
        self.next = self.next.checked_add(1).ok_or(EOVERFLOW)?;
        let payer = Arc::new(Payer::current(), GFP_KERNEL)?;
        self.open
            .try_create_and_insert(self.next, payer, GFP_KERNEL)?;
        Ok(self.next)
    }

    pub(super) fn remove(&mut self, number: u64) {
        self.closed_last = self.open.remove(&number).or(self.closed_last.take());
    }

    /// The page for contents that have arrived. One that is missing is for a second copy.
    ///
    /// # Errors
    /// `ENOSPC` when this node cannot afford it, or none of the cgroups; `ENOMEM`.
    pub(super) fn allocate<'a>(&self, inode: &'a Inode, index: u64) -> Result<Folio<'a>> {
        if let Some(folio) = inode.page(index) {
            return Ok(folio);
        }
        let closed = self.closed_last.iter().filter(|_| self.open.is_empty());
        let mut asked = Iterator::chain(self.open.values().take(MAX_ASKED), closed);
        let payer = asked.find(|payer| payer.has_room(SPARE_PAGES));
        inode.allocate_for(payer.filter(|_| room(inode) != 0).ok_or(ENOSPC)?, index)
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
