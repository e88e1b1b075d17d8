// SPDX-License-Identifier: GPL-2.0-only

//! Names whose directory was lost before this node could join it. No path leads to them, so nobody else could ever remove them.

use super::alive::is_given_up;
use super::leader;
use super::segment::{Meta, Segment};
use crate::base::bytes::joined;
use crate::dsm::nodes::Nodes;
use crate::dsm::wire::{Change, Op, ROOT};
use crate::link;
use crate::sys::mm::segment::real_time_ns;
use crate::sys::prelude::*;
use zerocopy::IntoBytes;

/// Removes those of a segment, unless a node is silent that may still have the directory.
#[inline(never)]
pub(super) fn remove_names(segment: &Segment) -> Result {
    let others = Nodes::ALL.without(segment.mount.me);
    let all_answer = || others.iter().all(|n| link::is_up(n) || is_given_up(n));
    let is_lost =
        |id| all_answer() && leader::find(&segment.mount, id).err() == Some(ESTALE) && all_answer();
    let meta = Meta::new(Default::default(), &segment.state.lock().meta.names)?;
    for name in meta.names.iter().filter(|name| name.directory.get() > ROOT) {
        if is_lost(name.directory.get()) {
            let change = Change {
                what: Change::UNLINK.into(),
                now_ns: real_time_ns().into(),
                ..Change::default()
            };
            let data: KVec<u8> = joined(&[change.as_bytes(), name.as_bytes()])?;
            leader::request(&segment.mount, segment.id, Op::Change, &data)?;
            pr_warn!(
                "segment {}: loses a name whose directory no node has\n",
                segment.id
            );
        }
    }
    Ok(())
}
