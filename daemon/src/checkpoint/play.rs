// SPDX-License-Identifier: MIT OR Apache-2.0

//! Gives the module an image over a tape, as the source of a move would. Blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::FileExt;

use ssi::proto::backlog::Backlog;
use ssi::proto::migration::{self, Begin, CHUNK_BYTES, Contents, Step};
use ssi::proto::pages::PageRequest;
use ssi::proto::process::Notice;
use ssi::proto::runs::{Runs, runs};
use ssi::proto::tape::{BUFFERS, Sizes};
use ssi::proto::uapi::Reason;
use ssi::proto::wire::{self, Kind};
use unum_api::failure::Failure;
use zerocopy::{FromBytes, IntoBytes};

use super::error::{Error, Result, declined, shown};
use super::format::{Kept, Part};
use super::pages::Batch;
use super::random;
use super::reader::{Place, Reader};
use super::rewrite::FIRST_KEPT;
use crate::module::tape::Tape;

pub(super) struct Playing<'a> {
    image: &'a Reader<'a>,
    kept: &'a [Kept],
    tape: &'a Tape,
    /// The pagers that have not got all their pages yet.
    hungry: BTreeSet<u64>,
    backlogs: BTreeMap<u64, Backlog>,
    /// Which frame has the pages of a memory from an address on, once the module has asked for some.
    frames: Option<BTreeMap<(u64, u64), usize>>,
    /// The huge page of each frame, or 0.
    huge: Vec<u64>,
    buffers: [Vec<u8>; 2],
    /// Whether the module still reads a batch.
    is_busy: bool,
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
            "file-unfit",
            format!(
                "{}: it cannot be opened again: {error}; try again, or do without a directory with --accept FILE",
                shown(path)
            ),
        ),
        _ => Failure::declined(
            "file-unfit",
            format!(
                "{}: it cannot be opened, locked or bound again: {error}",
                shown(path)
            ),
        ),
    })
}

impl<'a> Playing<'a> {
    pub(super) fn new(image: &'a Reader<'a>, kept: &'a [Kept], tape: &'a Tape) -> Self {
        Self {
            image,
            kept,
            tape,
            hungry: BTreeSet::new(),
            backlogs: BTreeMap::new(),
            frames: None,
            huge: Vec::new(),
            buffers: Default::default(),
            is_busy: false,
        }
    }

    /// Has the processes built, with all their memory. They do not run yet.
    pub(super) fn build(
        &mut self,
        records: &[u8],
        [mut lent, others @ ..]: [Batch; BUFFERS],
        before_memory: impl FnOnce() -> std::io::Result<()>,
    ) -> Result<()> {
        let request = &self.image.detail.request;
        let begin = Begin {
            token: request.token.into(),
            total_bytes: (records.len() as u64).into(),
            pid: request.pid.into(),
            home: u16::try_from(request.home).unwrap_or(0).into(),
            flags: Begin::DETACHED.into(),
        };
        for (k, part) in records.chunks(CHUNK_BYTES).enumerate() {
            self.tape.write(
                if k == 0 { Kind::Image } else { Kind::ImageMore },
                begin.as_bytes(),
                part,
            )?;
        }
        while self.serve()? != Kind::Ready {}
        before_memory()?;
        let (image, salt) = (self.image, random()?);
        image.stream(&image.frames, others, |entries, batch| {
            let mut list = Vec::new();
            for entry in entries {
                list.extend(Sizes::new(entry.bytes as usize, entry.tail.len()).as_bytes());
                list.extend(renumbered(entry.tail, salt));
            }
            while self.is_busy
                || self.tape.has_frame()
                || self.backlogs.values().any(Backlog::is_full)
            {
                self.serve()?;
            }
            std::mem::swap(batch, &mut lent);
            self.is_busy = true;
            Ok(self.tape.write(
                Kind::Batch,
                &lent.number.unwrap_or(u32::MAX).to_le_bytes(),
                &list,
            )?)
        })?;
        for token in &self.hungry {
            self.tape.write(
                Kind::PagesEnd,
                Notice::new(*token, 0).with_round(1).as_bytes(),
                &[],
            )?;
        }
        while !self.hungry.is_empty() {
            self.serve()?;
        }
        Ok(())
    }

    /// Has the module go on waiting for the commit of processes that are built.
    pub(super) fn postpone(&mut self) -> Result<()> {
        while self.tape.has_frame() {
            self.serve()?;
        }
        Ok(self.tape.write(Kind::Working, &[], &[])?)
    }

