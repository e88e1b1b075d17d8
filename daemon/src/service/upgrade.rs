// SPDX-License-Identifier: MIT OR Apache-2.0

//! What `Status` says about the releases that the nodes run.

use ssi::proto::id::NodeId;

use crate::membership::format::Upgrade;
use crate::transport::peer_table::Entry;

/// Name of the release that a node runs, if this node knows it.
pub(super) fn release(entry: &Entry) -> Option<String> {
    let name = match &entry.peer {
        None => env!("CARGO_PKG_VERSION").to_owned(),
        Some(peer) => peer.release()?.name,
    };
    Some(name).filter(|name| !name.is_empty())
}

/// The remark about an upgrade that is under way. `own` is the node that makes it.
pub(super) fn note(own: NodeId, upgrade: &Upgrade) -> unum_api::Problem {
    let awaited = upgrade.older.iter().chain(&upgrade.down).next();
    unum_api::Problem {
        kind: "upgrade".to_owned(),
        node: awaited.copied().unwrap_or(own).get().into(),
        text: upgrade.to_string(),
    }
}
