// SPDX-License-Identifier: MIT OR Apache-2.0

//! Recovery from the permanent loss of a majority: the cluster continues without the lost nodes.

pub mod rules;

use std::collections::BTreeSet;

use ssi::proto::id::NodeId;
use unum_api::failure::Failure;
use unum_raft::recovery::OfflineNode;
use unum_state::{Command, Refusal, State, Why};

use super::{Error, Membership, SEALED_FOR};
use crate::base::clock::now_ms;
use crate::membership::ca_key::sealed_authority;
use crate::membership::local_state::{LocalNode, Store};
use crate::membership::recovery::rules::judge;
use crate::pki::Seal;

impl Membership {
    /// Checks that this node may continue as the only voter, without the nodes `lost`.
    ///
    /// # Errors
    /// Returns the reason if it may not.
    pub async fn may_go_on_without(&self, lost: &BTreeSet<NodeId>) -> Result<(), Failure> {
        let control = self.control()?;
        if self.status().has_majority {
            return Err(Failure::declined("has-majority", "a quorum answers"));
        }
        // Before that, other nodes may still run processes of this node, and this node may run theirs.
        if !control
            .net()
            .peer_table()
            .with_fencing(|fencing| fencing.is_fenced())
        {
            let text = format!(
                "this node is not fenced off yet: that takes {} s",
                self.times.fence_after.as_secs()
            );
            return Err(Failure::declined("not-fenced", text));
        }
        let state = self.state();
        judge(&state, self.own, lost, |node| self.is_up(&*control, node))
            .map_err(|e| Failure::declined(e.code(), e.to_string()))?;
        let nodes = state.servers().map(|one| *one.0);
        let left = nodes.filter(|node| *node != self.own && !lost.contains(node));
        match self.consensus.find_newer_log(&left.collect()).await {
            None => Ok(()),
            Some(node) => Err(Failure::declined(
                "knows-less",
                format!("{node} knows more of the replicated state than this node"),
            )),
        }
    }
}

/// Makes this node the only voter of a cluster without the nodes `lost`. The node must not be running.
///
/// # Errors
/// Returns the reason if nothing was changed.
pub fn go_on_without(
    store: &Store,
    local_node: &LocalNode,
    lost: &BTreeSet<NodeId>,
) -> Result<(), Error> {
    let offline_node = OfflineNode::open(&store.raft_dir(), local_node.node)?;
    let now_ms = now_ms();
    let gone = lost.iter().filter_map(|node| {
        Some(Command::Remove {
            node: *node,
            since: offline_node.state.nodes.get(node)?.epoch,
            why: Why::Removed,
            now_ms,
        })
    });
    let mut changes: Vec<Command> = gone.collect();
    changes.extend(next_authority(store, &offline_node.state)?);
    Ok(offline_node.take_over(changes)?)
}

/// A command that replaces the CA, if this node cannot decrypt the current CA's key. Only voters can, and this node may
/// not have been one.
fn next_authority(store: &Store, state: &State) -> Result<Option<Command>, Error> {
    let cluster = state.cluster.as_ref().ok_or(Refusal::NotFounded)?;
    let present = &cluster.authority;
    let seal = Seal::load(&store.seal());
    if seal.is_ok_and(|seal| seal.open(SEALED_FOR, &present.sealed_key).is_ok()) {
        return Ok(None);
    }
    let next = sealed_authority(&cluster.name)?;
    // If the recovery fails after this, the new seal decrypts nothing. It is then not mistaken for a valid one, and the
    // next attempt creates another.
    store.save_seal(&next.seal)?;
    Ok(Some(Command::ReplaceAuthority {
        generation: present.generation.saturating_add(1),
        ca: next.ca,
        sealed_key: next.sealed_key,
    }))
}
