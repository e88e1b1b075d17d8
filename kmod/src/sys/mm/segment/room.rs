// SPDX-License-Identifier: GPL-2.0-only

//! The limit of this node for the pages of all segments. `i_blocks` has the pages that are reserved for one.

use super::Node;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};

static USED_PAGES: AtomicU64 = AtomicU64::new(0);
pub(in crate::sys) static LIMIT_PAGES: AtomicU64 = AtomicU64::new(0);

/// The limit of this node for the pages of all segments.
pub fn limit_pages() -> u64 {
    LIMIT_PAGES.load(Relaxed)
}

/// For how many more pages of segments this node has room.
pub fn free_pages() -> u64 {
    limit_pages().saturating_sub(USED_PAGES.load(Relaxed))
}

fn charge(pages: u64) -> bool {
    let add = |used: u64| used.checked_add(pages).filter(|sum| *sum <= limit_pages());
    USED_PAGES.fetch_update(Relaxed, Relaxed, add).is_ok()
}

pub(super) fn uncharge(pages: u64) {
    USED_PAGES.fetch_sub(pages, Relaxed);
}

impl Node {
    fn blocks(&self) -> &AtomicU64 {
        // SAFETY: The field lives as long as the inode, and only this file writes to it.
        unsafe { AtomicU64::from_ptr(&raw mut (*self.raw()).i_blocks) }
    }

    /// Counts a page against its reserve, or against the limit unless that is reached.
    pub(super) fn charge(&self) -> bool {
        let take = || {
            self.blocks()
                .fetch_update(Relaxed, Relaxed, |n| n.checked_sub(1))
        };
        self.reserved() != 0 && self.locked(take).is_ok() || charge(1)
    }

    /// Number of its pages that have memory on this node, or for which room is reserved.
    pub fn room(&self) -> u64 {
        // SAFETY: The mapping lives as long as the inode.
        let present = unsafe { (&raw const (*self.mapping()).nrpages).read_volatile() };
        self.reserved().saturating_add(present as u64)
    }

    /// Number of further pages for which room is reserved.
    pub fn reserved(&self) -> u64 {
        self.blocks().load(Relaxed)
    }

    /// Raises [`Node::room`] to so many pages. Returns whether the limit of this node allows that.
    pub fn reserve(&self, pages: u64) -> bool {
        self.locked(|| {
            let more = pages.saturating_sub(self.room());
            let fits = more == 0 || charge(more);
            if fits {
                self.blocks().fetch_add(more, Relaxed);
            }
            fits
        })
    }

    /// Gives the reserved room back, but for `left` pages.
    pub fn unreserve(&self, left: u64) {
        self.locked(|| uncharge(self.blocks().fetch_min(left, Relaxed).saturating_sub(left)));
    }
}
