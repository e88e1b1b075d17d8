// SPDX-License-Identifier: GPL-2.0-only

//! Users keep this node a member of a segment. A segment is a user of the directories of its names, so its path goes where it goes.

use super::leader;
use super::segment::{segments, Mount, Phase, Segment};
use crate::dsm::wire::{Op, MAX_NAMES, ROOT};
use crate::sys::prelude::*;
use kernel::sync::Arc;

/// Counts one more user of a segment, until [`Segment::drop_user`].
pub(super) fn add(mount: &Arc<Mount>, id: u64) -> Result<Arc<Segment>> {
    let segment = match segments::get(id) {
        Some(segment) => segment,
        None => Segment::add(mount, &leader::find(mount, id)?.attributes).map_err(|e| {
            if e == EEXIST {
                EAGAIN
            } else {
                e
            }
        })?,
    };
    segment.recount(&mut segment.state.lock(), |state| {
        state.users = state.users.saturating_add(1)
    });
    Ok(segment)
}

/// Makes this node a member. While a round is under way, that may be about to leave it out.
pub(super) fn join(segment: &Segment) -> Result {
    let phase = || segment.state.lock().phase;
    if phase() != Phase::Gone && !segment.state.lock().is_member() {
        leader::request(&segment.mount, segment.id, Op::Join, &[])?;
    }
    match phase() {
        Phase::Running => Ok(()),
        _ => Err(EAGAIN),
    }
}

/// Makes a segment a user of the directories of its names, and of no others. Only the thread of upkeep calls this.
///
/// # Errors
/// When this node is no member of one of them yet.
pub(super) fn use_directories(segment: &Segment) -> Result {
    let mut ids = [ROOT; MAX_NAMES];
    for (id, name) in ids.iter_mut().zip(&segment.state.lock().meta.names) {
        *id = name.directory.get();
    }
    let (mut used, mut result) = (KVec::new(), Ok(()));
    for id in ids.into_iter().filter(|id| *id > ROOT) {
        let mut use_one = || {
            used.reserve(1, GFP_KERNEL)?;
            let directory = add(&segment.mount, id)?;
            let _ = used.push_within_capacity(directory.clone());
            join(&directory)
        };
        result = result.and(use_one());
    }
    let mut state = segment.state.lock();
    if state.phase != Phase::Gone {
        core::mem::swap(&mut state.directories, &mut used);
    }
    drop(state);
    for directory in used {
        if directory.drop_user() {
            directory.needs_upkeep();
        }
    }
    result
}
