// SPDX-License-Identifier: GPL-2.0-only

//! Calls about the aliases of a segment. A node with an alias need not be a member, so they go to all nodes.

use super::calls::{self, Data};
use super::leader::{self, patiently};
use super::segment::Mount;
use crate::base::bytes::joined;
use crate::dsm::wire::Op;
use crate::proto::wire;
use crate::sys::mm::alias;
use crate::sys::mm::segment::Inode;
use crate::sys::prelude::*;
use zerocopy::little_endian::U64;
use zerocopy::IntoBytes;

/// Has all other nodes carry out such a call. Returns the sum of their answers.
pub(super) fn ask_all(id: u64, op: Op) -> Result<u64> {
    let (me, call) = (Mount::get()?.me, calls::call(op, id));
    patiently(|| {
        let mut sum = 0u64;
        calls::ask_around(me, &call, &[], |_, answer| {
            sum = sum.saturating_add(wire::split::<U64>(&answer)?.0.get());
            Ok(None::<()>)
        })?;
        Ok(sum)
    })
}

/// Carries out such a call of another node.
pub(super) fn answer(id: u64, op: Op) -> Result<Data> {
    let mut number = U64::ZERO;
    match op {
        Op::RemoveAlias => alias::remove(id),
        Op::Attachments => number.set(alias::attachments(id)),
        Op::Follow if alias::exists(id) => {
            // If this node is no member, nothing else tells its inode.
            let mount = Mount::get()?;
            Inode::get(&mount.mounted, &leader::find(&mount, id)?.attributes)?;
            alias::follow(id);
        }
        Op::Follow => {}
        _ => return Err(EPROTO),
    }
    joined(&[number.as_bytes()])
}
