// SPDX-License-Identifier: MIT OR Apache-2.0

//! Nodes that are far away, or come and go: the tunnel between sites, their distances, and what edge nodes may ask.

pub(crate) mod distance;
pub(crate) mod edge;
pub(crate) mod interface;
pub(crate) mod invitation;
#[cfg(test)]
mod tests;
pub(crate) mod tunnel;

use std::path::Path;

use ssi::proto::id::NodeId;
use unum_api::failure::Failure;

use crate::membership::sites::question::{Question, decoded, encoded};
use crate::this_node::ThisNode;
use crate::transport::messages::Answer;
use crate::transport::messages::sites::SiteMessage;

/// Answers another node. `socket` is that of this daemon, and `step` serves a move.
pub(crate) async fn serve(
    node: &ThisNode,
    socket: &Path,
    from: NodeId,
    ask: &SiteMessage,
    step: impl Future<Output = Result<Vec<u8>, Failure>>,
) -> Result<Answer, Failure> {
    let membership = node.membership()?;
    let edge = || edge::Edge::of(membership, socket, from);
    let data = match decoded(&ask.json)? {
        Question::Echo => Vec::new(),
        Question::Move => step.await?,
        Question::Plan => encoded(&tunnel::known_plan(membership, from))?,
        Question::Excerpt(known) => edge().await?.excerpt(known)?,
        Question::Propose(command) => encoded(&edge().await?.propose(*command).await?)?,
        Question::Call(uid) => edge().await?.call(uid, decoded(&ask.data)?).await?,
    };
    Ok(Answer::Site(SiteMessage {
        json: Vec::new(),
        data,
    }))
}
