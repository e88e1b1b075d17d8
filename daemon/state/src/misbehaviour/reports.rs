// SPDX-License-Identifier: MIT OR Apache-2.0

//! Accusations and quarantine.
//!
//! A node accuses another node of an offence that it saw itself. The accused node is quarantined when more than half of
//! the other nodes accuse it, and at least two. Its liveness epoch then ends as if it had been declared dead. It cannot
//! come back until an administrator pardons it.
//!
//! "Other nodes" are all nodes except the accused and those in quarantine. Dead nodes count, because a lying leader
//! could otherwise declare nodes dead until it has a majority. So f colluding nodes can get an honest node of a cluster
//! of n quarantined only if f > (n - 1) / 2, and a single node never can. In a cluster of two nobody is ever
//! quarantined, because there is no third node that could tell which of the two lies.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use ssi::proto::id::NodeId;

use crate::misbehaviour::Offence;
use crate::{Answer, Member, Outcome, Refusal, State, json};

/// Minimum number of accusers for a quarantine, so that a single node cannot cause one.
const MIN_ACCUSERS: usize = 2;

/// The accusations against a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Misbehaviour {
    /// The epoch that began when the node was last pardoned.
    pub pardoned: Option<u64>,
    /// The nodes that have accused it since then, each with the first offence that it reported.
    #[serde(with = "json::by_node")]
    pub accusers: BTreeMap<NodeId, Offence>,
    /// Whether the node is quarantined.
    pub quarantined: bool,
}

impl Misbehaviour {
    /// Whether there are no accusations and there was no pardon.
    pub(crate) fn is_blank(&self) -> bool {
        *self == Self::default()
    }
}

impl Member {
    /// The epoch from which on accusations against the node count: when it joined or was last pardoned.
    pub fn answers_since(&self) -> u64 {
        self.misbehaviour.pardoned.unwrap_or(self.epoch)
    }
}

impl State {
    /// Whether `node` is quarantined.
    pub fn is_quarantined(&self, node: NodeId) -> bool {
        let member = self.nodes.get(&node);
        member.is_some_and(|m| m.misbehaviour.quarantined)
    }

    /// Whether enough nodes accuse `node` to quarantine it.
    fn is_condemned(&self, node: NodeId) -> bool {
        let judges = self.servers().map(|one| one.0);
        let judges = judges.filter(|n| **n != node && !self.is_quarantined(**n));
        let member = self.nodes.get(&node);
        let accusers = member.map_or(0, |m| m.misbehaviour.accusers.len());
        accusers >= MIN_ACCUSERS && accusers > judges.count() / 2
    }

    /// Whether a [`crate::Command::Accuse`] against `node` by `by` would change the state.
    pub fn would_matter(&self, by: NodeId, node: NodeId) -> bool {
        let Some(member) = self.nodes.get(&node) else {
            return false;
        };
        let is_known = member.misbehaviour.accusers.contains_key(&by);
        self.may_accuse(by, node).is_ok()
            && !member.misbehaviour.quarantined
            && (!is_known || self.is_condemned(node))
    }

    fn may_accuse(&self, by: NodeId, node: NodeId) -> Result<(), Refusal> {
        if !self.nodes.contains_key(&by) || by == node {
            return Err(Refusal::NoSuchNode);
        }
        if self.is_quarantined(by) {
            return Err(Refusal::Quarantined);
        }
        Ok(())
    }

    /// Records that `by` saw `node` commit `offence`. `since` is [`Member::answers_since`] of `node`.
    pub(crate) fn accuse(
        &mut self,
        by: NodeId,
        node: NodeId,
        since: u64,
        offence: Offence,
    ) -> Answer {
        self.may_accuse(by, node)?;
        let member = self.member(node)?;
        if member.answers_since() != since {
            return Err(Refusal::OtherLivenessEpoch);
        }
        if !member.misbehaviour.quarantined {
            member.misbehaviour.accusers.entry(by).or_insert(offence);
            if self.is_condemned(node) {
                self.quarantine(node)?;
            }
        }
        Ok(Outcome::Done)
    }

