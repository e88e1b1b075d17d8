// SPDX-License-Identifier: GPL-2.0-only

//! Writes frames of pages.

use crate::link::Payload;
use crate::proto::pages::{PageKind, MAX_PAGES};
use crate::proto::runs::{Run, Runs, MAX_RUNS, MAX_SHARERS};
use crate::proto::wire::Kind;
use crate::sys::mm::{append_page, PAGE};
use crate::sys::prelude::*;
use core::ops::Range;
use kernel::sync::{Arc, UniqueArc};
use zerocopy::little_endian::U64;
use zerocopy::IntoBytes;

/// Maximum number of buffers that are kept: those of the largest window.
const MAX_BUFFERS: usize = crate::proto::flow::MAX_WINDOW_BYTES / (MAX_PAGES * PAGE);

/// Frames that were sent, the oldest first. The kernel would have to zero new memory, so their buffers are used again.
#[derive(Default)]
pub(super) struct Buffers(KVec<Payload>);

impl Buffers {
    /// An empty buffer, while the link still has `in_flight` bytes.
    pub(super) fn take(&mut self, in_flight: usize) -> Result<Pin<UniqueArc<KVVec<u8>>>> {
        let later: usize = self.0.iter().skip(1).map(|frame| frame.capacity()).sum();
        let old =
            (later >= in_flight || self.0.len() >= MAX_BUFFERS).then(|| self.0.remove(0).ok());
        let mut buffer = match old.flatten().and_then(Arc::into_unique_or_drop) {
            Some(buffer) => buffer,
            None => UniqueArc::new(KVVec::new(), GFP_KERNEL)?.into(),
        };
        buffer.clear();
        Ok(buffer)
    }

    pub(super) fn keep(&mut self, frame: &Payload) {
        let _ = self.0.push(frame.clone(), GFP_KERNEL);
    }
}

/// What a frame says of its pages.
#[derive(Default)]
pub(super) struct Contents {
    runs: KVec<Run>,
    sharers: KVVec<U64>,
}

impl Contents {
    /// The range and the sharers of each run.
    pub(super) fn runs(&self) -> impl Iterator<Item = (Range<u64>, &[U64])> {
        let mut left = &self.sharers[..];
        self.runs.iter().map_while(move |run| {
            let own;
            (own, left) = left.split_at_checked(run.sharers.get() as usize)?;
            Some((run.start.get()..run.end.get(), own))
        })
    }
}

/// A frame that is being written.
pub(super) struct Frame {
    /// The pages of data, each of which is then described by [`Self::add`].
    pub(super) data: Pin<UniqueArc<KVVec<u8>>>,
    contents: Contents,
    /// The number of its huge page, or 0.
    huge: u64,
    /// For how many more pages it has room.
    room: usize,
    /// The bit of the next page, and those of the pages that `data` leaves out.
    bit: u32,
    pub(super) omitted: u32,
}

impl Frame {
    /// A frame for at most so many pages.
    pub(super) fn new(
        mut data: Pin<UniqueArc<KVVec<u8>>>,
        huge: u64,
        pages: usize,
    ) -> Result<Self> {
        let room = pages.clamp(1, MAX_PAGES);
        // The kernel allocates powers of two, and a vector that grows doubles.
        let bytes = room
            .saturating_add(1)
            .next_power_of_two()
            .saturating_mul(PAGE);
        data.reserve(bytes, GFP_KERNEL)?;
        Ok(Self {
            data,
            contents: Contents::default(),
            huge,
            room,
            bit: 1,
            omitted: 0,
        })
    }

    /// For how many more pages it may have room, if the next has so many sharers.
    pub(super) fn room(&self, sharers: usize) -> usize {
        let fits = self.contents.runs.len() < MAX_RUNS
            && self.contents.sharers.len().saturating_add(sharers) <= MAX_SHARERS;
        if fits {
            self.room
        } else {
            0
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.contents.runs.is_empty()
    }

    /// Adds the data of the next page, unless the reader has that from a [`Baseline`](super::Baseline).
    pub(super) fn put(&mut self, page: &[u8], is_unchanged: bool) -> Result {
        if !is_unchanged {
            return append_page(&mut self.data, page);
        }
        self.omitted |= self.bit;
        Ok(())
    }

    /// Describes the last page of data, or a hole. Returns its end.
    pub(super) fn add(
        &mut self,
        range: Range<u64>,
        kind: PageKind,
        node: Option<u32>,
        sharers: &[U64],
    ) -> Result<u64> {
        if kind == PageKind::Data {
            self.room = self.room.saturating_sub(1);
            self.bit = self.bit.wrapping_shl(1);
        }
        let run = Run {
            start: range.start.into(),
            end: range.end.into(),
            kind: (kind as u16).into(),
            node: node
                .and_then(|node| (node as u16).checked_add(1))
                .unwrap_or(0)
                .into(),
            sharers: (sharers.len() as u32).into(),
        };
        let c = &mut self.contents;
        let goes_on = |last: &&mut Run| {
            (last.end, last.kind, last.node, last.sharers)
                == (run.start, run.kind, run.node, run.sharers)
                && c.sharers.ends_with(sharers)
        };
        match c.runs.last_mut().filter(goes_on) {
            Some(last) => last.end = run.end,
            None => {
                c.sharers.extend_from_slice(sharers, GFP_KERNEL)?;
                c.runs.push(run, GFP_KERNEL)?;
            }
        }
        Ok(range.end)
    }

    /// Ends it, as a frame for the memory with this token.
    pub(super) fn finish(self, token: u64) -> Result<(Kind, Payload, Contents)> {
        let (
            Self {
                mut data,
                contents: c,
                huge,
                ..
            },
            token,
        ) = (self, U64::new(token));
        let mut append = |bytes: &[u8]| data.extend_from_slice(bytes, GFP_KERNEL);
        append(c.sharers.as_bytes())?;
        append(c.runs.as_bytes())?;
        let [count, sharers] = [c.runs.len(), c.sharers.len()].map(|n| (n as u32).into());
        append(
            Runs {
                token,
                huge: huge.into(),
                count,
                sharers,
            }
            .as_bytes(),
        )?;
        Ok((Kind::PageRuns, data.into(), c))
    }
}
