// SPDX-License-Identifier: GPL-2.0-only

//! Reads the memory of a source into frames, and sends them.

use super::frame::{Buffers, Contents, Frame};
use super::huge::{add_part, divide};
use super::kin::Turn;
use super::{sources, Source};
use crate::base::stat::{self, Counter};
use crate::link::Urgency;
use crate::memory::origin;
use crate::memory::spans::Room;
use crate::proto::pages::{PageKind, MAX_PAGES};
use crate::proto::runs::HUGE_BYTES;
use crate::proto::wire::Class;
use crate::sys::mm::entry::Size;
use crate::sys::mm::{is_zero, pages_at, Content, DataPage, PAGE, PAGE64};
use crate::sys::prelude::*;
use crate::sys::task;
use core::ops::Range;
use core::sync::atomic::Ordering::Relaxed;
use zerocopy::little_endian::U64;

/// The end of all addresses and offsets.
pub(super) const END: u64 = !(PAGE64 - 1);
/// Maximum number of looks at the memory for one frame. Most may find nothing to send.
const MAX_LOOKS: usize = 128;

type Batch = [Option<DataPage>; MAX_PAGES];

/// What a look at the memory has found.
enum Looked {
    /// The frame has all up to this address.
    Upto(u64),
    Huge(DataPage),
}

impl Source {
    pub(super) fn was_sent(&self, addr: u64) -> bool {
        self.state.lock().sent.at(addr).is_some()
    }

    /// Records that pages need not be pushed. That must follow their frame, which the end marker would otherwise overtake.
    fn note_sent(&self, mut range: Range<u64>, round: Option<u32>) {
        while !range.is_empty() {
            // Without memory they are sent twice.
            let Ok(room) = Room::new(GFP_KERNEL) else {
                return;
            };
            let mut s = self.state.lock();
            if round.is_some_and(|round| round != s.round) {
                return;
            }
            let Some(part) = s.sent.add(range.clone(), false, room) else {
                return;
            };
            s.sent.finish(&part);
            range.start = part.end;
        }
    }

    /// The same for the sharers too. A new round of any of them waits for the turn.
    pub(super) fn note_shared(&self, range: Range<u64>, sharers: &[U64]) {
        for other in sharers.iter().filter_map(|token| sources::get(token.get())) {
            other.note_sent(range.clone(), None);
        }
        self.note_sent(range, None);
    }

    /// The range that has `addr`, or else the start of the next one.
    fn range_of(&self, addr: u64) -> Result<&origin::Range, u64> {
        match self
            .ranges
            .get(self.ranges.partition_point(|r| r.end <= addr))
        {
            Some(r) if r.start <= addr => Ok(r),
            next => Err(next.map_or(END, |r| r.start)),
        }
    }

    /// The tokens of the kin that still have to send some of these pages, each with a bit for each such page.
    #[inline(never)]
    pub(super) fn sharers(
        &self,
        turn: &Turn,
        addr: u64,
        pages: &[Option<DataPage>],
        size: Size,
    ) -> Result<KVVec<(U64, u32)>> {
        let (mut all, mut theirs) = (KVVec::new(), Batch::default());
        for other in turn
            .others(self)
            .take_while(|_| self.kin.are_known.load(Relaxed))
        {
            let mut bits = 0;
            let mut first = 0;
            // Its mappings may end elsewhere.
            while let Some(left) = pages.get(first..).filter(|left| !left.is_empty()) {
                let at = pages_at(addr, first)?.end;
                let theirs = theirs.get_mut(..left.len()).ok_or(EINVAL)?;
                let found = other.origin().resident(at, theirs, false);
                let found = match (found, size) {
                    (Ok(Size::Huge), Size::Small(_)) => divide(at, theirs),
                    (Ok(Size::Small(_)), Size::Huge) | (Err(_), _) => break,
                    (Ok(found), _) => found,
                };
                let places = (first..MAX_PAGES).zip((at..END).step_by(PAGE));
                let pairs = left.iter().zip(&*theirs).zip(places);
                for (_, (k, at)) in pairs.filter(|((a, b), _)| a.is_some() && a == b) {
                    let is_due =
                        other.range_of(at).is_ok_and(|r| !r.file_known) && !other.was_sent(at);
                    bits |= u32::from(is_due) << k;
                }
                first = first.saturating_add(match found {
                    Size::Small(count @ 1..) => count,
                    _ => 1,
                });
            }
            if bits != 0 {
                all.push((other.token.into(), bits), GFP_KERNEL)?;
            }
        }
        Ok(all)
    }

