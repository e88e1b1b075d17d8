// SPDX-License-Identifier: MIT OR Apache-2.0

//! Merges the processes that each node reports into one list of the cluster, with one row for each process.

use std::collections::{BTreeMap, HashSet};

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{HOME_DEPUTIES, ProcRecord, STATE_AWAY, STATE_GUEST};

use crate::process::proc::Local;
use crate::transport::messages::{Answer, Place, Process, Processes};
use crate::transport::scatter_gather::Asked;

/// Process numbers are smaller than this. It is `PID_MAX_LIMIT` of the kernel.
const MAX_PIDS: u32 = 1 << 22;

/// The processes of the cluster.
#[derive(Debug, Default)]
pub struct Listed {
    /// One row for each process.
    pub processes: Vec<Process>,
    /// The nodes that did not answer.
    pub missing: Vec<NodeId>,
    /// The nodes that have more processes than they reported.
    pub incomplete: Vec<NodeId>,
}

impl Listed {
    /// The nodes that may have guests which are not listed. A node reports its guests first, so if one of the processes that are at
    /// home there is listed, no guest was left out.
    pub fn with_unlisted_guests(&self) -> impl Iterator<Item = NodeId> {
        let lacks_guests = |node: &&NodeId| {
            let is_at_home =
                |p: &Process| p.place() == Place::Home && p.node == u32::from(node.get());
            !self.processes.iter().any(is_at_home)
        };
        let cut = self.incomplete.iter().filter(lacks_guests);
        self.missing.iter().chain(cut).copied()
    }
}

/// Merges the processes of the node `own` with the answers of the other nodes.
pub fn processes(own: (NodeId, Processes), others: BTreeMap<NodeId, Option<Asked>>) -> Listed {
    let (mut all, mut rows) = (Listed::default(), Vec::new());
    let others = others.into_iter().map(|(node, asked)| {
        let told = match asked.map(|a| a.answer) {
            Some(Answer::Processes(told)) => Some(told),
            _ => None,
        };
        (node, told)
    });
    for (node, told) in others.chain([(own.0, Some(own.1))]) {
        let Some(told) = told else {
            all.missing.push(node);
            continue;
        };
        rows.extend(told.processes);
        if told.left_out > 0 {
            all.incomplete.push(node);
        }
    }
    all.processes = merge(rows);
    all
}

/// The processes that the node `own` reports: those in the records of its module, and after them its other `local` ones.
pub fn of_this_node(own: NodeId, records: &[ProcRecord], local: Vec<Local>) -> Processes {
    let known: HashSet<u32> = records.iter().map(|r| r.pid.get()).collect();
    let mut all: Vec<Process> = records.iter().map(from_record).collect();
    for p in local {
        if !known.contains(&p.pid) {
            let mut row = Process {
                pid: p.pid,
                node: own.get().into(),
                home: own.get().into(),
                threads: p.threads,
                comm: p.comm,
                ..Process::default()
            };
            row.set_place(Place::Home);
            all.push(row);
        }
    }
    told(all)
}

/// Limits a node's list to the number of processes that a node may report.
fn told(mut processes: Vec<Process>) -> Processes {
    let left_out = processes.len().saturating_sub(crate::module::MAX_PROCESSES);
    processes.truncate(crate::module::MAX_PROCESSES);
    Processes {
        processes,
        left_out: u32::try_from(left_out).unwrap_or(u32::MAX),
    }
}

/// Whether no correct node can give this answer, because it reports too many processes or a number that no process can
/// have.
pub fn is_impossible(answer: &Answer) -> bool {
    let Answer::Processes(Processes { processes, .. }) = answer else {
        return false;
    };
    let is_pid = |pid: u32| (1..MAX_PIDS).contains(&pid);
    processes.len() > crate::module::MAX_PROCESSES || processes.iter().any(|p| !is_pid(p.pid))
}

/// Converts a record of the module into the form in which nodes report processes.
fn from_record(r: &ProcRecord) -> Process {
    let comm = r.comm.split(|b| *b == 0).next().unwrap_or_default();
    let mut row = Process {
        pid: r.pid.get(),
        node: r.node.get().into(),
        home: r.home.get().into(),
        forwarded: r.forwarded.get(),
        threads: r.threads.get().into(),
        missing_pages: r.missing_pages.get(),
        comm: String::from_utf8_lossy(comm).into_owned(),
        lives_without_home: r.at_home.get() != HOME_DEPUTIES,
        memory_at: r.memory_at.get(),
        ..Process::default()
    };
    row.set_place(match r.state.get() {
        STATE_AWAY => Place::Away,
        STATE_GUEST => Place::Guest,
        _ => Place::Moving,
    });
    row
}

