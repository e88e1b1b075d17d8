// SPDX-License-Identifier: MIT OR Apache-2.0

//! The periodic work of the leader: it chooses the voters, and completes a replacement of the CA.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::time::Instant;
use unum_api::failure::{Failure, in_full};
use unum_raft::rhythm;
use unum_raft::voters;
use unum_raft::{Role, Status};
use unum_state::{Command, State, Why};

use super::{Membership, NodeControl};
use crate::membership::format::Readiness;
use crate::membership::sites::Sites;
use crate::pki::Authority;
use crate::transport::liveness;

/// Pause between requests of a voter that has lost its seal.
const ASK_SEAL_EVERY: Duration = Duration::from_secs(5);
/// Pause between two rounds.
pub(super) const EVERY: Duration = Duration::from_secs(1);

impl Membership {
    /// Runs for as long as the node does. Apart from managing its own seal, it acts only while this node is the leader.
    pub(super) async fn reconcile(self: Arc<Self>) {
        // A node that has a seal was a voter when it last ran, but it may not be one now.
        let (mut complaint, mut voted) = (String::new(), self.keeps_seal());
        let mut ask_seal_at = Instant::now();
        let mut readiness = Readiness::default();
        loop {
            rhythm::sleep(EVERY).await;
            let status = self.status();
            if status.voters.is_empty() {
                continue;
            }
            let votes = status.voters.contains(&self.own);
            if voted && !votes {
                self.drop_seal().await;
            }
            voted = votes;
            if votes && !self.has_ca_key() && Instant::now() >= ask_seal_at {
                self.fetch_seal(&status).await;
                ask_seal_at = Instant::now() + ASK_SEAL_EVERY;
            }
            if status.role != Role::Leader || !status.has_majority {
                continue;
            }
            let state = self.state();
            let mut done = self.set_voters(&status, &state, None).await;
            if done.is_ok() {
                done = self.finish_rotation(&state).await;
            }
            if done.is_ok() {
                done = self.raise_format(&status, &state, &mut readiness).await;
            }
            let said = done.err().map(|e| e.to_string()).unwrap_or_default();
            if said != complaint && !said.is_empty() {
                tracing::info!("work of the leader is delayed: {said}");
            }
            complaint = said;
        }
    }

    pub(super) fn is_up(&self, control: &dyn NodeControl, node: NodeId) -> bool {
        let peer = control.net().peer_table().peer(node);
        node == self.own || peer.is_some_and(|p| p.state() == liveness::State::Up)
    }

    /// Chooses the voters among all nodes except `not` and those in quarantine. The remaining nodes become learners.
    async fn set_voters(
        &self,
        status: &Status,
        state: &State,
        not: Option<NodeId>,
    ) -> Result<(), Failure> {
        let control = self.control()?;
        let nodes: BTreeSet<NodeId> = state.servers().map(|one| *one.0).collect();
        let mut able = nodes.clone();
        able.retain(|n| Some(*n) != not && !state.is_quarantined(*n));
        // A voter stays a voter until it is declared dead. A silence that may be short must not give another node the
        // vote and the key of the CA.
        let is_there = |n: NodeId| {
            let member = state.nodes.get(&n);
            member.is_some_and(|m| m.liveness_epoch.current().is_some())
                && !self.consensus.has_stopped(n)
                && (status.voters.contains(&n) || self.is_up(&*control, n))
        };
        let choose = |unfit: &BTreeSet<NodeId>| {
            // Who is cordoned may be about to go down.
            let is_cordoned = |n| state.nodes.get(&n).is_some_and(|m| m.cordoned);
            let is_fit = |n| is_there(n) && !unfit.contains(&n) && !is_cordoned(n);
            let able = Sites::of(state).electable(&able, self.own, |n| {
                (is_there(n) && !unfit.contains(&n))
                    .then(|| (is_fit(n), status.voters.contains(&n), n == self.own))
            });
            voters::choose(&able, &status.voters, self.own, is_fit)
        };
        let mut chosen = choose(&BTreeSet::new());
        let learners: BTreeSet<NodeId> = nodes.difference(&chosen).copied().collect();
        // A new node becomes a learner first, so that it has the replicated state before it votes.
        let heard: BTreeSet<NodeId> = status.voters.union(&status.learners).copied().collect();
        if !nodes.is_subset(&heard) {
            let voters = status.voters.intersection(&nodes).copied().collect();
            let learners = nodes.difference(&voters).copied().collect();
            return Ok(self.consensus.set_members(voters, learners).await?);
        }
        if chosen == status.voters && learners == status.learners {
            return Ok(());
        }
        // A voter must have the key of the CA. A node that does not take it is passed over if there is another one.
        let mut unfit = BTreeSet::new();
        while let Some((new, failure)) = self.not_handed(&*control, &status.voters, &chosen).await {
            if !unfit.insert(new) {
                return Err(failure);
            }
            tracing::debug!(node = %new, "it cannot vote: {failure}");
            chosen = choose(&unfit);
        }
        let learners = nodes.difference(&chosen).copied().collect();
        if chosen == status.voters && learners == status.learners {
            return Ok(());
        }
        tracing::info!(voters = ?chosen, not_able = ?unfit, "the voters change");
        Ok(self.consensus.set_members(chosen, learners).await?)
    }

