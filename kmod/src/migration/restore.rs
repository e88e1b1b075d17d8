// SPDX-License-Identifier: GPL-2.0-only

//! An arrival from a disk: passes the frames of its tape on, as if they came from a link.

use super::{arrive, incoming};
use crate::link::tape::{playing, Tape};
use crate::memory::pager;
use crate::proto::id::NodeId;
use crate::proto::process::Notice;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::prelude::*;
use crate::sys::sync::work::{self, Queue};
use kernel::sync::Arc;

/// Reads the tape of an arrival that is expected from `here`. `pagers` are the tokens of its members.
///
/// # Errors
/// `ENOMEM`.
pub fn play(tape: Tape, here: NodeId, token: u64, mut pagers: KVVec<u64>) -> Result {
    let tape = Arc::new(tape, GFP_KERNEL)?;
    pagers.push(token, GFP_KERNEL)?;
    work::spawn_in(Queue::Migrations, move || {
        let mut result = pagers
            .iter()
            .try_for_each(|token| playing::replace(*token, tape.clone()));
        let mut buffer = KVVec::new();
        while result.is_ok() {
            result = tape
                .read(&mut buffer)
                .and_then(|(kind, payload)| frame(here, kind, payload));
            incoming::works(here, token);
        }
        pr_debug!("a tape ends: {:?}\n", result);
        incoming::aborted(here, token);
        for token in pagers
            .into_iter()
            .filter(|token| playing::remove_exact(*token, &tape))
        {
            pager::pagers::get(token).inspect(|pager| pager.abort());
        }
    })
}

fn frame(here: NodeId, kind: Kind, payload: &[u8]) -> Result {
    match kind {
        Kind::Image | Kind::ImageMore => arrive::image_frame(here, kind, payload),
        Kind::Contents => {
            let (head, data) = wire::split(payload)?;
            incoming::contents(here, head, data)
        }
        Kind::PageRuns => pager::frame(here, Class::Bulk, kind, payload),
        Kind::PagesEnd => [Class::Memory, Class::Bulk]
            .into_iter()
            .try_for_each(|class| pager::frame(here, class, kind, payload)),
        Kind::Commit => incoming::committed(here, wire::split::<Notice>(payload)?.0, &[]),
        Kind::Working => Ok(()),
        _ => Err(EPROTO),
    }
}
