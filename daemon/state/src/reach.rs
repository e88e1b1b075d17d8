// SPDX-License-Identifier: MIT OR Apache-2.0

//! How a node is reached, and how far it is trusted. Its address says both, and never changes in that respect.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use ssi::proto::id::NodeId;

use crate::{Member, State};

/// The third byte of the addresses in the tunnel. The fourth is the number of a node, or the slot of a token.
const JOINERS: u8 = 196;
const EDGES: u8 = 197;
const SERVERS: u8 = 198;

/// The kinds of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// A server in the network in which the cluster was founded.
    Main,
    /// A server at another site.
    Far,
    /// A machine that comes and goes, and whose root is not trusted.
    Edge,
}

impl Reach {
    /// That of a member with this address.
    pub fn of(node: NodeId, addr: SocketAddr) -> Self {
        let fits = |reach: &Self| addr.ip() == reach.in_tunnel(node);
        [Self::Far, Self::Edge]
            .into_iter()
            .find(fits)
            .unwrap_or(Self::Main)
    }

    /// The address of such a node in the tunnel.
    pub fn in_tunnel(self, node: NodeId) -> Ipv4Addr {
        Ipv4Addr::new(
            169,
            254,
            if self == Self::Edge { EDGES } else { SERVERS },
            node.get().to_le_bytes()[0],
        )
    }

    /// Where such a node finds a member. Its own network may have the addresses of the main site, too.
    pub fn finds(self, node: NodeId, addr: SocketAddr) -> SocketAddr {
        match self {
            Self::Main => addr,
            _ => (Self::of(node, addr).in_tunnel(node), addr.port()).into(),
        }
    }
}

/// The address in the tunnel of a machine that has only a token.
pub fn of_joiner(slot: u8) -> Ipv4Addr {
    Ipv4Addr::new(169, 254, JOINERS, slot)
}

/// Whether only the tunnel may use this address.
pub fn is_reserved(ip: IpAddr) -> bool {
    matches!(ip.to_canonical(), IpAddr::V4(ip) if ip.to_bits() >> 10 == of_joiner(0).to_bits() >> 10)
}

impl State {
    /// The kind of a member.
    pub fn reach(&self, node: NodeId) -> Option<Reach> {
        Some(Reach::of(node, self.nodes.get(&node)?.addr))
    }

    /// All nodes but the edge nodes.
    pub fn servers(&self) -> impl Iterator<Item = (&NodeId, &Member)> + Clone {
        self.nodes
            .iter()
            .filter(|(node, m)| Reach::of(**node, m.addr) != Reach::Edge)
    }

    /// The nodes of the main site. They can hand addresses to each other.
    pub fn main_site(&self) -> impl Iterator<Item = (&NodeId, &Member)> + Clone {
        self.nodes
            .iter()
            .filter(|(node, m)| Reach::of(**node, m.addr) == Reach::Main)
    }

    /// A copy without other edge nodes, in which each node has the address at which `own` finds it.
    #[must_use]
    pub fn seen_from(&self, own: NodeId) -> Self {
        let (mut seen, reach) = (self.clone(), self.reach(own).unwrap_or(Reach::Main));
        seen.nodes.retain(|node, member| {
            member.addr = reach.finds(*node, member.addr);
            *node == own || self.reach(*node) != Some(Reach::Edge)
        });
        seen
    }

    /// All that an edge node with these users may know. What is not named here, it does not get.
    #[must_use]
    pub fn excerpt(&self, edge: NodeId, is_named: impl Fn(&str, u32) -> bool) -> Self {
        let mut seen = self.seen_from(edge);
        seen.cluster
            .iter_mut()
            .for_each(|cluster| cluster.authority.sealed_key.clear());
        seen.nodes
            .values_mut()
            .for_each(|member| member.ssh = crate::ssh::Host::default());
        Self {
            format: seen.format,
            cluster: seen.cluster,
            nodes: seen.nodes,
            revoked: seen.revoked,
            ends_ms: seen.ends_ms,
            epoch: seen.epoch,
            locks: Arc::new(self.locks.only_of(edge)),
            accounts: Arc::new(self.accounts.only(is_named)),
            ..Self::default()
        }
    }
}
