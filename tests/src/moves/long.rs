// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs of many kinds that move again and again, and nodes that are drained again and again. Nothing may go wrong, and
//! no memory may be lost. The environment variable `ROUNDS` sets how long this goes on.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};

use crate::cluster::rounds::{rounds_or, worker};
use crate::drain::Counter;
use crate::harness::cluster::{Cluster, Kind, N1, N2, N3, Node, REFUSED};
use crate::harness::host::eventually;
use crate::harness::lines;
use crate::harness::proc::{Io, Proc, Start};
use crate::harness::ssictl::try_migrate;
use crate::harness::suite::Test;
use crate::process::family::{POOL, SHELL};

/// Rounds, unless `ROUNDS` says otherwise.
const ROUNDS: usize = 50;
/// The same for drains, of which a round takes minutes.
const DRAIN_ROUNDS: usize = 3;
/// Programs that move at the same time.
const PROGRAMS: usize = 20;
/// Those of `tests/guest` among them. The one that counts fastest has a terminal.
const GUESTS: [&str; 8] = [
    "spin",
    "regs",
    "memory loop 4",
    "memory discard",
    "count 20",
    "count 10",
    "family pipes",
    "held epoll",
];
/// They sleep between their rounds. Otherwise emulated nodes get so little time that they give each other up.
const NAP: &str = "NAP_MS=2000";
/// Moves in each round. They are made by as many threads.
const MOVES: usize = 4;
/// Moves before the memory is measured for the first time. The first ones fill caches of the kernel.
const WARMING: usize = 10;
/// Kernel memory that a node may have lost at the end, in KiB, and memory of all kinds.
const KERNEL_KIB: i64 = 4 * 1024;
const ALL_KIB: i64 = 24 * 1024;
/// Longest duration of a drain, or of the return of programs, on a busy host.
const DRAINED: Duration = Duration::from_secs(180);

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("long-moves", moves),
        Test::new("long-drains", drains),
    ]
}

/// Starts the programs, each on another node than the last one.
fn programs(cluster: &Cluster) -> Result<Vec<Proc<'_>>> {
    let nodes = cluster.nodes();
    let mut paths = Vec::new();
    for line in GUESTS {
        let name = line.split(' ').next().unwrap_or_default();
        paths.push(cluster.program(Kind::Dynamic, name, &nodes)?);
    }
    let napping = |words: &[_]| Start::system(&[&["env", NAP], words].concat());
    let mut kinds = vec![
        napping(&["python3", "-c", POOL]),
        napping(&["bash", "-c", SHELL]),
    ];
    for (line, path) in GUESTS.into_iter().zip(&paths) {
        let words: Vec<&str> = [path.as_str()]
            .into_iter()
            .chain(line.split(' ').skip(1))
            .collect();
        let io = if line == "count 10" {
            Io::Terminal
        } else {
            Io::Pipe
        };
        kinds.push(napping(&words).io(io));
    }
    let mut all = Vec::new();
    for (start, home) in kinds
        .iter()
        .cycle()
        .zip(nodes.iter().cycle())
        .take(PROGRAMS)
    {
        let proc = Proc::start(cluster, &start.clone().home(*home))?;
        proc.ready()?;
        all.push(proc);
    }
    Ok(all)
}

