// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the leader does about nodes that it does not hear.
//!
//! It declares a node dead when a majority of the voters has given the node up, each because it received nothing from
//! it for long enough. A cut connection between two nodes is not sufficient, nor is a node that is slow towards some
//! others. If others still hear the node, the leader hands the lead to a voter that hears more nodes than itself:
//! a node without any connection to the leader receives nothing that is committed, and would fence itself off.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::task::JoinSet;
use unum_api::failure::Failure;
use unum_raft::rhythm;
use unum_raft::{Role, Status};
use unum_state::{Command, State};

use super::Membership;
use crate::membership::reconcile::EVERY;
use crate::transport::liveness;
use crate::transport::messages::{Answer, Look, Request};
use crate::transport::scatter_gather;

/// Longest wait for another voter's view of the nodes that this node has given up.
const LOOK_IN: Duration = Duration::from_secs(2);

/// The nodes that the leader has given up. Each has the beginning of its liveness epoch, and the nodes that have given
/// it up.
type Suspects = BTreeMap<NodeId, (u64, BTreeSet<NodeId>)>;

/// Whether a node is dead, if the nodes `given_up_by` have given it up: they must include a majority of the voters. If
/// the node itself votes, it counts among the voters that have not given it up.
fn is_dead(voters: &BTreeSet<NodeId>, given_up_by: &BTreeSet<NodeId>) -> bool {
    2 * voters.intersection(given_up_by).count() > voters.len()
}

/// The time for which this node has heard a majority of the voters without a break. `heard` has this time for each
/// voter that this node hears now. It contains this node itself, if that is a voter.
fn majority_heard_for(voters: usize, mut heard: Vec<Duration>) -> Duration {
    heard.sort_unstable_by(|a, b| b.cmp(a));
    heard.get(voters / 2).copied().unwrap_or_default()
}

/// The voter that should lead instead of this node, which does not hear `missing` of the nodes in `present`. `heard_by`
/// has the nodes that each other voter hears.
fn better_leader(
    present: &BTreeSet<NodeId>,
    missing: usize,
    heard_by: &BTreeMap<NodeId, BTreeSet<NodeId>>,
) -> Option<NodeId> {
    let missed_by = |(by, heard): (&NodeId, &BTreeSet<NodeId>)| {
        let missed = present.iter().filter(|n| *n != by && !heard.contains(n));
        (missed.count(), *by)
    };
    let (least, by) = heard_by.iter().map(missed_by).min()?;
    (least < missing).then_some(by)
}

impl Membership {
    /// Looks for nodes that this node has given up, as long as it leads. This is a task of its own, because a change of
    /// the voters may wait for a node that is silent.
    pub(super) async fn judge_silence(self: Arc<Self>) {
        let mut complaint = String::new();
        loop {
            rhythm::sleep(EVERY).await;
            let status = self.status();
            if status.role != Role::Leader || !status.has_majority {
                continue;
            }
            let done = self.judge_silent_nodes(&status, &self.state()).await;
            let said = done.err().map(|e| e.to_string()).unwrap_or_default();
            if said != complaint && !said.is_empty() {
                tracing::info!("a silent node is not declared dead yet: {said}");
            }
            complaint = said;
        }
    }

