// SPDX-License-Identifier: MIT OR Apache-2.0

//! Links that have to be renewed very often. A module that was built for tests replaces the keys of a link after few
//! records, while memory and file operations use it. Programs must not be affected.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::cluster::tool::metric;
use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::host::eventually;
use crate::harness::lines;
use crate::harness::place::{Doing, prove_runs};
use crate::harness::proc::{Proc, Start};
use crate::harness::suite::{Leg, Test};
use crate::moves::hop;

/// Number of records after which a link is renewed in these tests. Ordinary modules renew links after millions.
const RECORDS: u32 = 500;
/// The same for the test in which nobody renews them. They must be used up before the nodes give each other up.
const FEW_RECORDS: u32 = 100;
/// Number of renewals for which the test waits.
const RENEWALS: u64 = 40;
/// Longest wait for these renewals.
const WITHIN: Duration = Duration::from_secs(240);
/// Longest pause in the output of a program. Most of it is due to migrations on a busy host.
const PAUSE: Duration = Duration::from_secs(5);

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("worn-links", worn_links).on(Leg::Broken),
        Test::new("worn-out-links", worn_out_links).on(Leg::Broken),
    ]
}

/// Number of links that were renewed while they worked, on all nodes.
fn renewals(cluster: &Cluster) -> Result<u64> {
    let nodes = cluster.nodes().into_iter();
    nodes
        .map(|on| metric(cluster, on, "unum_links_renewed_total"))
        .sum()
}

/// Broken links in the kernel logs. Links that the other side had just replaced, or that were worn out before, are left
/// out.
fn broken(cluster: &Cluster) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for on in cluster.nodes() {
        let console = cluster.console(on)?;
        let lines = console.lines().filter(|l| l.contains("link to n"));
        let ended = |l: &&str| {
            [-32, -61, -104, -116]
                .iter()
                .any(|e| l.ends_with(&format!(": {e}")))
        };
        found.extend(lines.filter(|l| !ended(l)).map(|l| format!("{on}: {l}")));
    }
    Ok(found)
}

/// A program that checks all of its memory moves from node to node, while another one prints lines from a remote node.
fn worn_links(cluster: &Cluster) -> Result<()> {
    cluster.reload(&format!("renew={RECORDS}"))?;
    let broken_before = broken(cluster)?.len();
    let mut writer = Proc::start(cluster, &Start::guest("count 20"))?;
    writer.ready()?;
    hop(&writer, "count", Doing::Sleeping, N3)?;
    let mut memory = Proc::start(cluster, &Start::guest("memory loop 24"))?;
    memory.ready()?;
    let (start, before) = (Instant::now(), renewals(cluster)?);
    let (mut moves, mut renewed) = (0, 0);
    while renewed < RENEWALS {
        ensure!(
            start.elapsed() < WITHIN,
            "links were renewed {renewed} times in {moves} moves"
        );
        for to in [N2, N3, N1] {
            hop(&memory, "memory", Doing::Computing, to)?;
            moves += 1;
        }
        renewed = renewals(cluster)? - before;
    }
    memory.must_pass()?;
    writer.must_pass()?;
    let all = writer.lines();
    lines::check(all.iter().map(|(_, line)| line.as_str()), |_| Ok(()))?;
    let gaps = all.windows(2).map(|two| two[1].0 - two[0].0);
    let pause = gaps.max().unwrap_or_default();
    println!(
        "      links were renewed {renewed} times in {moves} moves and {:.0} s; {} lines, {:.2} s between two at most",
        start.elapsed().as_secs_f64(),
        all.len(),
        pause.as_secs_f64()
    );
    ensure!(pause < PAUSE, "no line for {pause:?}");
    let broke = broken(cluster)?.split_off(broken_before);
    ensure!(broke.is_empty(), "{broke:?}");
    cluster.reload("")
}

/// If links are not renewed, they stop before their keys have been used too often. They continue with new keys.
fn worn_out_links(cluster: &Cluster) -> Result<()> {
    cluster.reload(&format!("renew={FEW_RECORDS}"))?;
    let mut writer = Proc::start(cluster, &Start::guest("count 5"))?;
    writer.ready()?;
    hop(&writer, "count", Doing::Sleeping, N2)?;
    let nodes = [N1, N2];
    cluster.on_all(&nodes, |on| cluster.stop_daemon(on))?;
    let stopped = eventually(Duration::from_secs(60), || {
        let before = writer.lines().len();
        thread::sleep(Duration::from_secs(1));
        let more = writer.lines().len() - before;
        Ok((more > 0).then(|| format!("{more} lines went over a link that was used up")))
    });
    cluster.on_all(&nodes, |on| cluster.start_daemon(on))?;
    stopped?;
    let before = writer.lines().len();
    writer
        .wait_lines(before + 100, Duration::from_secs(60))
        .context("with other links")?;
    cluster.wait_linked(&cluster.nodes())?;
    prove_runs(cluster, writer.pid(), "count", N1, N2, Doing::Sleeping)?;
    writer.must_pass()?;
    let all = writer.lines();
    lines::check(all.iter().map(|(_, line)| line.as_str()), |_| Ok(()))?;
    cluster.reload("")
}
