// SPDX-License-Identifier: MIT OR Apache-2.0

//! Whether nodes have room for the programs of a drain. Their loads do not show the memory that is still on its way.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use ssi::proto::id::NodeId;

/// For each node, the bytes that were available when it was first looked at, less those that it was given since.
#[derive(Debug, Default)]
pub struct Room(Mutex<BTreeMap<NodeId, u64>>);

impl Room {
    fn left(&self) -> MutexGuard<'_, BTreeMap<NodeId, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes room for `bytes` on a node that reports `available_bytes` now. Returns false if there is none.
    pub fn take(&self, node: NodeId, bytes: u64, available_bytes: u64) -> bool {
        let mut all = self.left();
        let left = all.entry(node).or_insert(available_bytes);
        let fits = bytes <= available_bytes.min(*left);
        if fits {
            *left -= bytes;
        }
        fits
    }

    /// The program for which room was taken has not moved there.
    pub fn give_back(&self, node: NodeId, bytes: u64) {
        let mut all = self.left();
        all.entry(node)
            .and_modify(|left| *left = left.saturating_add(bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_counts_once_whether_or_not_it_has_arrived() {
        let (room, [two, three]) = (Room::default(), [2, 3].map(|n| NodeId::new(n).unwrap()));
        assert!(room.take(two, 60, 100));
        assert!(!room.take(two, 60, 100), "the first is on its way");
        assert!(room.take(three, 60, 100));
        assert!(room.take(two, 40, 40), "the first has arrived");
        room.give_back(two, 40);
        assert!(!room.take(two, 40, 30), "others have taken memory");
        assert!(room.take(two, 30, 30));
    }
}
