// SPDX-License-Identifier: MIT OR Apache-2.0

//! The job to which a process belongs: the scripts that wait for it, and would go on with their next steps if it were ended.

pub mod watchers;

use std::collections::BTreeSet;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::time::{Instant, sleep};

use super::idle_login::SHELLS;
use super::proc;
use super::stat::Stat;

/// Programs that start their command in a session of its own, and wait for it.
pub const LAUNCHERS: [&str; 5] = ["sudo", "su", "runuser", "script", "setsid"];
/// How many generations a job may have.
const MAX_DEPTH: usize = 256;
/// Longest wait after each of SIGTERM and SIGKILL.
const ENDED_IN: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(100);

/// Whether `parent` is a shell with job control, and has started `child` as a job. Unlike a script, it ignores Ctrl-Z.
fn controls(parent: &Stat, child: &Stat) -> bool {
    SHELLS.contains(&parent.comm.as_str())
        && parent.terminal != 0
        && parent.group != child.group
        && parent.ignores_suspend
}

/// The first process of the job of `pid`, or `root` at the most. Its parent is an interactive shell, or a server such as tmux.
pub fn first_of(mut pid: u32, root: u32) -> u32 {
    for _ in 0..MAX_DEPTH {
        let child = Stat::of(pid).filter(|_| pid != root);
        let Some((parent, child)) = child.and_then(|one| Some((Stat::of(one.parent)?, one))) else {
            break;
        };
        let is_server =
            parent.session != child.session && !LAUNCHERS.contains(&parent.comm.as_str());
        if is_server || controls(&parent, &child) {
            break;
        }
        pid = child.parent;
    }
    pid
}

/// All that waits for `pid`, whose job begins with `first`: the scripts above it and the other commands of the job's pipeline. Also the
/// shell, if it would go on with its command line.
fn waiters(pid: u32, first: u32) -> (Vec<u32>, Option<u32>) {
    let Some(job) = Stat::of(first) else {
        return (Vec::new(), None);
    };
    let (above, own) = (proc::ancestors(pid), proc::family(pid));
    // Parents come before their children.
    let mut waiters = proc::family(first);
    waiters.retain(|one| *one != pid && above.contains(one));
    let Some(shell) = Stat::of(job.parent).filter(|shell| controls(shell, &job)) else {
        return (waiters, None);
    };
    let is_of_job = |one: &u32| Stat::of(*one).is_some_and(|one| one.group == job.group);
    let others = proc::family(job.parent).into_iter().filter(is_of_job);
    waiters.extend(others.filter(|one| !own.contains(one)));
    // Otherwise the command line is that of another job.
    let waits = [job.group, shell.group].contains(&shell.foreground);
    (waiters, waits.then_some(job.parent))
}

/// Has the shell of such a job drop the rest of its command line, as after Ctrl-C. Returns the other [`waiters`].
fn interrupt(pid: u32, first: u32) -> Vec<u32> {
    let (waiters, shell) = waiters(pid, first);
    if let Some(shell) = shell {
        signal(shell, Signal::SIGINT);
    }
    waiters
}

/// Keeps all that waits for `pid` from going on, before that is ended. `first` is the first process of its job.
pub fn end_waiters(pid: u32, first: u32) {
    kill_together(&interrupt(pid, first));
}

/// Ends jobs so that none of them sees the end of another: all stand still before the first one ends. Each is named by a process and
/// the first one of its job. The `watchers` have nothing to save, and are killed.
pub async fn end_together(jobs: &[(u32, u32)], watchers: &[(u32, u32)]) {
    let members =
        |all: &[(u32, u32)]| Vec::from_iter(all.iter().flat_map(|one| proc::family(one.1)));
    let (ending, mut killed) = (members(jobs), members(watchers));
    for (pid, first) in jobs.iter().chain(watchers) {
        killed.extend(interrupt(*pid, *first));
    }
    for pid in ending.iter().chain(&killed) {
        signal(*pid, Signal::SIGSTOP);
    }
    kill_together(&killed);
    end(&[ending, killed].concat()).await;
}

fn signal(pid: u32, signal: Signal) {
    let _ = kill(Pid::from_raw(pid.cast_signed()), signal);
}

/// Kills processes so that none of them sees the end of another.
pub fn kill_together(pids: &[u32]) {
    for how in [Signal::SIGSTOP, Signal::SIGKILL] {
        pids.iter().for_each(|one| signal(*one, how));
    }
}

/// Ends processes and their descendants. Returns whether they are gone.
pub async fn end(pids: &[u32]) -> bool {
    let mut left = Vec::from_iter(pids.iter().map(|pid| (*pid, proc::started(*pid))));
    for signals in [&[Signal::SIGTERM, Signal::SIGCONT][..], &[Signal::SIGKILL]] {
        let all = BTreeSet::from_iter(left.iter().flat_map(|one| proc::family(one.0)));
        left = all
            .into_iter()
            .map(|pid| (pid, proc::started(pid)))
            .collect();
        for how in signals {
            left.iter().for_each(|one| signal(one.0, *how));
        }
        let until = Instant::now() + ENDED_IN;
        while !left.is_empty() && Instant::now() < until {
            sleep(PAUSE).await;
            left.retain(|(pid, started)| proc::is_alive(*pid) && proc::started(*pid) == *started);
        }
    }
    left.is_empty()
}
