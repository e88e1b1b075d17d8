// SPDX-License-Identifier: MIT OR Apache-2.0

//! A *watcher* waits for the end of a process that it has not started, as `tail --pid` does. If a reboot ends that process, the
//! watcher takes it for finished, and runs its next step. It is known by the PID in its arguments, or by a pidfd. Blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use super::{first_of, waiters};
use crate::process::proc;
use crate::process::stat::Stat;

/// A smaller number among the arguments may well be a port or a count.
const LEAST_PID: u32 = 1 << 16;

/// A watcher, and what it waits for.
#[derive(Debug)]
pub struct Watcher {
    /// Its process.
    pub pid: u32,
    /// The first process of its job.
    pub first: u32,
    /// The process that it watches.
    pub of: u32,
    /// The index of the job with which that ends.
    pub job: usize,
}

/// The numbers in a command line that may be PIDs. Those that are part of a name or a fraction are not.
fn numbers(line: &str) -> impl Iterator<Item = u32> {
    let words = line.split(|c: char| !c.is_alphanumeric() && !"._-".contains(c));
    let all = words.filter_map(|word| word.strip_prefix("-p").unwrap_or(word).parse().ok());
    all.filter(|pid| *pid >= LEAST_PID)
}

/// The processes that `pid` may be watching.
fn watched_by(pid: u32) -> BTreeSet<u32> {
    // A server such as tmux keeps the arguments of its first window.
    let session = |pid| Stat::of(pid).map(|stat| stat.session);
    let mut sessions = proc::children(pid).into_iter().filter_map(session);
    if sessions.any(|other| Some(other) != session(pid)) {
        return BTreeSet::new();
    }
    let directory = proc::living(pid);
    let of_pidfd = |fd: fs::DirEntry| {
        let link = fs::read_link(fd.path()).ok();
        link.filter(|link| link.as_os_str() == "anon_inode:[pidfd]")?;
        let info = fs::read_to_string(directory.join("fdinfo").join(fd.file_name())).ok()?;
        let number = info.lines().find_map(|line| line.strip_prefix("Pid:"))?;
        number.trim().parse().ok()
    };
    let open = fs::read_dir(directory.join("fd")).into_iter().flatten();
    let line = proc::command_line(pid).unwrap_or_default();
    let line = String::from_utf8_lossy(&line);
    numbers(&line)
        .chain(open.flatten().filter_map(of_pidfd))
        .collect()
}

/// The watchers of these jobs in the programs with these `roots`, and those of the watchers in turn. Each job is named by a process and
/// the first one of its job.
pub fn find(jobs: &[(u32, u32)], roots: &[u32]) -> Vec<Watcher> {
    if jobs.is_empty() {
        return Vec::new();
    }
    let members = |(pid, first): (u32, u32), job: usize| {
        let all = [proc::family(first), waiters(pid, first).0].concat();
        all.into_iter().map(move |member| (member, job))
    };
    let numbered = jobs.iter().zip(0..);
    let mut doomed = BTreeMap::from_iter(numbered.flat_map(|(one, job)| members(*one, job)));
    let started = |pid| Stat::of(pid).map(|stat| stat.started_ns());
    let mut all = Vec::new();
    for &root in roots {
        all.extend(
            proc::family(root)
                .into_iter()
                .map(|pid| (started(pid), pid, root)),
        );
    }
    // A watcher is younger than what it watches. An older process that has a pidfd is a parent, or serves many.
    all.sort_unstable();
    let mut found = Vec::new();
    for (began, pid, root) in all {
        let is_older = |of: &u32| started(*of) <= began && !proc::ancestors(*of).contains(&pid);
        let watched = (!doomed.contains_key(&pid)).then(|| watched_by(pid));
        let mut watched = watched.into_iter().flatten();
        if let Some(of) = watched.find(|of| doomed.contains_key(of) && is_older(of)) {
            let (first, job) = (first_of(pid, root), doomed[&of]);
            doomed.extend(members((pid, first), job));
            found.push(Watcher {
                pid,
                first,
                of,
                job,
            });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_large_number_is_taken_for_a_pid() {
        let line = "tail\0--pid=100001\0-p100002\0while [ -e /proc/100003 ] && kill -0 100004; do\0\
            serve 8080 run-100005 100006.log x100007 0.100008";
        assert!(numbers(line).eq(100_001..=100_004));
    }
}
