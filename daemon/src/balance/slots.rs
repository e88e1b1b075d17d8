// SPDX-License-Identifier: MIT OR Apache-2.0

//! Counts the jobs that the load of a node does not show yet: those that this node has sent, has granted a slot, or has started itself.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use ssi::proto::id::NodeId;

use super::float;
use crate::load::part;
use crate::placement::rule::Node;
use crate::process::proc;
use crate::transport::messages::load::Load;

/// After this time, a reported load shows a job that has come, and no longer one that has ended.
const SHOWS_AFTER: Duration = Duration::from_secs(5);
/// A new job is counted for this time at most, and only measured then.
const NEW_FOR: Duration = Duration::from_secs(60);
/// The demand of a new job, with the work of its arrival.
const DEMAND_OF_START: f64 = 1.5;
/// Further jobs are only measured, and get no slot.
const MAX_SLOTS: usize = 8192;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    /// A running job.
    Running { demand: f64, bytes: f64 },
    /// A new job that is on its way here.
    Coming,
    /// A new job that has a task on this node until it ends.
    Started,
}

#[derive(Debug, Default)]
pub(super) struct Slots {
    by_pid: HashMap<u32, (NodeId, Kind, Instant)>,
    /// When each node last had each number of new jobs.
    peaks: BTreeMap<(NodeId, usize), Instant>,
}

impl Slots {
    /// Returns false if there are too many.
    pub(super) fn add(&mut self, pid: u32, node: NodeId, kind: Kind) -> bool {
        let has_room = self.by_pid.len() < MAX_SLOTS;
        if has_room {
            self.by_pid.insert(pid, (node, kind, Instant::now()));
        }
        has_room
    }

    pub(super) fn kind(&self, pid: u32) -> Option<Kind> {
        self.by_pid.get(&pid).map(|slot| slot.1)
    }

    pub(super) fn sweep(&mut self) {
        self.peaks.retain(|_, at| at.elapsed() < SHOWS_AFTER);
        let mut counts = BTreeMap::<NodeId, usize>::new();
        self.by_pid.retain(|pid, (node, kind, at)| match kind {
            Kind::Started if at.elapsed() < NEW_FOR => {
                *counts.entry(*node).or_default() += 1;
                proc::exists(*pid)
            }
            _ => at.elapsed() < SHOWS_AFTER,
        });
        self.peaks
            .extend(counts.into_iter().map(|key| (key, Instant::now())));
    }

    /// A node with this load, for the rule. New jobs come and go faster than loads are measured, so for a start they are counted.
    pub(super) fn node(&self, id: NodeId, load: &Load, for_start: bool) -> Node {
        let mut node = Node {
            id,
            cpus: load.processors.into(),
            demand: part(load.demand),
            started: 0.0,
            speed: ((1.0 - part(load.stolen)) * (1.0 - part(load.memory_stall))).max(0.1),
            memory: float(load.memory_bytes),
            available: float(load.available_bytes),
            expected_demand: load.expected_demand.map(part),
            expected_available: load.expected_available_bytes.map(float),
        };
        for (_, kind, _) in self.by_pid.values().filter(|slot| slot.0 == id) {
            if let Kind::Running { demand, bytes } = kind {
                node.demand += demand;
                node.available -= bytes;
            } else {
                node.started += 1.0;
            }
        }
        if for_start {
            let peak = self.peaks.range((id, 0)..=(id, usize::MAX)).next_back();
            let measured = DEMAND_OF_START * peak.map_or(0.0, |(key, _)| float(key.1));
            // Less than three quarters of a task is the noise of daemons.
            node.demand = (node.demand - measured + 0.25).floor().max(0.0) + node.started;
        }
        node
    }
}
