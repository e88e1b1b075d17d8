// SPDX-License-Identifier: GPL-2.0-only

//! Ranges of addresses that do not overlap, each with a value. Nothing here allocates or sleeps.

use core::ops::Range;
use kernel::rbtree::{RBTree, RBTreeNodeReservation};

/// The memory for one more range.
pub(super) type Room<T> = RBTreeNodeReservation<u64, (u64, T)>;

/// The start and the value of each range, by its end.
pub(super) struct Spans<T>(RBTree<u64, (u64, T)>);

impl<T> Default for Spans<T> {
    fn default() -> Self {
        Self(RBTree::new())
    }
}

impl<T: Clone> Spans<T> {
    /// The first range that ends behind `addr`.
    pub(super) fn next(&self, addr: u64) -> Option<(Range<u64>, T)> {
        let cursor = self.0.cursor_lower_bound(&addr.checked_add(1)?)?;
        let (end, (start, value)) = cursor.current();
        Some((*start..*end, value.clone()))
    }

    /// That range, and all that follow.
    pub(super) fn iter_from(&self, addr: u64) -> impl Iterator<Item = (Range<u64>, T)> + '_ {
        core::iter::successors(self.next(addr), |last| self.next(last.0.end))
    }

    /// The range that has `addr`.
    pub(super) fn at(&self, addr: u64) -> Option<(Range<u64>, T)> {
        self.next(addr).filter(|(span, _)| span.start <= addr)
    }

    /// The first part of `range` that is in none.
    pub(super) fn gap(&self, mut range: Range<u64>) -> Option<Range<u64>> {
        while !range.is_empty() {
            match self.next(range.start) {
                Some((span, _)) if span.start <= range.start => range.start = span.end,
                Some((span, _)) => return Some(range.start..range.end.min(span.start)),
                None => return Some(range),
            }
        }
        None
    }

    /// Adds that part, and returns it.
    pub(super) fn add(&mut self, range: Range<u64>, value: T, room: Room<T>) -> Option<Range<u64>> {
        let gap = self.gap(range)?;
        self.0.insert(room.into_node(gap.end, (gap.start, value)));
        Some(gap)
    }

    /// Removes a range that was added.
    pub(super) fn remove(&mut self, span: &Range<u64>) -> Option<T> {
        self.0.remove(&span.end).map(|(_, value)| value)
    }
}

impl Spans<bool> {
    /// Gives a range that was added the value `true`, and joins it with such neighbours.
    pub(super) fn finish(&mut self, span: &Range<u64>) {
        let mut whole = span.clone();
        if let Some(&(start, true)) = self.0.get(&span.start) {
            self.0.remove(&span.start);
            whole.start = start;
        }
        if let Some((after, true)) = self.at(span.end) {
            self.remove(span);
            whole.end = after.end;
        }
        if let Some(kept) = self.0.get_mut(&whole.end) {
            *kept = (whole.start, true);
        }
    }

    /// The first address from `addr` on that is not finished.
    pub(super) fn finished_to(&self, addr: u64) -> u64 {
        self.at(addr)
            .filter(|found| found.1)
            .map_or(addr, |(span, _)| span.end)
    }
}
