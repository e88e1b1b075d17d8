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
//! - But in a segment with two copies, it goes back to its last save, if a survivor has the contents of that. One of the
//!   survivors has heard of that save, unless several nodes have died.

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
    /// The stamp of the last save that it has heard of.
    pub stamp: u64,
    /// Whether it lacks the contents of that save.
    pub is_behind: bool,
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
    /// The stamp of its last save.
    pub stamp: u64,
    /// The nodes that have the contents of that save, or a valid copy.
    pub keepers: Nodes,
}

/// What the survivors know of saves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Saves {
    /// The segment has only one copy.
    None,
    /// They have heard of the last one of each page.
    Known,
    /// An owner and its keeper may both have died.
    Unknown,
}

impl Saves {
    /// For a segment with two copies, of whose members these have died since the last recovery.
    pub fn after(dead: Nodes) -> Self {
        match dead.iter().count() {
            0 | 1 => Self::Known,
            _ => Self::Unknown,
        }
    }
}

/// The reports about one page.
#[derive(Clone, Copy, Default, Debug)]
pub struct Tally {
    version: u64,
    valid: Nodes,
    /// The owner of `version`, and the node to which it has granted the page.
    grant: Option<(NodeId, NodeId)>,
    stamp: u64,
    /// The nodes that have the contents of `stamp`.
    keepers: Nodes,
}

impl Tally {
    /// Adds the report of a node.
    pub fn add(&mut self, node: NodeId, holding: Holding) {
        if holding.version > self.version {
            self.version = holding.version;
            self.grant = None;
        }
        if holding.stamp > self.stamp {
            (self.stamp, self.keepers) = (holding.stamp, Nodes::NONE);
        }
        if holding.stamp == self.stamp && !holding.is_behind {
            self.keepers = self.keepers.with(node);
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
    pub fn placement(&self, survivors: Nodes, stay: Nodes, saves: Saves) -> Placement {
        let best = |nodes: Nodes| (nodes & stay).first().or(nodes.first());
        // Each node has zeros.
        let keepers = if self.stamp == 0 {
            survivors
        } else {
            self.keepers
        };
        let sharers = match self.grant {
            _ if !self.valid.is_empty() => self.valid,
            Some((from, to)) if survivors.has(to) => Nodes::of(from),
            _ if saves == Saves::Known => best(keepers).into_iter().collect(),
            _ => Nodes::NONE,
        };
        Placement {
            // 0 would mean that the owner has never heard of the page.
            version: self.version.max(1),
            owner: best(sharers),
            sharers,
            // No later recovery may bring a lost page back.
            stamp: match sharers.is_empty() && saves != Saves::None {
                true => u64::MAX,
                false => self.stamp,
            },
            keepers: keepers | sharers,
        }
    }
}
