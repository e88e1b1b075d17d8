// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the frames of an image by the addresses of their pages.

use std::ops::Range;

use ssi::proto::pages::{MAX_PAGES, PAGE_BYTES, PageRun};
use ssi::proto::runs::{Runs, runs_apart};
use zerocopy::FromBytes;

use super::error::{Result, damaged};
use super::format::{Entry, Slot};

/// The most for an entry, and for its data.
pub(super) const MAX_ENTRY_BYTES: usize = 256 << 10;

/// Where an entry is in its index, its length, and its hash. It may be read again much later.
pub(super) type Place = (u64, u32, u64);

pub(super) fn slots_of(entry: &Entry) -> Result<&[Slot]> {
    let bytes = entry.bytes as usize;
    let all = <[Slot]>::ref_from_bytes(&entry.slots).ok();
    all.filter(|all| bytes <= MAX_ENTRY_BYTES && all.len() == bytes.div_ceil(PAGE_BYTES))
        .ok_or_else(|| damaged("its index is invalid"))
}

/// The runs in the tail of a frame whose data has so many bytes, and is not at hand.
pub(super) fn described(
    bytes: usize,
    tail: &[u8],
) -> Result<(&Runs, impl Iterator<Item = PageRun<'_>>)> {
    static NO_DATA: [u8; MAX_PAGES * PAGE_BYTES] = [0; MAX_PAGES * PAGE_BYTES];
    let data = NO_DATA.get(..bytes);
    Ok(runs_apart(
        data.ok_or_else(|| damaged("a frame is invalid"))?,
        tail,
    )?)
}

/// The end of a run.
pub(super) fn end_of(run: &PageRun<'_>) -> u64 {
    run.addr + (run.count * PAGE_BYTES) as u64
}

/// A frame with pages.
#[derive(Clone, Copy)]
pub(super) struct Frame {
    pub place: Place,
    /// The token of its memory, and whether it has pages of others, too.
    pub token: u64,
    pub is_shared: bool,
    /// The number of its huge page, or 0. The frames of one follow each other.
    pub huge: u64,
    /// Its highest slot.
    pub newest: u32,
}

#[derive(Default)]
pub(super) struct Frames {
    pub all: Vec<Frame>,
    /// The size of their data.
    pub bytes: u64,
    /// For each range of addresses that a frame describes: the token, the start, and that frame.
    starts: Vec<(u64, u64, usize)>,
}

impl Frames {
    /// Adds the next one. If it is invalid, the module will refuse it.
    pub(super) fn add(&mut self, place: Place, entry: &Entry) {
        let slots = slots_of(entry).unwrap_or_default().iter();
        let mut frame = Frame {
            place,
            token: 0,
            is_shared: true,
            huge: 0,
            newest: slots.map(|slot| slot.number.get()).max().unwrap_or(0),
        };
        if let Ok((end, runs)) = described(entry.bytes as usize, &entry.tail) {
            (frame.token, frame.huge, frame.is_shared) = (end.token.get(), end.huge.get(), false);
            let mut last_end = None;
            for run in runs {
                let is_apart = last_end.replace(end_of(&run)) != Some(run.addr);
                let tokens = run.sharers.iter().chain(is_apart.then_some(&end.token));
                self.starts
                    .extend(tokens.map(|token| (token.get(), run.addr, self.all.len())));
                frame.is_shared |= !run.sharers.is_empty();
            }
        }
        self.bytes += u64::from(entry.bytes);
        self.all.push(frame);
    }

    /// All were added.
    pub(super) fn sort(&mut self) {
        self.starts.sort_unstable();
    }

    /// Those that describe some of these addresses of a memory.
    pub(super) fn covering(&self, token: u64, range: &Range<u64>) -> Vec<usize> {
        let behind = self
            .starts
            .partition_point(|one| (one.0, one.1) <= (token, range.start));
        let found = self.starts[behind.saturating_sub(1)..]
            .iter()
            .take_while(|one| (one.0, one.1) < (token, range.end));
        let mut all = Vec::from_iter(found.filter(|one| one.0 == token).map(|one| one.2));
        all.dedup();
        all
    }

    /// A frame with the others of its huge page. The module takes these only together.
    pub(super) fn group_of(&self, k: usize) -> Range<usize> {
        let huge = self.all[k].huge;
        let is_part = |other: &&Frame| huge != 0 && other.huge == huge;
        let before = self.all[..k].iter().rev().take_while(is_part).count();
        k - before..k + 1 + self.all[k + 1..].iter().take_while(is_part).count()
    }

    /// The memories that have pages in a frame.
    pub(super) fn tokens_of(&self, k: usize) -> impl Iterator<Item = u64> {
        let own = self.starts.iter().filter(move |one| one.2 == k);
        own.map(|one| one.0)
    }
}
