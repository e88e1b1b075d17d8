// SPDX-License-Identifier: MIT OR Apache-2.0

//! Decides whether a cluster that has lost its majority may continue without certain nodes. By naming the lost nodes,
//! the administrator asserts that they are off and stay off. This module detects contradictions to that.

use std::collections::BTreeSet;

use ssi::proto::id::NodeId;
use unum_state::State;

/// Why a node may not continue without the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Objection {
    /// This node itself is named as lost.
    #[error("{0} is this node: it is not lost")]
    Own(NodeId),
    /// No node has this number.
    #[error("{0} is no node of the cluster")]
    NoNode(NodeId),
    /// A node is named as lost, but it answers.
    #[error("{0} is not lost: it answers")]
    Alive(NodeId),
    /// A node does not answer, but is not named as lost.
    #[error("{0} does not answer, and is not named as lost")]
    Unnamed(NodeId),
    /// This node is quarantined or not a member, so the others would not listen to it.
    #[error("the cluster does not trust {0}")]
    Untrusted(NodeId),
}

impl Objection {
    /// The code of the reason, for programs.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Own(_) | Self::Alive(_) => "not-lost",
            Self::NoNode(_) => "no-such-node",
            Self::Unnamed(_) => "not-named",
            Self::Untrusted(_) => "quarantined",
        }
    }
}

/// Checks whether `own` may continue without the nodes `lost`. `is_up` tells which nodes answer.
///
/// # Errors
/// Returns the reason if it may not.
pub fn judge(
    state: &State,
    own: NodeId,
    lost: &BTreeSet<NodeId>,
    is_up: impl Fn(NodeId) -> bool,
) -> Result<(), Objection> {
    if !state.nodes.contains_key(&own) || state.is_quarantined(own) {
        return Err(Objection::Untrusted(own));
    }
    for node in lost {
        if *node == own {
            return Err(Objection::Own(own));
        }
        if !state.nodes.contains_key(node) {
            return Err(Objection::NoNode(*node));
        }
        if is_up(*node) {
            return Err(Objection::Alive(*node));
        }
    }
    let mut others = state
        .servers()
        .map(|one| one.0)
        .filter(|node| **node != own);
    match others.find(|node| !lost.contains(node) && !is_up(**node)) {
        Some(node) => Err(Objection::Unnamed(*node)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use unum_state::testing::{id as n, of_nodes};

    #[test]
    fn exactly_those_are_lost_that_do_not_answer() {
        let state = of_nodes(4);
        let set = |nodes: &[u16]| nodes.iter().map(|i| n(*i)).collect::<BTreeSet<_>>();
        let up = |node: NodeId| node.get() >= 3;
        let judge = |own, lost: &[u16]| judge(&state, n(own), &set(lost), up);
        assert_eq!(judge(4, &[1, 2]), Ok(()));
        assert_eq!(judge(4, &[1]), Err(Objection::Unnamed(n(2))));
        assert_eq!(judge(4, &[1, 2, 3]), Err(Objection::Alive(n(3))));
        assert_eq!(judge(4, &[1, 2, 4]), Err(Objection::Own(n(4))));
        assert_eq!(judge(4, &[1, 2, 9]), Err(Objection::NoNode(n(9))));
        assert_eq!(judge(5, &[1, 2]), Err(Objection::Untrusted(n(5))));
    }
}
