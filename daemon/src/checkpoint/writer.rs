// SPDX-License-Identifier: MIT OR Apache-2.0

//! Writes the next version of an image. Pages that the last one has are not written again, and stay untouched.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::sync::atomic::Ordering::Relaxed;

use prost::Message;
use rustix::fs::{Advice, fadvise};
use ssi::proto::pages::PAGE_BYTES;
use ssi::proto::tape::take_frame;
use twox_hash::XxHash3_128;
use zerocopy::IntoBytes;

use super::error::Result;
use super::format::{Entry, Part, Slot};
use super::pages::{Batch, SKIP, Worker};
use super::reader::{MAX_ENTRY_BYTES, each_entry, slots_of};
use super::store::{Claim, PAGES, index_name};
use crate::transport::messages::checkpoint::Head;

/// No more is left unsynced, so that an fsync of the replicated log does not wait long.
const UNSYNCED_BYTES: u64 = 64 << 20;
/// The disk starts to write cached pages after so many bytes.
const EAGER_BYTES: u64 = 8 << 20;

pub(super) struct Writer<'a> {
    pub(super) claim: &'a Claim,
    /// The room that temporary files must leave.
    pub(super) spare_bytes: u64,
    serial: u64,
    index: BufWriter<File>,
    sum: XxHash3_128,
    worker: Worker,
    /// What the worker gets next.
    batch: Batch,
    pages: File,
    /// The length of that file, and what the last version needs of it.
    length: u64,
    known: HashMap<[u8; 16], u32>,
    taken: Vec<bool>,
    next: u32,
    unsynced: u64,
    written: u64,
}

impl<'a> Writer<'a> {
    pub(super) fn new(claim: &'a Claim) -> Result<Self> {
        claim.make_directory()?;
        let last = claim.store.head(&claim.id);
        let pages = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(claim.path(PAGES))?;
        let length = pages.metadata()?.len();
        let (mut known, mut taken) = (
            HashMap::new(),
            vec![false; usize::try_from(length).unwrap_or(0) / PAGE_BYTES],
        );
        if let Some(last) = &last {
            each_entry(
                File::open(claim.path(&index_name(last.serial)))?,
                last,
                |_, entry| {
                    for slot in slots_of(&entry)? {
                        if let Some(is_taken) = taken.get_mut(slot.number.get() as usize) {
                            *is_taken = true;
                            // The hash is not safe against a user who wants his page in a process with other rights.
                            known.extend(
                                last.is_plain
                                    .then(|| (slot.hash.to_bytes(), slot.number.get())),
                            );
                        }
                    }
                    Ok(())
                },
            )?;
        }
        let serial = last.map_or(1, |last| last.serial + 1);
        let index =
            BufWriter::with_capacity(1 << 18, File::create(claim.path(&index_name(serial)))?);
        Ok(Self {
            claim,
            spare_bytes: 0,
            serial,
            index,
            sum: XxHash3_128::new(),
            worker: Worker::writing(&claim.path(PAGES))?,
            batch: Batch::new()?,
            pages,
            length,
            known,
            taken,
            next: 0,
            unsynced: 0,
            written: 0,
        })
    }

    /// From now on, each page is written.
    pub(super) fn forget_pages(&mut self) {
        self.known.clear();
    }

    /// The slot for a page, and whether that has yet to be written.
    pub(super) fn place(&mut self, hash: u128) -> (Slot, bool) {
        let known = self.known.get(&hash.to_le_bytes()).copied();
        let number = known.unwrap_or_else(|| {
            while self.taken.get(self.next as usize) == Some(&true) {
                self.next += 1;
            }
            self.next += 1;
            self.next - 1
        });
        (
            Slot {
                number: number.into(),
                hash: hash.into(),
            },
            known.is_none(),
        )
    }

    /// Writes pages of `data`, given by their places in it and their slots.
    pub(super) fn fill(&mut self, data: &[u8], pages: &[(usize, u32)]) -> Result<()> {
        for &(k, slot) in pages {
            if self.batch.room() == 0 {
                self.hand_over()?;
            }
            self.batch.push(slot, &data[k * PAGE_BYTES..][..PAGE_BYTES]);
        }
        self.claim
            .store
            .moved_bytes
            .fetch_add(data.len() as u64, Relaxed);
        Ok(())
    }

