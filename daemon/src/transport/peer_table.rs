// SPDX-License-Identifier: MIT OR Apache-2.0

//! The nodes of the cluster that this node knows, with the handles to the other nodes. Nodes can be added and removed
//! at any time.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Mutex, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use ssi::proto::id::NodeId;
use unum_state::fencing::{Fencing, PeerEpoch};
use unum_state::node::Node;
use unum_state::reach::Reach;

use crate::transport::peer::Peer;

/// A node and its handle.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The node.
    pub node: Node,
    /// The handle to the node; `None` for this node.
    pub peer: Option<Peer>,
}

/// The nodes of the cluster.
#[derive(Debug)]
pub struct PeerTable {
    own: NodeId,
    reach: Reach,
    entries: RwLock<BTreeMap<NodeId, Entry>>,
    fencing: Mutex<Fencing>,
}

impl Entry {
    /// Name of the node's state as users see it.
    pub fn state_name(&self) -> &'static str {
        self.peer.as_ref().map_or("self", Peer::state_name)
    }
}

impl PeerTable {
    /// A table that contains only this node.
    pub fn new(own: Node) -> Self {
        let (id, reach) = (own.id, Reach::of(own.id, own.addr));
        let entry = Entry {
            node: own,
            peer: None,
        };
        Self {
            own: id,
            reach,
            entries: RwLock::new(BTreeMap::from([(id, entry)])),
            fencing: Mutex::new(Fencing::new(id)),
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<NodeId, Entry>> {
        self.entries.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, BTreeMap<NodeId, Entry>> {
        self.entries.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Number of this node.
    pub fn own(&self) -> NodeId {
        self.own
    }

    /// The node with the number `id`.
    pub fn node(&self, id: NodeId) -> Option<Node> {
        self.read().get(&id).map(|e| e.node.clone())
    }

    /// The handle to the node `id`, unless it is this node.
    pub fn peer(&self, id: NodeId) -> Option<Peer> {
        self.read().get(&id)?.peer.clone()
    }

    /// The kind of this node.
    pub fn reach(&self) -> Reach {
        self.reach
    }

    /// The handles to the nodes that share work with this one, ordered by number. No edge node does.
    pub fn peers(&self) -> Vec<Peer> {
        let mut all = self.all_peers();
        all.retain(|peer| !peer.is_edge && self.reach != Reach::Edge);
        all
    }

    /// The handles to all other nodes.
    pub fn all_peers(&self) -> Vec<Peer> {
        self.read()
            .values()
            .filter_map(|e| e.peer.clone())
            .collect()
    }

    /// All nodes, ordered by number.
    pub fn entries(&self) -> Vec<Entry> {
        self.read().values().cloned().collect()
    }

    /// Finds a node by its number (`2` or `n2`) or its name.
    pub fn find(&self, text: &str) -> Option<NodeId> {
        let entries = self.read();
        if let Some(entry) = entries.values().find(|e| e.node.name == text) {
            return Some(entry.node.id);
        }
        let number = text.strip_prefix('n').unwrap_or(text);
        let id = NodeId::new(number.parse().ok()?)?;
        entries.contains_key(&id).then_some(id)
    }

    /// Whether a node has this IP address.
    pub fn has_address(&self, ip: IpAddr) -> bool {
        let ip = ip.to_canonical();
        self.read()
            .values()
            .any(|e| e.node.addr.ip().to_canonical() == ip)
    }

    /// Whether this node may have links to `node`, and for which liveness epochs.
    pub fn peer_epoch(&self, node: NodeId) -> PeerEpoch {
        self.with_fencing(|fencing| fencing.to(node))
    }

    /// Reads or changes the liveness epochs that decide about links. The peers' tasks are not informed.
    pub fn with_fencing<T>(&self, look: impl FnOnce(&mut Fencing) -> T) -> T {
        look(&mut self.fencing.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Adds a node. Returns false and changes nothing if it is already in the table.
    pub fn enter(&self, node: Node, peer: Peer) -> bool {
        let mut entries = self.write();
        if entries.contains_key(&node.id) {
            return false;
        }
        let peer = Some(peer);
        entries.insert(node.id, Entry { node, peer });
        true
    }

    /// Changes the address of a node. Returns false if the node is not in the table.
    pub fn set_addr(&self, id: NodeId, addr: SocketAddr) -> bool {
        let mut entries = self.write();
        let entry = entries.get_mut(&id);
        entry.map(|entry| entry.node.addr = addr).is_some()
    }

    /// Removes a node and returns its handle. This node itself is never removed.
    pub fn leave(&self, id: NodeId) -> Option<Peer> {
        if id == self.own {
            return None;
        }
        self.write().remove(&id)?.peer
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::peer::task::Waiting;

    fn node(id: u16, name: &str) -> Node {
        Node {
            id: NodeId::new(id).unwrap(),
            name: name.to_owned(),
            addr: ([10, 0, 0, 1], id).into(),
        }
    }

    fn enter(peer_table: &PeerTable, id: u16, name: &str) -> bool {
        let node = node(id, name);
        peer_table.enter(node.clone(), Waiting::new(node).handle())
    }

    #[test]
    fn nodes_come_and_go() {
        let peer_table = PeerTable::new(node(2, "two"));
        assert!(enter(&peer_table, 3, "three") && enter(&peer_table, 1, "n1"));
        assert!(!enter(&peer_table, 3, "another"));
        let ids = |r: &PeerTable| {
            r.entries()
                .iter()
                .map(|e| e.node.id.get())
                .collect::<Vec<_>>()
        };
        assert_eq!(ids(&peer_table), [1, 2, 3]);
        assert_eq!(peer_table.peers().len(), 2);
        let id = |n| NodeId::new(n).unwrap();
        assert!(peer_table.leave(id(3)).is_some() && peer_table.leave(id(3)).is_none());
        assert!(peer_table.leave(id(2)).is_none(), "this node does not go");
        assert_eq!(ids(&peer_table), [1, 2]);
        assert!(enter(&peer_table, 3, "again"));
    }

    #[test]
    fn names_and_numbers_mean_nodes() {
        let peer_table = PeerTable::new(node(2, "n2"));
        assert!(enter(&peer_table, 1, "one"));
        for (text, n) in [("2", 2), ("n2", 2), ("1", 1), ("n1", 1), ("one", 1)] {
            assert_eq!(peer_table.find(text).unwrap().get(), n, "{text}");
        }
        for text in ["3", "n0", "", "n", "two", "-1", "99999999"] {
            assert!(peer_table.find(text).is_none(), "{text}");
        }
    }
}
