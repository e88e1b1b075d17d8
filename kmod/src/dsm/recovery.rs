// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Finds an owner for each page of a segment, after messages or nodes were lost.
//!
//! All members stop the protocol, drop the messages that are still on their way, and report a [`Holding`] for each page
//! that they have heard of. A [`Tally`] makes a [`Placement`] of these:
//!
//! - A valid copy is current, because no write completes while one exists elsewhere. One of their nodes is the owner.
//! - Without one, the page may have been on its way. If the last owner that anybody has heard of granted it to a node
//!   that has survived, this node never got it: otherwise it would report a later version. So the old owner keeps it.
//! - Otherwise, a node that has died may have written to it. The page is lost.

use super::nodes::Nodes;
use crate::proto::id::NodeId;

/// What a node has of the contents of a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Content {
    /// Nothing that it can vouch for.
    None,
    /// A copy that its programs may read.
    Valid,
    /// The contents that the page had when the node granted it to this one.
    GivenTo(NodeId),
}

/// What a node reports about a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Holding {
    /// The version of the last owner that it has heard of.
    pub version: u64,
    /// What it has.
    pub content: Content,
}

/// Where a page is after a recovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Placement {
    /// The version of its owner.
    pub version: u64,
    /// Its owner; none if the page is lost.
    pub owner: Option<NodeId>,
    /// The nodes that have a copy, including the owner.
    pub sharers: Nodes,
}

/// The reports about one page.
#[derive(Clone, Copy, Default, Debug)]
pub struct Tally {
    version: u64,
    valid: Nodes,
    /// The owner of `version`, and the node to which it has granted the page.
    grant: Option<(NodeId, NodeId)>,
}

impl Tally {
    /// Adds the report of a node.
    pub fn add(&mut self, node: NodeId, holding: Holding) {
        if holding.version > self.version {
            self.version = holding.version;
            self.grant = None;
        }
        match holding.content {
            Content::Valid => self.valid = self.valid.with(node),
            Content::GivenTo(to) if holding.version == self.version => {
                self.grant = Some((node, to))
            }
            Content::GivenTo(_) | Content::None => {}
        }
    }

    /// Where the page is. All `survivors` have reported. If there is a choice, one of those that `stay` is the owner.
    pub fn placement(&self, survivors: Nodes, stay: Nodes) -> Placement {
        let sharers = match self.grant {
            Some((from, to)) if self.valid.is_empty() && survivors.has(to) => Nodes::of(from),
            _ => self.valid,
        };
        Placement {
            version: self.version,
            owner: (sharers & stay).first().or(sharers.first()),
            sharers,
        }
    }
}
