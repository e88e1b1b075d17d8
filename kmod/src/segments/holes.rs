// SPDX-License-Identifier: GPL-2.0-only

//! Holes: the pages that no node has touched. read(2) gives them no memory. The leader knows them, because it owns them.

use super::calls::{self, Data};
use super::leader::patiently;
use super::segment::{segments, Phase, Segment, State};
use crate::base::bytes::joined;
use crate::dsm::wire::{Call, Op, MAX_BYTES, PAGE_BYTES};
use crate::proto::id::NodeId;
use crate::proto::wire;
use crate::sys::prelude::*;
use crate::sys::sync::wait::fatal_signal_pending;
use core::ops::Range;
use zerocopy::little_endian::U64;

/// Maximum number of pages that the leader looks at for one answer.
const SEARCHED: u64 = 2048;
/// The first page that no segment has.
const BEYOND: u64 = MAX_BYTES / PAGE_BYTES as u64;

fn at_leader(state: &State, from: u64) -> Result<Range<u64>> {
    if state.phase != Phase::Running || !state.is_leader() {
        return Err(EAGAIN);
    }
    let lost_below = state.meta.description.lost_below.get();
    if from < lost_below {
        return Ok(from..lost_below);
    }
    let first = state
        .page_from(from)
        .map_or(BEYOND, |found| found.0.min(BEYOND));
    let limit = first.saturating_add(SEARCHED);
    let end = (first..limit)
        .skip(1)
        .find(|index| state.pages.get(index).is_none());
    Ok(first..end.unwrap_or(limit))
}

/// Answers [`Op::Extent`].
pub(super) fn answer(from: NodeId, call: &Call) -> Result<Data> {
    let segment = segments::get(call.segment.get()).ok_or(EAGAIN)?;
    let state = segment.state.lock();
    if !state.members().has(from) {
        return Err(EAGAIN);
    }
    let pages = at_leader(&state, call.first.get())?;
    joined(&[&pages.start.to_le_bytes(), &pages.end.to_le_bytes()])
}

fn ask_leader(segment: &Segment, from: u64) -> Result<Range<u64>> {
    let state = segment.state.lock();
    let leader = match state.meta.description.leader() {
        _ if state.no_holes.contains(&from) => return Ok(from..state.no_holes.end),
        _ if state.is_leader() => return at_leader(&state, from),
        leader => leader
            .filter(|node| calls::was_linked(*node))
            .ok_or(EOPNOTSUPP)?,
    };
    drop(state);
    let call = Call {
        first: from.into(),
        ..calls::call(Op::Extent, segment.id)
    };
    let answer = calls::ask(leader, &call, &[])?;
    let [first, end] = wire::split::<[U64; 2]>(&answer)?.0.map(U64::get);
    if first < from || first > BEYOND || end <= first {
        return Err(EPROTO);
    }
    segment.state.lock().no_holes = first..end;
    Ok(first..end)
}

/// The next pages from this one on that are no holes. If the leader cannot tell, none is: an access to them finds any error.
pub(super) fn extent(segment: &Segment, from: u64) -> Range<u64> {
    patiently(|| ask_leader(segment, from)).unwrap_or(from..u64::MAX)
}

/// The first page from this one on that is no hole.
pub(super) fn next_data(segment: &Segment, from: u64) -> u64 {
    let is_known = segment.state.lock().pages.get(&from).is_some();
    match is_known {
        true => from,
        false => extent(segment, from).start,
    }
}

/// The first hole from this page on.
pub(super) fn next_hole(segment: &Segment, mut from: u64) -> u64 {
    while from < BEYOND && !fatal_signal_pending() {
        match extent(segment, from) {
            pages if pages.start == from => from = pages.end,
            _ => break,
        }
    }
    from.min(BEYOND)
}
