// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The pages of a segment with two copies that a node saves together.
//!
//! Programs write only to pages of the batch. To save it, the node protects all of them, and sends them in one frame, which
//! arrives whole or not at all. The next batch begins when that is confirmed. So the last saves of all pages show one moment
//! of the node's programs.

use super::wire::{Pages, Record, PAGE_BYTES};
use crate::proto::wire::MAX_PAYLOAD_BYTES;

/// Maximum number of pages in a batch.
pub const MAX_PAGES: usize = 60;
const _: () = assert!(
    size_of::<Pages>() + MAX_PAGES * (size_of::<Record>() + PAGE_BYTES) <= MAX_PAYLOAD_BYTES
);

/// How far a batch is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// Programs write to its pages, and add more.
    Open,
    /// Its pages are being protected. No page fault for writing succeeds from now on.
    Closed,
    /// The keeper has not confirmed all of them yet.
    Sent,
}

/// The present batch of a node.
#[derive(Debug)]
pub struct Batch {
    pages: [u64; MAX_PAGES],
    length: usize,
    stage: Stage,
    number: u64,
}

impl Default for Batch {
    fn default() -> Self {
        Self {
            pages: [0; MAX_PAGES],
            length: 0,
            stage: Stage::Open,
            number: 0,
        }
    }
}

impl Batch {
    /// Its pages.
    pub fn pages(&self) -> &[u64] {
        self.pages.get(..self.length).unwrap_or_default()
    }

    /// How far it is.
    pub fn stage(&self) -> Stage {
        self.stage
    }

    /// Counts the batches that have ended.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Adds a page, unless it is full or sent. Returns whether it has the page.
    pub fn add(&mut self, page: u64) -> bool {
        if self.pages().contains(&page) {
            return true;
        }
        let place = self
            .pages
            .get_mut(self.length)
            .filter(|_| self.stage != Stage::Sent);
        let is_added = place.map(|place| *place = page).is_some();
        self.length = self.length.saturating_add(is_added.into());
        is_added
    }

    /// Whether a program may write to a page. If not, it has to wait for the next batch.
    pub fn admits(&mut self, page: u64) -> bool {
        self.stage == Stage::Open && self.add(page)
    }

    /// Like [`Batch::admits`], but leaves half of the places to [`Batch::add`].
    pub fn admits_to_half(&mut self, page: u64) -> bool {
        (self.length < MAX_PAGES / 2 || self.pages().contains(&page)) && self.admits(page)
    }

    /// Admits no more writes, if it has any page.
    pub fn close(&mut self) {
        if self.stage == Stage::Open && self.length != 0 {
            self.stage = Stage::Closed;
        }
    }

    /// Notes that all its pages are on their way.
    pub fn send(&mut self) {
        self.stage = Stage::Sent;
    }

    /// Notes that its frame may be lost.
    pub fn take_back(&mut self) {
        if self.stage == Stage::Sent {
            self.stage = Stage::Closed;
        }
    }

    /// Removes the pages that need no saving any more. The next batch begins with the last one of them.
    pub fn remove(&mut self, is_done: impl Fn(u64) -> bool) {
        let before = self.length;
        for place in (0..before).rev() {
            if self.pages.get(place).is_some_and(|page| is_done(*page)) {
                self.length = self.length.saturating_sub(1);
                self.pages.swap(place, self.length);
            }
        }
        if before != 0 && self.length == 0 {
            (self.stage, self.number) = (Stage::Open, self.number.wrapping_add(1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_writer_leaves_half_of_the_places_to_other_pages() {
        let mut batch = Batch::default();
        let (half, all) = (MAX_PAGES as u64 / 2, MAX_PAGES as u64);
        assert!((0..half).all(|page| batch.admits_to_half(page)));
        assert!(batch.admits_to_half(0) && !batch.admits_to_half(half));
        batch.close();
        assert!(!batch.admits_to_half(0));
        assert!((half..all).all(|page| batch.add(page)));
    }

    #[test]
    fn no_write_is_admitted_until_the_last_page_is_confirmed_even_if_a_frame_is_lost() {
        let mut batch = Batch::default();
        let last = MAX_PAGES as u64;
        assert!((1..=last).all(|page| batch.admits(page)));
        assert!(batch.admits(1) && !batch.admits(0));
        batch.close();
        assert!(!batch.admits(1));
        batch.send();
        batch.remove(|page| page != 7);
        assert!(!batch.add(0));
        batch.take_back();
        assert!(!batch.admits(7) && batch.add(0));
        assert_eq!((batch.pages(), batch.number()), (&[7, 0][..], 0));
        batch.remove(|_| true);
        assert!(batch.admits(7) && batch.number() == 1);
    }
}
