// SPDX-License-Identifier: GPL-2.0-only

//! Room in a tmpfs for the pages of a file that are on their way, so that others cannot fill it before they are there.

use crate::sys::mm::tmpfs::{LockedPage, Tmpfs};
use crate::sys::prelude::*;
use core::sync::atomic::{AtomicI64, Ordering::Relaxed};

/// How often to try for a block of a full file system.
const TRIES: i64 = 64;

/// Blocks that count as used.
#[derive(Default)]
pub(super) struct Reservation {
    promised: AtomicI64,
    left: AtomicI64,
}

impl Reservation {
    /// Takes blocks, if the file system has a limit. They must be given back after `ENOSPC`, too.
    pub(super) fn take(&self, inode: &Tmpfs, pages: i64) -> Result {
        let blocks = inode.blocks();
        if blocks.limit == 0 {
            return Ok(());
        }
        // Checked first, too: even a short excess would keep other arriving files from their pages.
        if blocks.used().saturating_add(pages) > blocks.limit {
            return Err(ENOSPC);
        }
        self.promised.store(pages, Relaxed);
        self.left.store(pages, Relaxed);
        blocks.add(pages);
        (blocks.used() <= blocks.limit).then_some(()).ok_or(ENOSPC)
    }

    /// Gives back the blocks that are left.
    pub(super) fn give_back(&self, inode: &Tmpfs) {
        match self.left.swap(0, Relaxed) {
            0 => {}
            left => inode.blocks().add(left.saturating_neg()),
        }
    }

    /// The page at an offset, in exchange for one block.
    ///
    /// In a full file system that block must be free for a moment, in which another writer can take it. Then the file system goes
    /// beyond its limit, by about as much as was reserved at most.
    pub(super) fn page(&self, inode: &Tmpfs, offset: u64) -> Result<LockedPage> {
        let (blocks, promised) = (inode.blocks(), self.promised.load(Relaxed));
        let mut page = inode.page(offset);
        for _ in 0..TRIES {
            if promised == 0 || page.as_ref().err() != Some(&ENOSPC) {
                break;
            }
            let lacking = blocks
                .used()
                .saturating_add(1)
                .saturating_sub(blocks.limit)
                .max(0);
            if lacking > promised.saturating_add(TRIES) {
                break;
            }
            blocks.add(lacking.saturating_neg());
            page = inode.page(offset);
            blocks.add(lacking);
        }
        let one_less = |left: i64| left.checked_sub(1).filter(|less| *less >= 0);
        if page.is_ok() && self.left.fetch_update(Relaxed, Relaxed, one_less).is_ok() {
            blocks.add(-1);
        }
        page
    }
}
