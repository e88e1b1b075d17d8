// SPDX-License-Identifier: MIT OR Apache-2.0

//! Writes the file with the pages of an image, and reads it back. Blocks.

use std::fs::File;
use std::sync::atomic::Ordering::Relaxed;

use rustix::fs::{Advice, fadvise};
use ssi::proto::pages::PAGE_BYTES;

use super::error::Result;
use super::format::Slot;
use super::pages::{Batch, SKIP, Worker};
use super::reader::must_match;
use super::store::{Claim, PAGES};

/// No more is left unsynced, so that an fsync of the replicated log does not wait long.
const UNSYNCED_BYTES: u64 = 64 << 20;
/// The disk starts to write cached pages after so many bytes.
const EAGER_BYTES: u64 = 8 << 20;

pub(super) struct PageFile<'a> {
    claim: &'a Claim,
    worker: Worker,
    file: File,
    length: u64,
    unsynced: u64,
    /// The number of slots that stay when this is dropped. At first these are all.
    pub(super) kept: usize,
    pub(super) written_bytes: u64,
}

impl<'a> PageFile<'a> {
    pub(super) fn open(claim: &'a Claim) -> Result<Self> {
        claim.make_directory()?;
        let path = claim.path(PAGES);
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)?;
        let length = file.metadata()?.len();
        Ok(Self {
            claim,
            worker: Worker::writing(&path)?,
            file,
            length,
            unsynced: 0,
            kept: usize::try_from(length).unwrap_or(0) / PAGE_BYTES,
            written_bytes: 0,
        })
    }

    /// Begins to write a batch. Returns the last one, which is empty now.
    pub(super) fn exchange(&mut self, batch: Batch) -> Result<Option<Batch>> {
        let last = self.wait()?;
        let new = batch.slots.iter().filter(|slot| **slot != SKIP);
        let bytes = (new.clone().count() * PAGE_BYTES) as u64;
        let end = new
            .max()
            .map_or(0, |slot| (u64::from(*slot) + 1) * PAGE_BYTES as u64);
        self.claim.grow(end.saturating_sub(self.length))?;
        self.length = self.length.max(end);
        if self.unsynced >= UNSYNCED_BYTES {
            self.sync()?;
        } else if self.unsynced % EAGER_BYTES + bytes >= EAGER_BYTES {
            let _ = fadvise(&self.file, 0, None, Advice::DontNeed);
        }
        self.unsynced += bytes;
        self.written_bytes += bytes;
        self.worker.begin(batch);
        Ok(last)
    }

    fn wait(&mut self) -> Result<Option<Batch>> {
        let mut last = self.worker.wait()?;
        last.iter_mut().for_each(|last| last.slots.clear());
        Ok(last)
    }

    /// Waits until all is on the disk, and no longer cached. Returns the last batch, like [`Self::exchange`].
    pub(super) fn sync(&mut self) -> Result<Option<Batch>> {
        let last = self.wait()?;
        self.unsynced = 0;
        self.file.sync_data()?;
        let _ = fadvise(&self.file, 0, None, Advice::DontNeed);
        Ok(last)
    }
}

impl Drop for PageFile<'_> {
    /// What was not finished gives its room back.
    fn drop(&mut self) {
        self.worker.stop();
        let _ = self.file.set_len((self.kept * PAGE_BYTES) as u64);
    }
}

/// Reads slots, and compares them with their hashes.
pub(super) struct ReadBack<'a> {
    claim: &'a Claim,
    worker: Worker,
    /// Those that the worker has, and those that it gets next.
    reading: Vec<Slot>,
    due: Vec<Slot>,
    free: Batch,
}

impl<'a> ReadBack<'a> {
    pub(super) fn new(claim: &'a Claim) -> Result<Self> {
        Ok(Self {
            claim,
            worker: Worker::reading(&claim.path(PAGES))?,
            reading: Vec::new(),
            due: Vec::new(),
            free: Batch::new()?,
        })
    }

    /// A wrong slot shows in a later call, or in [`Self::finish`].
    pub(super) fn add(&mut self, slot: Slot) -> Result<()> {
        self.due.push(slot);
        match self.due.len() < self.free.room() {
            true => Ok(()),
            false => self.advance(),
        }
    }

    fn advance(&mut self) -> Result<()> {
        let read = self.worker.wait()?.map_or_else(Batch::new, Ok)?;
        let mut next = std::mem::replace(&mut self.free, read);
        next.slots = self.due.iter().map(|slot| slot.number.get()).collect();
        self.worker.begin(next);
        let data = self.free.data();
        must_match(&self.reading, data)?;
        let moved_bytes = &self.claim.store.moved_bytes;
        moved_bytes.fetch_add(data.len() as u64, Relaxed);
        self.free.slots.clear();
        self.reading = std::mem::take(&mut self.due);
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<()> {
        self.advance()?;
        self.advance()
    }
}
