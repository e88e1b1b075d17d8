// SPDX-License-Identifier: MIT OR Apache-2.0

//! Large programs on machines with huge pages, NUMA nodes and swap.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::harness::cluster::{Cluster, Kind, N1, N2, Node};
use crate::harness::members::ok;
use crate::harness::place::{Doing, prove_runs};
use crate::harness::proc::{End, PASSED, Proc, Start};
use crate::harness::size::{counter, mapped_kib, shrunk};
use crate::harness::ssictl::migrate_whole;
use crate::harness::suite::{Leg, Test};
use crate::moves::fail::must_be_gone;
use crate::moves::{comm, trip};

/// Longest time in which a program fills or checks its memory.
const LONG: Duration = Duration::from_secs(400);

/// The tests.
pub fn tests() -> Vec<Test> {
    [
        Test::new("machine", machine),
        Test::new("numa", numa),
        Test::new("swap", swap),
        Test::new("sanitized", sanitized),
        Test::new("java", java),
        Test::new("java-drained", drained_java),
        Test::new("numpy", numpy),
    ]
    .map(|test| test.on(Leg::Large))
    .into()
}

/// Gives each node a swap file.
pub(crate) fn prepare(cluster: &Cluster) -> Result<()> {
    let script = "mkswap --quiet --file --size 1G /swap && swapon /swap";
    cluster
        .on_all(&cluster.nodes(), |node| cluster.sh(node, script))
        .map(drop)
}

/// The nodes have what the other tests are about, and a small program moves between them.
fn machine(cluster: &Cluster) -> Result<()> {
    let look =
        "cat /sys/devices/system/node/node*/cpulist /sys/kernel/mm/transparent_hugepage/enabled
        awk '/^(Mem|Swap)Total/ { printf \"%.0f GiB\\n\", $2 / 2^20 }' /proc/meminfo";
    for node in cluster.nodes() {
        let has = cluster.sh(node, look)?;
        let want = "0-1\n2-3\n[always] madvise never\n8 GiB\n1 GiB";
        ensure!(has == want, "{node} has\n{has}");
    }
    let start = Start::guest("memory hold 16");
    trip(cluster, &start, Doing::Computing, &[N2, N1])
}

/// Moves a program with all its memory, and proves that it moved.
fn hop(proc: &Proc<'_>, comm: &str, to: Node) -> Result<()> {
    migrate_whole(proc.cluster(), N1, proc.pid(), to)
        .and_then(|_| prove_runs(proc.cluster(), proc.pid(), comm, N1, to, Doing::Computing))
        .with_context(|| format!("the move to {to}\n{}", proc.evidence()))
}

/// Lets a program check its data once more.
fn check(proc: &mut Proc<'_>) -> Result<()> {
    let before = proc.output().matches("CHECKED").count();
    proc.tell()?;
    proc.wait_lines_with("CHECKED", before + 1, LONG)
}

/// Moves a program with `mib` of data that fit into huge pages. At each place it must have nine tenths of its huge pages,
/// before it has looked at its data.
fn there_and_back(cluster: &Cluster, start: &Start<'_>, mib: u32) -> Result<()> {
    let comm = comm(start).rsplit('/').next().unwrap_or_default();
    let mut proc = Proc::start(cluster, start)?;
    proc.wait_line("READY", LONG)?;
    let pid = proc.pid();
    let huge_mib = |node| mapped_kib(cluster, node, pid, "AnonHugePages:").map(|kib| kib / 1024);
    let before = huge_mib(N1)?;
    ensure!(before > mib / 2, "only {before} MiB are huge before a move");
    let mut after = Vec::new();
    for to in [N2, N1] {
        let began = Instant::now();
        hop(&proc, comm, to)?;
        let (huge, took) = (huge_mib(to)?, began.elapsed());
        println!("      {comm} on {to} after {took:.0?}: {huge} of {before} MiB of huge pages");
        after.push(huge);
        check(&mut proc)?;
    }
    proc.must_end(End::Exit(PASSED))?;
    ensure!(
        after.iter().all(|huge| huge * 10 >= before * 9),
        "of {before} MiB of huge pages, the moves have left {after:?}"
    );
    Ok(())
}

/// Each page is on the same NUMA node as before, whether the first touch or a policy has put it there.
fn numa(cluster: &Cluster) -> Result<()> {
    there_and_back(cluster, &Start::guest("placed numa"), 24)
}

/// Pages that are in swap arrive, from the home and from a host.
fn swap(cluster: &Cluster) -> Result<()> {
    const PAGES: u32 = 4096;
    // A page that has been written to swap stays in memory until it is reclaimed once more.
    const EVICT: &str = "until awk '/^SwapCached/ { exit $2 > 4096 }' /proc/meminfo; do
        echo '4M swappiness=200' > /sys/fs/cgroup/memory.reclaim; sleep 0.1; done";
    let mut proc = Proc::start(cluster, &Start::guest("placed swap"))?;
    proc.ready()?;
    for (from, to) in [(N1, N2), (N2, N1)] {
        cluster.sh(from, EVICT)?;
        let read = || counter(cluster, from, "/proc/vmstat", "pswpin");
        let (out, before) = (mapped_kib(cluster, from, proc.pid(), "Swap:")? / 4, read()?);
        hop(&proc, "placed", to)?;
        check(&mut proc)?;
        let read = read()? - before;
        ensure!(
            out.min(read) > PAGES / 2,
            "only {out} pages were in swap on {from}, and {read} were read"
        );
    }
    proc.must_end(End::Exit(PASSED))
}

