// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the problems of a cluster by comparing what its nodes report about each other.

use std::collections::BTreeMap;

use ssi::proto::id::NodeId;

use crate::State;
use crate::misbehaviour::Offence;

/// Maximum difference between two clocks. The hardware clock of a machine counts whole seconds, so a clock that was not
/// set since the machine booted may be one second off.
pub const MAX_SKEW_US: i64 = 1_500_000;
/// State of a healthy node.
const UP: &str = "up";
/// State of a node that is alive but has no links to the other node, because processes cannot move between their
/// machines. This is not a problem of either node.
pub const INCOMPATIBLE: &str = "incompatible";

/// Clock offset and round-trip time of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clock {
    /// How far the other node's clock is ahead of this node's, in microseconds. The error is at most half of the round
    /// trip.
    pub offset_us: i64,
    /// Time from the request to the answer in microseconds.
    pub round_trip_us: i64,
}

impl Clock {
    /// Computes the offset as in Cristian, "Probabilistic Clock Synchronization", 1989. `asked_ns` is the time of the
    /// request by this node's clock, and `said_ns` the time in the answer, both in nanoseconds since 1970.
    /// `round_trip_ns` must come from a monotonic clock.
    pub fn measured(asked_ns: i64, said_ns: i64, round_trip_ns: i64) -> Self {
        let middle_ns = asked_ns.saturating_add(round_trip_ns / 2);
        Self {
            offset_us: said_ns.saturating_sub(middle_ns) / 1000,
            round_trip_us: round_trip_ns / 1000,
        }
    }

    /// Whether the clocks differ by more than [`MAX_SKEW_US`] even if the error of the measurement is subtracted.
    pub fn is_off(self) -> bool {
        self.offset_us.saturating_abs() > MAX_SKEW_US.saturating_add(self.round_trip_us / 2)
    }
}

/// The report of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// State of the other nodes as this node sees them.
    pub states: BTreeMap<NodeId, String>,
    /// Clock of this node; none if it is the node that asks.
    pub clock: Option<Clock>,
}

/// A problem of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem {
    /// Some nodes do not see a node as up.
    Node {
        /// The node.
        node: NodeId,
        /// State in which they see it.
        state: String,
        /// The nodes that see it so.
        seen_by: Vec<NodeId>,
    },
    /// A node is up but did not answer.
    NoAnswer(NodeId),
    /// The clock of a node is wrong.
    ClockSkew {
        /// The node.
        node: NodeId,
        /// How far its clock is ahead of this node's, in microseconds.
        offset_us: i64,
    },
    /// Some nodes accuse a node of an offence.
    Accused {
        /// The accused node.
        node: NodeId,
        /// The accusers, each with the offence.
        accusers: Vec<(NodeId, Offence)>,
        /// Whether the node is quarantined.
        quarantined: bool,
    },
    /// A node gives others up after a different time than this node. A node that is cut off is then declared dead after
    /// a time that depends on which node leads.
    OtherTime {
        /// The node.
        node: NodeId,
        /// Its `peer_dead_after_s` in milliseconds.
        there_ms: u64,
        /// `peer_dead_after_s` of this node in milliseconds.
        here_ms: u64,
    },
    /// A node has no contact with a majority of the voters, so it cannot commit anything.
    NoMajority(NodeId),
    /// A node does not do its part for a volume.
    Volume {
        /// The node.
        node: NodeId,
        /// Names both, and the reason.
        text: String,
    },
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Problem::Node {
                node,
                state,
                seen_by,
            } => {
                write!(f, "{node} is {state}, say")?;
                seen_by
                    .iter()
                    .enumerate()
                    .try_for_each(|(i, by)| write!(f, "{} {by}", if i == 0 { "" } else { "," }))
            }
            Problem::NoAnswer(node) => write!(f, "{node} does not answer"),
            Problem::ClockSkew { node, offset_us } => write!(
                f,
                "the clock of {node} is {} ms {} that of this node",
                offset_us.saturating_abs() / 1000,
                if *offset_us < 0 { "behind" } else { "ahead of" }
            ),
            Problem::Accused {
                node,
                accusers,
                quarantined,
            } => {
                let how = if *quarantined { "quarantined, " } else { "" };
                write!(f, "{node} is {how}accused by")?;
                accusers.iter().enumerate().try_for_each(|(i, (by, of))| {
                    write!(f, "{} {by} ({of})", if i == 0 { "" } else { "," })
                })
            }
            Problem::OtherTime {
                node,
                there_ms,
                here_ms,
            } => write!(
                f,
                "peer_dead_after_s is {} on {node}, and {} here",
                there_ms / 1000,
                here_ms / 1000
            ),
            Problem::Volume { text, .. } => f.write_str(text),
            Problem::NoMajority(node) => write!(f, "{node} has no contact with a quorum"),
        }
    }
}

