// SPDX-License-Identifier: MIT OR Apache-2.0

//! The record of a protected program, and what each node has to do about it. Only a compare-and-set changes a record, and that
//! decides which copy of the program runs.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// After so many restarts in a row, the program may be what takes its nodes down.
pub(super) const MAX_RESTARTS: u32 = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    pub format: u32,
    pub pid: u32,
    pub uid: u32,
    /// Whether an administrator has asked for it.
    pub is_admin: bool,
    pub image: String,
    pub every_s: u64,
    pub copies_files: bool,
    /// The target of the move for which alone it is protected.
    pub target: Option<u32>,
    /// Grows with each restart.
    pub generation: u32,
    /// Restarts since it has last run for a whole interval.
    pub restarts: u32,
    pub phase: Phase,
    /// The node that runs it, and its boot.
    pub host: u32,
    pub boot: String,
    /// The other node that has a checkpoint.
    pub second: Option<u32>,
    /// The nodes whose death would end it, each with the start of its liveness epoch.
    pub needs: BTreeMap<u32, u64>,
    /// The nodes that may have a frozen copy of an earlier generation. They must find the record when they return.
    pub stale: BTreeSet<u32>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Phase {
    #[default]
    Running,
    /// Its host has to restart it.
    Starting,
    Over,
}

/// What a node knows.
#[derive(Clone, Debug, Default)]
pub(super) struct Seen {
    pub own: u32,
    pub boot: String,
    /// The start of the liveness epoch of each member, unless it is dead.
    pub members: BTreeMap<u32, Option<u64>>,
    /// Whether all dead nodes have fenced themselves by now.
    pub are_fenced: bool,
    /// The generation of the copy that is frozen here.
    pub frozen: Option<u32>,
    pub runs_here: bool,
    /// The node that it needs beside this one.
    pub home: Option<u32>,
    /// The node to which it has moved from here.
    pub away_on: Option<u32>,
    /// Whether its last host still has some of its memory.
    pub lacks_pages: bool,
    pub has_image: bool,
    /// Whether all living nodes have said twice that they do not run it; nothing if they were not asked.
    pub is_nowhere: Option<bool>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Wait,
    /// Ask the other nodes.
    Search,
    /// Make a checkpoint if one is due.
    Keep,
    Start,
    Kill,
    /// Write this, and then let the frozen copy go on.
    Thaw(Record),
    Write(Record),
    Delete,
}

impl Record {
    /// With this node as its host.
    pub(super) fn hosted(&self, seen: &Seen) -> Self {
        let nodes = [Some(seen.own), seen.home, self.target]
            .into_iter()
            .flatten();
        Self {
            host: seen.own,
            boot: seen.boot.clone(),
            second: self
                .second
                .map(|second| {
                    if second == seen.own {
                        self.host
                    } else {
                        second
                    }
                })
                .filter(|second| *second != seen.own),
            needs: nodes
                .filter_map(|node| Some((node, (*seen.members.get(&node)?)?)))
                .chain(self.needs.clone().into_iter().filter(|_| seen.lacks_pages))
                .collect(),
            ..self.clone()
        }
    }

    fn restarted(&self, seen: &Seen) -> Self {
        let mut next = Self {
            generation: self.generation + 1,
            restarts: self.restarts + 1,
            phase: Phase::Starting,
            ..self.hosted(seen)
        };
        next.stale.extend(
            seen.members
                .iter()
                .filter(|member| member.1.is_none())
                .map(|member| member.0),
        );
        match self.second {
            // The image of the dead host may be of a later moment, which will not have happened.
            _ if self.host != seen.own => next.second = None,
            Some(second) if !seen.has_image => (next.host, next.second) = (second, None),
            _ => {}
        }
        next
    }