/// Runs a compiler on n1, as the ordinary user.
fn compile(cluster: &Cluster, line: &str) -> Result<()> {
    let output = cluster.exec_as_user(N1, &["sh", "-c", line], LONG)?;
    ensure!(output.status == 0, "{line}: {}", output.evidence());
    Ok(())
}

/// AddressSanitizer still catches what it caught before, and nothing else.
fn sanitized(cluster: &Cluster) -> Result<()> {
    const PROGRAM: &str = "/home/user/sanitized";
    let [header, source] =
        ["guest.h", "sanitized.c"].map(|name| cluster.program(Kind::Script, name, &[N1]));
    header?;
    let line = format!("gcc -O1 -fsanitize=address -o {PROGRAM} {}", source?);
    compile(cluster, &line)?;
    let mib = shrunk(64)?;
    there_and_back(cluster, &Start::system(&[PROGRAM, &mib.to_string()]), mib)
}

/// A JVM with 2,000 threads. Its heap has a fixed size, so that it gives back no huge pages by itself. Returns its
/// arguments, and the MiB of its objects.
fn crowd(cluster: &Cluster) -> Result<(String, u32)> {
    const SOURCE: &str = "Crowd.java";
    let source = cluster.program(Kind::Script, SOURCE, &[N1])?;
    // For so short a run, the optimizing compiler only costs time.
    let javac = "javac -J-XX:TieredStopAtLevel=1 -J-XX:+UseSerialGC";
    compile(cluster, &format!("{javac} -d /home/user {source}"))?;
    let (threads, mib) = (shrunk(2000)?, shrunk(64)?);
    let heap = 2 * mib + 32;
    Ok((
        format!("-Xms{heap}m -Xmx{heap}m -cp /home/user Crowd {threads} {mib}"),
        mib,
    ))
}

/// A JVM with default settings, which maps a file of counters in `/tmp`.
fn java(cluster: &Cluster) -> Result<()> {
    let (arguments, mib) = crowd(cluster)?;
    let line = format!("java {arguments}");
    let words: Vec<&str> = line.split(' ').collect();
    there_and_back(cluster, &Start::system(&words), mib)
}

/// The JVM leaves with a drain, and is brought back.
fn drained_java(cluster: &Cluster) -> Result<()> {
    const RUN: &str = "/tmp/crowd";
    let (arguments, mib) = crowd(cluster)?;
    let start =
        format!("cd /; GO={RUN} setsid java {arguments} </dev/null >{RUN}.log 2>&1 & echo $!");
    let pid: u32 = ok(cluster.exec_as_user(N1, &["sh", "-c", &start], LONG)?)?.parse()?;
    let run = |on, script: &str| ok(cluster.exec_with(on, &["sh", "-c", script], b"", LONG)?);
    let has_said = |on, lines| {
        run(
            on,
            &format!(
                "until [ $(grep -cx 'READY\\|CHECKED' {RUN}.log) = {lines} ]; do sleep 1; done"
            ),
        )
    };
    has_said(N1, 1)?;
    let huge_mib = |node| mapped_kib(cluster, node, pid, "AnonHugePages:").map(|kib| kib / 1024);
    let before = huge_mib(N1)?;
    ensure!(before > mib / 2, "only {before} MiB are huge before a move");
    for (word, to, command) in [
        (1, N2, "drain n1"),
        (2, N1, "node uncordon n1 --bring-back"),
    ] {
        let said = run(N1, &format!("ssictl {command}"))?;
        let huge = huge_mib(to).context(said)?;
        ensure!(
            huge * 10 >= before * 9,
            "{to} has {huge} of {before} MiB of huge pages"
        );
        run(
            to,
            &format!("test -s /tmp/hsperfdata_user/{pid} && touch {RUN}.{word}"),
        )?;
        has_said(to, word + 1)?;
    }
    must_be_gone(cluster, pid, N1, LONG)?;
    cluster
        .on_all(&[N1, N2], |on| run(on, &format!("rm -f {RUN}.*")))
        .map(drop)
}

/// NumPy with a matrix of 4 GiB, which it changes while the pages travel.
fn numpy(cluster: &Cluster) -> Result<()> {
    let script = cluster.program(Kind::Script, "matrix.py", &[N1])?;
    let mib = shrunk(4096)?;
    let words = ["python3", &script, &mib.to_string()];
    there_and_back(cluster, &Start::system(&words), mib)
}