    /// Declares nodes dead that this node and most voters have given up. It asks the other voters only if this node
    /// itself has given up a node.
    async fn judge_silent_nodes(&self, status: &Status, state: &State) -> Result<(), Failure> {
        let control = self.control()?;
        let peers = control.net().peer_table().peers();
        let present_since = |n: &NodeId| state.nodes.get(n)?.liveness_epoch.current();
        let mut suspects: Suspects = peers
            .iter()
            .filter(|p| p.state() == liveness::State::Dead)
            .filter_map(|p| {
                Some((
                    p.node,
                    (present_since(&p.node)?, BTreeSet::from([self.own])),
                ))
            })
            .collect();
        if suspects.is_empty() {
            return Ok(());
        }
        // After an outage of the whole network, the nodes hear each other again one after the other. Each gets the time
        // for that which it would get if it fell silent now.
        let voters = peers.iter().filter(|p| status.voters.contains(&p.node));
        let heard = voters.filter_map(|p| p.heard_for());
        let own = status.voters.contains(&self.own).then_some(Duration::MAX);
        if majority_heard_for(status.voters.len(), heard.chain(own).collect())
            < self.times.dead_after
        {
            return Ok(());
        }
        let mut asked = JoinSet::new();
        for voter in peers
            .iter()
            .filter(|p| p.state() != liveness::State::Dead && status.voters.contains(&p.node))
        {
            let voter = voter.clone();
            asked.spawn(async move {
                let seen = voter
                    .ask_once(Request::Look(Look::default()), LOOK_IN)
                    .await;
                (voter.node, seen)
            });
        }
        let mut heard_by = BTreeMap::new();
        loop {
            self.declare_dead(status, &mut suspects).await?;
            if suspects.is_empty() {
                return Ok(());
            }
            match asked.join_next().await {
                Some(Ok((voter, Ok(Answer::Seen(seen))))) => {
                    let states = scatter_gather::states(seen.nodes);
                    let is = |node: &NodeId, state: liveness::State| {
                        states.get(node).is_some_and(|s| s == state.name())
                    };
                    for (node, (_, by)) in &mut suspects {
                        if is(node, liveness::State::Dead) {
                            by.insert(voter);
                        }
                    }
                    let heard = states.keys().filter(|n| {
                        !is(n, liveness::State::Dead) && !is(n, liveness::State::Silent)
                    });
                    heard_by.insert(voter, heard.copied().collect());
                }
                Some(_) => {}
                None => break,
            }
        }
        let present = state.servers().map(|one| *one.0);
        let present = present.filter(|n| present_since(n).is_some()).collect();
        if let Some(next) = better_leader(&present, suspects.len(), &heard_by) {
            let silent: Vec<&NodeId> = suspects.keys().collect();
            tracing::warn!(?silent, %next, "this node does not hear nodes that others hear: another node should lead");
            self.consensus.hand_over_to(next).await;
        }
        Ok(())
    }

    /// Declares those nodes dead that most voters have given up, and removes them from `suspects`.
    async fn declare_dead(&self, status: &Status, suspects: &mut Suspects) -> Result<(), Failure> {
        let dead = suspects.extract_if(.., |_, (_, by)| is_dead(&status.voters, by));
        for (node, (since, by)) in dead.collect::<Vec<_>>() {
            tracing::info!(%node, since, ?by, "given up by most voters");
            self.propose_as_leader(Command::DeclareDead { node, since })
                .await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(nodes: &[u16]) -> BTreeSet<NodeId> {
        nodes.iter().map(|n| NodeId::new(*n).unwrap()).collect()
    }

    #[test]
    fn one_voter_alone_decides_only_when_no_other_votes() {
        assert!(is_dead(&set(&[1]), &set(&[1])));
        assert!(!is_dead(&set(&[1, 2, 3]), &set(&[1])));
        assert!(is_dead(&set(&[1, 2, 3]), &set(&[1, 2])));
    }

    #[test]
    fn who_does_not_vote_does_not_count() {
        assert!(!is_dead(&set(&[1, 2, 3]), &set(&[1, 4, 5, 6])));
        assert!(!is_dead(&set(&[1, 2, 3, 4]), &set(&[1, 2])));
        assert!(!is_dead(&set(&[]), &set(&[1])));
    }

    #[test]
    fn a_majority_is_heard_since_its_last_member_is_back() {
        let heard_for = |voters, heard: &[u64]| {
            let heard = heard.iter().map(|s| Duration::from_secs(*s));
            majority_heard_for(voters, heard.chain([Duration::MAX]).collect())
        };
        assert_eq!(heard_for(1, &[]), Duration::MAX);
        assert_eq!(heard_for(3, &[]), Duration::ZERO);
        assert_eq!(heard_for(3, &[2]), Duration::from_secs(2));
        assert_eq!(heard_for(3, &[2, 900]), Duration::from_secs(900));
        assert_eq!(heard_for(5, &[2, 900, 3]), Duration::from_secs(3));
    }

    #[test]
    fn a_voter_that_hears_more_nodes_should_lead() {
        let n = |node| NodeId::new(node).unwrap();
        let present = set(&[1, 2, 3, 4]);
        let next = |missing, heard: &[(u16, &[u16])]| {
            let heard_by = heard.iter().map(|(by, of)| (n(*by), set(of))).collect();
            better_leader(&present, missing, &heard_by)
        };
        // The first node leads and does not hear the fourth.
        assert_eq!(next(1, &[(2, &[1, 3, 4]), (3, &[1, 2])]), Some(n(2)));
        // Each of the two does not hear one node. The lead must not go back and forth between them.
        assert_eq!(next(1, &[(2, &[1, 4])]), None);
        assert_eq!(next(2, &[(2, &[1, 4]), (3, &[1])]), Some(n(2)));
        assert_eq!(next(1, &[]), None);
    }
}
