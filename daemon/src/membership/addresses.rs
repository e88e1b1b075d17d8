// SPDX-License-Identifier: MIT OR Apache-2.0

//! New addresses of nodes, after their network has changed. An administrator gives them to each node that cannot reach
//! the others. The node connects there at once, and commits them as soon as there is a majority again.
//!
//! Until then, an administrator may give a later address to some of the nodes only. So each node remembers which
//! addresses the new one replaces. If the cluster has another one by then, that one is later, and stays.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ssi::proto::id::NodeId;
use tokio::time::sleep;
use unum_api::failure::Failure;
use unum_state::reach::{self, Reach};
use unum_state::{Command, Format, Refusal, State};

use super::Membership;
use super::apply::AGAIN;

/// An address that an administrator has given to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NewAddress {
    addr: SocketAddr,
    /// Addresses that the node had before.
    replaces: BTreeSet<SocketAddr>,
}

impl NewAddress {
    /// The new address of a node. `present` has the committed addresses of all nodes that get new ones: when one node
    /// gets the address of another, the other one gets its address until it has its own new one. `before` is the address
    /// that was given last and is not committed yet.
    fn new(addr: SocketAddr, present: &BTreeSet<SocketAddr>, before: Option<&Self>) -> Self {
        let mut replaces = before.map_or_else(BTreeSet::new, |b| b.replaces.clone());
        replaces.extend(before.map(|b| b.addr));
        replaces.extend(present);
        replaces.remove(&addr);
        Self { addr, replaces }
    }

    /// Whether it still has to be committed when the cluster has the address `present`.
    fn is_later_than(&self, present: SocketAddr) -> bool {
        self.replaces.contains(&present)
    }
}

impl Membership {
    /// Uses new addresses of some nodes, with the ports that the nodes have. Returns whether they are committed already.
    ///
    /// # Errors
    /// When an address or node is wrong. Nothing has changed then.
    pub async fn readdress(&self, new: &BTreeMap<NodeId, IpAddr>) -> Result<bool, Failure> {
        let (state, control) = (self.state(), self.control()?);
        let mut all = BTreeMap::new();
        for (node, ip) in new {
            let member = state.nodes.get(node);
            let old = member
                .ok_or_else(|| Failure::NoNode(node.to_string()))?
                .addr;
            if ip.is_unspecified()
                || ip.is_multicast()
                || reach::is_reserved(*ip)
                || Reach::of(*node, old) != Reach::Main
            {
                return Err(Refusal::AddrInvalid.into());
            }
            // Its daemon listens for connections of one kind only.
            if ip.is_ipv4() != old.is_ipv4() {
                let text = format!(
                    "{node} has the address {old}, and cannot change between IPv4 and IPv6"
                );
                return Err(Failure::declined("bad-request", text));
            }
            all.insert(*node, SocketAddr::new(*ip, old.port()));
        }
        for (node, addr) in &all {
            control.readdress(*node, self.reach.finds(*node, *addr));
        }
        self.readdressed.send_modify(|waiting| {
            let changing = all.keys().chain(waiting.keys());
            let present = changing.filter_map(|node| Some(state.nodes.get(node)?.addr));
            let present: BTreeSet<_> = present.collect();
            for (node, addr) in all {
                let new = NewAddress::new(addr, &present, waiting.get(&node));
                waiting.insert(node, new);
            }
        });
        if !self.status().has_majority || !can_commit(&state) {
            return Ok(false);
        }
        Ok(self.commit_waiting().await.is_ok())
    }

    /// Commits the addresses that wait for that. They wait until this finds them committed: another node may commit an
    /// earlier address at the same moment.
    async fn commit_waiting(&self) -> Result<(), Failure> {
        let waiting = self.readdressed.borrow().clone();
        for (node, new) in waiting {
            // A node that has left in the meantime needs no address.
            let state = self.read().await?;
            let member = state.nodes.get(&node);
            if let Some(member) = member.filter(|m| new.is_later_than(m.addr)) {
                let (since, addr) = (member.epoch, new.addr);
                self.propose(Command::Readdress { node, since, addr })
                    .await?;
                continue;
            }
            self.readdressed.send_modify(|waiting| {
                if waiting.get(&node) == Some(&new) {
                    waiting.remove(&node);
                }
            });
        }
        Ok(())
    }

    /// Commits new addresses for as long as the node runs.
    pub(super) async fn commit_addresses(self: Arc<Self>) {
        let (mut waiting, mut states) = (self.readdressed.subscribe(), self.consensus.watch());
        loop {
            let some = waiting.wait_for(|waiting| !waiting.is_empty()).await;
            if some.map(drop).is_err() || states.wait_for(|s| can_commit(s)).await.is_err() {
                return;
            }
            if let Err(e) = self.commit_waiting().await {
                tracing::info!("the new addresses are not committed yet: {e}");
            }
            sleep(AGAIN).await;
        }
    }
}

/// Whether the cluster has the command for that. It is missing until an upgrade from the release before is finished.
fn can_commit(state: &State) -> bool {
    state.format() >= Format::THIRD.number()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_address_wins_whoever_commits_first() {
        let addr = |last: u8| SocketAddr::from(([10, 0, 0, last], 7400));
        let [old, first, second] = [1, 2, 3].map(addr);
        let present = BTreeSet::from([old]);
        // One node was told both, and the other one only the first.
        let one = NewAddress::new(first, &present, None);
        let both = NewAddress::new(second, &present, Some(&one));
        for order in [[&one, &both], [&both, &one]] {
            let mut present = old;
            for new in order {
                if new.is_later_than(present) {
                    present = new.addr;
                }
            }
            assert_eq!(present, second);
        }
        let back = NewAddress::new(old, &present, Some(&both));
        assert!(!back.is_later_than(old) && back.is_later_than(second));
    }

    #[test]
    fn a_node_can_get_the_address_that_another_one_had() {
        let addr = |last: u8| SocketAddr::from(([10, 0, 0, last], 7400));
        let [a, b, c] = [1, 2, 3].map(addr);
        let present = BTreeSet::from([a, b]);
        // The first node gets the address of the second, which therefore has that of the first for a moment.
        assert!(NewAddress::new(b, &present, None).is_later_than(a));
        assert!(NewAddress::new(c, &present, None).is_later_than(a));
    }
}
