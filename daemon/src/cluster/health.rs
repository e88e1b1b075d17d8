// SPDX-License-Identifier: MIT OR Apache-2.0

//! Decides whether the cluster is healthy, by what its nodes report about each other.

use std::collections::BTreeMap;
use std::sync::Arc;

use ssi::proto::id::NodeId;
use unum_api::failure::Failure;
use unum_state::State;
use unum_state::health::{self, Problem, View};

use super::Cluster;
use crate::this_node::LOOK_IN;
use crate::transport::messages::{Look, Request, Seen, SeenNode};
use crate::transport::scatter_gather;

/// The health of the cluster, as this node finds it.
#[derive(Debug)]
pub struct Health {
    /// Everything that is wrong.
    pub problems: Vec<Problem>,
    /// The view that each node has of the others; `None` for nodes that do not answer.
    pub views: BTreeMap<NodeId, Option<View>>,
    /// The leader, if this node knows it.
    pub leader: Option<NodeId>,
    /// The replicated state that was used.
    pub state: Arc<State>,
}

impl Health {
    /// Whether nothing is wrong.
    pub fn is_whole(&self) -> bool {
        self.problems.is_empty()
    }
}

impl Cluster {
    /// Asks all nodes for their views, and finds the problems of the cluster.
    ///
    /// # Errors
    /// [`Failure::Unavailable`] while the node is starting.
    pub async fn health(&self) -> Result<Health, Failure> {
        let views = self.look().await;
        let membership = self.node.membership()?;
        let (status, state) = (membership.status(), membership.state());
        // The views of quarantined nodes are ignored, and so are the views of the others about them: the quarantine is
        // reported separately.
        let mut heeded = views.clone();
        heeded.retain(|node, _| !state.is_quarantined(*node));
        let mut problems = health::problems(self.node.own(), &heeded);
        problems.extend(health::accusations(&state));
        problems.extend(health::other_times(self.node.own(), &state));
        if !status.has_majority {
            problems.push(Problem::NoMajority(self.node.own()));
        }
        problems.extend(crate::volumes::status::problems(&state));
        Ok(Health {
            problems,
            views,
            leader: status.leader,
            state,
        })
    }

    /// The view that each node has of the others; `None` for nodes that do not answer.
    async fn look(&self) -> BTreeMap<NodeId, Option<View>> {
        let others = scatter_gather::ask_all(
            self.node.peer_table(),
            &Request::Look(Look::default()),
            LOOK_IN,
        )
        .await;
        let mut views: BTreeMap<_, _> = others
            .into_iter()
            .map(|(node, asked)| (node, asked.and_then(scatter_gather::view)))
            .collect();
        let own = View {
            states: scatter_gather::states(self.seen().nodes),
            clock: None,
        };
        views.insert(self.node.own(), Some(own));
        views
    }

    /// This node's view of the others.
    pub(super) fn seen(&self) -> Seen {
        let nodes = self.node.peers().into_iter().map(|p| SeenNode {
            node: p.node.get().into(),
            state: p.state_name().to_owned(),
        });
        Seen {
            nodes: nodes.collect(),
            realtime_ns: scatter_gather::realtime_ns(),
            accounts: None,
        }
    }
}