    /// Begins to write a batch. Returns the last one, which is empty now.
    fn exchange(&mut self, batch: Batch) -> Result<Option<Batch>> {
        let mut last = self.worker.wait()?;
        last.iter_mut().for_each(|last| last.slots.clear());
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
            let _ = fadvise(&self.pages, 0, None, Advice::DontNeed);
        }
        (self.unsynced, self.written) = (self.unsynced + bytes, self.written + bytes);
        self.worker.begin(batch);
        Ok(last)
    }

    fn hand_over(&mut self) -> Result<()> {
        let full = std::mem::replace(&mut self.batch, Batch::new()?);
        // Its pages are there already.
        if let Some(used) = self.exchange(full)? {
            self.batch = used;
        }
        Ok(())
    }

    /// Adds the frames of a batch from a tape. Returns the last such batch, unless other data was added in between.
    pub(super) fn add_batch(&mut self, mut batch: Batch, mut list: &[u8]) -> Result<Option<Batch>> {
        let mut left = &batch.buffer[..];
        while !list.is_empty() {
            let (data, tail) = take_frame(&mut left, &mut list)?;
            let mut slots = Vec::new();
            for page in data.chunks(PAGE_BYTES) {
                let (slot, is_new) = self.place(XxHash3_128::oneshot(page));
                slots.extend_from_slice(slot.as_bytes());
                batch
                    .slots
                    .push(if is_new { slot.number.get() } else { SKIP });
            }
            self.append(&Entry {
                part: Part::Pages.into(),
                bytes: u32::try_from(data.len()).unwrap_or(u32::MAX),
                slots,
                tail: tail.to_vec(),
                ..Entry::default()
            })?;
        }
        self.claim
            .store
            .moved_bytes
            .fetch_add(batch.data().len() as u64, Relaxed);
        Ok(self.exchange(batch)?.filter(|last| last.number.is_some()))
    }

    fn sync(&mut self) -> Result<()> {
        self.worker.wait()?;
        self.unsynced = 0;
        self.pages.sync_data()?;
        let _ = fadvise(&self.pages, 0, None, Advice::DontNeed);
        Ok(())
    }

    /// Adds an entry that has its slots.
    pub(super) fn append(&mut self, entry: &Entry) -> Result<()> {
        let body = entry.encode_to_vec();
        self.claim.grow(body.len() as u64)?;
        self.written += body.len() as u64;
        for part in [
            &u32::try_from(body.len()).unwrap_or(u32::MAX).to_le_bytes()[..],
            &body,
        ] {
            self.sum.write(part);
            self.index.write_all(part)?;
        }
        Ok(())
    }

    /// Adds an entry with its data.
    pub(super) fn add(
        &mut self,
        part: Part,
        (number, offset): (u32, u64),
        data: &[u8],
        tail: &[u8],
    ) -> Result<()> {
        let bytes = u32::try_from(data.len()).unwrap_or(u32::MAX);
        let mut data = std::borrow::Cow::from(data);
        if !data.len().is_multiple_of(PAGE_BYTES) {
            data.to_mut()
                .resize((bytes as usize).next_multiple_of(PAGE_BYTES), 0);
        }
        let (mut slots, mut new) = (Vec::new(), Vec::new());
        for (k, page) in data.chunks(PAGE_BYTES).enumerate() {
            let (slot, is_new) = self.place(XxHash3_128::oneshot(page));
            slots.extend_from_slice(slot.as_bytes());
            new.extend(is_new.then_some((k, slot.number.get())));
        }
        self.fill(&data, &new)?;
        self.append(&Entry {
            part: part.into(),
            number,
            offset,
            bytes,
            slots,
            tail: tail.to_vec(),
        })
    }

    /// Adds bytes to the index itself.
    pub(super) fn add_inline(&mut self, part: Part, all: &[u8]) -> Result<()> {
        all.chunks(MAX_ENTRY_BYTES / 2)
            .try_for_each(|some| self.add(part, (0, 0), &[], some))
    }

    /// Waits for the disk, and has `head` name this version.
    pub(super) fn finish(&mut self, head: &mut Head) -> Result<()> {
        self.hand_over()?;
        self.sync()?;
        self.index.flush()?;
        self.index.get_ref().sync_all()?;
        (head.serial, head.written_bytes) = (self.serial, self.written);
        head.index_hash = self.sum.finish_128().to_le_bytes().to_vec();
        self.taken
            .resize(self.taken.len().max(self.next as usize), true);
        Ok(())
    }
}

impl Drop for Writer<'_> {
    /// An unfinished version gives its room back.
    fn drop(&mut self) {
        self.worker.stop();
        let _ = self.pages.set_len((self.taken.len() * PAGE_BYTES) as u64);
    }
}
