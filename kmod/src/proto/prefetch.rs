// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! How many pages a fault requests. All numbers are of pages, not of bytes.
//!
//! A fault at the end of an earlier request is a *hit*: the pages ahead were needed. Its request is twice as long, so a scan gets
//! more until it no longer waits. Any other fault requests as many pages as take one round trip to handle, times the hit rate.

use core::ops::Range;

/// Number of scans that are followed at a time.
const STREAMS: usize = 16;
/// A request that has had no answer for so long is made again, ms.
pub const AGAIN_MS: u32 = 10_000;
const AGAIN_NS: u64 = AGAIN_MS as u64 * 1_000_000;
/// The hit rate if all first requests are followed by a hit.
const ALWAYS: u64 = 256;
/// How many pages a round trip is worth until both are measured.
const FIRST_WORTH: u64 = 14;

#[derive(Clone, Default)]
struct Stream {
    /// The last two requests.
    asked: Range<u64>,
    window: u64,
    asked_ns: u64,
    has_hit: bool,
}

/// The requests for one memory.
pub struct Prefetch {
    /// The latest comes first.
    streams: [Stream; STREAMS],
    hit_rate: u64,
    trip_ns: Option<u64>,
    page_ns: Option<u64>,
}

impl Default for Prefetch {
    fn default() -> Self {
        Self {
            streams: Default::default(),
            hit_rate: ALWAYS / 2,
            trip_ns: None,
            page_ns: None,
        }
    }
}

/// Follows a time down at once and up slowly, because the long samples are those that have waited for something else.
fn follow(estimate: &mut Option<u64>, ns: u64) {
    let raised = |old: u64| old.saturating_add(old / 16).saturating_add(1);
    *estimate = Some(estimate.map_or(ns, |old| ns.min(raised(old))).max(1));
}

/// Moves an item to the front of a list that has the latest first: the one that was found, or else the oldest.
pub(crate) fn to_front<T, const N: usize>(all: &mut [T; N], found: Option<usize>) {
    const { assert!(N > 0) };
    match found.and_then(|place| all.get_mut(..=place)) {
        Some(newer) => newer.rotate_right(1),
        None => all.rotate_right(1),
    }
}

impl Prefetch {
    /// A fault has waited so long for the answer to its request.
    pub fn answered(&mut self, ns: u64) {
        follow(&mut self.trip_ns, ns);
    }

    /// It took so long to handle these pages.
    pub fn handled(&mut self, pages: u64, ns: u64) {
        if let Some(each_ns) = ns.checked_div(pages) {
            // The source and the link take about as long each.
            follow(&mut self.page_ns, each_ns.saturating_mul(3));
        }
    }

    /// The pages to request for a fault at the start of `absent`: at most `most`, and none if enough are on their way.
    pub fn fault(&mut self, absent: Range<u64>, most: u64, now_ns: u64) -> Range<u64> {
        let page = absent.start;
        let is_meant = |s: &Stream| {
            let is_recent = now_ns.saturating_sub(s.asked_ns) < AGAIN_NS;
            s.window > 0 && (page == s.asked.end || is_recent && s.asked.contains(&page))
        };
        let found = self.streams.iter().position(is_meant);
        to_front(&mut self.streams, found);
        let s = &mut self.streams[0];
        if found.is_none() {
            let measured = self.trip_ns.zip(self.page_ns);
            let worth = measured.map_or(FIRST_WORTH, |(trip, page)| {
                trip.checked_div(page).unwrap_or(0).clamp(2, 512)
            });
            *s = Stream {
                asked: page..page,
                window: (worth.saturating_mul(self.hit_rate) / ALWAYS).saturating_add(1),
                ..Stream::default()
            };
            self.hit_rate = self.hit_rate.saturating_mul(15) / 16;
        } else if s.asked.end.saturating_sub(page) > s.window / 2 || s.asked.end >= absent.end {
            return page..page;
        } else {
            s.window = s.window.saturating_mul(2);
            if !core::mem::replace(&mut s.has_hit, true) {
                self.hit_rate = ALWAYS.min(self.hit_rate.saturating_add(ALWAYS / 16));
            }
        }
        s.window = s.window.min(most);
        let request = s.asked.end..absent.end.min(s.asked.end.saturating_add(s.window));
        (s.asked, s.asked_ns) = (page..request.end, now_ns);
        request
    }

    /// A request could not be sent.
    pub fn forget(&mut self) {
        self.streams.fill(Stream::default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const END: u64 = 1 << 30;

    /// The length of the first request after many objects of `size` pages were read, in no order.
    fn learned(size: u64, trip_ns: u64) -> u64 {
        let mut p = Prefetch::default();
        p.answered(trip_ns);
        p.handled(10, 10_000);
        for object in (1..200).map(|k| k << 20) {
            let mut at = object;
            while at < object + size {
                at = p.fault(at..END, 256, 0).end;
            }
        }
        p.fault(0..END, 256, 0).end
    }

    #[test]
    fn window_follows_hit_rate_and_round_trip() {
        assert_eq!(learned(1, 300_000), 1);
        assert!((10..30).contains(&learned(16, 300_000)));
        assert!((90..=101).contains(&learned(1000, 300_000)));
        assert!((9..=11).contains(&learned(1000, 30_000)));
    }

    #[test]
    fn interleaved_scans_all_reach_the_limit() {
        let (mut p, mut scans) = (Prefetch::default(), [0..0, 0..1 << 20, 0..2 << 20]);
        for k in 0..30 {
            scans[k % 3] = p.fault(scans[k % 3].end..END, 256, 0);
        }
        assert_eq!(scans.map(Iterator::count), [256; 3]);
    }

    #[test]
    fn page_on_its_way_is_requested_again_only_when_the_answer_is_overdue() {
        let mut p = Prefetch::default();
        assert_eq!(p.fault(100..END, 256, 0), 100..108);
        assert!(p.fault(101..END, 256, 0).is_empty());
        assert_eq!(p.fault(105..120, 256, 0), 108..120);
        assert!(p.fault(119..120, 256, 0).is_empty());
        assert_eq!(
            p.fault(119..120, 256, u64::from(AGAIN_MS) * 1_000_000),
            119..120
        );
    }
}
