// SPDX-License-Identifier: GPL-2.0-only

//! Users of other nodes whose number belongs to somebody else on this node. They own no process here. Until ssid has
//! said who they are on a node, all users of that node but root count as such.

use crate::link;
use crate::proto::id::NodeId;
use crate::proto::remote::{is_stranger, Call};
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use kernel::sync::Arc;

table! {
    /// The user IDs, in ascending order, by node.
    strangers: Strangers
}

/// The user IDs of a node.
pub struct Strangers(KVVec<u32>);

/// Sets the user IDs that belong to other people on `peer` than here.
///
/// # Errors
/// `EINVAL` when they are not in ascending order; `ENOMEM`. The last list still counts then.
pub fn set(peer: NodeId, uids: KVVec<u32>) -> Result {
    if !uids.is_sorted_by(|a, b| a < b) {
        return Err(EINVAL);
    }
    strangers::replace(peer.get().into(), Arc::new(Strangers(uids), GFP_KERNEL)?)
}

/// Runs `f` on the user IDs of a node, if they are known. Takes no reference to them, so this does not sleep.
fn with<R>(node: NodeId, f: impl Fn(Option<&[u32]>) -> R) -> R {
    strangers::peek(node.get().into(), |s| f(Some(&s.0))).unwrap_or_else(|| f(None))
}

/// Whether the process `pid` with the user ID `uid` belongs to somebody else than the user who has that number here.
pub fn is_strangers(pid: u32, uid: u32) -> bool {
    let home = super::homes::home_of(pid).filter(|home| link::me() != Some(*home));
    home.is_some_and(|home| with(home, |known| is_stranger(known, uid)))
}

/// Whether a user ID belongs to somebody else on `peer` than here.
pub fn is_other_user(peer: NodeId, uid: u32) -> bool {
    with(peer, |known| is_stranger(known, uid))
}

/// The call of a user of `peer`, with the user IDs that count here.
pub fn here(peer: NodeId, call: &Call) -> Call {
    with(peer, |known| call.seen_here(known))
}
