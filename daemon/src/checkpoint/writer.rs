// SPDX-License-Identifier: MIT OR Apache-2.0

//! Writes the next version of an image. Pages that the last one has are not written again, and stay untouched.

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::sync::atomic::Ordering::Relaxed;

use prost::Message;
use ssi::proto::pages::PAGE_BYTES;
use ssi::proto::tape::take_frame;
use twox_hash::XxHash3_128;
use zerocopy::IntoBytes;

use super::ahead::{Basis, Page};
use super::error::Result;
use super::format::{Entry, Part, Slot};
use super::frames::{MAX_ENTRY_BYTES, slots_of};
use super::page_file::{PageFile, ReadBack};
use super::pages::{Batch, SKIP};
use super::reader::each_entry;
use super::store::{Claim, index_name};
use crate::transport::messages::checkpoint::Head;

pub(super) struct Writer<'a> {
    pub(super) claim: &'a Claim,
    /// The room that temporary files must leave.
    pub(super) spare_bytes: u64,
    serial: u64,
    index: BufWriter<File>,
    index_bytes: u64,
    sum: XxHash3_128,
    pages: PageFile<'a>,
    /// What that gets next.
    batch: Batch,
    /// The slots of the last version, by their hashes and by their numbers.
    known: HashMap<[u8; 16], u32>,
    taken: Vec<bool>,
    /// The slots that were written ahead. They come first, and have been read back.
    basis: Option<Basis<'a>>,
    next: u32,
}

impl<'a> Writer<'a> {
    pub(super) fn new(claim: &'a Claim) -> Result<Self> {
        let (last, pages) = (claim.store.head(&claim.id), PageFile::open(claim)?);
        let (mut known, mut taken) = (HashMap::new(), vec![false; pages.kept]);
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
            index_bytes: 0,
            sum: XxHash3_128::new(),
            pages,
            batch: Batch::new()?,
            known,
            taken,
            basis: None,
            next: 0,
        })
    }

    /// Builds on the pages that were written ahead. Nothing must have been added.
    pub(super) fn build_on(&mut self, basis: Basis<'a>) {
        self.next = basis.slots();
        self.basis = Some(basis);
    }

    pub(super) fn basis(&mut self) -> Option<&mut Basis<'a>> {
        self.basis.as_mut()
    }

    /// The first slot that was not written ahead.
    pub(super) fn first_new(&self) -> u32 {
        self.basis.as_ref().map_or(0, Basis::slots)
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

    fn hand_over(&mut self) -> Result<()> {
        let full = std::mem::replace(&mut self.batch, Batch::new()?);
        // Its pages are there already.
        if let Some(used) = self.pages.exchange(full)? {
            self.batch = used;
        }
        Ok(())
    }

    /// Adds the frames of a batch from a tape. Returns the last such batch, unless other data was added in between.
    pub(super) fn add_batch(&mut self, mut batch: Batch, mut list: &[u8]) -> Result<Option<Batch>> {
        let mut left = &batch.buffer[..];
        while !list.is_empty() {
            let frame = take_frame(&mut left, &mut list)?;
            let pages = match &mut self.basis {
                Some(basis) => basis.pages_of(frame)?,
                None => frame.data.chunks(PAGE_BYTES).map(Page::new).collect(),
            };
            let mut slots = Vec::with_capacity(pages.len() * size_of::<Slot>());
            for page in &pages {
                let (slot, is_new) = match *page {
                    Page::Omitted(slot) | Page::Known(slot) => (slot, false),
                    Page::New(hash) => self.place(hash),
                };
                slots.extend_from_slice(slot.as_bytes());
                if !matches!(page, Page::Omitted(_)) {
                    batch
                        .slots
                        .push(if is_new { slot.number.get() } else { SKIP });
                }
            }
            self.append(&Entry {
                part: Part::Pages.into(),
                bytes: u32::try_from(pages.len() * PAGE_BYTES).unwrap_or(u32::MAX),
                slots,
                tail: frame.tail.to_vec(),
                ..Entry::default()
            })?;
        }
        self.claim
            .store
            .moved_bytes
            .fetch_add(batch.data().len() as u64, Relaxed);
        Ok(self
            .pages
            .exchange(batch)?
            .filter(|last| last.number.is_some()))
    }

    /// Adds an entry that has its slots.
    pub(super) fn append(&mut self, entry: &Entry) -> Result<()> {
        let body = entry.encode_to_vec();
        self.claim.grow(body.len() as u64)?;
        self.index_bytes += body.len() as u64;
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
        self.pages.sync()?;
        self.index.flush()?;
        self.index.get_ref().sync_all()?;
        let ahead_bytes = u64::from(self.first_new()) * PAGE_BYTES as u64;
        head.serial = self.serial;
        head.written_bytes = ahead_bytes + self.pages.written_bytes + self.index_bytes;
        head.index_hash = self.sum.finish_128().to_le_bytes().to_vec();
        self.pages.kept = self.pages.kept.max(self.next as usize);
        Ok(())
    }

    /// Reads the finished version back, but for the pages that were written ahead.
    pub(super) fn verify(
        &self,
        head: &Head,
        mut goes_on: impl FnMut() -> Result<()>,
    ) -> Result<()> {
        let (mut read_back, first) = (ReadBack::new(self.claim)?, self.first_new());
        let index = File::open(self.claim.path(&index_name(head.serial)))?;
        each_entry(index, head, |_, entry| {
            let mut new = slots_of(&entry)?
                .iter()
                .filter(|slot| slot.number.get() >= first);
            new.try_for_each(|slot| read_back.add(*slot))?;
            goes_on()
        })?;
        read_back.finish()
    }
}