/// Merges rows into one for each process. The node that runs the process is the most reliable source; the other rows
/// only add to its row.
fn merge(rows: Vec<Process>) -> Vec<Process> {
    let weight = |p: &Process| match p.place() {
        Place::Guest => 4,
        Place::Home => 3,
        Place::Moving => 2,
        Place::Away => 1,
        Place::Unknown => 0,
    };
    let mut all: BTreeMap<u32, Process> = BTreeMap::new();
    for row in rows {
        let other = match all.remove(&row.pid) {
            None => {
                all.insert(row.pid, row);
                continue;
            }
            Some(other) => other,
        };
        let (mut best, rest) = if weight(&row) > weight(&other) {
            (row, other)
        } else {
            (other, row)
        };
        best.forwarded = best.forwarded.max(rest.forwarded);
        best.missing_pages = best.missing_pages.max(rest.missing_pages);
        best.threads = best.threads.max(rest.threads);
        if best.comm.is_empty() {
            best.comm = rest.comm;
        }
        all.insert(best.pid, best);
    }
    all.into_values().collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn row(pid: u32, node: u32, place: Place, forwarded: u64) -> Process {
        let mut p = Process {
            pid,
            node,
            home: 1,
            forwarded,
            ..Process::default()
        };
        p.set_place(place);
        p
    }

    #[test]
    fn impossible_pids_and_process_counts_are_detected() {
        let of = |pids: &[u32]| {
            let rows = pids.iter().map(|pid| row(*pid, 2, Place::Home, 0));
            let processes = rows.collect();
            is_impossible(&Answer::Processes(Processes {
                processes,
                left_out: 0,
            }))
        };
        assert!(!of(&[]) && !of(&[1, MAX_PIDS - 1]));
        assert!(of(&[0]) && of(&[MAX_PIDS]));
        assert!(
            !of(&[7; crate::module::MAX_PROCESSES]) && of(&[7; crate::module::MAX_PROCESSES + 1])
        );
    }

    #[test]
    fn a_list_that_is_cut_after_its_guests_has_them_all() {
        let n = |n| NodeId::new(n).unwrap();
        let all = Listed {
            processes: vec![row(1, 2, Place::Home, 0), row(2, 3, Place::Guest, 0)],
            missing: vec![n(4)],
            incomplete: vec![n(2), n(3)],
        };
        assert_eq!(Vec::from_iter(all.with_unlisted_guests()), [n(4), n(3)]);
    }

    #[test]
    fn truncated_process_lists_are_marked_incomplete() {
        let rows = |count: usize| (1..).take(count).map(|pid| row(pid, 2, Place::Home, 0));
        let most = crate::module::MAX_PROCESSES;
        assert_eq!(told(rows(most).collect()).left_out, 0);
        let cut = told(rows(most + 3).collect());
        assert_eq!((cut.processes.len(), cut.left_out), (most, 3));
        let n = |n| NodeId::new(n).unwrap();
        let answer = Asked {
            answer: Answer::Processes(cut),
            at_ns: 0,
            round_trip: Duration::ZERO,
        };
        let others = BTreeMap::from([(n(2), Some(answer)), (n(3), None)]);
        let all = processes((n(1), Processes::default()), others);
        assert_eq!((all.processes.len(), &all.missing[..]), (most, &[n(3)][..]));
        assert_eq!(all.incomplete, [n(2)]);
    }

    #[test]
    fn a_process_known_to_two_nodes_is_listed_once() {
        let rows = merge(vec![
            row(9, 2, Place::Away, 7),
            row(5, 1, Place::Home, 0),
            row(9, 2, Place::Guest, 3),
            row(7, 3, Place::Away, 1),
        ]);
        assert_eq!(rows.iter().map(|r| r.pid).collect::<Vec<_>>(), [5, 7, 9]);
        assert_eq!((rows[2].place(), rows[2].forwarded), (Place::Guest, 7));
        assert_eq!(rows[1].place(), Place::Away);
    }
}
