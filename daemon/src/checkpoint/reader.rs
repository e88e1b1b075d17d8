// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads an image, and checks all that it hands out.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use prost::Message;
use ssi::proto::pages::PAGE_BYTES;
use ssi::proto::tape::FULL_LIST_BYTES;
use twox_hash::{XxHash3_64, XxHash3_128};

use super::error::{Result, damaged};
use super::format::{Detail, Entry, Part, Slot};
use super::frames::{Frames, MAX_ENTRY_BYTES, Place, slots_of};
use super::pages::{Batch, Worker};
use super::store::{Claim, PAGES, Store, index_name};
use crate::transport::messages::checkpoint::Head;

/// How many entries are read ahead at most. Some have no data.
const AHEAD_ENTRIES: usize = 64;

fn decode(body: &[u8]) -> Result<Entry> {
    Entry::decode(body).map_err(|_| damaged("its index is invalid"))
}

pub(super) fn must_match(slots: &[Slot], data: &[u8]) -> Result<()> {
    let is_whole = data
        .chunks(PAGE_BYTES)
        .map(XxHash3_128::oneshot)
        .eq(slots.iter().map(|slot| slot.hash.get()));
    is_whole
        .then_some(())
        .ok_or_else(|| damaged("a page has a wrong checksum"))
}

/// Passes on the entries of an index. They are known to be right only when this has succeeded.
pub(super) fn each_entry(
    index: impl Read,
    head: &Head,
    mut each: impl FnMut(Place, Entry) -> Result<()>,
) -> Result<()> {
    let (mut index, mut sum) = (
        BufReader::with_capacity(MAX_ENTRY_BYTES, index),
        XxHash3_128::new(),
    );
    let (mut at, mut body, mut length) = (0, Vec::new(), [0; 4]);
    while !index.fill_buf()?.is_empty() {
        index.read_exact(&mut length)?;
        let bytes = u32::from_le_bytes(length);
        body.resize(MAX_ENTRY_BYTES.min(bytes as usize), 0);
        index.read_exact(&mut body)?;
        sum.write(&length);
        sum.write(&body);
        each((at + 4, bytes, XxHash3_64::oneshot(&body)), decode(&body)?)?;
        at += 4 + u64::from(bytes);
    }
    (head.index_hash == sum.finish_128().to_le_bytes())
        .then_some(())
        .ok_or_else(|| damaged("its index has a wrong checksum"))
}

pub(super) struct Reader<'a> {
    pub(super) claim: &'a Claim,
    pub(super) opened: Arc<Opened>,
    pub(super) records: Vec<u8>,
    pub(super) detail: Detail,
    /// Whether a restart has come so far that its processes may have run.
    pub(super) may_run: Cell<bool>,
    /// The data of files, by their numbers and offsets.
    parts: BTreeMap<(Part, u32, u64), Place>,
}

impl<'a> Reader<'a> {
    pub(super) fn open(claim: &'a Claim, head: &Head) -> Result<Self> {
        let (mut records, mut detail, mut parts) = (Vec::new(), Vec::new(), BTreeMap::new());
        let note = |place, entry: Entry| match entry.part() {
            Part::Records => records.extend(entry.tail),
            Part::Detail => detail.extend(entry.tail),
            part => drop(parts.insert((part, entry.number, entry.offset), place)),
        };
        let opened = Opened::new(&claim.store, &claim.id, head, note)?;
        let detail = Detail::decode(&detail[..]).map_err(|_| damaged("its index is invalid"))?;
        Ok(Self {
            claim,
            opened,
            records,
            detail,
            may_run: Cell::default(),
            parts,
        })
    }

    /// The entries of a file, from an offset on.
    pub(super) fn parts(
        &self,
        part: Part,
        number: u32,
        from: u64,
    ) -> impl Iterator<Item = Result<Entry>> {
        self.parts
            .range((part, number, from)..=(part, number, u64::MAX))
            .map(|(_, place)| self.entry(*place))
    }
}

impl std::ops::Deref for Reader<'_> {
    type Target = Opened;

    fn deref(&self) -> &Opened {
        &self.opened
    }
}

/// The index and the pages of an image. Programs that lack pages read them beyond its claim.
pub(super) struct Opened {
    store: Arc<Store>,
    index: File,
    pages: File,
    path: PathBuf,
    pub(super) frames: Frames,
}

