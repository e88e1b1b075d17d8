// SPDX-License-Identifier: MIT OR Apache-2.0

//! Landlock domains without rules move with their processes.

use anyhow::{Result, ensure};

use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::members::SOON;
use crate::harness::place::Doing;
use crate::harness::proc::{End, Proc, Start};
use crate::harness::ssictl::{must_refuse, try_migrate};
use crate::harness::suite::Test;
use crate::moves::hop;

pub(super) fn tests() -> Vec<Test> {
    vec![
        Test::new("landlock-kept", kept).calm(),
        Test::new("landlock-refused", refused).calm(),
        Test::new("landlock-xz", xz),
    ]
}

fn kept(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("landlock kept"))?;
    for (step, to) in (1..).zip([N2, N3, N1, N2, N1]) {
        proc.wait_lines_with("READY", step, SOON)?;
        hop(&proc, "landlock", Doing::Sleeping, to)?;
        proc.input(b"\n")?;
    }
    proc.close_input()?;
    proc.must_end(End::Exit(33))
}

fn refused(cluster: &Cluster) -> Result<()> {
    for kind in ["threads", "shared", "socket", "signals", "queued"] {
        let mut proc = Proc::start(cluster, &Start::guest(&format!("landlock {kind}")))?;
        proc.ready()?;
        let answer = try_migrate(cluster, N1, proc.pid(), N2)?;
        must_refuse(&answer, "confined")?;
        ensure!(answer.text().contains(kind), "{}", answer.evidence());
        proc.close_input()?;
        proc.must_end(End::Exit(33))?;
    }
    Ok(())
}

/// A pipeline with xz and its threads moves, is drained, and returns each time. Then it writes the hash of what it has unpacked.
fn xz(cluster: &Cluster) -> Result<()> {
    crate::drain::remove_leftovers(cluster, N1)?;
    let start = r#"cd /; setsid setpriv --reuid user --regid "$(id -g user)" --init-groups sh -c '
        sum=$({ seq 200000; sleep 987; seq 200001 210000; } | xz -0 -T2 | xz -d | md5sum)
        echo "$sum" >/tmp/xz.sum' </dev/null >/dev/null 2>&1 &
        until pgrep -fx 'sleep 987' >/dev/null; do sleep 0.2; done; echo $!"#;
    let pid = cluster.sh(N1, start)?;
    for to in ["n2", "n1"] {
        cluster.sh(N1, &format!("ssictl migrate {pid} --to {to}"))?;
    }
    for words in ["drain n1", "node uncordon n1 --bring-back"] {
        let said = cluster.sh(N2, &format!("ssictl {words} 2>&1"))?;
        ensure!(said.contains("sh (user 1000) moved to"), "{words}: {said}");
    }
    let end = "pkill -fx 'sleep 987'; until [ -s /tmp/xz.sum ]; do sleep 0.2; done
        seq 210000 | md5sum | cmp - /tmp/xz.sum && rm /tmp/xz.sum";
    cluster.sh(N1, end).map(drop)
}