    pub(super) fn commit(&mut self) -> Result<()> {
        let request = &self.image.detail.request;
        self.tape.write(
            Kind::Commit,
            Notice::new(request.token, request.pid).as_bytes(),
            &[],
        )?;
        while self.serve()? != Kind::Committed {}
        Ok(())
    }

    fn send(&mut self, place: Place, salt: u64) -> Result<()> {
        let entry = self.image.entry(place)?;
        Ok(self.tape.write(
            Kind::PageRuns,
            self.image.data(&entry, &mut self.buffers[1])?,
            &renumbered(entry.tail, salt),
        )?)
    }

    /// Handles the next frame of the module.
    fn serve(&mut self) -> Result<Kind> {
        let (kind, payload) = self.tape.read(&mut self.buffers[0])?;
        // All have the size of a notice.
        let (v, path) = migration::abort(payload)?;
        let token = v.token.get();
        match kind {
            Kind::Abort | Kind::Committed if v.errno.get() != 0 => return Err(refusal(v, path)),
            Kind::Batch => self.is_busy = false,
            Kind::ContentsAsk => {
                let ask = *wire::split::<Contents>(payload)?.0;
                self.send_contents(ask)?;
            }
            Kind::PageRequest => {
                let (ask, _) = wire::split::<PageRequest>(payload)?;
                let (start, bytes) = (ask.addr.get(), u64::from(ask.count.get()) << 12);
                self.send_pages(token, start, start.saturating_add(bytes))?;
            }
            Kind::PagesAll if v.round() > 0 => {
                return Err(declined(
                    "no-room",
                    "this machine has too little memory for it now",
                ));
            }
            Kind::PagesAll => drop(self.hungry.insert(token)),
            Kind::PagesPause if self.hungry.contains(&token) => {
                self.backlogs.entry(token).or_default().heard(v.round())
            }
            Kind::PagesTaken => drop((self.hungry.remove(&token), self.backlogs.remove(&token))),
            _ => {}
        }
        Ok(kind)
    }

    fn send_contents(&mut self, mut head: Contents) -> Result<()> {
        let (number, buffer) = (head.number.get(), &mut self.buffers[1]);
        let data = if let Some(kept) = self.kept.get(number.wrapping_sub(FIRST_KEPT) as usize) {
            buffer.resize(CHUNK_BYTES, 0);
            let bytes = File::open(self.image.claim.path(&kept.name))?
                .read_at(buffer, head.offset.get())?;
            &buffer[..bytes]
        } else if let Some(entry) = self
            .image
            .parts(Part::Contents, number, head.offset.get())
            .next()
            .transpose()?
        {
            head.offset.set(entry.offset);
            self.image.data(&entry, buffer)?
        } else {
            &[]
        };
        Ok(self.tape.write(Kind::Contents, head.as_bytes(), data)?)
    }

    /// Answers a fault of a process that is being built, or of a reader of `/proc`.
    fn send_pages(&mut self, token: u64, start: u64, end: u64) -> Result<()> {
        let frames = self.frames.take().map_or_else(|| self.find_frames(), Ok)?;
        let first = frames.range((token, 0)..=(token, start)).next_back();
        let mut wanted = BTreeSet::new();
        for (_, &k) in first
            .into_iter()
            .chain(frames.range((token, start)..(token, end)))
        {
            let is_part = |other: &usize| {
                *other == k || self.huge[k] != 0 && self.huge[*other] == self.huge[k]
            };
            wanted.extend(
                (0..k)
                    .rev()
                    .take_while(is_part)
                    .chain((k..self.huge.len()).take_while(is_part)),
            );
        }
        self.frames = Some(frames);
        let salt = random()?;
        wanted
            .into_iter()
            .try_for_each(|k| self.send(self.image.frames[k], salt))
    }

    fn find_frames(&mut self) -> Result<BTreeMap<(u64, u64), usize>> {
        let (mut all, mut frame) = (BTreeMap::new(), Vec::new());
        for (k, place) in self.image.frames.iter().enumerate() {
            let entry = self.image.entry(*place)?;
            frame.resize(entry.bytes as usize, 0);
            frame.extend(entry.tail);
            let (end, its) = runs(&frame)?;
            self.huge.push(end.huge.get());
            for run in its {
                all.extend(
                    run.sharers
                        .iter()
                        .chain([&end.token])
                        .map(|token| ((token.get(), run.addr), k)),
                );
            }
        }
        Ok(all)
    }
}
