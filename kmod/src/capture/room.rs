// SPDX-License-Identifier: GPL-2.0-only

//! Whether the target of a move has room for the segments of the processes. It reserves that room itself before the commit.

use super::flags::VM_MAYSHARE;
use super::refusal::{Judged, Refusal};
use super::sharers::Move;
use crate::proto::file::MAX_FDS;
use crate::proto::uapi::Reason;
use crate::segments::room::{free_on, lacking_on};
use crate::sys::conversion::Segments;
use crate::sys::file;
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

/// The segments that the target opens: those that are mapped shared, and those whose open files only the processes have.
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
        let shared = vmas.iter().filter(|v| v.flags & VM_MAYSHARE != 0);
        for file in shared.filter_map(|v| memory.file_at(v.start)) {
            ids.try_create_and_insert(file.segment(), (), GFP_KERNEL)?;
        }
        for d in file::descriptors(Some(&t), MAX_FDS).unwrap_or_default() {
            if d.file.segment() != 0 {
                // This list has a reference, too.
                let known = open
                    .get(&d.file.identity())
                    .map_or(1u32, |(_, known)| *known);
                open.try_create_and_insert(d.file.identity(), (d.file, known + 1), GFP_KERNEL)?;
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

/// The bytes that the target would reserve, if `converted_bytes` of other memory become segments first.
///
/// # Errors
/// [`Refusal::no_room_for_segments`].
#[inline(never)]
pub(super) fn judge_room(of: &Move<'_>, converted_bytes: u64) -> Judged<u64> {
    let Some(to) = of.target.node.filter(|_| Segments::open().is_some()) else {
        return Ok(0);
    };
    // If the target cannot tell, the move finds the reason.
    let mut pages = converted_bytes.div_ceil(PAGE64);
    for id in segments_of(of)?.keys() {
        let Ok(lacking) = lacking_on(to, *id) else {
            return Ok(0);
        };
        pages = pages.saturating_add(lacking);
    }
    match pages != 0 && free_on(to).is_ok_and(|free| free < pages) {
        true => Err(Refusal::no_room_for_segments()),
        false => Ok(pages.saturating_mul(PAGE64)),
    }
}