    /// Quarantines `node`: its liveness epoch ends, it loses its locks, and its accusations of other nodes are dropped.
    fn quarantine(&mut self, node: NodeId) -> Result<(), Refusal> {
        let member = self.member(node)?;
        member.misbehaviour.quarantined = true;
        let joined = member.epoch;
        if let Some(since) = member.liveness_epoch.current() {
            self.declare_dead(node, since)?;
        }
        Arc::make_mut(&mut self.locks).end_of_node(node, joined);
        self.forget_accuser(node);
        Ok(())
    }

    /// Drops the accusations that `by` has made. Nodes that are already quarantined stay so.
    pub(crate) fn forget_accuser(&mut self, by: NodeId) {
        for member in self.nodes.values_mut() {
            if !member.misbehaviour.quarantined {
                member.misbehaviour.accusers.remove(&by);
            }
        }
    }

    /// Drops all accusations against `node`, which may come back then. `since` is [`Member::answers_since`] of `node`.
    pub(crate) fn pardon(&mut self, node: NodeId, since: u64) -> Answer {
        let epoch = self.epoch.saturating_add(1);
        let member = self.member(node)?;
        match member.misbehaviour.pardoned {
            // The command was applied before.
            Some(pardoned) if pardoned > since => return Ok(Outcome::Epoch(pardoned)),
            _ if member.answers_since() != since => return Err(Refusal::OtherLivenessEpoch),
            _ if member.misbehaviour.accusers.is_empty() => return Err(Refusal::NotAccused),
            _ => {}
        }
        member.misbehaviour = Misbehaviour {
            pardoned: Some(epoch),
            ..Misbehaviour::default()
        };
        self.epoch = epoch;
        Ok(Outcome::Epoch(epoch))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::{id, lock_of, of_nodes};
    use crate::{Command, Why};

    fn accuse(by: u16, node: u16, since: u64) -> Command {
        Command::Accuse {
            by: id(by),
            node: id(node),
            since,
            offence: Offence::Unreadable,
        }
    }

    fn pardon(node: u16, since: u64) -> Command {
        Command::Pardon {
            node: id(node),
            since,
        }
    }

    fn refused(state: &mut State, command: &Command) -> Refusal {
        match state.apply(command) {
            Outcome::Refused(why) => why,
            other => panic!("{command:?}: {other:?}"),
        }
    }

    #[test]
    fn a_majority_of_the_others_quarantines() {
        for (nodes, needed) in [(3, 2), (4, 2), (5, 3), (6, 3), (7, 4), (8, 4), (9, 5)] {
            let mut state = of_nodes(nodes);
            for by in 2..=needed {
                assert_eq!(state.apply(&accuse(by, 1, 1)), Outcome::Done);
                assert_eq!(state.apply(&accuse(by, 1, 1)), Outcome::Done, "once");
                assert!(!state.is_quarantined(id(1)), "{by} of {nodes}");
            }
            state.apply(&accuse(needed + 1, 1, 1));
            assert!(state.is_quarantined(id(1)), "{nodes}");
            let member = &state.nodes[&id(1)];
            let epoch = u64::from(nodes) + 1;
            assert_eq!(
                (member.liveness_epoch.ended, state.epoch),
                (Some(epoch), epoch)
            );
            assert_eq!(member.misbehaviour.accusers.len(), usize::from(needed));
        }
    }

    #[test]
    fn no_node_of_two_is_quarantined() {
        let mut state = of_nodes(2);
        state.apply(&accuse(2, 1, 1));
        assert!(!state.is_quarantined(id(1)));
        // A node cannot accuse itself, and a node that is not a member cannot accuse anybody.
        assert_eq!(refused(&mut state, &accuse(1, 1, 1)), Refusal::NoSuchNode);
        assert_eq!(refused(&mut state, &accuse(9, 1, 1)), Refusal::NoSuchNode);
    }

    #[test]
    fn quarantined_node_loses_locks_and_cannot_return_until_pardoned() {
        let mut state = of_nodes(4);
        state.apply(&lock_of(7, 3, 3));
        for by in [1, 2] {
            state.apply(&accuse(by, 3, 3));
        }
        assert_eq!(state.epoch, 5);
        assert!(state.locks.session(crate::Unique(7)).is_none());
        let back = Command::ComeBack {
            node: id(3),
            ended: 5,
        };
        for command in [&back, &lock_of(8, 3, 3), &accuse(3, 1, 1)] {
            assert_eq!(refused(&mut state, command), Refusal::Quarantined);
        }
        assert_eq!(
            refused(&mut state, &pardon(3, 2)),
            Refusal::OtherLivenessEpoch
        );
        assert_eq!(refused(&mut state, &pardon(1, 1)), Refusal::NotAccused);
        for _ in 0..2 {
            assert_eq!(state.apply(&pardon(3, 3)), Outcome::Epoch(6));
        }
        // A late accusation from before the pardon no longer counts.
        assert_eq!(
            refused(&mut state, &accuse(1, 3, 3)),
            Refusal::OtherLivenessEpoch
        );
        assert_eq!(state.apply(&back), Outcome::Epoch(7));
        assert_eq!(state.nodes[&id(3)].liveness_epoch.current(), Some(7));
        // The node can be accused again.
        for by in [1, 4] {
            state.apply(&accuse(by, 3, 6));
        }
        assert!(state.is_quarantined(id(3)));
    }

    #[test]
    fn quarantine_majority_counts_dead_but_not_quarantined_nodes() {
        let mut state = of_nodes(5);
        for node in [4, 5] {
            let dead = Command::DeclareDead {
                node: id(node),
                since: node.into(),
            };
            state.apply(&dead);
        }
        // A lying leader could have declared them dead.
        for by in [2, 3] {
            state.apply(&accuse(by, 1, 1));
        }
        assert!(!state.is_quarantined(id(1)));
        state.apply(&accuse(4, 1, 1));
        assert!(state.is_quarantined(id(1)));
        // Two of the four other nodes are enough now, but the accusation of the quarantined node
        // does not count.
        state.apply(&accuse(2, 3, 3));
        assert_eq!(refused(&mut state, &accuse(1, 3, 3)), Refusal::Quarantined);
        assert!(!state.is_quarantined(id(3)));
        state.apply(&accuse(5, 3, 3));
        assert!(state.is_quarantined(id(3)));
    }

    #[test]
    fn accusations_of_removed_or_quarantined_nodes_are_dropped() {
        let mut state = of_nodes(7);
        for by in [5, 6, 7] {
            state.apply(&accuse(by, 1, 1));
        }
        state.apply(&Command::Remove {
            node: id(5),
            since: 5,
            why: Why::Removed,
            now_ms: 0,
        });
        for by in [1, 2, 3, 4] {
            state.apply(&accuse(by, 6, 6));
        }
        assert!(state.is_quarantined(id(6)));
        let left: Vec<_> = state.nodes[&id(1)].misbehaviour.accusers.keys().collect();
        assert_eq!(left, [&id(7)]);
        // An accusation that is already known matters again when fewer nodes may judge.
        state.apply(&accuse(4, 1, 1));
        assert!(!state.is_quarantined(id(1)));
        assert!(!state.would_matter(id(7), id(1)));
        state.apply(&Command::Remove {
            node: id(2),
            since: 2,
            why: Why::Removed,
            now_ms: 0,
        });
        assert!(state.would_matter(id(7), id(1)));
        state.apply(&accuse(7, 1, 1));
        assert!(state.is_quarantined(id(1)));
        assert!(!state.would_matter(id(7), id(1)));
    }

    #[test]
    fn misbehaviour_is_not_serialized_without_accusations() {
        let state = serde_json::to_string(&of_nodes(3)).unwrap();
        assert!(!state.contains("misbehaviour"), "{state}");
    }

    proptest! {
        /// A minority cannot get an honest node quarantined, whomever it accuses.
        #[test]
        fn a_minority_cannot_quarantine_honest_nodes(
            nodes in 3_u16..=31,
            liars in prop::collection::btree_set(1_u16..=31, 1..16),
            accusations in prop::collection::vec((0_usize..16, 1_u16..=31), 0..400),
        ) {
            let mut state = of_nodes(nodes);
            let liars: Vec<u16> = liars.into_iter().filter(|l| *l <= nodes).collect();
            prop_assume!(liars.len() <= usize::from(nodes - 1) / 2);
            for (liar, accused) in accusations {
                let Some(liar) = liars.get(liar % liars.len().max(1)) else { continue };
                state.apply(&accuse(*liar, accused, accused.into()));
            }
            let away: Vec<u16> = (1..=nodes).filter(|n| state.is_quarantined(id(*n))).collect();
            prop_assert!(away.iter().all(|n| liars.contains(n)), "{:?} of {:?}", away, liars);
        }
    }
}
