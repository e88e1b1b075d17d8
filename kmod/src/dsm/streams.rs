// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Notices programs that go through a segment in order, and says which pages to ask for before they need them.

use super::page::Access;
use crate::proto::prefetch::to_front;
use core::ops::Range;

/// Number of pages touched in order from which on a node reads ahead. Fewer may be one structure with busy neighbours.
const SEQUENCE: u64 = 8;
/// Number of pages that the kernel maps with one page fault for reading. A stream may seem to skip these.
const AROUND: u64 = 16;
/// Number of streams that are followed. Each other page fault begins one, and displaces the oldest.
const STREAMS: usize = 16;
/// Maximum number of pages that are read ahead.
pub const MAX_AHEAD: u64 = 512;

#[derive(Clone, Copy, Default, Debug)]
struct Stream {
    /// The page that was touched last.
    last: u64,
    /// Number of pages up to that one; 0 if this is no stream.
    length: u64,
    /// The end of the pages that were asked for: to read, and to write.
    asked: [u64; 2],
}

/// The latest page faults in a segment, the last one first.
#[derive(Default, Debug)]
pub struct Streams([Stream; STREAMS]);

impl Stream {
    fn leads_to(&self, page: u64, access: Access) -> bool {
        let may_skip = self.length >= SEQUENCE && access == Access::Shared;
        let most = if may_skip { AROUND } else { 1 };
        self.length != 0 && page.wrapping_sub(self.last) <= most
    }

    /// Many pages are asked for at once, when half of those before are used up.
    fn due(&self, access: Access) -> Option<Range<u64>> {
        let ahead = self.length.saturating_mul(2).min(MAX_AHEAD);
        let next = self.last.saturating_add(1);
        let first = next.max(match access {
            Access::Modified => self.asked[1],
            _ => self.asked[0],
        });
        let end = next.saturating_add(ahead);
        (self.length >= SEQUENCE && end.saturating_sub(first) >= ahead / 2).then_some(first..end)
    }
}

impl Streams {
    /// Notes a page fault. Returns whether [`Streams::take_due`] has pages.
    pub fn touch(&mut self, page: u64, access: Access) -> bool {
        let found = self.0.iter().position(|s| s.leads_to(page, access));
        to_front(&mut self.0, found);
        let stream = &mut self.0[0];
        match found {
            Some(_) => stream.length = stream.length.saturating_add(page.wrapping_sub(stream.last)),
            None => (stream.length, stream.asked) = (1, [0; 2]),
        }
        stream.last = page;
        stream.due(access).is_some()
    }

    /// The pages to ask for now, after this one was touched. They may lie behind the end of the segment.
    pub fn take_due(&mut self, page: u64, access: Access) -> Option<Range<u64>> {
        let stream = self.0.iter_mut().find(|s| s.last == page)?;
        let due = stream.due(access)?;
        match access {
            Access::Modified => stream.asked[1] = due.end,
            _ => stream.asked[0] = due.end,
        }
        Some(due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Access::{Modified, Shared};

    fn ahead(streams: &mut Streams, page: u64, access: Access) -> Option<Range<u64>> {
        let is_due = streams.touch(page, access);
        let due = streams.take_due(page, access);
        assert_eq!(is_due, due.is_some());
        due
    }

    #[test]
    fn each_page_of_a_stream_is_asked_for_once_and_in_time_whatever_happens_in_between() {
        let (mut streams, mut asked) = (Streams::default(), SEQUENCE);
        for page in (0..SEQUENCE).chain((AROUND..10_000).step_by(AROUND as usize)) {
            assert!(page < asked, "{page}");
            if let Some(due) = ahead(&mut streams, page, Shared) {
                assert!(due.start == asked && due.end <= page + 1 + MAX_AHEAD);
                asked = due.end;
            }
            assert_eq!(ahead(&mut streams, 50_000 + 3 * page, Modified), None);
        }
    }

    #[test]
    fn a_few_pages_in_order_and_pages_that_are_apart_are_no_stream() {
        let mut streams = Streams::default();
        let few = (0..SEQUENCE - 1).cycle().take(100);
        for page in few.chain((100..1000).step_by(2)) {
            assert_eq!(ahead(&mut streams, page, Shared), None, "{page}");
        }
    }

    #[test]
    fn pages_that_are_read_and_then_written_are_asked_for_both() {
        let mut streams = Streams::default();
        let both = |page| [Shared, Modified].map(|access| ahead(&mut streams, page, access));
        let last = (0..SEQUENCE).map(both).fold(None, |_, due| Some(due));
        assert_eq!(last, Some([Some(8..24), Some(8..24)]));
    }
}
