// SPDX-License-Identifier: MIT OR Apache-2.0

//! Divides the processes of this node into jobs, and measures them.
//!
//! A job is a child of a shell, or a process that has executed a program, with its descendants. A guest is one job with all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::iter::successors;
use std::os::unix::fs::MetadataExt;
use std::time::Instant;

use ssi::proto::id::NodeId;

use super::float;
use crate::placement::rule::Job;
use crate::process::programs::is_person;
use crate::process::stat::{Stat, TICKS_PER_S};
use crate::process::{proc, ties};
use crate::this_node::processes::Roles;

/// Programs that stay while their children move.
const STARTERS: [&str; 13] = [
    "sh", "bash", "dash", "zsh", "ksh", "tcsh", "fish", "busybox", "make", "ninja", "xargs",
    "tmux", "screen",
];
/// Further ancestors and processes are not looked at.
const MAX_DEPTH: usize = 64;
const MAX_PROCESSES: usize = 32_768;

#[derive(Clone, Debug, Default)]
struct Process {
    stat: Stat,
    uid: u32,
    /// The name of its file. A script has that of its interpreter.
    program: String,
    bytes: f64,
    /// Its calls that read or write.
    calls: f64,
    is_guest: bool,
}

/// The processes of people at one moment.
#[derive(Debug)]
pub(super) struct Sample {
    pub(super) at: Instant,
    all: BTreeMap<u32, Process>,
}

/// A job between two samples.
#[derive(Clone, Copy, Debug)]
pub(super) struct Measured {
    pub(super) job: Job,
    pub(super) uid: u32,
    /// Its calls a second that read or write.
    pub(super) calls: f64,
}

#[derive(Debug, Default)]
pub(super) struct Survey {
    /// By the PIDs of their first processes.
    pub(super) jobs: BTreeMap<u32, Measured>,
    /// That PID for each process.
    pub(super) roots: BTreeMap<u32, u32>,
}

fn look_at(pid: u32, is_guest: bool) -> Option<Process> {
    let directory = proc::directory(pid);
    let uid = Some(directory.metadata().ok()?.uid()).filter(|uid| is_person(*uid))?;
    let numbers = |name| {
        let text = fs::read_to_string(directory.join(name)).unwrap_or_default();
        Vec::from_iter(
            text.split_whitespace()
                .filter_map(|word| word.parse::<f64>().ok()),
        )
    };
    let (pages, io) = (numbers("statm"), numbers("io"));
    let program = fs::read_link(directory.join("exe")).ok()?;
    let program = program.file_name()?.to_string_lossy();
    Some(Process {
        stat: Stat::of(pid)?,
        uid,
        program: program.trim_end_matches(" (deleted)").to_owned(),
        bytes: (pages.get(1)? - pages.get(2)?) * 4096.0,
        calls: io.iter().skip(2).take(2).sum(),
        is_guest,
    })
}

/// Whether all that a process reads and writes goes through pipes and terminals. Blocks.
pub(super) fn has_only_peers(pid: u32) -> bool {
    let all = ties::open_here(pid);
    let is_peer = |name: &[u8]| {
        ["pipe:", "socket:", "/dev/pts/"]
            .iter()
            .any(|kind| name.starts_with(kind.as_bytes()))
    };
    all.iter()
        .all(|open| is_peer(&open.name) || open.name == b"/dev/null")
        && all.iter().any(|open| open.fd < 2 && is_peer(&open.name))
        && proc::family(pid).len() == 1
}

impl Sample {
    /// Blocks.
    pub(super) fn take(roles: &Roles) -> Self {
        let here = proc::all()
            .filter(|pid| !roles.away.contains(pid))
            .take(MAX_PROCESSES);
        Self {
            at: Instant::now(),
            all: here
                .filter_map(|pid| Some((pid, look_at(pid, roles.guests.contains(&pid))?)))
                .collect(),
        }
    }

    /// The process and its ancestors, as long as they have the same user.
    fn lineage(&self, pid: u32) -> impl Iterator<Item = (&u32, &Process)> {
        let parent = |(_, one): &(&u32, &Process)| {
            self.all
                .get_key_value(&one.stat.parent)
                .filter(|above| above.1.uid == one.uid)
        };
        successors(self.all.get_key_value(&pid), parent).take(MAX_DEPTH)
    }

