// SPDX-License-Identifier: MIT OR Apache-2.0

//! What `ssictl top` displays, and where it comes from.

use std::collections::HashMap;
use std::path::Path;
use std::time::Instant;

use serde::Serialize;
use serde_json::json;
use ssi::proto::id::NodeId;
use unum_api::{LoadsReply, Node, NodeLoad, NodesReply, ProcessUsage, PsReply, UsageReply};

use crate::ask;
use crate::fail::Fail;
use crate::proc::{self, Seen};

/// Clock ticks per second in `/proc`.
const TICKS: f64 = 100.0;

/// A process as displayed.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Process {
    pub(super) pid: u32,
    pub(super) node: u32,
    pub(super) user: String,
    pub(super) state: char,
    /// Use of one processor since the last update, in percent.
    pub(super) cpu: f64,
    /// The use over longer times, and the time spent waiting. `None` where load is measured without eBPF.
    #[serde(flatten)]
    pub(super) usage: Option<Averages>,
    pub(super) memory_bytes: u64,
    pub(super) command: String,
}

/// How much a process used the processors, in percent of one processor.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Averages {
    pub(super) cpu_10s: f64,
    pub(super) cpu_60s: f64,
    /// Part of the last 10 seconds in which the process waited for a processor.
    pub(super) waited: f64,
}

impl From<&ProcessUsage> for Averages {
    fn from(u: &ProcessUsage) -> Self {
        Self {
            cpu_10s: u.ran_10s * 100.0,
            cpu_60s: u.ran_60s * 100.0,
            waited: u.waited_10s * 100.0,
        }
    }
}

/// A process that moved to another node between two updates.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Move {
    pub(super) pid: u32,
    pub(super) from: u32,
    pub(super) to: u32,
}

/// Everything that is displayed.
#[derive(Debug, Default, Serialize)]
pub(super) struct Picture {
    #[serde(skip)]
    pub(super) members: Vec<Node>,
    pub(super) nodes: Vec<NodeLoad>,
    pub(super) processes: Vec<Process>,
    pub(super) moves: Vec<Move>,
}

/// What an update needs from the one before.
#[derive(Default)]
pub(super) struct Looker {
    at: Option<Instant>,
    ticks: HashMap<u32, u64>,
    places: HashMap<u32, u32>,
    users: HashMap<u32, String>,
}

impl Looker {
    /// Reads everything again.
    pub(super) fn look(&mut self, socket: &Path) -> Result<Picture, Fail> {
        let loads: LoadsReply = ask::once(socket, "Loads", &json!({}))?;
        let members: NodesReply = ask::once(socket, "Nodes", &json!({}))?;
        let places: PsReply = ask::once(socket, "Ps", &json!({}))?;
        let places: HashMap<u32, u32> = places.processes.iter().map(|p| (p.pid, p.node)).collect();
        let usage: UsageReply = ask::once(socket, "Usage", &json!({}))?;
        let usage: HashMap<u32, Averages> =
            usage.processes.iter().map(|u| (u.pid, u.into())).collect();
        let moves = moves(&self.places, &places);
        self.places.clone_from(&places);
        let own = members
            .nodes
            .iter()
            .find(|n| n.state == "self")
            .map_or(0, |n| n.id);
        let now = Instant::now();
        let span = self.at.map(|at| (now - at).as_secs_f64());
        self.at = Some(now);
        let before = std::mem::take(&mut self.ticks);
        let mut processes = Vec::new();
        for seen in proc::all() {
            let (pid, ticks, mut p) = (seen.pid, seen.ticks, self.process(&seen));
            let home = NodeId::of_pid(pid).map_or(own, |n| n.get().into());
            p.node = places.get(&pid).copied().unwrap_or(home);
            p.usage = usage.get(&pid).copied();
            let used = before.get(&pid).map_or(0, |b| ticks.saturating_sub(*b));
            #[expect(clippy::cast_precision_loss, reason = "ticks of seconds")]
            let used = used as f64;
            p.cpu = span.map_or(0.0, |s| used / TICKS / s * 100.0);
            self.ticks.insert(pid, ticks);
            processes.push(p);
        }
        processes.sort_by(|a, b| b.cpu.total_cmp(&a.cpu).then(a.pid.cmp(&b.pid)));
        Ok(Picture {
            members: members.nodes,
            nodes: loads.nodes,
            processes,
            moves,
        })
    }

    fn process(&mut self, seen: &Seen) -> Process {
        let user = self.users.entry(seen.uid);
        let user = user.or_insert_with(|| crate::names::user_or_number(seen.uid));
        Process {
            pid: seen.pid,
            node: 0,
            user: user.clone(),
            state: seen.state,
            cpu: 0.0,
            usage: None,
            memory_bytes: seen.memory_bytes,
            command: seen.command().replace(char::is_control, ""),
        }
    }
}

/// The processes that are on another node now.
fn moves(before: &HashMap<u32, u32>, now: &HashMap<u32, u32>) -> Vec<Move> {
    let moved = now.iter().filter_map(|(pid, to)| {
        let from = *before.get(pid)?;
        (from != *to).then_some(Move {
            pid: *pid,
            from,
            to: *to,
        })
    });
    let mut moves: Vec<Move> = moved.collect();
    moves.sort_by_key(|m| m.pid);
    moves
}

fn mebibytes(bytes: u64) -> u64 {
    bytes >> 20
}

impl Process {
    /// The columns of its row.
    pub(super) fn cells(&self) -> [String; 8] {
        [
            format!("{:>7}", self.pid),
            format!("{:<3}", format!("n{}", self.node)),
            format!("{:<8.8}", self.user),
            self.state.to_string(),
            format!("{:>5.1}", self.cpu),
            self.usage
                .map_or_else(String::new, |u| format!("{:>5.1}", u.waited)),
            format!("{:>5}M", mebibytes(self.memory_bytes)),
            self.command.clone(),
        ]
    }
}

impl Picture {
    /// One line for each node.
    pub(super) fn lines(&self) -> Vec<String> {
        let mut lines = vec![
            "NODE      STATE    TASKS/CPUS       WAIT  STALLED% CPU MEM  IO  MEMORY FREE"
                .to_owned(),
        ];
        for member in &self.members {
            let start = format!("{:<9.9} {:<8.8}", member.name, member.state);
            let Some(l) = self.nodes.iter().find(|l| l.node == member.id) else {
                lines.push(format!("{start} (no load report)"));
                continue;
            };
            let percent = |part: f64| format!("{:>3.0}", part * 100.0);
            let old = if l.age_ms > 5000 {
                format!("  {} s ago", l.age_ms / 1000)
            } else {
                String::new()
            };
            lines.push(format!(
                "{start} {:>5.1} /{:>3} {:>7} us           {} {} {}  {} / {} M{old}",
                l.demand,
                l.processors,
                l.wait_us,
                percent(l.processor_stall),
                percent(l.memory_stall),
                percent(l.io_stall),
                mebibytes(l.available_bytes),
                mebibytes(l.memory_bytes),
            ));
        }
        let anomalies = self.nodes.iter().map(|n| (n.node, &n.anomalies));
        lines.extend(
            anomalies.flat_map(|(node, all)| all.iter().map(move |a| format!("n{node}: {a}"))),
        );
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moves_are_seen() {
        let at = |places: &[(u32, u32)]| places.iter().copied().collect();
        let moved = moves(
            &at(&[(1, 1), (2, 1), (3, 1)]),
            &at(&[(1, 2), (2, 1), (4, 2)]),
        );
        assert_eq!(
            moved,
            [Move {
                pid: 1,
                from: 1,
                to: 2
            }]
        );
    }
}
