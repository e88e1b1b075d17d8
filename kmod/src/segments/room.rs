// SPDX-License-Identifier: GPL-2.0-only

//! The room that a segment needs on the target of a move: a page fault that meets the limit of its node is SIGBUS.

use super::calls::{self, Data};
use super::leader::patiently;
use super::segment::{segments, Segment, MOUNT};
use crate::base::bytes::joined;
use crate::dsm::wire::Op;
use crate::proto::id::NodeId;
use crate::proto::wire;
use crate::sys::mm::segment::free_pages;
use crate::sys::prelude::*;
use zerocopy::little_endian::U64;

/// The error of a target that has too little room. Nothing else that it does for a move fails with this one.
pub const NO_ROOM: Error = EXFULL;

/// Answers [`Op::Room`].
pub(super) fn answer(id: u64) -> Result<Data> {
    MOUNT.get().ok_or(ENOENT)?;
    let has = segments::get(id).map_or(0, |segment| segment.inode.room());
    joined(&[&has.to_le_bytes(), &free_pages().to_le_bytes()])
}

fn ask(node: NodeId, id: u64) -> Result<[u64; 2]> {
    let answer = calls::ask(node, &calls::call(Op::Room, id), &[])?;
    Ok(wire::split::<[U64; 2]>(&answer)?.0.map(U64::get))
}

/// How many pages of a segment another node has.
fn pages_on(node: NodeId, id: u64) -> Result<u64> {
    Ok(ask(node, id)?[0])
}

/// A process gets room for as many pages as any member has.
fn needed(segment: &Segment) -> Result<u64> {
    let others = segment.state.lock().others();
    others.iter().try_fold(segment.inode.room(), |most, node| {
        match pages_on(node, segment.id) {
            Err(e) if e == ENOENT || e == ENOTCONN => Ok(most),
            pages => Ok(most.max(pages?)),
        }
    })
}

/// For how many more pages of segments another node has room.
///
/// # Errors
/// `ENOENT` when it has no segments; `EOPNOTSUPP` when its module is too old to tell; the errors of a call.
pub fn free_on(node: NodeId) -> Result<u64> {
    Ok(ask(node, 0)?[1])
}

/// How many pages [`reserve`] would take on another node for a segment that is open here.
///
/// # Errors
/// As for [`free_on`].
pub fn lacking_on(node: NodeId, id: u64) -> Result<u64> {
    let Some(segment) = segments::get(id) else {
        return Ok(0);
    };
    Ok(needed(&segment)?.saturating_sub(ask(node, id)?[0]))
}

/// Reserves room for an open segment with which a process arrives, until the last program of this node closes it.
///
/// # Errors
/// [`NO_ROOM`]; `ESTALE` when this node has lost it; the errors of a call.
pub fn reserve(id: u64) -> Result {
    let segment = segments::get(id).ok_or(ESTALE)?;
    match segment.inode.reserve(patiently(|| needed(&segment))?) {
        true => Ok(()),
        false => Err(NO_ROOM),
    }
}
