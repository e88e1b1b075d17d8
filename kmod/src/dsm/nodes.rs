// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! Sets of nodes.

use crate::proto::id::NodeId;
use core::ops::{BitAnd, BitOr, Sub};

/// A set of nodes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Nodes(u32);

impl Nodes {
    /// The empty set.
    pub const NONE: Self = Self(0);
    /// All nodes that a cluster can have.
    pub const ALL: Self = Self::from_bits(u32::MAX);

    /// The set that has node N if bit N is set.
    pub const fn from_bits(bits: u32) -> Self {
        Self(bits & !1)
    }

    /// Bit N is set if the set has node N.
    pub const fn bits(self) -> u32 {
        self.0
    }

    /// The set of one node.
    pub const fn of(node: NodeId) -> Self {
        Self(1 << node.get())
    }

    /// Whether the set has this node.
    pub const fn has(self, node: NodeId) -> bool {
        self.0 & Self::of(node).0 != 0
    }

    /// Whether the set has no node.
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// The set with this node.
    pub fn with(self, node: NodeId) -> Self {
        self | Self::of(node)
    }

    /// The set without this node.
    pub fn without(self, node: NodeId) -> Self {
        self.sub(Self::of(node))
    }

    /// The node with the lowest number.
    pub fn first(self) -> Option<NodeId> {
        NodeId::new(self.0.trailing_zeros() as u16)
    }

    /// The node that follows `node` if all stand in a circle. So each has its turn.
    pub fn next_after(self, node: NodeId) -> Option<NodeId> {
        let higher = Self(self.0 & (u32::MAX << node.get())).without(node);
        higher.first().or(self.first())
    }

    /// The nodes, in ascending order.
    pub fn iter(mut self) -> impl Iterator<Item = NodeId> {
        core::iter::from_fn(move || {
            let node = self.first()?;
            self = self.without(node);
            Some(node)
        })
    }
}

impl FromIterator<NodeId> for Nodes {
    fn from_iter<T: IntoIterator<Item = NodeId>>(nodes: T) -> Self {
        nodes.into_iter().fold(Self::NONE, Self::with)
    }
}

impl BitOr for Nodes {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitAnd for Nodes {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl Sub for Nodes {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_of_a_set_has_its_turn() {
        let node = |n| NodeId::new(n).unwrap();
        let set: Nodes = [1, 7, 31].into_iter().map(node).collect();
        let after = |n| set.next_after(node(n)).unwrap().get();
        assert_eq!([after(1), after(2), after(7), after(31)], [7, 7, 31, 1]);
        assert_eq!(Nodes::NONE.next_after(node(3)), None);
        assert_eq!(Nodes::ALL.iter().count(), 31);
    }
}
