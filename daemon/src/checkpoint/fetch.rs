// SPDX-License-Identifier: MIT OR Apache-2.0

//! Copies an image from another node. Only the pages travel that the version here lacks. Blocks.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use ssi::proto::pages::PAGE_BYTES;
use zerocopy::IntoBytes;

use super::error::{Result, damaged, no_image};
use super::format::{Entry, FORMAT_SINCE, Slot, decode_head, label_as_format_2};
use super::frames::slots_of;
use super::reader::{each_entry, must_match};
use super::resumable::lacks_unit;
use super::store::{Claim, HEAD, PAGES, Store, files_of, index_name, is_name};
use super::units::Units;
use super::writer::Writer;
use super::{Images, wait};
use crate::transport::messages::checkpoint::{Deed, Head, ImageRequest};

/// Pages in one answer.
const AT_ONCE: usize = 128;
const READ_IN: Duration = Duration::from_secs(120);

/// Reads pages of a file of the image, up to its end.
pub(super) type Source<'a> = &'a dyn Fn(&str, Vec<u32>) -> Result<Vec<u8>>;

/// A whole file of a source.
struct Stream<'a> {
    source: Source<'a>,
    name: &'a str,
    /// The next page, unless the end was reached.
    next: Option<u32>,
    read: io::Cursor<Vec<u8>>,
}

pub(super) fn stream<'a>(source: Source<'a>, name: &'a str) -> impl Read {
    Stream {
        source,
        name,
        next: Some(0),
        read: io::Cursor::default(),
    }
}

impl Read for Stream<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        match (self.read.read(to)?, self.next) {
            (0, Some(next)) if !to.is_empty() => {
                let mut pages = next..;
                let data = (self.source)(self.name, pages.by_ref().take(AT_ONCE).collect())
                    .map_err(|e| io::Error::other(e.0))?;
                self.next = (data.len() == AT_ONCE * PAGE_BYTES).then_some(pages.start);
                self.read = io::Cursor::new(data);
                self.read.read(to)
            }
            (bytes, _) => Ok(bytes),
        }
    }
}

/// The other end of a [`Source`].
pub(super) fn read(store: &Store, id: &str, name: &str, pages: &[u32]) -> Result<Vec<u8>> {
    store
        .head(id)
        .filter(|head| pages.len() <= AT_ONCE && files_of(head).iter().any(|file| file == name))
        .ok_or_else(|| no_image(id))?;
    let (file, mut all) = (
        File::open(store.settings.directory.join(id).join(name))?,
        Vec::new(),
    );
    for run in pages.chunk_by(|a, b| a.checked_add(1) == Some(*b)) {
        let before = all.len();
        all.resize(before + run.len() * PAGE_BYTES, 0);
        let bytes = file.read_at(&mut all[before..], u64::from(run[0]) * PAGE_BYTES as u64)?;
        all.truncate(before + bytes);
    }
    Ok(all)
}

/// Fetches pages, each given by its slots there and here.
fn fill(source: Source<'_>, writer: &mut Writer<'_>, missing: &mut Vec<(Slot, u32)>) -> Result<()> {
    let (there, here): (Vec<Slot>, Vec<u32>) = missing.drain(..).unzip();
    let data = source(PAGES, there.iter().map(|slot| slot.number.get()).collect())?;
    must_match(
        &there,
        data.get(..there.len() * PAGE_BYTES).unwrap_or_default(),
    )?;
    writer.fill(&data, &here.into_iter().enumerate().collect::<Vec<_>>())
}

/// Writes the next version of an image. It counts when the caller has published its head.
pub(super) fn copy(source: Source<'_>, claim: &Claim) -> Result<Head> {
    let head = copy_pages(source, claim, u64::MAX)?;
    for name in &head.kept {
        if name.len() != 64 || !is_name(name) || !claim.keep(name, stream(source, name))? {
            return Err(damaged("a kept file has a wrong checksum"));
        }
    }
    File::open(claim.path(""))?.sync_all()?;
    Ok(head)
}

/// The same without its kept files.
pub(super) fn copy_pages(source: Source<'_>, claim: &Claim, max_index_bytes: u64) -> Result<Head> {
    let mut bytes = Vec::new();
    stream(source, HEAD)
        .take(16 << 20)
        .read_to_end(&mut bytes)?;
    let (mut head, mut writer, mut missing) =
        (decode_head(&bytes)?, Writer::new(claim)?, Vec::new());
    if !head.is_plain {
        writer.forget_pages();
    }
    each_entry(
        stream(source, &index_name(head.serial)).take(max_index_bytes),
        &head,
        |_, entry| {
            let mut slots = Vec::new();
            for there in slots_of(&entry)? {
                let (here, is_new) = writer.place(there.hash.get());
                slots.extend_from_slice(here.as_bytes());
                missing.extend(is_new.then_some((*there, here.number.get())));
                if missing.len() == AT_ONCE {
                    fill(source, &mut writer, &mut missing)?;
                }
            }
            writer.append(&Entry { slots, ..entry })
        },
    )?;
    fill(source, &mut writer, &mut missing)?;
    writer.finish(&mut head)?;
    Ok(head)
}

impl Images {
    /// Whether another node cannot read the format of new images.
    pub(super) fn lacks_format(&self, other: NodeId) -> bool {
        let node = self.here.node.as_ref();
        node.and_then(|node| node.peer(other)?.release())
            .is_some_and(|release| release.protocol < FORMAT_SINCE)
    }

    /// [`read`], in a format that the node `reader` knows.
    pub(super) fn read_for(
        &self,
        reader: NodeId,
        id: &str,
        name: &str,
        pages: &[u32],
    ) -> Result<Vec<u8>> {
        // An image of format 2 says only in its units that it needs them.
        if name == HEAD
            && self.store.head(id).is_some()
            && Units::read(&self.store, id)?.are_roots()
        {
            return Err(lacks_unit());
        }
        let mut data = read(&self.store, id, name, pages)?;
        if name == HEAD && pages.first() == Some(&0) && self.lacks_format(reader) {
            label_as_format_2(&mut data);
        }
        Ok(data)
    }

    /// Copies the image `id` of another node into `claim`.
    pub(super) fn fetch(self: &Arc<Self>, from: NodeId, id: &str, claim: &Claim) -> Result<Head> {
        let source = |name: &str, numbers| {
            let ask = ImageRequest {
                deed: Deed::Read.into(),
                id: id.to_owned(),
                files: vec![name.to_owned()],
                numbers,
                ..ImageRequest::default()
            };
            Ok(wait(self.ask_within(from, ask, READ_IN))?.data)
        };
        copy(&source, claim)
    }
}
