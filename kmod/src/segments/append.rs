// SPDX-License-Identifier: GPL-2.0-only

//! Appending. As in a tmpfs, writers take turns: otherwise a later one could raise the size over bytes that are not written yet.
//!
//! The lock of the inode orders those of one node. Between nodes, the turn is a claim of the empty name below the segment, which
//! ends with its node.

use super::calls;
use super::leader::patiently;
use super::names::removal_of;
use super::segment::Segment;
use crate::dsm::wire::Op;
use crate::sys::prelude::*;
use crate::sys::sync::work;
use zerocopy::IntoBytes;

/// A node that has had to wait keeps its claim while it asks up to so many times. So one that appends all the time has to give way.
const INSISTS: u64 = 8;

/// Waits for the turn.
pub(super) fn begin(segment: &Segment) -> Result {
    let (name, mut tries) = (removal_of(segment.id), 1);
    let is_free = || {
        let (others, call) = (segment.state.lock().others(), calls::call(Op::Lookup, 0));
        calls::ask_all(others, &call, name.as_bytes(), |_, answer| match answer {
            Err(e) if e != ENOENT => Err(e),
            _ => Ok(None::<()>),
        })
    };
    patiently(|| {
        segment.mount.names.lock().claim(&name)?;
        let result = (1..tries).fold(is_free(), |last, _| {
            last.or_else(|e| if e == EBUSY { is_free() } else { Err(e) })
        });
        tries = (work::random_nonzero() % INSISTS).saturating_add(1);
        result.inspect_err(|_| end(segment))
    })
    .map(drop)
}

/// Ends the turn.
pub(super) fn end(segment: &Segment) {
    segment.mount.names.lock().unclaim(&removal_of(segment.id));
}
