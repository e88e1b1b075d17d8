// SPDX-License-Identifier: GPL-2.0-only

//! Sends huge pages. One takes 17 ms at 1 Gbit/s, so a fault gets only its part at first. Each is also sent whole, from which the
//! target learns that it was huge.

use super::frame::Frame;
use super::kin::Turn;
use super::Source;
use crate::link::{self, Urgency};
use crate::proto::pages::{PageKind, MAX_PAGES};
use crate::proto::runs::HUGE_BYTES;
use crate::proto::wire::Class;
use crate::sys::mm::entry::Size;
use crate::sys::mm::{is_zero, pages_at, DataPage, PAGE, PAGE64};
use crate::sys::prelude::*;
use crate::sys::sync::work;
use core::ops::Range;
use kernel::sync::MutexGuard;
use zerocopy::little_endian::U64;

/// A request of this size is that of a scan.
const SCAN_BYTES: u64 = HUGE_BYTES / 8;

/// Adds a part of a huge page to a frame. Returns the address up to which that had room.
pub(super) fn add_part(
    frame: &mut Frame,
    part: Range<u64>,
    (page, is_unchanged): (&DataPage, bool),
    sharers: &[U64],
) -> Result<u64> {
    let mut at = part.start;
    while at < part.end && frame.room(sharers.len()) > 0 {
        let index = (at % HUGE_BYTES / PAGE64) as usize;
        let data = page
            .folio_bytes()
            .chunks_exact(PAGE)
            .nth(index)
            .ok_or(EFAULT)?;
        let kind = match is_zero(data) {
            true => PageKind::Zero,
            false => frame.put(data, is_unchanged).map(|()| PageKind::Data)?,
        };
        at = frame.add(pages_at(at, 1)?, kind, Some(page.node()), sharers)?;
    }
    Ok(at)
}

/// Replaces the huge page in the first of `pages` with its parts from `addr` on.
pub(super) fn divide(addr: u64, pages: &mut [Option<DataPage>]) -> Size {
    let huge = pages.first_mut().and_then(Option::take);
    for (page, index) in pages
        .iter_mut()
        .zip((addr % HUGE_BYTES / PAGE64) as usize..)
    {
        *page = huge.as_ref().and_then(|huge| huge.part(index));
    }
    Size::Small(pages.iter().flatten().count())
}

impl Source {
    /// Whether the huge page around `addr` travels as small pages, because kin share only some of them. These may have sent and
    /// freed theirs already.
    pub(super) fn is_shared_in_parts(&self, addr: u64, page: &DataPage) -> bool {
        let start = addr & !(HUGE_BYTES - 1);
        let is_begun = || {
            let due = self
                .state
                .lock()
                .sent
                .gap(start..start.saturating_add(HUGE_BYTES));
            due.is_some_and(|due| due.length() < HUGE_BYTES)
        };
        self.has_kin && (page.is_mapped_in_parts() || is_begun())
    }

    /// Whether a request that begins in a huge page gets only small pages.
    pub(super) fn is_worth_splitting(&self, asked: &Range<u64>, page: &DataPage) -> bool {
        let follows_another =
            asked.start % HUGE_BYTES == 0 && self.was_sent(asked.start.wrapping_sub(HUGE_BYTES));
        let is_scan = follows_another || asked.length() >= SCAN_BYTES;
        !(is_scan || self.was_sent(asked.start) || self.has_kin && page.may_be_shared())
    }

    /// Sends the huge page in which `range` begins, or a part of it. Returns the address up to which all is sent.
    #[inline(never)]
    pub(super) fn send_huge<'a>(
        &'a self,
        mut turn: MutexGuard<'a, Turn>,
        class: Class,
        range: Range<u64>,
        page: &DataPage,
    ) -> Result<u64> {
        let start = range.start & !(HUGE_BYTES - 1);
        let end = start.checked_add(HUGE_BYTES).ok_or(EFAULT)?;
        let is_answer = class == Class::Memory;
        let is_unchanged = self.unchanged(start, &[Some(page.clone())], Size::Huge) != 0;
        let send = |turn: &mut Turn, part: Range<u64>, number, most, sharers: &[U64]| {
            link::retry(|| {
                let mut frame = self.new_frame(turn.buffers(class), class, number, most)?;
                let at = add_part(&mut frame, part.clone(), (page, is_unchanged), sharers)?;
                self.send(frame, turn.buffers(class), class, Urgency::Bulk)
                    .map(|_| at)
            })
        };
        if is_answer && self.is_worth_splitting(&range, page) {
            return send(
                &mut turn,
                range.start..range.end.min(end),
                0,
                MAX_PAGES,
                &[],
            );
        }
        {
            let mut s = self.state.lock();
            if s.sent.gap(start..end).is_none() {
                return Ok(end);
            }
            if is_answer && s.pushed_huge.take_if(|pushed| *pushed == start).is_some() {
                // The push sends the rest at once now.
                return Ok(end);
            }
        }
        let mut sharers = KVVec::new();
        if page.may_be_shared() {
            for (token, _) in self.sharers(&turn, start, &[Some(page.clone())], Size::Huge)? {
                sharers.push(token, GFP_KERNEL)?;
            }
        }
        // Kin would send a shared page again if it got the turn in between.
        if !is_answer && self.sink.node().is_some() {
            self.state.lock().pushed_huge = sharers.is_empty().then_some(start);
        }
        let (number, mut at, mut most) = (work::random_nonzero(), start, MAX_PAGES);
        while at < end {
            // The target keeps the earlier parts until it has all.
            at = send(&mut turn, at..end, number, most, &sharers)?;
            if at < end && self.state.lock().pushed_huge == Some(start) {
                drop(turn);
                most = self.await_room()?.ok_or(ENOTCONN)?;
                turn = self.kin.turn.lock();
            }
        }
        self.note_shared(start..end, &sharers);
        Ok(end)
    }
}
