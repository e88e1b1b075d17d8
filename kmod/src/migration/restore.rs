// SPDX-License-Identifier: GPL-2.0-only

//! An arrival from a disk: passes the frames of its tape on, as if they came from a link.

use super::{arrive, incoming};
use crate::link::tape::{playing, Tape};
use crate::memory::pager;
use crate::proto::id::NodeId;
use crate::proto::process::Notice;
use crate::proto::runs::{data_and_tail, runs_apart};
use crate::proto::wire::{self, Class, Kind};
use crate::sys::prelude::*;
use crate::sys::sync::work::{self, Queue};
use crate::sys::task;
use kernel::sync::Arc;

/// How often, and how long each time, a tape waits for the end of an earlier one with the same image.
const CLAIMS: u32 = 250;
const CLAIM_MS: u32 = 20;

/// Reads the tape of an arrival that is expected from `here`. `pagers` are the tokens of its members.
///
/// # Errors
/// `ENOMEM`.
pub fn play(tape: Arc<Tape>, here: NodeId, token: u64, mut pagers: KVVec<u64>) -> Result {
    pagers.push(token, GFP_KERNEL)?;
    work::spawn_in(Queue::Migrations, move || {
        let mut result = pagers.iter().try_for_each(|token| claim(&tape, *token));
        let mut buffer = KVVec::new();
        while result.is_ok() {
            result = tape
                .read(&mut buffer)
                .and_then(|(kind, payload)| frame(&tape, here, kind, payload));
            incoming::works(here, token);
        }
        pr_debug!("a tape ends: {:?}\n", result);
        if owns(&tape, token) {
            incoming::aborted(here, token);
        }
        for token in pagers
            .into_iter()
            .filter(|token| playing::remove_exact(*token, &tape))
        {
            pager::pager_of(here, token).inspect(|pager| pager.abort());
        }
    })
}

fn owns(tape: &Tape, token: u64) -> bool {
    playing::peek(token, |owner| core::ptr::eq(owner, tape)) == Some(true)
}

fn claim(tape: &Arc<Tape>, token: u64) -> Result {
    for _ in 0..CLAIMS {
        if owns(tape, token) || playing::insert(token, tape.clone()).is_ok() {
            return Ok(());
        }
        task::sleep_ms(CLAIM_MS);
    }
    Err(EEXIST)
}

/// An image from an edge node may name the memory of somebody else.
fn pages(tape: &Tape, here: NodeId, data: &[u8], tail: &[u8]) -> Result {
    let (end, all) = runs_apart(data, tail)?;
    for run in all {
        if !owns(tape, end.token.get()) || !run.sharers.iter().all(|token| owns(tape, token.get()))
        {
            return Err(EPERM);
        }
        pager::deliver(here, end.token.get(), end.huge.get(), &run);
    }
    Ok(())
}

fn frame(tape: &Tape, here: NodeId, kind: Kind, payload: &[u8]) -> Result {
    match kind {
        Kind::Image | Kind::ImageMore => arrive::image_frame(here, kind, payload),
        Kind::Contents => {
            let (head, data) = wire::split(payload)?;
            incoming::contents(here, head, data)
        }
        Kind::Batch => tape.unpack(payload, |data, tail| pages(tape, here, data, tail)),
        Kind::PageRuns => {
            let (data, tail) = data_and_tail(payload)?;
            pages(tape, here, data, tail)
        }
        Kind::PagesEnd => [Class::Memory, Class::Bulk]
            .into_iter()
            .try_for_each(|class| pager::frame(here, class, kind, payload)),
        Kind::Commit => incoming::committed(here, wire::split::<Notice>(payload)?.0, &[]),
        Kind::Working => {
            tape.drop_buffers();
            Ok(())
        }
        _ => Err(EPROTO),
    }
}
