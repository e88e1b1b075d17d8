// SPDX-License-Identifier: MIT OR Apache-2.0

//! The load of the nodes, and programs that move to the most suitable one.

pub mod ahead;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::tool::get;
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::proc::{End, Io, Proc, Start};
use crate::harness::ssictl::last_json;
use crate::harness::suite::Test;

/// Longest time until every node knows the load of the others, on a busy host.
const KNOWN: Duration = Duration::from_secs(60);
/// Number of programs that keep a processor busy. Each node has two processors.
const BUSY: usize = 7;

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("load-unusual", unusual),
        Test::new("load-ebpf", ebpf),
        Test::new("load-best", best),
        Test::new("load-burst", burst),
        Test::new("load-top", top),
    ]
}

fn busy(cluster: &Cluster, node: Node) -> Result<Vec<Proc<'_>>> {
    let words = ["sh", "-c", "while :; do :; done"];
    let start = Start::system(&words).io(Io::Null).home(node);
    (0..BUSY).map(|_| Proc::start(cluster, &start)).collect()
}

fn end(cluster: &Cluster, node: Node, procs: Vec<Proc<'_>>) -> Result<()> {
    for mut proc in procs {
        cluster.sh(node, &format!("kill {}", proc.pid()))?;
        proc.must_end(End::Signal(15))?;
    }
    Ok(())
}

/// The number of tasks on a node, as `ssictl top` reports it on another one. A daemon that has just started has
/// not told it yet.
fn tasks(cluster: &Cluster, node: u64) -> Result<f64> {
    let mut demand: Option<f64> = None;
    eventually(KNOWN, || {
        let output = cluster.exec_as_user(N3, &["ssictl", "top", "-o", "json"], KNOWN)?;
        ensure!(output.status == 0, "{}", output.evidence());
        let all = last_json(&output)?;
        let nodes = all["nodes"].as_array().context("no nodes")?;
        let found = nodes.iter().find(|n| n["node"] == node);
        demand = found.and_then(|n| n["demand"].as_f64());
        let why = || format!("no load of n{node}: {all}");
        Ok(demand.is_none().then(why))
    })?;
    demand.context("no load")
}