impl Opened {
    /// Passes on the entries that are no frames of pages.
    pub(super) fn new(
        store: &Arc<Store>,
        id: &str,
        head: &Head,
        mut other: impl FnMut(Place, Entry),
    ) -> Result<Arc<Self>> {
        let path = |name: &str| store.settings.directory.join(id).join(name);
        let open = |name| match File::open(path(name)) {
            Err(e) if e.kind() == ErrorKind::NotFound => Err(damaged(&format!("{name}: {e}"))),
            opened => Ok(opened?),
        };
        let (index_name, mut frames) = (index_name(head.serial), Frames::default());
        let (index, pages) = (open(&index_name)?, open(PAGES)?);
        each_entry(&index, head, |place, entry| {
            match entry.part() {
                Part::Pages => frames.add(place, &entry),
                _ => other(place, entry),
            }
            Ok(())
        })?;
        frames.sort();
        Ok(Arc::new(Self {
            store: Arc::clone(store),
            index,
            pages,
            path: path(PAGES),
            frames,
        }))
    }

    pub(super) fn entry(&self, (at, bytes, hash): Place) -> Result<Entry> {
        let mut body = vec![0; MAX_ENTRY_BYTES.min(bytes as usize)];
        self.index.read_exact_at(&mut body, at)?;
        match XxHash3_64::oneshot(&body) == hash {
            true => decode(&body),
            false => Err(damaged("its index has a wrong checksum")),
        }
    }

    /// Reads the data of an entry into a buffer, which only grows.
    pub(super) fn data<'b>(&self, entry: &Entry, buffer: &'b mut Vec<u8>) -> Result<&'b [u8]> {
        let (slots, mut done) = (slots_of(entry)?, 0);
        buffer.resize(buffer.len().max(slots.len() * PAGE_BYTES), 0);
        for run in slots.chunk_by(|a, b| a.number.get().checked_add(1) == Some(b.number.get())) {
            let to = &mut buffer[done..][..run.len() * PAGE_BYTES];
            self.pages
                .read_exact_at(to, u64::from(run[0].number.get()) * PAGE_BYTES as u64)?;
            done += to.len();
        }
        self.checked(entry, &buffer[..done])
    }

    /// The data in the pages of an entry.
    fn checked<'b>(&self, entry: &Entry, pages: &'b [u8]) -> Result<&'b [u8]> {
        must_match(slots_of(entry)?, pages)?;
        self.store
            .moved_bytes
            .fetch_add(pages.len() as u64, Relaxed);
        Ok(&pages[..entry.bytes as usize])
    }

    /// Passes on entries with their data, and reads the next ones meanwhile. `each` may put another batch in the place of its own.
    pub(super) fn stream(
        &self,
        mut places: impl Iterator<Item = Place>,
        [mut first, mut free]: [Batch; 2],
        mut each: impl FnMut(Vec<Entry>, &mut Batch) -> Result<()>,
    ) -> Result<()> {
        let mut worker = Worker::reading(&self.path)?;
        let mut entries = self.plan(&mut places, &mut first)?;
        worker.begin(first);
        while !entries.is_empty()
            && let Some(mut batch) = worker.wait()?
        {
            let ahead = self.plan(&mut places, &mut free)?;
            worker.begin(free);
            let mut left = &*batch.data();
            for entry in &entries {
                let pages;
                (pages, left) = left.split_at(slots_of(entry)?.len() * PAGE_BYTES);
                self.checked(entry, pages)?;
            }
            each(entries, &mut batch)?;
            (entries, free) = (ahead, batch);
        }
        Ok(())
    }

    /// Takes as many entries as fit into a batch, and gives it their slots.
    fn plan(
        &self,
        places: &mut impl Iterator<Item = Place>,
        batch: &mut Batch,
    ) -> Result<Vec<Entry>> {
        let (mut entries, mut listed) = (Vec::new(), 0);
        batch.slots.clear();
        while batch.room() * PAGE_BYTES >= MAX_ENTRY_BYTES
            && entries.len() < AHEAD_ENTRIES
            && listed < FULL_LIST_BYTES
            && let Some(place) = places.next()
        {
            let entry = self.entry(place)?;
            batch
                .slots
                .extend(slots_of(&entry)?.iter().map(|slot| slot.number.get()));
            listed += entry.tail.len();
            entries.push(entry);
        }
        Ok(entries)
    }
}