    /// Adds pages from the start of `range` on to a frame. A hole may reach further. Without the turn, this fails with `EAGAIN`
    /// instead of waiting.
    #[inline(never)]
    fn look(&self, frame: &mut Frame, range: Range<u64>, turn: Option<&Turn>) -> Result<Looked> {
        let (start, nowait) = (range.start, turn.is_none());
        let r = match self.range_of(start) {
            Ok(r) => r,
            Err(next) => {
                return frame
                    .add(start..next, PageKind::Zero, None, &[])
                    .map(Looked::Upto)
            }
        };
        let count = frame
            .room(0)
            .min(((start..range.end.min(r.end)).length() / PAGE64) as usize);
        let mut batch = Batch::default();
        let batch = batch.get_mut(..count).ok_or(EINVAL)?;
        let mut size = self.origin().resident(start, batch, nowait)?;
        if size == Size::Huge
            && batch
                .first()
                .and_then(Option::as_ref)
                .is_some_and(|page| self.is_shared_in_parts(start, page))
        {
            size = divide(start, batch);
        }
        let pages = match size {
            Size::Huge => {
                return batch
                    .first_mut()
                    .and_then(Option::take)
                    .map(Looked::Huge)
                    .ok_or(EIO)
            }
            Size::Small(0) => batch,
            Size::Small(count) => batch.get(..count).ok_or(EIO)?,
        };
        let may_share =
            self.has_kin && !r.file_known && pages.iter().flatten().any(DataPage::may_be_shared);
        let sharers = match may_share {
            true => self.sharers(turn.ok_or(EAGAIN)?, start, pages, size)?,
            false => KVVec::new(),
        };
        let (mut addr, mut tokens) = (start, KVVec::new());
        let unchanged = self.unchanged(start, pages, size);
        let index = |addr: u64| ((start..addr).length() / PAGE64) as usize;
        while let Some(page) = pages.get(index(addr)) {
            let has_it = |bits: u32| bits >> index(addr) & 1 != 0;
            tokens.clear();
            for (token, _) in sharers.iter().filter(|s| has_it(s.1)) {
                tokens.push(*token, GFP_KERNEL)?;
            }
            if frame.room(tokens.len()) == 0 {
                break;
            }
            let one = pages_at(addr, 1)?;
            addr = match page {
                // Relatives fault on the same pages at the same time.
                Some(_) if may_share && self.was_sent(addr) => one.end,
                // A hole in the mapping of a file stands for the page of the file.
                Some(page) if !r.file_known && is_zero(page.bytes()) => {
                    frame.add(one, PageKind::Zero, None, &[])?
                }
                Some(page) => {
                    frame.put(page.bytes(), has_it(unchanged))?;
                    frame.add(one, PageKind::Data, Some(page.node()), &tokens)?
                }
                None => self.add_other(frame, addr, r, nowait)?,
            };
        }
        Ok(Looked::Upto(addr))
    }

    /// Adds what is no anonymous page in RAM: a hole, or a page in swap or of a file.
    fn add_other(
        &self,
        frame: &mut Frame,
        addr: u64,
        r: &origin::Range,
        nowait: bool,
    ) -> Result<u64> {
        let used = self.origin().next_used(addr, r, nowait)?;
        if used > addr {
            return frame.add(addr..used, r.hole(), None, &[]);
        }
        let kind = loop {
            match self
                .origin()
                .read(addr, &mut frame.data, r.file_known, nowait)
            {
                Err(e) if e == EAGAIN && !nowait && !self.over() => task::sleep_ms(1),
                Err(e) => return Err(e),
                Ok(Content::Zero) => break PageKind::Zero,
                Ok(Content::File) => break PageKind::File,
                Ok(Content::Data) => break PageKind::Data,
            }
        };
        frame.add(pages_at(addr, 1)?, kind, None, &[])
    }

    /// Adds the hole that reaches from the start of its huge block up to `addr`, if there is one. Memory that is first used from the
    /// top down would cost a request for each page otherwise, and get no huge pages.
    fn add_hole_below(&self, frame: &mut Frame, addr: u64) -> Result {
        if let Ok(r) = self.range_of(addr) {
            let start = r.start.max(addr & !(HUGE_BYTES - 1));
            if start < addr && self.origin().next_used(start, r, true)? >= addr {
                frame.add(start..addr, r.hole(), None, &[])?;
            }
        }
        Ok(())
    }

