// SPDX-License-Identifier: MIT OR Apache-2.0

//! What programs learn about a process that another node runs.

use anyhow::{Result, ensure};

use crate::cluster::tool::spin_at;
use crate::harness::cluster::{AS_USER, Cluster, Kind, N1, N2, N3};
use crate::harness::place::Doing;
use crate::harness::suite::Test;
use crate::moves::hop;
use crate::view::{look, wait_seen};

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("view-calls", calls).calm(),
        Test::new("view-changes", changes).calm(),
        Test::new("view-direct", direct),
    ]
}

/// No system call and no file of `/proc` says that a process does not exist which a session lists. Its limits and its
/// scheduling are the same everywhere, also when the process is away from home.
fn calls(cluster: &Cluster) -> Result<()> {
    let script = cluster.program(Kind::Script, "others.py", &[N1])?;
    let mut proc = spin_at(cluster, N2)?;
    let pid = proc.pid();
    cluster.sh(
        N2,
        &format!("prlimit --nofile=123:456 --pid {pid} && chrt -b -p 0 {pid}"),
    )?;
    let state = format!("cat /proc/{pid}/limits && prlimit -p {pid} && chrt -p {pid}");
    let real = look(cluster, N2, &state)?;
    ensure!(
        real.contains("456") && real.contains("SCHED_BATCH"),
        "{real}"
    );
    wait_seen(cluster, N1, &[(pid, "spin")])?;
    let seen = look(cluster, N1, &state)?;
    ensure!(seen == real, "on its node:\n{real}\nfrom n1:\n{seen}");

    look(cluster, N1, &format!("python3 {script} {pid}"))?;
    // That has also changed it.
    let real = look(cluster, N2, &state)?;
    let all = format!("import psutil; print(psutil.Process({pid}).as_dict()['name'])");
    let said = look(
        cluster,
        N1,
        // The last process is the first one of n2, and belongs to root.
        &format!(
            "strace -p {pid} 2>&1 | head -n 1; python3 -c \"{all}\"; prlimit -p 262145 2>&1; true"
        ),
    )?;
    let lines: Vec<&str> = said.lines().collect();
    ensure!(
        lines.len() == 3
            && lines[0].contains("Operation not permitted")
            && lines[1] == "spin"
            && lines[2].contains("Operation not permitted"),
        "{said}"
    );

    hop(&proc, "spin", Doing::Computing, N3)?;
    for on in [N1, N2] {
        let seen = look(cluster, on, &format!("prlimit -p {pid}"))?;
        ensure!(real.contains(&seen), "away, seen from {on}: {seen}");
    }
    proc.must_pass()
}

/// Calls that change how a process runs reach it from every node, with the rights of the caller. Its deputy does not
/// change, and the process brings the new values home.
fn changes(cluster: &Cluster) -> Result<()> {
    let mut proc = spin_at(cluster, N1)?;
    let pid = proc.pid();
    hop(&proc, "spin", Doing::Computing, N2)?;
    let policy = "os.SCHED_BATCH | os.SCHED_RESET_ON_FORK, os.sched_param(0)";
    let ask = format!("import os; print(os.sched_getscheduler({pid}))");
    for (on, change) in [
        (N3, format!("prlimit --nofile=100:200 --pid {pid}")),
        (N1, format!("prlimit --core=7:8 --pid {pid}")),
        (N3, format!("taskset -p 1 {pid}")),
        (N3, format!("ionice -c 2 -n 6 -p {pid}")),
        (N1, format!("ionice -c 2 -n 5 -p {pid}")),
        (N3, format!("chrt -i -p 0 {pid}")),
    ] {
        look(cluster, on, &change)?;
    }
    let idle = cluster.sh(N2, &format!("chrt -p {pid}; taskset -p {pid}"))?;
    ensure!(
        idle.contains("SCHED_IDLE") && idle.trim_end().ends_with("mask: 1"),
        "{idle}"
    );

    // What its user may not do, at home and from a third node.
    for on in [N1, N3] {
        for (what, by) in [
            ("prlimit --nofile=100:201 --pid", ""),
            ("prlimit --cpu=1000 --pid", ""),
            ("chrt -f -p 1", ""),
            ("chrt -o -p 0", ""),
            ("prlimit --nofile=10:10 --pid", AS_USER),
            ("taskset -p 2", AS_USER),
            ("ionice -c 3 -p", AS_USER),
            ("chrt -b -p 0", AS_USER),
        ] {
            let command = format!("{by} {what} {pid} 2>&1; true");
            let said = if by.is_empty() {
                look(cluster, on, &command)?
            } else {
                cluster.sh(on, &command)?
            };
            let is_refused = said.contains("not permitted");
            ensure!(is_refused, "`{by} {what}` on {on}: {said}");
        }
    }
    let unlimited = format!("prlimit --nofile=unlimited --pid {pid} 2>&1; true");
    let said = cluster.sh(N3, &unlimited)?;
    ensure!(said.contains("not permitted"), "above fs.nr_open: {said}");

    // What root may do.
    cluster.sh(
        N3,
        &format!("python3 -c 'import os; os.sched_setscheduler({pid}, {policy})'"),
    )?;
    cluster.sh(N1, &format!("renice -n -3 {pid}"))?;
    cluster.sh(N1, &format!("prlimit --nofile=100:300 --pid {pid}"))?;
    let limits = format!("grep -E 'core|open files' /proc/{pid}/limits");
    let deputy = cluster.sh(N1, &limits)?;
    ensure!(
        !deputy.contains(" 100 "),
        "its deputy has changed:\n{deputy}"
    );

    let state = format!("{limits}; ionice -p {pid}; ps -o ni= -p {pid}; python3 -c '{ask}'");
    let away = cluster.sh(N2, &state)?;
    let words: Vec<&str> = away.split_whitespace().collect();
    let has = |some: &[&str]| words.windows(some.len()).any(|w| w == some);
    ensure!(
        has(&["7", "8", "bytes"])
            && has(&["100", "300", "files"])
            && has(&["prio", "5", "-3", "1073741827"]),
        "{away}"
    );
    hop(&proc, "spin", Doing::Computing, N1)?;
    let home = cluster.sh(N1, &state)?;
    ensure!(home == away, "away:\n{away}\nat home:\n{home}");
    proc.must_pass()
}

/// A reader at home that lists no processes sees the one that has just left, and not its deputy, which sleeps.
fn direct(cluster: &Cluster) -> Result<()> {
    let script = "yes >/dev/null & trap 'kill $!' EXIT
        sleep 1; read -r _ </proc/$!/stat
        ssictl migrate $! --to n2 --wait >/dev/null || exit
        for _ in $(seq 20); do read -r _ _ state _ </proc/$!/stat; [ $state = R ] && break; sleep 0.5; done; echo $state";
    let state = look(cluster, N1, script)?;
    ensure!(state == "R", "its state is {state}");
    Ok(())
}
