// SPDX-License-Identifier: MIT OR Apache-2.0

//! Nodes come and go, and remove pages, while a segment is in use.

use anyhow::{Result, ensure};

use super::pairs::{TOP, start_pair};
use super::room::{close, keep_open};
use super::{RUNS, must_all_have_none, must_have_none, must_pass, must_print};
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::proc::{Proc, Start};

/// That stops only the pages which the visitor has touched.
pub(super) fn visit(cluster: &Cluster) -> Result<()> {
    must_all_have_none(cluster)?;
    let mut owner = keep_open(cluster, N1, "large")?;
    must_print(cluster, &[(N1, "yes | head -c 4M >large", "")])?;
    let script = "exec 3<>large; echo no >&3; tail -c 2 large; fallocate -p -o 4k -l 4k large; truncate -s -4k large";
    must_print(cluster, &[(N2, script, "y")])?;
    must_have_none(cluster, N2)?;
    let stopped = cluster.sh(N1, "grep -oP '\\d+(?= pages stopped)' /dev/ssi")?;
    ensure!(
        stopped.trim().parse::<u32>()? < 64,
        "{stopped} of 1024 pages"
    );
    must_print(
        cluster,
        &[(
            N2,
            "head -1 large; head -c 12k large | tr -cd '\\0' | wc -c; rm large",
            "no\n4096",
        )],
    )?;
    close(&mut owner)
}

/// Programs on two nodes lose no write while a third one keeps joining, reading their pages, removing others, and leaving.
pub(super) fn busy(cluster: &Cluster) -> Result<()> {
    let mut both = start_pair(cluster, "contend", "visited", TOP, N2)?;
    both.iter().try_for_each(Proc::ready)?;
    let script = "exec 3<>visited; for i in 1 2 3; do head -c 20k visited >/dev/null; echo | dd bs=1 seek=4200 conv=notrunc status=none of=visited; fallocate -p -o 1M -l 4k visited; done";
    for _ in 0..3 {
        must_print(cluster, &[(N3, script, "")])?;
        must_have_none(cluster, N3)?;
    }
    both.iter_mut().try_for_each(Proc::tell)?;
    must_pass(&mut both)
}

/// The number before these words in what a node says of its only segment.
fn figure(cluster: &Cluster, node: Node, words: &str) -> Result<u32> {
    let found = cluster.sh(
        node,
        &format!("grep -oP '^segment.* \\K\\d+(?= {words})' /dev/ssi"),
    )?;
    Ok(found.trim().parse()?)
}

/// A leader with 5,120 pages leaves, and no round stops them all. Meanwhile a third node fills holes in front of them, which the
/// new leader must not take for holes.
pub(super) fn parts(cluster: &Cluster) -> Result<()> {
    const FILL: &str = r#"open F, '+<', '/run/ssi_shm/parts' or die; $| = 1; print "READY\n";
        for (reverse 0 .. 511) { sysseek F, $_ << 12, 0; syswrite F, 'x' or die; select undef, undef, undef, 0.01 }
        print "FILLED\n"; 1 while sysread STDIN, $_, 1"#;
    must_all_have_none(cluster)?;
    let mut leader = keep_open(cluster, N1, "parts")?;
    let write = "yes | dd of=parts bs=1M seek=2 count=20 iflag=fullblock status=none";
    must_print(cluster, &[(N1, write, "")])?;
    let mut heir = keep_open(cluster, N2, "parts")?;
    let mut filler = Proc::start(cluster, &Start::system(&["perl", "-e", FILL]).home(N3))?;
    filler.ready()?;
    close(&mut leader)?;
    filler.wait_line("FILLED", RUNS)?;
    must_have_none(cluster, N1)?;
    let most = figure(cluster, N2, "at once")?;
    ensure!(
        (1..=4096).contains(&most),
        "a round has stopped {most} pages"
    );
    let read = "head -c 2M parts | tr -cd x | wc -c; wc -l <parts; rm parts";
    must_print(cluster, &[(N2, read, "512\n10485760")])?;
    close(&mut filler)?;
    close(&mut heir)
}

/// With two copies, a third member and a hole stop no page, and what is written afterwards is saved.
pub(super) fn saved(cluster: &Cluster) -> Result<()> {
    must_all_have_none(cluster)?;
    must_print(cluster, &[(N1, "ssictl shm create twice --copies 2", "")])?;
    let mut users = vec![
        keep_open(cluster, N1, "twice")?,
        keep_open(cluster, N2, "twice")?,
    ];
    must_print(cluster, &[(N1, "yes | head -c 1M >twice", "")])?;
    users.push(keep_open(cluster, N3, "twice")?);
    let script = "echo no 1<>twice; fallocate -p -l 4k twice; echo no 1<>twice; sync twice; ssictl shm stat twice | grep copies";
    let saved = "two copies; pages that have only one now: 0";
    let read = "head -1 twice; tr -cd '\\0' <twice | wc -c; rm twice";
    must_print(cluster, &[(N3, script, saved), (N2, read, "no\n4093")])?;
    let stopped = figure(cluster, N1, "pages stopped")?;
    ensure!(stopped == 0, "rounds have stopped {stopped} pages");
    users.iter_mut().try_for_each(close)
}
