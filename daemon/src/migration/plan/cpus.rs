// SPDX-License-Identifier: MIT OR Apache-2.0

//! The CPUs to which threads are bound, and whether a target has them. Everything here blocks.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;
use ssi::proto::id::NodeId;

use super::counters::read;
use super::memory::CGROUPS;
use crate::process::proc;

type Cpus = BTreeSet<usize>;

/// Reads a list like `0-3,8`, as far as a [`CpuSet`] goes.
pub(crate) fn parse(list: &str) -> Cpus {
    let range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        Some(first.parse().ok()?..=last.parse::<usize>().ok()?.min(CpuSet::count() - 1))
    };
    let parts = list.trim().split(',').take(CpuSet::count());
    parts.filter_map(range).flatten().collect()
}

/// The list of the CPUs that the processes of a cgroup may use.
pub(super) fn of_cgroup(directory: &Path) -> String {
    allowed(
        directory,
        "cpuset.cpus.effective",
        "/sys/devices/system/cpu/online",
    )
}

/// The file with the list of the NUMA nodes that have memory.
pub(in crate::migration) const NUMA_NODES: &str = "/sys/devices/system/node/has_memory";

/// The list of the NUMA nodes that the processes of a cgroup may use.
pub(super) fn numa_nodes(directory: &Path) -> String {
    allowed(directory, "cpuset.mems.effective", NUMA_NODES)
}

/// The list in this `file` of a cgroup or the nearest one above it, or else that of the machine.
fn allowed(directory: &Path, file: &str, of_machine: &str) -> String {
    let files = directory.ancestors().map(|c| c.join(file));
    let mut lists = files.chain([of_machine.into()]).map(read);
    lists
        .find(|list| !list.trim().is_empty())
        .unwrap_or_default()
}

/// The CPUs of each thread that has fewer than its cgroup.
#[derive(Debug, Default)]
pub struct Bindings(pub(in crate::migration) BTreeSet<Cpus>);

impl Bindings {
    /// Those of these processes.
    pub fn of(pids: &[u32]) -> Self {
        let mut bindings = BTreeSet::new();
        // A thread gets these only by asking for them.
        let isolated = parse(&read("/sys/devices/system/cpu/isolated"));
        for &pid in pids {
            let all = parse(&of_cgroup(
                format!("{CGROUPS}{}", proc::cgroup(pid)).as_ref(),
            ));
            let threads = fs::read_dir(proc::directory(pid).join("task"));
            bindings.extend(
                threads
                    .into_iter()
                    .flatten()
                    .flatten()
                    .filter_map(|thread| {
                        let tid = thread.file_name().to_str()?.parse().ok()?;
                        let set = sched_getaffinity(Pid::from_raw(tid)).ok()?;
                        let own: Cpus = all
                            .iter()
                            .copied()
                            .filter(|cpu| set.is_set(*cpu) == Ok(true))
                            .collect();
                        (own != all && own != &all - &isolated && !own.is_empty()).then_some(own)
                    }),
            );
        }
        Self(bindings)
    }

    /// Whether no thread is bound.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Compares them with the `list` of the CPUs on `to`, which is empty if that node does not tell. Returns a note if a thread
    /// loses some of its CPUs.
    pub fn note(&self, to: NodeId, list: &str) -> Option<String> {
        let there = Some(parse(list)).filter(|cpus| !cpus.is_empty())?;
        let losses = self
            .0
            .iter()
            .filter_map(|own| Some((own.is_disjoint(&there), own.difference(&there).next()?)));
        let (loses_all, cpu) = losses.max()?;
        let then = if loses_all {
            "loses that binding"
        } else {
            "keeps its other CPUs"
        };
        Some(format!(
            "it is bound to CPU {cpu}, which it cannot use on {to}, and {then}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_loss_is_named() {
        let bindings = Bindings([parse("0"), parse("2-3")].into());
        let notes = |list| Some(bindings.note(NodeId::new(2)?, list)?.contains("loses"));
        assert_eq!(
            ["0-3\n", "", "0,3", "0-1", "1-9999999999"].map(notes),
            [None, None, Some(false), Some(true), Some(true)]
        );
    }

    proptest::proptest! {
        #[test]
        fn garbage_never_panics(text in "([0-9]{0,21}[-, x]){0,6}") {
            assert!(parse(&text).len() <= CpuSet::count());
        }
    }
}