/// Moves each of these programs in turn, `count` moves in all. Returns how many were refused. A program that starts others
/// all the time may refuse now and then.
fn restless(procs: &[Proc<'_>], count: usize) -> Result<usize> {
    let mut places: Vec<Node> = procs.iter().map(Proc::home).collect();
    let mut refused = 0;
    for turn in 0..count {
        let which = turn % procs.len();
        let (proc, place) = (&procs[which], &mut places[which]);
        let others = proc.cluster().nodes().into_iter().filter(|n| n != place);
        let others: Vec<Node> = others.collect();
        let to = others[(turn / procs.len() + which) % others.len()];
        let answer = try_migrate(proc.cluster(), to, proc.pid(), to)?;
        ensure!(
            matches!(answer.status, 0 | REFUSED),
            "{}\n{}",
            answer.evidence(),
            proc.evidence()
        );
        match answer.status {
            0 => *place = to,
            _ => refused += 1,
        }
    }
    Ok(refused)
}

/// Starts all programs, moves them, and checks what they have computed. Returns how many moves were refused.
fn travels(cluster: &Cluster, moves: usize) -> Result<usize> {
    let mut all = programs(cluster)?;
    let refused = thread::scope(|scope| {
        let groups = all.chunks(PROGRAMS / MOVES);
        let running: Vec<_> = groups
            .map(|group| scope.spawn(move || restless(group, moves / MOVES)))
            .collect();
        let ended = running
            .into_iter()
            .map(|one| one.join().map_err(|_| anyhow!("a thread panicked"))?);
        ended.sum::<Result<usize>>()
    })?;
    for proc in &mut all {
        proc.must_pass()?;
        let lines = proc.lines();
        // Those that print numbered lines have left out none.
        if lines.iter().any(|(_, line)| line.starts_with("LINE ")) {
            let lines = lines.iter().map(|(_, line)| line.as_str());
            lines::check(lines, |_| Ok(())).with_context(|| proc.evidence())?;
        }
    }
    Ok(refused)
}

/// The memory in use on each node, in KiB: that of the kernel, and all.
fn memory(cluster: &Cluster) -> Result<BTreeMap<Node, [i64; 2]>> {
    const LOOK: &str = "sync; echo 3 >/proc/sys/vm/drop_caches; sleep 1; awk '
        { kib[$1] = $2 }
        END { print kib[\"SUnreclaim:\"] + kib[\"KernelStack:\"] + kib[\"VmallocUsed:\"] + kib[\"PageTables:\"],
            kib[\"MemTotal:\"] - kib[\"MemFree:\"] - kib[\"Cached:\"] - kib[\"Buffers:\"] }' /proc/meminfo";
    let mut all = BTreeMap::new();
    for node in cluster.nodes() {
        let text = cluster.sh(node, LOOK)?;
        let numbers: Vec<i64> = text
            .split(' ')
            .map(str::parse)
            .collect::<Result<_, _>>()
            .with_context(|| text.clone())?;
        all.insert(node, numbers[..].try_into().context(text)?);
    }
    Ok(all)
}

/// Twenty programs of ten kinds move among three nodes. Each has the right result in the end, and the memory of each node
/// is as it was.
fn moves(cluster: &Cluster) -> Result<()> {
    travels(cluster, WARMING * MOVES)?;
    let before = memory(cluster)?;
    let moves = rounds_or(ROUNDS)? * MOVES;
    let refused = travels(cluster, moves)?;
    println!("      {moves} moves, of which {refused} were refused");
    ensure!(refused * 10 < moves, "too many moves were refused");
    let mut last = BTreeMap::new();
    eventually(Duration::from_secs(60), || {
        last = memory(cluster)?;
        let lost = last.iter().filter(|(node, now)| {
            let before = before.get(node).unwrap_or(now);
            now[0] - before[0] > KERNEL_KIB || now[1] - before[1] > ALL_KIB
        });
        let lost: Vec<_> = lost.collect();
        Ok((!lost.is_empty()).then(|| format!("in KiB: {before:?} has become {last:?}")))
    })?;
    println!("      memory of the kernel and all, in KiB: {before:?} before, {last:?} after");
    Ok(())
}

/// Drains a node, and fetches back what has left.
fn drain(cluster: &Cluster, node: Node, counters: &[Counter]) -> Result<()> {
    let name = node.to_string();
    for words in [
        &["drain", &name][..],
        &["node", "uncordon", &name, "--bring-back"],
    ] {
        let answer = cluster.ssictl_within(N3, words, DRAINED)?;
        ensure!(answer.status == 0, "{}", answer.evidence());
        for counter in counters {
            let goes_on = counter.must_count(cluster, N3);
            goes_on.with_context(|| format!("after {words:?}: {}", answer.evidence()))?;
        }
    }
    Ok(())
}

/// Two busy nodes are drained in turns. No program on them leaves out a number.
fn drains(cluster: &Cluster) -> Result<()> {
    let mut busy = Vec::new();
    for node in cluster.nodes() {
        busy.push(worker(cluster, node, 0.2)?);
    }
    let homes = [("long1", N1), ("long2", N2), ("long3", N1), ("long4", N2)];
    let counters = homes.map(|(name, home)| Counter::start(cluster, home, name));
    let counters = counters.into_iter().collect::<Result<Vec<_>>>()?;
    for round in 1..=rounds_or(DRAIN_ROUNDS)? {
        for node in [N1, N2] {
            drain(cluster, node, &counters).with_context(|| format!("{node} in round {round}"))?;
        }
    }
    // All are at home again.
    for (counter, (_, home)) in counters.iter().zip(homes) {
        counter.end(cluster, home)?;
    }
    busy.iter_mut().try_for_each(Proc::must_pass)
}
