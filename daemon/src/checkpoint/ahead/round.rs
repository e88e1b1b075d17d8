// SPDX-License-Identifier: MIT OR Apache-2.0

//! One pass over the memory of a running process. Blocks.

use std::collections::VecDeque;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use ssi::proto::pages::PAGE_BYTES;
use ssi::proto::process::Notice;
use ssi::proto::tape::take_frame;
use ssi::proto::wire::{self, Kind};
use zerocopy::little_endian::U32;

use super::{Ahead, Fork, Page, Written};
use crate::checkpoint::error::{Result, declined, unavailable};
use crate::checkpoint::page_file::{PageFile, ReadBack};
use crate::checkpoint::pages::{Batch, SKIP, new_tape};
use crate::checkpoint::{lock, random, wait};
use crate::migration::plan::capacity::room_of;
use crate::module::tape::Tape;
use crate::module::{Kmod, failure};
use crate::process::proc;

/// So many new slots are read back at a time. A pass that is cut short keeps those that were.
const VERIFY_SLOTS: usize = (256 << 20) / PAGE_BYTES;
/// A fork needs twice this part of its process as free memory, and ends when less than that part is left.
const SPARE: (u64, std::ops::RangeInclusive<u64>) = (16, 32 << 20..=1 << 30);
/// This daemon needs up to this part of the memory that it writes ahead for its tables.
const TABLES: u64 = 48;

/// What all passes before one park share.
#[derive(Debug, Default)]
pub(in crate::checkpoint) struct Bounds {
    /// What they may take of the disk.
    pub room: u64,
    pub written_bytes: AtomicU64,
    /// The memory that they have looked at.
    pub seen_bytes: AtomicU64,
    pub is_over: AtomicBool,
}

impl Bounds {
    pub(in crate::checkpoint) fn are_reached(&self) -> bool {
        self.is_over.load(Relaxed) || self.written_bytes.load(Relaxed) >= self.room
    }
}

pub(super) struct OpenTape {
    tape: Arc<Tape>,
    pid: u32,
    /// The free memory without which its fork ends.
    spare_bytes: u64,
    is_read: bool,
}

/// Whether the user could write to the memory of a process anyway. The kernel gives root the files of one that he cannot trace.
fn is_open_to(pid: u32, uid: u32) -> bool {
    let status = fs::metadata(proc::living(pid).join("status"));
    proc::belongs_to(pid, uid) && status.is_ok_and(|file| file.uid() == uid)
}

impl Ahead {
    /// Writes the pages of a process that have changed since its last round.
    pub(in crate::checkpoint) fn round(&self, module: &Kmod, pid: u32, bounds: &Bounds) {
        let Some(&(bytes, may_fork)) = self.processes.get(&pid) else {
            return;
        };
        let spare_bytes = (bytes / SPARE.0).clamp(*SPARE.1.start(), *SPARE.1.end());
        let forks = may_fork && room_of(pid) > 2 * spare_bytes;
        let written = &mut *lock(&self.written);
        for spare_bytes in forks.then_some(spare_bytes).into_iter().chain([0]) {
            let is_lent = self.is_lent();
            let lacks_memory = room_of(std::process::id()) < bytes / TABLES + SPARE.1.start();
            if bounds.are_reached() || is_lent || lacks_memory {
                return;
            }
            match self.pass(module, (pid, spare_bytes), written, bounds) {
                Ok(()) => return,
                Err(e) => tracing::info!(pid, "a round of writing ahead has failed: {}", e.0),
            }
        }
    }

    /// The process forks unless `spare_bytes` is 0.
    fn pass(
        &self,
        module: &Kmod,
        (pid, spare_bytes): (u32, u64),
        written: &mut Written,
        bounds: &Bounds,
    ) -> Result<()> {
        let (token, trusts_hashes) = (random()?, is_open_to(pid, self.uid));
        let last = written.forks.get(&pid);
        let last = last.filter(|last| trusts_hashes || !last.trusts_hashes);
        let tokens = (token, last.map(|last| last.token));
        let (tape, theirs, buffers) = new_tape()?;
        let tape = Arc::new(tape);
        let mut pass = Pass {
            ahead: self,
            file: PageFile::open(&self.claim)?,
            tape: &tape,
            lent: buffers.into(),
            fork: Fork {
                token,
                trusts_hashes,
                extents: Vec::new(),
            },
            written,
            bounds,
        };
        wait(module.write_ahead((pid, spare_bytes != 0), tokens, theirs))
            .map_err(|e| failure(pid, e))?;
        let open = OpenTape {
            tape: Arc::clone(&tape),
            pid,
            spare_bytes,
            is_read: true,
        };
        lock(&self.tapes).insert(token, open);
        let has_fork = pass.run();
        let (fork, verified) = pass.end();
        if written.hashes.len() > verified {
            written.hashes.truncate(verified);
            written.known.retain(|_, slot| (*slot as usize) < verified);
        }
        // Only the file of an image counts towards the share of its user.
        self.claim.complete();
        let unwanted = match has_fork {
            Ok(true) => written.forks.insert(pid, fork),
            _ => Some(fork),
        };
        let tapes = &mut *lock(&self.tapes);
        tapes.entry(token).and_modify(|open| open.is_read = false);
        unwanted.and_then(|fork| tapes.remove(&fork.token));
        has_fork.map(drop)
    }

