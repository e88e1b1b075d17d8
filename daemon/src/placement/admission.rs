// SPDX-License-Identifier: MIT OR Apache-2.0

//! Whether a process may run on this node. The answer is the same for a start, a move and the restart of an image.

use ssi::proto::id::NodeId;
use unum_api::failure::Failure;

use crate::access::rules;
use crate::migration::target::IncomingMigrations;
use crate::this_node::ThisNode;

/// Applies fencing, the cordon, `[guests]` and the access list to a process of `home` with these UIDs. A single server has no `node`.
pub(crate) async fn admit_arrival(
    incoming: &IncomingMigrations,
    node: Option<&ThisNode>,
    home: NodeId,
    uids: &[u32],
) -> Result<(), Failure> {
    incoming.may_come(home, uids)?;
    match node {
        Some(node) => rules::may_run(node, Some(home), uids).await,
        None => Ok(()),
    }
}