    pub(super) fn decide(&self, seen: &Seen) -> Action {
        let epoch = |node: &u32| seen.members.get(node).copied().flatten();
        let is_host = self.host == seen.own;
        match seen.frozen {
            Some(generation) if generation != self.generation => return Action::Kill,
            _ if epoch(&seen.own).is_none() => return Action::Wait,
            Some(_) if seen.runs_here => return Action::Thaw(self.hosted(seen)),
            // The end of the lease has killed a guest.
            Some(_) if self.phase == Phase::Running && !self.needs.contains_key(&0) => {
                return Action::Write(Self {
                    needs: [(0, 0)].into(),
                    ..self.clone()
                });
            }
            Some(_) => return Action::Kill,
            None => {}
        }
        let mut next = self.clone();
        next.stale
            .retain(|node| *node != seen.own && seen.members.contains_key(node));
        if seen.runs_here && self.phase != Phase::Over {
            next = Self {
                phase: Phase::Running,
                ..next.hosted(seen)
            };
        }
        // That node may die before it has noted the arrival.
        if let Some(node) = seen.away_on {
            next.needs
                .entry(node)
                .or_insert(epoch(&node).unwrap_or(u64::MAX));
        }
        let is_lost = self.boot != seen.boot && is_host
            || self
                .needs
                .iter()
                .any(|(node, since)| epoch(node) != Some(*since));
        let takes_over =
            self.second == Some(seen.own) && seen.has_image && epoch(&self.host).is_none();
        match (self.phase, seen.is_nowhere) {
            _ if next != *self => Action::Write(next),
            (Phase::Over, _) if self.stale.is_empty() => Action::Delete,
            (Phase::Over, _) => Action::Wait,
            _ if seen.runs_here => Action::Keep,
            (Phase::Starting, _) if is_host => Action::Start,
            _ if !is_host && !takes_over || is_lost && !seen.are_fenced => Action::Wait,
            (_, None) => Action::Search,
            (_, Some(false)) => Action::Wait,
            (_, Some(true)) if is_lost || takes_over => Action::Write(self.restarted(seen)),
            (_, Some(true)) => Action::Write(Self {
                phase: Phase::Over,
                ..next
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If this cannot be read, do not change it: clusters have stored it.
    const FORMAT_1: &str = r#"{"format":1,"pid":163900,"uid":1000,"is_admin":false,"image":"163900-0123abcd","every_s":600,
        "copies_files":false,"target":null,"generation":0,"restarts":0,"phase":"running","host":1,"boot":"","second":2,
        "needs":{"1":0},"stale":[]}"#;

    fn on(own: u32, first: Option<u64>) -> Seen {
        let members = [(1, first), (2, Some(1)), (3, Some(2))].into();
        Seen {
            own,
            members,
            are_fenced: true,
            has_image: true,
            is_nowhere: Some(true),
            ..Seen::default()
        }
    }

    fn written(record: &Record, seen: &Seen) -> Record {
        match record.decide(seen) {
            Action::Write(next) => next,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_the_second_node_restarts_and_only_after_the_fence() {
        let record: Record = serde_json::from_str(FORMAT_1).unwrap();
        let (early, found) = (
            Seen {
                are_fenced: false,
                ..on(2, None)
            },
            Seen {
                is_nowhere: Some(false),
                ..on(2, None)
            },
        );
        for seen in [on(3, None), on(2, Some(0)), on(2, Some(9)), early, found] {
            assert_eq!(record.decide(&seen), Action::Wait, "{seen:?}");
        }
        assert_eq!(
            written(&record, &on(2, None)).decide(&on(2, None)),
            Action::Start
        );
    }

    #[test]
    fn a_frozen_copy_is_killed_even_after_the_other_has_ended() {
        let record: Record = serde_json::from_str(FORMAT_1).unwrap();
        let back = Seen {
            frozen: Some(0),
            runs_here: true,
            ..on(1, Some(9))
        };
        assert!(matches!(record.decide(&back), Action::Thaw(_)));
        let running = written(
            &written(&record, &on(2, None)),
            &Seen {
                runs_here: true,
                ..on(2, None)
            },
        );
        let over = written(&running, &on(2, None));
        assert_eq!(
            (over.phase, over.decide(&on(2, None)), over.decide(&back)),
            (Phase::Over, Action::Wait, Action::Kill)
        );
        assert_eq!(
            written(&over, &on(1, Some(9))).decide(&on(2, Some(9))),
            Action::Delete
        );
    }

    #[test]
    fn either_end_of_a_move_may_die() {
        let record: Record = serde_json::from_str(FORMAT_1).unwrap();
        let mut bereft = on(1, Some(0));
        let leaving = written(
            &record,
            &Seen {
                away_on: Some(3),
                ..bereft.clone()
            },
        );
        bereft.members.insert(3, None);
        assert_eq!(written(&leaving, &bereft).phase, Phase::Starting);
        let arriving = written(
            &record,
            &Seen {
                runs_here: true,
                lacks_pages: true,
                ..on(3, Some(0))
            },
        );
        assert_eq!(written(&arriving, &on(3, None)).phase, Phase::Starting);
    }

    #[test]
    fn a_program_that_is_gone_has_ended_unless_its_machine_has_booted() {
        let record: Record = serde_json::from_str(FORMAT_1).unwrap();
        assert_eq!(written(&record, &on(1, Some(0))).phase, Phase::Over);
        assert_eq!(
            written(
                &record,
                &Seen {
                    boot: "next".into(),
                    ..on(1, Some(0))
                }
            )
            .phase,
            Phase::Starting
        );
    }
}
