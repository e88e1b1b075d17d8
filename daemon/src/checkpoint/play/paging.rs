// SPDX-License-Identifier: MIT OR Apache-2.0

//! Gives the pagers of the module the pages of an image: those for which they ask, and in rounds all others. Blocks.
//!
//! After the end of a round, a pager takes each page that it has not got for zeros. So that end follows all frames.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ssi::proto::backlog::Backlog;
use ssi::proto::migration::{self, Step};
use ssi::proto::pages::{MAX_PAGES, PAGE_BYTES, PageKind, PageRequest};
use ssi::proto::process::Notice;
use ssi::proto::runs::{HUGE_BYTES, MAX_RUNS, Run, Runs};
use ssi::proto::tape::{BUFFERS, Sizes};
use ssi::proto::uapi::Reason;
use ssi::proto::wire::{self, Kind};
use unum_api::failure::Failure;
use zerocopy::{FromBytes, IntoBytes};

use crate::checkpoint::error::{Error, Result, shown};
use crate::checkpoint::files::rotation::OVERTAKEN;
use crate::checkpoint::format::{Entry, Slot};
use crate::checkpoint::frames::{described, end_of, slots_of};
use crate::checkpoint::pages::Batch;
use crate::checkpoint::random;
use crate::checkpoint::reader::Opened;
use crate::module::tape::Tape;

/// A request of this size is that of a scan, and gets whole huge pages.
const SCAN_BYTES: u64 = HUGE_BYTES / 8;
/// How often the module hears that the tape is still in use.
const PULSE: Duration = Duration::from_mins(1);
/// How long a disk may fail before the processes are ended that lack its pages.
const DISK_IN: Duration = Duration::from_mins(3);

/// A pager that has not got all its pages yet.
#[derive(Default)]
struct Hunger {
    /// How many rounds have ended for it.
    rounds: u64,
    /// Whether it has asked for another one, which has not begun.
    asks: bool,
    backlog: Backlog,
}

pub(super) struct Paging {
    pub image: Arc<Opened>,
    pub tape: Tape,
    /// The payload of the last frame of the module.
    pub frame: Vec<u8>,
    /// Whether the processes run. Then a page that cannot be read ends only those that lack it, and this says why.
    pub is_running: bool,
    pub lost: Option<Error>,
    /// When a page was last requested.
    pub faulted: Option<Instant>,
    /// By their tokens.
    hungry: BTreeMap<u64, Hunger>,
    /// Whether this round needs each frame no more.
    sent: Arc<[AtomicBool]>,
    /// Those of the tape, until they are used. Whether the module still reads one.
    buffers: Option<[Batch; BUFFERS]>,
    is_busy: bool,
    data: Vec<u8>,
    pulsed: Instant,
}

/// The module counts the bytes of a huge page by its number. So each time that it is sent, it needs another one: with the parts of
/// an earlier time, it would seem whole too soon.
fn renumbered(mut tail: Vec<u8>, salt: u64) -> Vec<u8> {
    if let Ok((_, end)) = Runs::mut_from_suffix(&mut tail)
        && end.huge.get() != 0
    {
        end.huge.set((end.huge.get() ^ salt).max(1));
    }
    tail
}

fn refusal(v: &Notice, path: &[u8]) -> Error {
    let errno = v.errno.get().cast_signed();
    let error = std::io::Error::from_raw_os_error(errno);
    Error(match errno {
        libc::ENOEXEC => Failure::refused(
            Reason::ProcessorFeature,
            "this machine has an older kernel, or its processor lacks a feature; --force ignores the latter",
        ),
        _ if path.is_empty() => Failure::refused(
            Reason::TargetRefused,
            format!("{}: {error}", Step::failed(v.step())),
        ),
        libc::ESTALE => Failure::declined(
            OVERTAKEN,
            format!(
                "{}: it cannot be opened again: {error}; try again, or do without a directory with --accept FILE",
                shown(path)
            ),
        ),
        _ => Failure::declined(
            if errno == libc::ENOENT {
                OVERTAKEN
            } else {
                "file-unfit"
            },
            format!(
                "{}: it cannot be opened, locked or bound again: {error}",
                shown(path)
            ),
        ),
    })
}

