// SPDX-License-Identifier: MIT OR Apache-2.0

//! Memory that is written and read back before a park, while its processes run. The pause then has only what has changed.
//!
//! The programs that will share an image have one file of pages, in a folder without a head. Their image takes it by a hard link, and
//! appends to it. The module omits the pages that a process still shares with the fork of its last round, and they are found by their
//! addresses. Without a fork it sends all pages, and they are found by their hashes.

mod round;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex, MutexGuard};

use ssi::proto::pages::{PAGE_BYTES, PageKind};
use ssi::proto::process::Notice;
use ssi::proto::tape::Frame;
use ssi::proto::wire::Kind;
use twox_hash::XxHash3_128;
use zerocopy::IntoBytes;

pub(super) use self::round::Bounds;
use super::error::{Error, Result, declined};
use super::format::Slot;
use super::frames::described;
use super::lock;
use super::records::Summary;
use super::store::{Claim, PAGES};
use crate::module::tape::Tape;
use crate::process::proc;

/// The code of the failure after which an image does without what was written ahead.
pub(super) const UNFIT: &str = "ahead-unfit";

/// A page with data in a frame.
#[derive(Clone, Copy)]
pub(super) enum Page {
    /// The frame only describes it.
    Omitted(Slot),
    /// It is in the frame, and was written before.
    Known(Slot),
    /// It has this hash, and has yet to be written.
    New(u128),
}

impl Page {
    pub(super) fn new(data: &[u8]) -> Self {
        Self::New(XxHash3_128::oneshot(data))
    }
}

/// Pages at consecutive addresses in consecutive slots.
#[derive(Debug)]
struct Extent {
    addr: u64,
    slot: u32,
    pages: u32,
}

impl Extent {
    fn end(&self) -> u64 {
        self.addr + u64::from(self.pages) * PAGE_BYTES as u64
    }
}

/// Where the pages of a fork are that the module keeps.
#[derive(Debug)]
struct Fork {
    token: u64,
    /// Whether slots were found by their hashes. A user could have made a page with the hash of another.
    trusts_hashes: bool,
    /// In the order of their addresses.
    extents: Vec<Extent>,
}

impl Fork {
    fn add(&mut self, addr: u64, slot: u32) {
        match self.extents.last_mut() {
            Some(last) if last.end() == addr && last.slot + last.pages == slot => last.pages += 1,
            _ => self.extents.push(Extent {
                addr,
                slot,
                pages: 1,
            }),
        }
    }

    /// `near` is the extent of the last call.
    fn slot_at(&self, addr: u64, near: &mut usize) -> Option<u32> {
        let has_it = |extent: &&Extent| (extent.addr..extent.end()).contains(&addr);
        if self.extents.get(*near).filter(has_it).is_none() {
            *near = self.extents.partition_point(|extent| extent.end() <= addr);
        }
        let extent = self.extents.get(*near).filter(has_it)?;
        Some(extent.slot + u32::try_from((addr - extent.addr) / PAGE_BYTES as u64).ok()?)
    }
}

/// What is in the file.
#[derive(Debug, Default)]
pub(super) struct Written {
    /// The hash of each slot.
    hashes: Vec<u128>,
    /// The slots of the processes that have no more rights than their user, by their hashes.
    known: HashMap<[u8; 16], u32>,
    /// By the PIDs of their processes.
    forks: BTreeMap<u32, Fork>,
}

fn unfit() -> Error {
    declined(UNFIT, "a page that was written ahead is missing")
}

impl Written {
    fn slots(&self) -> u32 {
        u32::try_from(self.hashes.len()).unwrap_or(u32::MAX)
    }

    fn slot(&self, number: u32) -> Slot {
        Slot {
            number: number.into(),
            hash: self.hashes[number as usize].into(),
        }
    }

    /// The pages with data that a frame describes, with their addresses. Hashes count only for memories whose token `is_trusted`.
    fn pages_of(
        &self,
        frame: Frame<'_, '_>,
        is_trusted: impl Fn(u64) -> bool,
    ) -> Result<Vec<(u64, Page)>> {
        let (token, omitted) = frame
            .omitted
            .map_or((0, 0), |some| (some.fork.get(), some.pages.get()));
        let fork = self.forks.values().find(|fork| fork.token == token);
        let count = frame.data.len() / PAGE_BYTES + omitted.count_ones() as usize;
        let (end, runs) = described(count * PAGE_BYTES, frame.tail)?;
        let (mut all, mut data, mut near) =
            (Vec::with_capacity(count), frame.data.chunks(PAGE_BYTES), 0);
        for run in runs.filter(|run| run.kind == PageKind::Data) {
            let mut tokens = run.sharers.iter().chain([&end.token]);
            let trusts_hashes = tokens.all(|token| is_trusted(token.get()));
            for addr in (run.addr..).step_by(PAGE_BYTES).take(run.count) {
                let page = if omitted >> all.len() & 1 != 0 {
                    let slot = fork.and_then(|fork| fork.slot_at(addr, &mut near));
                    Page::Omitted(self.slot(slot.ok_or_else(unfit)?))
                } else {
                    let hash = XxHash3_128::oneshot(data.next().ok_or_else(unfit)?);
                    let known = trusts_hashes.then(|| self.known.get(&hash.to_le_bytes()));
                    let known = known.flatten().map(|slot| Page::Known(self.slot(*slot)));
                    known.unwrap_or(Page::New(hash))
                };
                all.push((addr, page));
            }
        }
        Ok(all)
    }
}

