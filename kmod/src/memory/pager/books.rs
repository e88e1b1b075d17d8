// SPDX-License-Identifier: GPL-2.0-only

//! The memory that a pager needs itself: for pages that wait for the installer, and to remember those that are installed.

use super::{pagers, Inner, Pager, Place, Slot};
use crate::sys::mm::charge::Payer;
use crate::sys::mm::PAGE64;
use crate::sys::prelude::*;
use kernel::rbtree::RBTreeNode;

/// Waiting pages take at most this part of the limit of a cgroup. They cannot be swapped, so more could get its processes killed.
const WAITING_PART: u64 = 8;

/// The cgroup towards which further waiting pages count, if any.
pub(super) fn payer_of(place: &dyn Place) -> Option<Payer> {
    let waiting: usize = pagers::all().map(|(_, p)| p.inner.lock().data).sum();
    Some(place.payer()).filter(|payer| (waiting as u64) < payer.limit_pages() / WAITING_PART)
}

/// The key and the bit of a page in [`Inner::installed`].
fn bit_of(addr: u64) -> (u64, u64) {
    (addr / PAGE64 / 64, 1 << (addr / PAGE64 % 64))
}

impl Inner {
    /// The state of a page.
    pub(super) fn slot(&self, addr: u64) -> Option<&Slot> {
        const DONE: &Slot = &Slot::Done;
        self.slots
            .get(&addr)
            .or_else(|| self.is_installed(addr).then_some(DONE))
    }

    pub(super) fn is_installed(&self, addr: u64) -> bool {
        let (key, bit) = bit_of(addr);
        self.installed.get(&key).is_some_and(|bits| bits & bit != 0)
    }
}

impl Pager {
    /// Notes that a page is installed, whose slot has no data. From now on it needs only a bit.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub(super) fn note_installed(&self, addr: u64) -> Result {
        let (key, bit) = bit_of(addr);
        let mut node = None;
        loop {
            let mut i = self.inner.lock();
            match (i.installed.get_mut(&key), node.take()) {
                (Some(bits), _) => *bits |= bit,
                (None, Some(node)) => drop(i.installed.insert(node)),
                (None, None) => {
                    drop(i);
                    node = Some(RBTreeNode::new(key, bit, GFP_KERNEL)?);
                    continue;
                }
            }
            i.slots.remove(&addr);
            return Ok(());
        }
    }
}
