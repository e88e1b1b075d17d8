// SPDX-License-Identifier: MIT OR Apache-2.0

//! Gives the module an image over a tape, as the source of a move would. Blocks.

pub(super) mod lazy;
mod paging;

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use ssi::proto::migration::{Begin, CHUNK_BYTES, Contents};
use ssi::proto::process::Notice;
use ssi::proto::tape::{BUFFERS, LAZILY};
use ssi::proto::wire::{self, Kind};
use zerocopy::IntoBytes;

use self::paging::Paging;
use super::error::{Result, declined};
use super::format::{Kept, Part};
use super::pages::Batch;
use super::reader::Reader;
use super::rewrite::FIRST_KEPT;
use crate::module::tape::Tape;

pub(super) struct Playing<'a> {
    image: &'a Reader<'a>,
    kept: &'a [Kept],
    paging: Paging,
    buffer: Vec<u8>,
}

impl<'a> Playing<'a> {
    pub(super) fn new(
        image: &'a Reader<'a>,
        kept: &'a [Kept],
        tape: Tape,
        buffers: [Batch; BUFFERS],
    ) -> Self {
        Self {
            image,
            kept,
            paging: Paging::new(Arc::clone(&image.opened), tape, buffers),
            buffer: Vec::new(),
        }
    }

    /// Has the processes built, without the pages that can follow. They do not run yet.
    pub(super) fn build(&mut self, records: &[u8]) -> Result<()> {
        let request = &self.image.detail.request;
        let begin = Begin {
            token: request.token.into(),
            total_bytes: (records.len() as u64).into(),
            pid: request.pid.into(),
            home: u16::try_from(request.home).unwrap_or(0).into(),
            flags: Begin::DETACHED.into(),
        };
        for (k, part) in records.chunks(CHUNK_BYTES).enumerate() {
            self.paging.tape.write(
                if k == 0 { Kind::Image } else { Kind::ImageMore },
                begin.as_bytes(),
                part,
            )?;
        }
        loop {
            match self.paging.serve()? {
                Kind::Ready => return Ok(()),
                Kind::ContentsAsk => {
                    let ask = *wire::split::<Contents>(&self.paging.frame)?.0;
                    self.send_contents(ask)?;
                }
                _ => {}
            }
        }
    }

    /// Gives them all their memory, so that a damaged image starts nothing.
    pub(super) fn fill(&mut self) -> Result<()> {
        self.paging.begin_round();
        self.paging.push(|_| Ok(()))?;
        match self.paging.end_round()? {
            true => Ok(()),
            false => Err(declined(
                "no-room",
                "this machine has too little memory for it now",
            )),
        }
    }

    /// Has the module go on waiting for the commit of processes that are built.
    pub(super) fn postpone(&mut self) -> Result<()> {
        while self.paging.tape.has_frame() {
            self.paging.serve()?;
        }
        self.paging.pulse()
    }

    /// Lets them run. Unless they were filled, [`lazy`] must go on with this tape.
    pub(super) fn commit(&mut self) -> Result<()> {
        let request = &self.image.detail.request;
        let round = if self.paging.is_done() { 0 } else { LAZILY };
        let commit = Notice::new(request.token, request.pid).with_round(round);
        self.paging
            .tape
            .write(Kind::Commit, commit.as_bytes(), &[])?;
        while self.paging.serve()? != Kind::Committed {}
        Ok(())
    }

    fn send_contents(&mut self, mut head: Contents) -> Result<()> {
        let (number, buffer) = (head.number.get(), &mut self.buffer);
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
        Ok(self
            .paging
            .tape
            .write(Kind::Contents, head.as_bytes(), data)?)
    }
}