/// The problems that node `own` finds in the reports of all nodes. `views` has an entry for each node of the cluster;
/// it is none for a node that did not answer.
pub fn problems(own: NodeId, views: &BTreeMap<NodeId, Option<View>>) -> Vec<Problem> {
    let mut seen: BTreeMap<(NodeId, &str), Vec<NodeId>> = BTreeMap::new();
    for (by, view) in views {
        for (node, state) in view.iter().flat_map(|v| &v.states) {
            // Ignores reports about nodes that this node does not know.
            if ![UP, INCOMPATIBLE].contains(&state.as_str())
                && node != by
                && views.contains_key(node)
            {
                seen.entry((*node, state)).or_default().push(*by);
            }
        }
    }
    let mut all: Vec<Problem> = seen
        .into_iter()
        .map(|((node, state), seen_by)| Problem::Node {
            node,
            state: state.to_owned(),
            seen_by,
        })
        .collect();
    let ours = views.get(&own).and_then(Option::as_ref);
    for (node, view) in views {
        let is_up = ours
            .and_then(|v| v.states.get(node))
            .is_some_and(|s| [UP, INCOMPATIBLE].contains(&s.as_str()));
        match view {
            None if is_up => all.push(Problem::NoAnswer(*node)),
            Some(View { clock: Some(c), .. }) if c.is_off() => all.push(Problem::ClockSkew {
                node: *node,
                offset_us: c.offset_us,
            }),
            _ => {}
        }
    }
    all
}

/// The nodes whose `peer_dead_after_s` differs from that of node `own`.
pub fn other_times(own: NodeId, state: &State) -> impl Iterator<Item = Problem> + '_ {
    let time = |node: &NodeId| Some(state.nodes.get(node)?.facts.dead_after_ms);
    let here_ms = time(&own);
    state.servers().filter_map(move |(node, _)| {
        let (there_ms, here_ms) = (time(node)?, here_ms?);
        (there_ms != here_ms).then_some(Problem::OtherTime {
            node: *node,
            there_ms,
            here_ms,
        })
    })
}

