// SPDX-License-Identifier: GPL-2.0-only

//! Whether the target of a move has room for the segments of the processes. It reserves that room itself before the commit.

use super::judge::Move;
use super::refusal::{Judged, Refusal};
use crate::proto::file::MAX_FDS;
use crate::proto::uapi::Reason;
use crate::segments::convert::Segments;
use crate::segments::room::{free_on, lacking_on};
use crate::sys::fs::file;
use crate::sys::mm::{Memory, PAGE64};
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use kernel::rbtree::RBTree;

impl Refusal {
    /// The target has too little room for segments.
    pub fn no_room_for_segments() -> Self {
        let why = b"it has too little room for segments (see df /run/ssi_shm there)";
        Self::named(
            Reason::TargetRefused,
            ENOSPC.to_errno().unsigned_abs().into(),
            why,
        )
    }
}

/// The segments that the target opens: those that are mapped, and those whose open files only the processes have.
fn segments_of(of: &Move<'_>) -> Result<RBTree<u64, ()>> {
    let (mut ids, mut open) = (RBTree::new(), RBTree::new());
    for t in of
        .movers()?
        .iter()
        .filter_map(|pid| TaskRef::first_of(*pid))
    {
        let Some(memory) = Memory::of(&t) else {
            continue;
        };
        let (vmas, _) = memory.vmas()?;
        let of_files = vmas.iter().filter(|v| v.file_key != 0);
        for file in of_files.filter_map(|v| memory.file_at(v.start)) {
            ids.try_create_and_insert(file.segment(), (), GFP_KERNEL)?;
        }
        for d in file::descriptors(Some(&t), MAX_FDS).unwrap_or_default() {
            if d.file.segment() != 0 {
                // This list has a reference, too.
                let known = open
                    .get(&d.file.identity())
                    .map_or(1u32, |(_, known)| *known);
                let known = known.saturating_add(1);
                open.try_create_and_insert(d.file.identity(), (d.file, known), GFP_KERNEL)?;
            }
        }
    }
    for (file, _) in open
        .values()
        .filter(|(file, known)| file.own().uses <= *known)
    {
        ids.try_create_and_insert(file.segment(), (), GFP_KERNEL)?;
    }
    ids.remove(&0);
    Ok(ids)
}

/// What the target would reserve.
#[derive(Default)]
pub struct SegmentRoom {
    /// As in [`Attr::Segments`](crate::proto::uapi::Attr::Segments).
    pub needed: KVVec<[u64; 2]>,
    /// What it has left.
    pub free_bytes: u64,
}

/// What the target would reserve, if `converted_bytes` of other memory become segments first.
///
/// # Errors
/// [`Refusal::no_room_for_segments`].
#[inline(never)]
pub(super) fn judge_room(of: &Move<'_>, converted_bytes: u64) -> Judged<SegmentRoom> {
    const MAX_NAMED: usize = 256;
    let Some(to) = of.target.node.filter(|_| Segments::open().is_some()) else {
        return Ok(SegmentRoom::default());
    };
    // If the target cannot tell, the move finds the reason.
    let mut needed = KVVec::new();
    let mut unnamed = converted_bytes.div_ceil(PAGE64).saturating_mul(PAGE64);
    for id in segments_of(of)?.keys() {
        let Ok(bytes) = lacking_on(to, *id).map(|pages| pages.saturating_mul(PAGE64)) else {
            return Ok(SegmentRoom::default());
        };
        match needed.len() < MAX_NAMED {
            true => needed.push([*id, bytes], GFP_KERNEL)?,
            false => unnamed = unnamed.saturating_add(bytes),
        }
    }
    needed.push([0, unnamed], GFP_KERNEL)?;
    let bytes = needed.iter().map(|n| n[1]).fold(0, u64::saturating_add);
    match (bytes != 0).then(|| free_on(to).map(|pages| pages.saturating_mul(PAGE64))) {
        Some(Ok(free_bytes)) if free_bytes < bytes => Err(Refusal::no_room_for_segments()),
        Some(Ok(free_bytes)) => Ok(SegmentRoom { needed, free_bytes }),
        _ => Ok(SegmentRoom::default()),
    }
}