/// The number of these processes on each node.
fn places(cluster: &Cluster, procs: &[Proc<'_>]) -> Result<BTreeMap<u64, usize>> {
    let list = cluster.ssictl_json(N1, &["ps"])?;
    let rows = list.as_array().context("no list")?;
    let mut places = BTreeMap::new();
    for proc in procs {
        let row = rows.iter().find(|r| r["pid"] == proc.pid());
        let node = row
            .and_then(|r| r["node"].as_u64())
            .context("it is not listed")?;
        *places.entry(node).or_default() += 1;
    }
    Ok(places)
}

/// The notes of this kind in the output of `ssictl cluster status` on n1.
fn notes(cluster: &Cluster, kind: &str) -> Result<Vec<Value>> {
    // The exit status is ignored: it also reports problems such as a node that is just starting.
    let output = cluster.ssictl(N1, &["cluster", "status", "-o", "json"])?;
    let status = last_json(&output)?;
    let notes = status["notes"].as_array().context("no notes")?;
    Ok(notes
        .iter()
        .filter(|n| n["kind"] == kind)
        .cloned()
        .collect())
}

/// A node that is slowed down more than usual, and more than the others, is reported until that is over.
fn unusual(cluster: &Cluster) -> Result<()> {
    // The daemon must have run long enough to know what is usual.
    eventually(KNOWN * 2, || {
        let up = cluster.sh(N3, "ps -o etimes= -C ssid")?;
        Ok((up.trim().parse::<u64>()? < 75).then(|| format!("ssid runs for {up} s")))
    })?;
    let nice = cluster.sh(N3, "ps -L -o ni= -C ssid | sort -u")?;
    ensure!(nice.trim() == "-10", "busy programs hold up ssid: {nice}");
    let procs = busy(cluster, N3)?;
    eventually(KNOWN * 2, || {
        let notes = notes(cluster, "unusual-load")?;
        let right = notes.iter().any(|n| n["node"] == 3);
        Ok((!right).then(|| format!("{notes:?}")))
    })?;
    end(cluster, N3, procs)?;
    eventually(KNOWN * 2, || {
        let notes = notes(cluster, "unusual-load")?;
        Ok((!notes.is_empty()).then(|| format!("{notes:?}")))
    })?;
    let events = cluster.sh(N3, "ssictl events -o json")?;
    ensure!(
        events.contains("tasks wait for a CPU") && events.contains("\"unusual\":\"\""),
        "{events}"
    );
    Ok(())
}

/// Measurements of eBPF are reported. Where the kernel does not permit eBPF, there are fewer measurements and a note.
fn ebpf(cluster: &Cluster) -> Result<()> {
    eventually(KNOWN, || {
        let notes = notes(cluster, "no-ebpf")?;
        Ok((!notes.is_empty()).then(|| format!("{notes:?}")))
    })?;
    let procs = busy(cluster, N2)?;
    eventually(KNOWN, || {
        let output = cluster.exec_as_user(N1, &["ssictl", "top", "-o", "json"], KNOWN)?;
        let all = last_json(&output)?;
        let first = &all["processes"][0];
        // Seven programs share two processors.
        let part = |name: &str, least| first[name].as_f64() > Some(least);
        let right = first["node"] == 2 && part("cpu_10s", 10.0) && part("waited", 30.0);
        Ok((!right).then(|| format!("{first}")))
    })?;
    end(cluster, N2, procs)?;
    let text = get(cluster, N1, "/metrics")?;
    let value = |name: &str| {
        let line = text.lines().find_map(|l| l.strip_prefix(name));
        line.and_then(|l| l.trim().parse::<f64>().ok())
    };
    for name in [
        "unum_processor_wait_seconds_count",
        "unum_processor_busy_seconds_total{processor=\"1\"}",
        "unum_peer_received_bytes_total{peer=\"n2\"}",
        "unum_peer_round_trip_seconds{peer=\"n3\"}",
    ] {
        ensure!(value(name) > Some(0.0), "{name}: {text}");
    }

    cluster.stop_daemon(N2)?;
    cluster.sh(N2, "mount -t tmpfs none /sys/kernel/btf")?;
    cluster.start_daemon(N2)?;
    let noted = eventually(KNOWN, || {
        let notes = notes(cluster, "no-ebpf")?;
        let right = notes.len() == 1 && notes[0]["node"] == 2;
        Ok((!right).then(|| format!("{notes:?}")))
    });
    cluster.sh(N2, "umount /sys/kernel/btf")?;
    noted?;
    ensure!(tasks(cluster, 2)? < 100.0, "it has no load without eBPF");
    cluster.stop_daemon(N2)?;
    cluster.start_daemon(N2)?;
    cluster.wait_linked(&cluster.nodes())
}

/// Seven busy programs run on one of three nodes. Four of them are moved, one after the other, to the node that the
/// cluster chooses.
fn best(cluster: &Cluster) -> Result<()> {
    let procs = busy(cluster, N1)?;
    eventually(KNOWN, || {
        let tasks = tasks(cluster, 1)?;
        Ok((tasks < 5.0).then(|| format!("n1 has {tasks} tasks, says n3")))
    })?;
    for proc in &procs[..4] {
        let words = [
            "ssictl",
            "migrate",
            &proc.pid().to_string(),
            "--to",
            "best",
            "--explain",
        ];
        let output = cluster.exec_as_user(N1, &words, KNOWN)?;
        ensure!(
            output.status == 0 && output.evidence().contains("tasks for each of 2 CPUs"),
            "{}",
            output.evidence()
        );
    }
    let places = places(cluster, &procs)?;
    ensure!(
        places.get(&1) == Some(&3) && places.len() == 3,
        "they run on {places:?}"
    );
    end(cluster, N1, procs)
}

/// Six programs that are started at the same time must not all go to the node that was idle.
fn burst(cluster: &Cluster) -> Result<()> {
    eventually(KNOWN, || {
        let tasks = tasks(cluster, 2)? + tasks(cluster, 1)?;
        Ok((tasks > 2.0).then(|| format!("{tasks} tasks are left of before")))
    })?;
    let mut starts = Vec::new();
    for _ in 0..6 {
        let words = ["ssictl", "run", "--on", "best", "--", "sleep", "1000"];
        starts.push(Proc::start(cluster, &Start::system(&words).io(Io::Null))?);
    }
    eventually(KNOWN, || {
        let running = cluster.on_all(&[N1, N2, N3], |node| {
            cluster.sh(node, "pgrep -c -f '^sleep 1000$' || true")
        })?;
        let counts: Vec<usize> = running
            .iter()
            .filter_map(|n| n.trim().parse().ok())
            .collect();
        // The home node has a deputy of each program that moved away.
        let away: usize = counts.iter().skip(1).sum();
        Ok((away < 3 || counts.iter().skip(1).any(|n| *n > 3)).then(|| format!("{counts:?}")))
    })?;
    end(cluster, N1, starts)
}

/// The live display in a terminal.
fn top(cluster: &Cluster) -> Result<()> {
    let procs = busy(cluster, N1)?;
    let words = ["ssictl", "top"];
    let mut shown = Proc::start(cluster, &Start::system(&words).io(Io::Terminal).home(N2))?;
    eventually(KNOWN, || {
        let text = shown.output();
        let right = ["n1", "n3", "while", "quit"]
            .iter()
            .all(|part| text.contains(part));
        Ok((!right).then_some(text))
    })?;
    shown.input(b"q")?;
    shown.must_end(End::Exit(0))?;
    // If the busy node answers late, both measurements have the same records.
    eventually(KNOWN, || {
        let json = cluster.exec_as_user(N2, &["ssictl", "top", "--once", "-o", "json"], KNOWN)?;
        let all: Value = last_json(&json)?;
        let busiest = &all["processes"][0];
        let right = busiest["node"] == 1
            && busiest["user"] == "user"
            && busiest["cpu"].as_f64() > Some(5.0);
        Ok((!right).then(|| format!("the busiest is {busiest}")))
    })?;
    end(cluster, N1, procs)
}