/// What was written ahead, for an image of some processes that stand still.
pub(super) struct Basis<'a> {
    written: &'a Written,
    /// The tokens of those that have no more rights than their user.
    trusted: BTreeSet<u64>,
    /// How many pages were omitted, known, and new.
    counts: [usize; 3],
}

impl<'a> Basis<'a> {
    pub(super) fn new(written: &'a Written) -> Self {
        Self {
            written,
            trusted: BTreeSet::new(),
            counts: [0; 3],
        }
    }

    /// Names the forks of the members to the module. `token` is that of the first member.
    pub(super) fn offer(&mut self, tape: &Tape, summary: &Summary, token: u64) -> Result<()> {
        let token_of = |pid| summary.token_of.get(pid).copied().unwrap_or(token);
        self.trusted = summary.plain.iter().map(token_of).collect();
        for (pid, fork) in &self.written.forks {
            if summary.plain.contains(pid) || !fork.trusts_hashes {
                tape.write(
                    Kind::PagesTaken,
                    Notice::new(fork.token, *pid).as_bytes(),
                    &[],
                )?;
            }
        }
        Ok(())
    }

    pub(super) fn slots(&self) -> u32 {
        self.written.slots()
    }

    /// The pages with data that a frame describes.
    pub(super) fn pages_of(&mut self, frame: Frame<'_, '_>) -> Result<Vec<Page>> {
        let all = self
            .written
            .pages_of(frame, |token| self.trusted.contains(&token))?;
        for (_, page) in &all {
            self.counts[match page {
                Page::Omitted(_) => 0,
                Page::Known(_) => 1,
                Page::New(_) => 2,
            }] += 1;
        }
        Ok(all.into_iter().map(|(_, page)| page).collect())
    }

    /// Says what the pause of the tree below `pid` had to do.
    pub(super) fn log(&self, pid: u32) {
        let [skipped, hashed, written] = self.counts.map(|pages| (pages * PAGE_BYTES) >> 20);
        tracing::info!(
            "the pause of {pid} has skipped {skipped} MiB, only hashed {hashed} MiB, and written {written} MiB"
        );
    }
}

/// The memory of some processes of one user. Its drop blocks, and ends their forks.
pub(super) struct Ahead {
    claim: Claim,
    uid: u32,
    /// The size of each, and whether it may fork.
    pub(super) processes: BTreeMap<u32, (u64, bool)>,
    written: Mutex<Written>,
    /// The tapes that are being read or keep a fork, by their tokens.
    tapes: Mutex<BTreeMap<u64, round::OpenTape>>,
}

impl Ahead {
    pub(super) fn new(claim: Claim, uid: u32, processes: BTreeMap<u32, (u64, bool)>) -> Self {
        Self {
            claim,
            uid,
            processes,
            written: Mutex::default(),
            tapes: Mutex::default(),
        }
    }

    /// The size of the file, unless an image has it.
    fn free_bytes(&self) -> Option<u64> {
        let file = self.claim.path(PAGES).metadata().ok()?;
        (file.nlink() == 1).then_some(file.len())
    }

    fn is_lent(&self) -> bool {
        let file = self.claim.path(PAGES).metadata();
        file.is_ok_and(|file| file.nlink() > 1)
    }

    /// Gives the file to an image that has none, unless it is in use. Blocks.
    pub(super) fn lend(&self, image: &Claim) -> Option<MutexGuard<'_, Written>> {
        let written = self.written.try_lock().ok()?;
        let bytes = (written.hashes.len() * PAGE_BYTES) as u64;
        self.free_bytes().filter(|found| *found >= bytes)?;
        // An image that was given up may have appended to it.
        let file = fs::File::options().write(true).open(self.claim.path(PAGES));
        file.and_then(|file| file.set_len(bytes)).ok()?;
        image.make_directory().ok()?;
        fs::hard_link(self.claim.path(PAGES), image.path(PAGES)).ok()?;
        Some(written)
    }
}

/// What is written ahead for the next park.
#[derive(Default)]
pub(super) struct Registry(pub(super) Mutex<Vec<Arc<Ahead>>>);

impl std::fmt::Debug for Registry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} written ahead", lock(&self.0).len())
    }
}

impl Registry {
    pub(super) fn all(&self) -> Vec<Arc<Ahead>> {
        lock(&self.0).clone()
    }

    /// The room that it takes on the disk, and that no image has taken over. Blocks.
    pub(super) fn bytes(&self) -> u64 {
        self.all().iter().filter_map(|one| one.free_bytes()).sum()
    }

    /// Gives all up. Blocks.
    pub(super) fn discard(&self) {
        let all = std::mem::take(&mut *lock(&self.0));
        for one in all {
            // A pass that hangs may keep it for longer.
            let _ = fs::remove_file(one.claim.path(PAGES));
        }
    }

    /// The one that has the most of these trees of a user. They may have changed since. Blocks.
    pub(super) fn best_for(&self, uid: u32, roots: &[u32]) -> Option<Arc<Ahead>> {
        let mut all = self.all();
        all.retain(|one| one.uid == uid);
        all.first()?;
        let pids = BTreeSet::from_iter(roots.iter().flat_map(|root| proc::family(*root)));
        let bytes = |one: &Arc<Ahead>| {
            let own = one.processes.iter().filter(|(pid, _)| pids.contains(pid));
            own.map(|(_, (bytes, _))| bytes).sum::<u64>()
        };
        all.into_iter()
            .max_by_key(bytes)
            .filter(|one| bytes(one) != 0)
    }
}
