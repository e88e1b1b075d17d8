// SPDX-License-Identifier: MIT OR Apache-2.0

//! The end of an upgrade: when all nodes run a release that knows the next format of the replicated state, the leader
//! makes the cluster use it.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::time::Instant;
use unum_api::failure::Failure;
use unum_raft::Status;
use unum_state::{Command, Format, State as Replicated};

use super::Membership;
use crate::transport::liveness::State;

/// For how long this leader has known that all nodes know the next format.
#[derive(Debug, Default)]
pub(super) struct Readiness {
    /// The term in which this node leads, the next format, and the time since when all nodes know it.
    since: Option<(u64, Format, Instant)>,
}

impl Readiness {
    /// Takes the newest format that each node knows; none if this node has never heard it from that node. Returns how
    /// long all nodes have known the format `next`.
    fn known_for(
        &mut self,
        term: u64,
        next: Format,
        known: &BTreeMap<NodeId, Option<u32>>,
        now: Instant,
    ) -> Option<Duration> {
        let knows = |known: &Option<u32>| known.is_some_and(|format| format >= next.number());
        if !known.values().all(knows) {
            self.since = None;
            return None;
        }
        match self.since {
            Some((t, format, since)) if (t, format) == (term, next) => Some(now - since),
            _ => {
                self.since = Some((term, next, now));
                Some(Duration::ZERO)
            }
        }
    }
}

/// An upgrade of the cluster that is not finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upgrade {
    /// The nodes that do not know the next format, as far as this node has heard.
    pub older: Vec<NodeId>,
    /// The nodes that are down. What they run now is unknown.
    pub down: Vec<NodeId>,
}

impl Upgrade {
    /// The upgrade of a cluster that uses the format `present`. None if no node knows a later format.
    fn of(present: u32, known: &BTreeMap<NodeId, Option<u32>>) -> Option<Self> {
        let next = known.values().flatten().copied().max()?;
        let nodes = |is: &dyn Fn(Option<u32>) -> bool| {
            let nodes = known.iter().filter(|(_, known)| is(**known));
            nodes.map(|(node, _)| *node).collect()
        };
        (next > present).then(|| Self {
            older: nodes(&|known| known.is_some_and(|format| format < next)),
            down: nodes(&|known| known.is_none()),
        })
    }
}

impl fmt::Display for Upgrade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |nodes: &[NodeId]| {
            let names: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
            names.join(", ")
        };
        let Self { older, down } = self;
        write!(f, "the upgrade is not finished")?;
        if !older.is_empty() {
            write!(f, "; on an older release: {}", list(older))?;
        }
        if !down.is_empty() {
            write!(f, "; down: {}", list(down))?;
        }
        if older.is_empty() && down.is_empty() {
            write!(f, ", but all nodes run the new release")?;
        }
        Ok(())
    }
}

impl Membership {
    /// The upgrade of the cluster, if one is under way.
    pub fn upgrade(&self, state: &Replicated) -> Option<Upgrade> {
        Upgrade::of(state.format(), &self.known_formats(state).ok()?)
    }

    /// The newest format of the replicated state that each node knows; none for a node that is down. Until it is back,
    /// it may still return to its last release.
    fn known_formats(&self, state: &Replicated) -> Result<BTreeMap<NodeId, Option<u32>>, Failure> {
        let control = self.control()?;
        let known = |node: NodeId| match node == self.own {
            true => Some(self.release.format.number()),
            false => {
                let peer = control.net().peer_table().peer(node)?;
                let release = peer.release().filter(|_| peer.state() != State::Dead)?;
                Some(release.format)
            }
        };
        let nodes = state.servers().map(|one| *one.0);
        Ok(nodes.map(|node| (node, known(node))).collect())
    }

    /// Raises the format of the replicated state when all nodes have known the next one for long enough. This node must
    /// be the leader.
    pub(super) async fn raise_format(
        &self,
        status: &Status,
        state: &Replicated,
        readiness: &mut Readiness,
    ) -> Result<(), Failure> {
        let Some(to) = state.format.next() else {
            return Ok(());
        };
        let known = self.known_formats(state)?;
        let known_for = readiness.known_for(status.term, to, &known, Instant::now());
        if known_for.is_none_or(|time| time < self.times.finish_upgrade_after) {
            return Ok(());
        }
        let epoch = state.epoch;
        self.propose_as_leader(Command::RaiseFormat { to, epoch })
            .await?;
        tracing::info!(
            format = to.number(),
            "the upgrade of the cluster is finished: no node can go back to the release before it"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upgrade_names_the_nodes_that_it_waits_for() {
        let said = |present, known: [Option<u32>; 3]| {
            let known = (1..).filter_map(NodeId::new).zip(known).collect();
            Upgrade::of(present, &known).map(|upgrade| upgrade.to_string())
        };
        assert_eq!(said(3, [Some(3), Some(3), None]), None);
        assert_eq!(said(2, [Some(2), Some(2), Some(2)]), None);
        let text = "the upgrade is not finished; on an older release: n1, n2";
        assert_eq!(said(2, [Some(2), Some(2), Some(3)]).unwrap(), text);
        let text = "the upgrade is not finished; on an older release: n1; down: n2";
        assert_eq!(said(3, [Some(3), None, Some(4)]).unwrap(), text);
        let text = "the upgrade is not finished, but all nodes run the new release";
        assert_eq!(said(2, [Some(3); 3]).unwrap(), text);
    }

    #[test]
    fn all_nodes_must_know_a_format_without_a_break() {
        let mut readiness = Readiness::default();
        let start = Instant::now();
        let next = Format::OLDEST.next().unwrap();
        let mut known_for = |second: u64, term, known: [Option<u32>; 2]| {
            let nodes = (1..).filter_map(NodeId::new).zip(known).collect();
            let now = start + Duration::from_secs(second);
            let known_for = readiness.known_for(term, next, &nodes, now);
            known_for.map(|time| time.as_secs())
        };
        assert_eq!(known_for(0, 1, [Some(3), None]), None, "never heard");
        assert_eq!(known_for(1, 1, [Some(3), Some(2)]), None, "not updated");
        assert_eq!(known_for(2, 1, [Some(3), Some(3)]), Some(0));
        assert_eq!(known_for(9, 1, [Some(3), Some(4)]), Some(7));
        assert_eq!(known_for(10, 1, [Some(3), Some(2)]), None, "taken back");
        assert_eq!(known_for(11, 1, [Some(3), Some(3)]), Some(0));
        assert_eq!(known_for(12, 3, [Some(3), Some(3)]), Some(0), "led anew");
        assert_eq!(known_for(13, 3, [Some(3), Some(3)]), Some(1));
    }
}