/// The entry of a frame with only the wanted pages of another, and with those of its holes that reach into `range`.
fn part_of(entry: &Entry, range: &Range<u64>, is_wanted: impl Fn(&Slot) -> bool) -> Result<Entry> {
    let (end, all) = described(entry.bytes as usize, &entry.tail)?;
    let (mut left, mut slots) = (slots_of(entry)?.iter(), Vec::new());
    let (mut runs, mut sharers) = (Vec::<Run>::new(), Vec::new());
    for run in all {
        let mut parts = Vec::<Range<u64>>::new();
        if run.kind == PageKind::Data {
            let pages = (run.addr..end_of(&run)).step_by(PAGE_BYTES).zip(&mut left);
            for (addr, slot) in pages.filter(|(addr, slot)| range.contains(addr) && is_wanted(slot))
            {
                slots.extend_from_slice(slot.as_bytes());
                let start = parts
                    .pop_if(|last| last.end == addr)
                    .map_or(addr, |last| last.start);
                parts.push(start..addr + PAGE_BYTES as u64);
            }
        } else if run.addr < range.end && range.start < end_of(&run) {
            parts.push(run.addr..end_of(&run));
        }
        for part in parts {
            sharers.extend_from_slice(run.sharers);
            runs.push(Run {
                start: part.start.into(),
                end: part.end.into(),
                kind: (run.kind as u16).into(),
                node: run
                    .node
                    .and_then(|node| u16::try_from(node + 1).ok())
                    .unwrap_or(0)
                    .into(),
                sharers: count(run.sharers.len()).into(),
            });
        }
    }
    let end = Runs {
        token: end.token,
        huge: 0.into(),
        count: count(runs.len()).into(),
        sharers: count(sharers.len()).into(),
    };
    Ok(Entry {
        bytes: count(slots.len() / size_of::<Slot>() * PAGE_BYTES),
        slots,
        tail: [sharers.as_bytes(), runs.as_bytes(), end.as_bytes()].concat(),
        ..Entry::default()
    })
}