/// The nodes that are accused by others.
pub fn accusations(state: &State) -> impl Iterator<Item = Problem> + '_ {
    let accused = state.nodes.iter();
    let accused = accused.filter(|(_, m)| !m.misbehaviour.accusers.is_empty());
    accused.map(|(node, member)| Problem::Accused {
        node: *node,
        accusers: member.misbehaviour.accusers.clone().into_iter().collect(),
        quarantined: member.misbehaviour.quarantined,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn n(node: u16) -> NodeId {
        NodeId::new(node).unwrap()
    }

    fn view(states: &[(u16, &str)], offset_us: i64) -> Option<View> {
        Some(View {
            states: states
                .iter()
                .map(|(i, s)| (n(*i), (*s).to_owned()))
                .collect(),
            clock: Some(Clock {
                offset_us,
                round_trip_us: 1000,
            }),
        })
    }

    fn said(views: [Option<View>; 3]) -> Vec<String> {
        let views = (1..).map(n).zip(views).collect();
        problems(n(1), &views)
            .iter()
            .map(Problem::to_string)
            .collect()
    }

    #[test]
    fn a_whole_cluster_has_no_problems() {
        let all = [
            view(&[(2, "up"), (3, "up")], 0),
            view(&[(1, "up"), (3, "up")], 1_400_000),
            view(&[(1, "up"), (2, "up")], -1_400_000),
        ];
        assert_eq!(said(all), [""; 0]);
        let alone = BTreeMap::from([(n(1), Some(View::default()))]);
        assert_eq!(problems(n(1), &alone), []);
    }

    #[test]
    fn machines_may_differ() {
        let states = [(2, "up"), (3, "incompatible")];
        assert_eq!(
            said([view(&states, 0), view(&[], 0), view(&[], 0)]),
            [""; 0]
        );
        let silent = [view(&states, 0), view(&[], 0), None];
        assert_eq!(said(silent), ["n3 does not answer"]);
    }

    #[test]
    fn times_that_differ_are_told() {
        let mut state = crate::testing::of_nodes(3);
        assert_eq!(other_times(n(1), &state).count(), 0);
        state.nodes.get_mut(&n(2)).unwrap().facts.dead_after_ms = 10_000;
        let told = |own| {
            let all = other_times(n(own), &state).map(|p| p.to_string());
            all.collect::<Vec<_>>()
        };
        assert_eq!(told(1), ["peer_dead_after_s is 10 on n2, and 5 here"]);
        assert_eq!(told(2).len(), 2);
        assert_eq!(told(9), [""; 0], "it does not know yet");
    }

    #[test]
    fn a_node_that_is_gone_is_one_problem() {
        let all = [
            view(&[(2, "up"), (3, "dead")], 0),
            view(&[(1, "up"), (3, "dead")], 0),
            None,
        ];
        assert_eq!(said(all), ["n3 is dead, say n1, n2"]);
    }

    #[test]
    fn a_wire_cut_between_two_others_is_seen() {
        let all = [
            view(&[(2, "up"), (3, "up")], 0),
            view(&[(1, "up"), (3, "silent")], 0),
            view(&[(1, "up"), (2, "dead")], 0),
        ];
        assert_eq!(said(all), ["n2 is dead, say n3", "n3 is silent, say n2"]);
    }

    #[test]
    fn one_that_hangs_and_a_clock_that_is_off() {
        let all = [
            view(&[(2, "up"), (3, "up"), (9, "dead")], 0),
            None,
            view(&[(1, "up"), (2, "up")], -2_000_000),
        ];
        let want = [
            "n2 does not answer",
            "the clock of n3 is 2000 ms behind that of this node",
        ];
        assert_eq!(said(all), want);
    }

    #[test]
    fn who_is_accused_is_named_with_those_who_accuse() {
        let accused = |quarantined| Problem::Accused {
            node: n(3),
            accusers: vec![(n(1), Offence::TwoEntries), (n(2), Offence::Unreadable)],
            quarantined,
        };
        let by = "accused by n1 (two entries with the same index), n2 (invalid message)";
        assert_eq!(accused(false).to_string(), format!("n3 is {by}"));
        assert_eq!(
            accused(true).to_string(),
            format!("n3 is quarantined, {by}")
        );
    }

    #[test]
    fn an_offset_counts_from_the_middle() {
        let clock = Clock::measured(1_000_000_000, 1_003_000_000, 4_000_000);
        assert_eq!((clock.offset_us, clock.round_trip_us), (1000, 4000));
        // The uncertainty of a slow answer is too large.
        let slow = Clock::measured(0, 2_000_000_000, 4_000_000_000);
        assert!(!slow.is_off());
        assert!(Clock::measured(0, i64::MAX, 0).is_off());
        assert!(Clock::measured(0, i64::MIN, 0).is_off());
    }
}