    pub(super) fn new_frame(
        &self,
        buffers: &mut Buffers,
        class: Class,
        huge: u64,
        pages: usize,
    ) -> Result<Frame> {
        // The next request has acknowledged the last single page.
        let in_flight = if pages > 1 {
            self.sink.in_flight(class)
        } else {
            0
        };
        Frame::new(buffers.take(in_flight)?, huge, pages)
    }

    pub(super) fn send(
        &self,
        frame: Frame,
        buffers: &mut Buffers,
        class: Class,
        urgency: Urgency,
    ) -> Result<Contents> {
        let (bytes, is_empty) = (frame.data.len() as u64, frame.is_empty());
        let omitted = self.baseline.as_ref().and_then(|b| b.omitted(&frame));
        let (kind, payload, contents) = frame.finish(self.token)?;
        buffers.keep(&payload);
        if class == Class::Memory {
            let mut s = self.state.lock();
            s.fetched_bytes = s.fetched_bytes.saturating_add(bytes);
        } else {
            let mut s = self.state.lock();
            s.pushed_bytes = s.pushed_bytes.saturating_add(bytes);
            stat::add(Counter::PagesPushed, (bytes / PAGE64) as i64);
        }
        if let Some(omitted) = omitted {
            let parts = payload.split_at_checked(bytes as usize).ok_or(EINVAL)?;
            self.sink.write_without(parts, &omitted)?;
        } else if !is_empty {
            self.sink.write(class, kind, payload, urgency)?;
        }
        Ok(contents)
    }

    /// Sends one frame of at most `most` pages from the start of `range` on, or one huge page. An answer, which has the class
    /// [`Class::Memory`], also repeats pages that were pushed. Returns the address up to which all is sent.
    ///
    /// # Errors
    /// `EFAULT` when the memory is lost; those of [`Sink::write`](crate::memory::sink::Sink::write).
    pub(super) fn send_some(
        &self,
        range: Range<u64>,
        most: usize,
        class: Class,
        urgency: Urgency,
    ) -> Result<u64> {
        let mut turn = self.kin.turn.lock();
        let mut frame = self.new_frame(turn.buffers(class), class, 0, most)?;
        let (mut at, mut huge) = (range.start, None);
        for _ in 0..MAX_LOOKS {
            let due = match class {
                Class::Memory => Some(at..range.end).filter(|left| !left.is_empty()),
                _ => self.state.lock().sent.gap(at..range.end),
            };
            let Some(due) = due else {
                at = range.end;
                break;
            };
            at = due.start;
            if frame.room(0) == 0 {
                break;
            }
            match self.look(&mut frame, due, Some(&turn))? {
                Looked::Upto(next) if next == at => break,
                Looked::Upto(next) => at = next,
                Looked::Huge(page) => {
                    huge = Some(page);
                    break;
                }
            }
        }
        let contents = self.send(frame, turn.buffers(class), class, urgency)?;
        contents
            .runs()
            .for_each(|(range, sharers)| self.note_shared(range, sharers));
        let Some(page) = huge else { return Ok(at) };
        self.send_huge(turn, class, at..range.end, &page)
    }

    /// Answers a request with its first page. Returns the address up to which all is sent.
    ///
    /// # Errors
    /// `EAGAIN` if that would have to wait; those of [`Self::send_some`].
    pub(super) fn answer_now(&self, asked: Range<u64>) -> Result<u64> {
        let addr = asked.start;
        let round = self.state.lock().round;
        let mut buffers = self.singles.lock();
        let mut frame = self.new_frame(&mut buffers, Class::Memory, 0, 1)?;
        self.add_hole_below(&mut frame, addr)?;
        let (end, is_final) = match self.look(&mut frame, pages_at(addr, 1)?, None)? {
            Looked::Upto(end) => (end, true),
            Looked::Huge(page) if self.is_worth_splitting(&asked, &page) => (
                add_part(&mut frame, pages_at(addr, 1)?, (&page, false), &[])?,
                false,
            ),
            Looked::Huge(_) => return Err(EAGAIN),
        };
        self.send(frame, &mut buffers, Class::Memory, Urgency::Now)?;
        if is_final {
            self.note_sent(addr..end, Some(round));
        }
        Ok(end)
    }
}