    /// Ends the pass that is under way. Does not block.
    pub(in crate::checkpoint) fn interrupt(&self) {
        let tapes = lock(&self.tapes);
        let read = tapes.values().filter(|open| open.is_read);
        read.for_each(|open| open.tape.cut());
    }

    /// Ends the forks of a process if memory is short, before the copies of its pages push others out.
    pub(in crate::checkpoint) fn relieve(&self, pid: u32) {
        let room = room_of(pid);
        lock(&self.tapes).retain(|_, open| {
            let stays = open.pid != pid || open.spare_bytes <= room;
            if !stays {
                tracing::info!(pid, "memory is short, so its pause will compare all pages");
                open.tape.cut();
            }
            stays
        });
    }
}

struct Pass<'a> {
    ahead: &'a Ahead,
    /// It keeps the slots that were read back.
    file: PageFile<'a>,
    tape: &'a Tape,
    /// The buffers that the module has, in the order in which it fills them.
    lent: VecDeque<Batch>,
    fork: Fork,
    written: &'a mut Written,
    bounds: &'a Bounds,
}

impl Pass<'_> {
    /// Returns whether the module keeps a fork.
    fn run(&mut self) -> Result<bool> {
        let mut buffer = Vec::new();
        let errno = loop {
            match self.tape.read(&mut buffer)? {
                (Kind::Batch, frame) => self.add_batch(frame)?,
                (Kind::PagesEnd, end) => break wire::split::<Notice>(end)?.0.errno.get(),
                _ => return Err(unavailable("the module has sent an unexpected frame")),
            }
            let is_over = self.bounds.are_reached();
            if is_over || self.written.hashes.len() >= self.file.kept + VERIFY_SLOTS {
                self.verify()?;
            }
            if is_over {
                return Err(declined("store-full", "its time or its room is used up"));
            }
        };
        self.verify()?;
        match errno.cast_signed() {
            libc::ENOMEM => Err(declined("no-room", "memory ran short")),
            errno => Ok(errno == 0),
        }
    }

    /// The fork, and the number of slots that stay.
    fn end(self) -> (Fork, usize) {
        (self.fork, self.file.kept)
    }

    fn add_batch(&mut self, frame: &[u8]) -> Result<()> {
        let (number, mut list) = wire::split::<U32>(frame)?;
        let batch = self.lent.pop_front();
        let batch = batch.filter(|batch| batch.number == Some(number.get()));
        let mut batch = batch.ok_or_else(|| unavailable("the module has filled a wrong buffer"))?;
        let (mut left, before) = (&batch.buffer[..], self.written.hashes.len());
        let (trusts_hashes, mut seen) = (self.fork.trusts_hashes, 0);
        while !list.is_empty() {
            let frame = take_frame(&mut left, &mut list)?;
            for (addr, page) in self.written.pages_of(frame, |_| trusts_hashes)? {
                let slot = match page {
                    Page::Omitted(slot) => slot.number.get(),
                    Page::Known(slot) => {
                        batch.slots.push(SKIP);
                        slot.number.get()
                    }
                    Page::New(hash) => {
                        let slot = self.written.slots();
                        self.written.hashes.push(hash);
                        let known = trusts_hashes.then(|| (hash.to_le_bytes(), slot));
                        self.written.known.extend(known);
                        batch.slots.push(slot);
                        slot
                    }
                };
                self.fork.add(addr, slot);
                seen += PAGE_BYTES as u64;
            }
        }
        let new = (self.written.hashes.len() - before) * PAGE_BYTES;
        self.bounds.written_bytes.fetch_add(new as u64, Relaxed);
        self.bounds.seen_bytes.fetch_add(seen, Relaxed);
        let written = self.file.exchange(batch)?;
        self.give_back(written);
        Ok(())
    }

    fn give_back(&mut self, written: Option<Batch>) {
        if let Some(written) = written {
            self.lent.push_back(written);
            // The module may be done, and have closed its end.
            let _ = self.tape.write(Kind::Batch, &[], &[]);
        }
    }

    fn verify(&mut self) -> Result<()> {
        let written = self.file.sync()?;
        self.give_back(written);
        let mut read_back = ReadBack::new(&self.ahead.claim)?;
        let mut new = (0..self.written.slots()).skip(self.file.kept);
        new.try_for_each(|slot| read_back.add(self.written.slot(slot)))?;
        read_back.finish()?;
        self.file.kept = self.written.hashes.len();
        Ok(())
    }
}