    /// The shells and their like that have children.
    fn starters(&self) -> BTreeSet<u32> {
        let is_starter = |pid: &u32| {
            self.all
                .get(pid)
                .is_some_and(|one| STARTERS.contains(&&*one.program))
        };
        self.all
            .values()
            .map(|one| one.stat.parent)
            .filter(is_starter)
            .collect()
    }

    /// The jobs since an earlier sample, in which each task has got this part of a CPU.
    pub(super) fn since(&self, before: &Self, own: NodeId, share: f64) -> Survey {
        let (seconds, starters) = (
            (self.at - before.at).as_secs_f64().max(0.1),
            self.starters(),
        );
        let mut survey = Survey::default();
        for (&pid, now) in &self.all {
            let guest = self.lineage(pid).filter(|one| one.1.is_guest).last();
            let below = || {
                self.lineage(pid)
                    .take_while(|one| !starters.contains(one.0))
            };
            let top = guest
                .or_else(|| below().find(|one| !one.1.stat.is_copy))
                .or_else(|| below().last());
            // The shell of a login is no job, even while it has no children.
            let is_login = |(pid, one): &(&u32, &Process)| {
                one.stat.session == **pid
                    && one.stat.terminal != 0
                    && STARTERS.contains(&&*one.program)
            };
            let Some((&root, _)) =
                top.filter(|top| !is_login(top) && before.all.contains_key(top.0))
            else {
                continue;
            };
            survey.roots.insert(pid, root);
            let home = NodeId::of_pid(root).unwrap_or(own);
            let job = Job {
                pid: root,
                home,
                demand: 0.0,
                cpu_s: 0.0,
                bytes: 0.0,
                growth: 0.0,
                is_resting: false,
            };
            let sum = survey.jobs.entry(root).or_insert(Measured {
                job,
                uid: now.uid,
                calls: 0.0,
            });
            let then = before.all.get(&pid);
            let ran = float(
                now.stat
                    .ticks
                    .saturating_sub(then.map_or(0, |then| then.stat.ticks)),
            );
            let (wanted, threads) = (
                ran / TICKS_PER_S / seconds / share,
                f64::from(now.stat.threads),
            );
            // One that is ready to run wants a CPU, however little it gets.
            let least = if now.stat.is_running && then.is_some_and(|then| then.stat.is_running) {
                1.0
            } else {
                0.0
            };
            sum.job.demand += wanted.min(threads).max(least);
            sum.job.cpu_s += float(now.stat.ticks + now.stat.children_ticks) / TICKS_PER_S;
            sum.job.bytes += now.bytes;
            sum.job.growth += (now.bytes - then.unwrap_or(now).bytes).max(0.0) / seconds;
            sum.calls += (now.calls - then.unwrap_or(now).calls) / seconds;
        }
        survey
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_begins_below_the_program_that_starts_it() {
        let all = [
            (10, 1, "bash"),
            (11, 10, "python3"),
            (12, 11, "python3"),
            (13, 11, "python3"),
            (20, 10, "perl"),
            (21, 20, "sim"),
            (22, 20, "gcc"),
            (23, 22, "cc1"),
            (30, 10, "bash"),
            (40, 1, "bash"),
            (41, 40, "sim"),
        ];
        let all = all.map(|(pid, parent, program)| {
            let stat = Stat {
                parent,
                is_copy: [12, 30].contains(&pid),
                ..Stat::default()
            };
            (
                pid,
                Process {
                    stat,
                    program: program.to_owned(),
                    is_guest: pid == 40,
                    ..Process::default()
                },
            )
        });
        let sample = Sample {
            at: Instant::now(),
            all: all.into(),
        };
        let roots = sample.since(&sample, NodeId::new(1).unwrap(), 1.0).roots;
        let expected = [
            (11, 11),
            (12, 11),
            (13, 13),
            (20, 20),
            (21, 21),
            (22, 22),
            (23, 23),
            (30, 30),
            (40, 40),
            (41, 40),
        ];
        assert_eq!(roots, expected.into());
    }
}
