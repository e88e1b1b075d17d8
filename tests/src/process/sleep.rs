// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs move while they sleep in a system call.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::place::Doing;
use crate::harness::proc::{End, PASSED, Proc, Start};
use crate::harness::suite::Test;
use crate::moves::travel;

/// The tests.
pub fn tests() -> Vec<Test> {
    let mut tests = Vec::new();
    for kind in [
        "nanosleep",
        "poll",
        "futex",
        "sigtimedwait",
        "semtimedop",
        "epoll",
    ] {
        tests.push(Test::new(format!("sleep-{kind}"), move |cluster| {
            let line = format!("sleepers {kind}");
            while_they_wait(cluster, &[&line], 15, &[N2, N3, N1])
        }));
    }
    tests.push(Test::new("sleep-others", sleep_others));
    for kind in ["pause", "sigsuspend", "futex-forever", "poll-forever"] {
        tests.push(Test::new(format!("sleep-{kind}"), move |cluster| {
            sleep_forever(cluster, kind)
        }));
    }
    tests.into_iter().map(Test::calm).collect()
}

/// Starts programs that wait for a time, moves them meanwhile, and lets them end. They move when a large part of the
/// time is over, because one that began to wait anew would then be much too late. On a busy machine the moves may take
/// longer than the programs wait, so that nothing is known. Then this is repeated with three times the time.
pub(crate) fn while_they_wait(
    cluster: &Cluster,
    lines: &[&str],
    seconds: u64,
    route: &[Node],
) -> Result<()> {
    let seconds = if cluster.has_ssi() {
        seconds
    } else {
        seconds / 3
    };
    for seconds in [seconds, 3 * seconds] {
        let lines: Vec<String> = lines.iter().map(|l| format!("{l} {seconds}000")).collect();
        let began = Instant::now();
        let mut procs = Vec::new();
        for line in &lines {
            let proc = Proc::start(cluster, &Start::guest(line))?;
            proc.ready()?;
            procs.push(proc);
        }
        let until = began + Duration::from_secs(seconds) * 2 / 5;
        std::thread::sleep(until.saturating_duration_since(Instant::now()));
        let moved = procs.iter().zip(&lines).try_for_each(|(proc, line)| {
            let (comm, doing) = match line.starts_with("sleepers") {
                true => ("sleepers", Doing::Sleeping),
                false => ("timer", Doing::Computing),
            };
            travel(proc, comm, doing, route).with_context(|| line.clone())?;
            let early = proc.output();
            ensure!(early.trim() == "READY", "{line} woke early: {early}");
            Ok(())
        });
        if began.elapsed() >= Duration::from_secs(seconds) {
            continue;
        }
        moved?;
        for (mut proc, line) in procs.into_iter().zip(lines) {
            let limit = Duration::from_secs(seconds + 60);
            let end = proc.wait_end(limit).with_context(|| line.clone())?;
            ensure!(
                end == End::Exit(PASSED),
                "{line}: {end:?}\n{}",
                proc.evidence()
            );
        }
        return Ok(());
    }
    bail!("the moves take longer than {} s", 3 * seconds)
}

/// The other kinds of sleep, all at the same time.
fn sleep_others(cluster: &Cluster) -> Result<()> {
    let kinds = [
        "clock",
        "absolute",
        "ppoll",
        "select",
        "pselect",
        "futex-bitset",
        "futex-realtime",
    ];
    let lines = kinds.map(|kind| format!("sleepers {kind}"));
    while_they_wait(cluster, &lines.each_ref().map(String::as_str), 25, &[N2])
}

/// A program sleeps without a time limit until a signal from its home node wakes it.
fn sleep_forever(cluster: &Cluster, kind: &str) -> Result<()> {
    let line = format!("sleepers {kind}");
    let mut proc = Proc::start(cluster, &Start::guest(&line))?;
    proc.ready()?;
    travel(&proc, "sleepers", Doing::Sleeping, &[N2, N3])?;
    let early = proc.output();
    ensure!(
        !early.contains("SLEPT"),
        "it woke although nobody woke it: {early}"
    );
    cluster.sh(N1, &format!("kill -USR1 {}", proc.pid()))?;
    proc.must_end(End::Exit(PASSED))
}