    /// Hands the key of the CA to the new voters. Returns the first node that does not take it.
    async fn not_handed(
        &self,
        control: &dyn NodeControl,
        voters: &BTreeSet<NodeId>,
        chosen: &BTreeSet<NodeId>,
    ) -> Option<(NodeId, Failure)> {
        for new in chosen.difference(voters) {
            if let Err(failure) = self.hand_seal(control, *new).await {
                return Some((*new, failure));
            }
        }
        None
    }

    /// Removes a node; this node must be the leader. The node loses its vote first, because it may be the only voter
    /// and is needed for that change.
    pub(super) async fn retire_here(
        &self,
        node: NodeId,
        since: u64,
        why: Why,
    ) -> Result<(), Failure> {
        let state = self.read().await?;
        if state.nodes.get(&node).is_none_or(|m| m.epoch != since) {
            return Err(Failure::NoNode(node.to_string()));
        }
        let status = self.status();
        if status.voters.contains(&node) && state.nodes.len() > 1 {
            if state.servers().count() == 1 {
                return Err(unum_state::Refusal::LastNode.into());
            }
            self.set_voters(&status, &state, Some(node)).await?;
        }
        let now_ms = crate::base::clock::now_ms();
        let remove = Command::Remove {
            node,
            since,
            why,
            now_ms,
        };
        // A leader that removes itself has lost its vote, and with it the leadership, by now.
        let removed = match node == self.own {
            true => self.propose(remove).await,
            false => self.propose_as_leader(remove).await,
        };
        removed.map(drop)
    }

    /// Starts the replacement of the CA. This node must have the seal of the current one.
    pub(super) async fn rotate_here(&self) -> Result<(), Failure> {
        let state = self.read().await?;
        let cluster = state.cluster.as_ref();
        let cluster = cluster.ok_or_else(|| Failure::from(unum_state::Refusal::NotFounded))?;
        let mut peers = self.control()?.net().peer_table().all_peers().into_iter();
        if let Some(away) = peers.find(|peer| peer.is_edge && peer.state() != liveness::State::Up) {
            let text = format!(
                "{} is away, and would never learn of the new CA: wait for it, or remove it",
                away.node
            );
            return Err(Failure::declined(unum_api::site::EDGE_NODE, text));
        }
        let unmade = |e| Failure::Unavailable(in_full(&e));
        let (authority, ca) = Authority::new(&cluster.name).map_err(unmade)?;
        let generation = cluster.authority.generation.saturating_add(1);
        self.propose(Command::BeginRotation {
            generation,
            ca,
            sealed_key: self.seal_key(&authority.key_pem())?,
        })
        .await
        .map(drop)
    }

    async fn finish_rotation(&self, state: &State) -> Result<(), Failure> {
        let Some(authority) = state.cluster.as_ref().map(|c| &c.authority) else {
            return Ok(());
        };
        let generation = authority.generation;
        if authority.previous.is_none() || !state.nodes.values().all(|m| m.is_of(generation)) {
            return Ok(());
        }
        tracing::info!(generation, "every node has a certificate of the new CA");
        self.propose_as_leader(Command::FinishRotation { generation })
            .await
            .map(drop)
    }
}
