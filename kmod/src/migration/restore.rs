// SPDX-License-Identifier: GPL-2.0-only

//! An arrival from a disk: passes the frames of its tape on, as if they came from a link.

use super::{arrive, incoming};
use crate::link;
use crate::link::tape::{playing, Tape};
use crate::memory::pager;
use crate::proto::id::NodeId;
use crate::proto::process::Notice;
use crate::proto::runs::{data_and_tail, runs_apart};
use crate::proto::tape::LAZILY;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::prelude::*;
use crate::sys::sync::work::{self, Queue};
use crate::sys::task;
use kernel::sync::Arc;

/// How often, and how long each time, a tape waits for the end of an earlier one with the same image.
const CLAIMS: u32 = 250;
const CLAIM_MS: u32 = 20;

/// Reads the tape of an `arrival` that is expected from `here`. `tokens` are those of its members. Without an arrival, the tape
/// goes on with the lazy pagers among them.
///
/// # Errors
/// `ENOMEM`.
pub fn play(tape: Arc<Tape>, here: NodeId, arrival: Option<u64>, mut tokens: KVVec<u64>) -> Result {
    tokens.extend_from_slice(arrival.as_slice(), GFP_KERNEL)?;
    work::spawn_in(Queue::Migrations, move || {
        let claimed = tokens.iter().try_for_each(|token| claim(&tape, *token));
        let begun = claimed.and_then(|()| match arrival {
            Some(_) => Ok(here),
            None => go_on(here, &tokens),
        });
        let result = begun.and_then(|here| read_all(&tape, here, arrival, &tokens));
        pr_debug!("a tape ends: {:?}\n", result);
        if let Some(token) = arrival.filter(|token| owns(&tape, *token)) {
            incoming::aborted(here, token);
        }
        for token in tokens
            .into_iter()
            .filter(|token| playing::remove_exact(*token, &tape))
        {
            let eager = pager::pager_of(here, token).filter(|pager| !pager.is_lazy());
            eager.inspect(|pager| pager.abort());
        }
    })
}

/// Has the lazy pagers ask for their pages. Returns the node that this machine was when they began.
fn go_on(mut here: NodeId, tokens: &[u64]) -> Result<NodeId> {
    let all = tokens.iter().filter_map(|token| pager::pagers::get(*token));
    for pager in all.filter(|pager| pager.is_lazy()) {
        pager.ask_again()?;
        here = pager.source;
    }
    let v = Notice::new(*tokens.first().ok_or(EINVAL)?, 0);
    link::report(here, Kind::Ready, wire::bytes(&v)).map(|()| here)
}

fn read_all(tape: &Tape, here: NodeId, arrival: Option<u64>, tokens: &[u64]) -> Result {
    let mut buffer = KVVec::new();
    loop {
        let (kind, payload) = tape.read(&mut buffer)?;
        frame(tape, (here, tokens), kind, payload)?;
        arrival.inspect(|token| incoming::works(here, *token));
    }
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

fn frame(tape: &Tape, (here, tokens): (NodeId, &[u64]), kind: Kind, payload: &[u8]) -> Result {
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
        Kind::PagesEnd => {
            let (v, _) = wire::split::<Notice>(payload)?;
            if pager::pager_of(here, v.token.get()).is_none() {
                // Its own report may have gone to an earlier tape.
                return link::report_soon(here, Kind::PagesTaken, *v);
            }
            [Class::Memory, Class::Bulk]
                .into_iter()
                .try_for_each(|class| pager::frame(here, class, kind, payload))
        }
        Kind::Commit => {
            let (v, _) = wire::split::<Notice>(payload)?;
            for token in tokens.iter().filter(|_| v.round() == LAZILY) {
                pager::pager_of(here, *token).inspect(|pager| pager.make_lazy());
            }
            incoming::committed(here, v, &[])
        }
        Kind::Working => {
            if payload.is_empty() {
                tape.drop_buffers();
            }
            Ok(())
        }
        _ => Err(EPROTO),
    }
}
