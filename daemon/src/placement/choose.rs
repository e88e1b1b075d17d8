// SPDX-License-Identifier: MIT OR Apache-2.0

//! Chooses a node for a program.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ssi::proto::id::NodeId;
use unum_api::choice::Policy;
use unum_api::failure::Failure;
use unum_state::facts::Series;

use super::choice::{Candidate, Considered, rank};
use super::{About, Placement};
use crate::base::accounts::Owner;
use crate::base::user::User;
use crate::this_node::ASK_IN;
use crate::transport::messages::{Host, Request};

/// Time after which a program that was sent to a node shows in that node's load.
const SHOWS_AFTER: Duration = Duration::from_secs(6);

/// Programs of one user that count as sent to one node.
const MAX_OF_USER: usize = 32;

/// A program that was sent to a node recently.
#[derive(Debug)]
struct Sent {
    node: NodeId,
    uid: u32,
    at: Instant,
}

#[derive(Debug, Default)]
struct Inner {
    turn: u64,
    sent: Vec<Sent>,
}

/// A counter for taking turns, and the programs that were sent to nodes recently.
#[derive(Debug, Default)]
pub(crate) struct Chosen(Mutex<Inner>);

impl Chosen {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Number of programs that were sent to a node and do not show in its load yet.
    fn count(&self, node: NodeId) -> u32 {
        let mut inner = self.inner();
        inner.sent.retain(|s| s.at.elapsed() < SHOWS_AFTER);
        let there = inner.sent.iter().filter(|s| s.node == node);
        u32::try_from(there.count()).unwrap_or(u32::MAX)
    }

    fn turn(&self) -> u64 {
        let mut inner = self.inner();
        inner.turn += 1;
        inner.turn
    }

    /// Records that a program of a user was sent to a node. A user who only asks for nodes, and starts nothing, must not
    /// make them look busy to others.
    pub(crate) fn note(&self, node: NodeId, uid: u32) {
        let mut inner = self.inner();
        let of_user = inner.sent.iter().filter(|s| s.uid == uid && s.node == node);
        if of_user.count() < MAX_OF_USER {
            let at = Instant::now();
            inner.sent.push(Sent { node, uid, at });
        }
    }
}

impl Placement {
    /// Checks whether a node accepts a program.
    pub(crate) async fn would_take(
        &self,
        node: NodeId,
        user: User,
        about: Option<About>,
    ) -> Result<(), Failure> {
        if let Some(about) = about {
            return self.why(about, Some(node)).await.map(drop);
        }
        // The program is started on this node, and stays here if it does not move.
        let Some(peer) = self.node.peer(node) else {
            return Ok(());
        };
        let state = self.node.membership()?.state();
        let there = state.nodes.get(&node).map(|n| n.facts.machine());
        let facts = self.node.net.facts();
        if let Some(misfit) = facts.machine().misfit(&there.unwrap_or_default()) {
            return Err(Failure::Unavailable(format!("{node} {misfit}")));
        }
        let owner = Owner {
            uids: vec![user.uid],
            ..Owner::default()
        };
        let owner = owner.named_here().await;
        let request = Host {
            home: self.node.own().get().into(),
            uids: vec![user.uid],
            series: self.own_series().map_or(0, Series::number),
            owner: Some(Box::new(owner.map_err(Failure::Unavailable)?.into())),
            directories: None,
            rehearsal: None,
        };
        peer.ask_once(Request::Host(request), ASK_IN)
            .await
            .map(drop)
    }

    /// The nodes that take programs, and the one on which a program `runs_on`, the best first. All are at its site.
    pub(crate) fn ranked(
        &self,
        runs_on: Option<NodeId>,
        policy: Policy,
    ) -> Result<Vec<Considered>, Failure> {
        let (sites, mut all) = (
            self.node.membership()?.sites(),
            self.ranked_everywhere(runs_on, policy)?,
        );
        all.retain(|one| !sites.are_apart(one.node, runs_on.unwrap_or(self.node.own())));
        Ok(all)
    }

    /// The same for all sites.
    pub(crate) fn ranked_everywhere(
        &self,
        runs_on: Option<NodeId>,
        policy: Policy,
    ) -> Result<Vec<Considered>, Failure> {
        let state = self.node.membership()?.state();
        let entries = self.node.peer_table().entries();
        let takes = |node: NodeId| {
            let member = state.nodes.get(&node);
            let up = entries
                .iter()
                .any(|e| e.node.id == node && ["self", "up"].contains(&e.state_name()));
            Some(node) == runs_on
                || up && member.is_some_and(|m| !m.cordoned && !m.misbehaviour.quarantined)
        };
        let loads = self.loads.all().into_iter();
        let known = loads.filter(|(node, _)| takes(*node));
        let candidates: Vec<Candidate> = known
            .filter_map(|(node, load)| {
                let (load, age) = load?;
                Some(Candidate {
                    node,
                    load,
                    age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
                    chosen: self.chosen.count(node),
                    has_it: Some(node) == runs_on,
                })
            })
            .collect();
        Ok(rank(policy, &candidates, self.chosen.turn()))
    }

    /// Chooses the best node for a program: the process that `about` names, or a program that `user` is about to start.
    /// Returns the suitable nodes, the best first. The best node counts as more loaded from now on.
    ///
    /// # Errors
    /// When the process would not move; [`Failure::Unavailable`] when no node has reported its load.
    pub async fn choose(
        &self,
        user: User,
        about: Option<About>,
        policy: Policy,
    ) -> Result<Vec<Considered>, Failure> {
        let runs_on = match about {
            Some(about) => Some(self.why(about, None).await?),
            None => None,
        };
        let mut all = self.ranked(runs_on, policy)?;
        while let Some(best) = all.first().map(|c| c.node)
            && Some(best) != runs_on
            && let Err(why) = self.would_take(best, user, about).await
        {
            tracing::debug!(node = %best, "not chosen: {why}");
            all.remove(0);
        }
        let nothing = || Failure::Unavailable("no node has reported its load yet".to_owned());
        let best = all.first().ok_or_else(nothing)?.node;
        if Some(best) != runs_on {
            self.chosen.note(best, user.uid);
        }
        Ok(all)
    }
}