/// Two entries of [`part_of`] without sharers as one, if they follow each other in one memory, and fit into a frame.
fn joined(a: &Entry, b: &Entry) -> Option<Entry> {
    fn split(entry: &Entry) -> Option<(&[Run], Runs)> {
        let (runs, end) = Runs::read_from_suffix(&entry.tail).ok()?;
        Some((<[Run]>::ref_from_bytes(runs).ok()?, end))
    }
    let ((first, mut end), (second, other)) = (split(a)?, split(b)?);
    let (bytes, runs) = (a.bytes + b.bytes, first.len() + second.len());
    let fits = end.token == other.token
        && first.last()?.end.get() <= second.first()?.start.get()
        && bytes as usize <= MAX_PAGES * PAGE_BYTES
        && runs <= MAX_RUNS;
    end.count = count(runs).into();
    fits.then(|| Entry {
        bytes,
        slots: [&a.slots[..], &b.slots].concat(),
        tail: [first.as_bytes(), second.as_bytes(), end.as_bytes()].concat(),
        ..Entry::default()
    })
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

impl Paging {
    pub(super) fn new(image: Arc<Opened>, tape: Tape, buffers: [Batch; BUFFERS]) -> Self {
        Self {
            sent: image.frames.all.iter().map(|_| false.into()).collect(),
            image,
            tape,
            frame: Vec::new(),
            is_running: false,
            lost: None,
            faulted: None,
            hungry: BTreeMap::new(),
            buffers: Some(buffers),
            is_busy: false,
            data: Vec::new(),
            pulsed: Instant::now(),
        }
    }

    /// Whether no pager lacks pages.
    pub(super) fn is_done(&self) -> bool {
        self.hungry.is_empty()
    }

    /// Whether a pager takes only the pages for which it asks, as at the limit of its cgroup.
    pub(super) fn is_held_up(&self) -> bool {
        self.hungry.values().any(|one| one.backlog.is_full())
    }

    /// Has the module go on waiting. Hundreds of tapes may do that, so it frees the buffers of one that is done.
    pub(super) fn pulse(&mut self) -> Result<()> {
        self.pulsed = Instant::now();
        let keeps_buffers = &[1][..usize::from(!self.is_done())];
        Ok(self.tape.write(Kind::Working, keeps_buffers, &[])?)
    }

    /// Handles the next frame of the module, if that comes in this time.
    pub(super) fn serve_within(&mut self, most: Duration) -> Result<()> {
        if self.pulsed.elapsed() > PULSE {
            self.pulse()?;
        }
        if self.tape.await_frame(most.min(PULSE)) {
            self.serve()?;
        }
        Ok(())
    }

    /// Handles the next frame of the module.
    pub(super) fn serve(&mut self) -> Result<Kind> {
        let (kind, payload) = self.tape.read(&mut self.frame)?;
        // All have the size of a notice.
        let (v, path) = migration::abort(payload)?;
        let token = v.token.get();
        match kind {
            Kind::Abort | Kind::Committed if v.errno.get() != 0 => return Err(refusal(v, path)),
            Kind::Batch => self.is_busy = false,
            Kind::PageRequest => {
                let (ask, _) = wire::split::<PageRequest>(payload)?;
                let (start, bytes) = (ask.addr.get(), u64::from(ask.count.get()) << 12);
                self.answer(token, &(start..start.saturating_add(bytes)))?;
                self.faulted = Some(Instant::now());
            }
            Kind::PagesAll => {
                let one = self.hungry.entry(token).or_default();
                if v.round() >= one.rounds {
                    (one.rounds, one.asks) = (v.round(), true);
                }
            }
            Kind::PagesPause => {
                let one = self.hungry.entry(token);
                one.and_modify(|one| one.backlog.heard(v.round()));
            }
            Kind::PagesTaken => self.forget(token),
            _ => {}
        }
        Ok(kind)
    }

    fn forget(&mut self, token: u64) {
        if self.hungry.remove(&token).is_some() && self.is_done() {
            self.sent.iter().for_each(|sent| sent.store(true, Relaxed));
        }
    }

    /// Answers a fault of a process, or of a reader of `/proc`. If the process runs, it gets no more than it has asked for.
    fn answer(&mut self, token: u64, range: &Range<u64>) -> Result<()> {
        let mut answered = 0..0;
        for k in self.image.frames.covering(token, range) {
            let frame = self.image.frames.all[k];
            let is_scan = range.end - range.start >= SCAN_BYTES;
            // The module shares a huge page only as a whole.
            if self.is_running && !is_scan && (frame.huge == 0 || !frame.is_shared) {
                self.send(k, |entry| part_of(&entry, range, |_| true))?;
            } else if !answered.contains(&k) {
                answered = self.send_group(k)?;
            }
        }
        Ok(())
    }

    /// Sends the pages in slots from `first` on, unless processes share them. Those of several frames go in one.
    pub(super) fn send_newest(&mut self, first: u32) -> Result<()> {
        let image = Arc::clone(&self.image);
        let frames = image.frames.all.iter().enumerate();
        let due = frames.filter(|(_, frame)| frame.newest >= first && !frame.is_shared);
        let is_wanted = |slot: &Slot| slot.number.get() >= first;
        // A frame that cannot be read is left to the rounds.
        let parts = due.filter_map(|(k, frame)| {
            let entry = image.entry(frame.place).ok()?;
            Some((k, part_of(&entry, &(0..u64::MAX), is_wanted).ok()?))
        });
        let mut parts = parts.peekable();
        while let Some((k, mut all)) = parts.next() {
            while let Some(more) = parts.peek().and_then(|(_, next)| joined(&all, next)) {
                all = more;
                parts.next();
            }
            while self.tape.has_frame() || self.is_held_up() {
                self.serve_within(PULSE)?;
            }
            self.send(k, |_| Ok(all.clone()))?;
        }
        Ok(())
    }

    /// Sends a frame, with the others of its huge page. Returns all of them.
    fn send_group(&mut self, k: usize) -> Result<Range<usize>> {
        let (group, salt) = (self.image.frames.group_of(k), random()?);
        for k in group.clone() {
            self.send(k, |entry| {
                let tail = renumbered(entry.tail, salt);
                Ok(Entry { tail, ..entry })
            })?;
            self.sent[k].store(true, Relaxed);
        }
        Ok(group)
    }

    /// Sends what `change` makes of a frame.
    fn send(&mut self, k: usize, change: impl Fn(Entry) -> Result<Entry>) -> Result<()> {
        let (frame, began) = (self.image.frames.all[k], Instant::now());
        while !self.is_running
            || frame.is_shared && !self.is_done()
            || self.hungry.contains_key(&frame.token)
        {
            let read = self.image.entry(frame.place).and_then(&change);
            let read = read.and_then(|entry| Ok((self.image.data(&entry, &mut self.data)?, entry)));
            match read {
                Ok((data, entry)) => {
                    return Ok(self.tape.write(Kind::PageRuns, data, &entry.tail)?);
                }
                Err(e) if !self.is_running => return Err(e),
                Err(e) if e.0.declined_as().is_none() && began.elapsed() < DISK_IN => {
                    std::thread::sleep(Duration::from_secs(1));
                    self.pulse()?;
                }
                Err(e) => {
                    self.lost = Some(e);
                    let mut tokens = self
                        .image
                        .frames
                        .tokens_of(k)
                        .collect::<Vec<_>>()
                        .into_iter();
                    return tokens.try_for_each(|token| {
                        self.forget(token);
                        end_process(&self.tape, token)
                    });
                }
            }
        }
        Ok(())
    }

    /// Begins to send all frames to the pagers that have asked.
    pub(super) fn begin_round(&mut self) {
        self.hungry.values_mut().for_each(|one| one.asks = false);
        let is_done = self.is_done();
        self.sent
            .iter()
            .for_each(|sent| sent.store(is_done, Relaxed));
    }

    /// Sends the frames that this round lacks. `pace` is called before each step.
    pub(super) fn push(&mut self, mut pace: impl FnMut(&mut Self) -> Result<()>) -> Result<()> {
        match self.stream(&mut pace) {
            // Frame by frame, it shows which processes that concerns.
            Err(e) if self.is_running => tracing::warn!("an image is read slowly: {}", e.0),
            streamed => streamed?,
        }
        for k in 0..self.sent.len() {
            if !self.sent[k].load(Relaxed) {
                self.make_room(&mut pace)?;
                self.send_group(k)?;
            }
        }
        Ok(())
    }

    fn make_room(&mut self, pace: &mut impl FnMut(&mut Self) -> Result<()>) -> Result<()> {
        pace(self)?;
        while self.is_busy || self.tape.has_frame() || self.is_held_up() {
            self.serve_within(PULSE)?;
            pace(self)?;
        }
        Ok(())
    }

    /// The fast way for that, through the buffers. It can be taken once.
    fn stream(&mut self, pace: &mut impl FnMut(&mut Self) -> Result<()>) -> Result<()> {
        let Some([mut lent, others @ ..]) = self.buffers.take() else {
            return Ok(());
        };
        let (image, sent, salt) = (Arc::clone(&self.image), Arc::clone(&self.sent), random()?);
        let (frames, planned) = (&image.frames, RefCell::new(VecDeque::new()));
        let next = |k: usize| (k < frames.all.len()).then(|| frames.group_of(k));
        let groups = std::iter::successors(next(0), |last| next(last.end));
        let due = groups.filter(|group| !sent[group.end - 1].load(Relaxed));
        let due = due
            .flatten()
            .inspect(|k| planned.borrow_mut().push_back(*k));
        self.make_room(pace)?;
        image.stream(
            due.map(|k| frames.all[k].place),
            others,
            |entries, batch| {
                let (mut list, count) = (Vec::new(), entries.len());
                for entry in entries {
                    list.extend(Sizes::new(entry.bytes as usize, entry.tail.len()).as_bytes());
                    list.extend(renumbered(entry.tail, salt));
                }
                self.make_room(pace)?;
                std::mem::swap(batch, &mut lent);
                self.is_busy = true;
                let number = lent.number.unwrap_or(u32::MAX).to_le_bytes();
                self.tape.write(Kind::Batch, &number, &list)?;
                for k in planned.borrow_mut().drain(..count) {
                    sent[k].store(true, Relaxed);
                }
                Ok(())
            },
        )
    }

    /// Ends the round after [`Self::push`]. Returns false if a pager needs another one, because it had no memory for some pages.
    pub(super) fn end_round(&mut self) -> Result<bool> {
        for (token, one) in self.hungry.iter_mut().filter(|(_, one)| !one.asks) {
            one.rounds += 1;
            let end = Notice::new(*token, 0).with_round(one.rounds);
            self.tape.write(Kind::PagesEnd, end.as_bytes(), &[])?;
        }
        while !self.hungry.values().all(|one| one.asks) {
            self.serve_within(PULSE)?;
        }
        Ok(self.is_done())
    }
}

/// Has the module kill a process whose pages will never come.
pub(super) fn end_process(tape: &Tape, token: u64) -> Result<()> {
    let end = Notice::new(token, 0).failed(libc::EIO);
    Ok(tape.write(Kind::PagesEnd, end.as_bytes(), &[])?)
}
