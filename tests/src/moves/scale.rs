// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs with many threads, processes, descriptors or mappings.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::trip;
use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::place::{Doing, prove_runs};
use crate::harness::proc::{End, PASSED, Proc, Start};
use crate::harness::ssictl::must_refuse;
use crate::harness::suite::{Leg, Test};

const LONG: Duration = Duration::from_secs(600);

/// The tests.
pub fn tests() -> Vec<Test> {
    let beyond_protocol_6 = [
        ("threads", 600),
        ("descriptors", 17_000),
        ("events", 9000),
        ("mappings", 70_000),
    ]
    .map(|(kind, count)| {
        Test::new(format!("scale-{kind}"), move |cluster| {
            there_and_back(cluster, kind, count)
        })
    });
    let most = [
        ("threads", 8192),
        ("members", 4096),
        ("descriptors", 1 << 20),
        ("mappings", 1_000_000),
    ]
    .map(|(kind, count)| {
        Test::new(format!("scale-{kind}"), move |cluster| {
            there_and_back(cluster, kind, count)
        })
        .on(Leg::Large)
    });
    let others = [
        Test::new("scale-sockets", |cluster| {
            trip(
                cluster,
                &Start::guest("scale sockets 200"),
                Doing::Computing,
                &[N2, N3],
            )
        })
        .calm(),
        Test::new("scale-beyond", |cluster| {
            must_stay(cluster, "threads", 8192)?;
            must_stay(cluster, "members", 4096)?;
            must_stay(cluster, "descriptors", 1 << 20)
        })
        .on(Leg::Large),
    ];
    beyond_protocol_6
        .into_iter()
        .chain(most)
        .chain(others)
        .collect()
}

/// Runs `meanwhile` with the PID of such a program, which must pass afterwards.
fn with_program(
    cluster: &Cluster,
    kind: &str,
    count: u32,
    meanwhile: impl Fn(u32) -> Result<()>,
) -> Result<()> {
    // systemd sets these when Debian boots.
    let settings = "sysctl -qw vm.max_map_count=1048576 fs.nr_open=1073741816";
    cluster.on_all(&[N1, N2], |node| cluster.sh(node, settings))?;
    let line = format!("scale {kind} {count}");
    let start = Start::guest(&line).fixed();
    let raises_its_limit = ["descriptors", "events"].contains(&kind);
    let mut proc = Proc::start(
        cluster,
        &if raises_its_limit {
            start.root()
        } else {
            start
        },
    )?;
    proc.wait_line("READY", LONG)?;
    meanwhile(proc.pid()).with_context(|| line.clone())?;
    proc.tell()?;
    let end = proc.wait_end(LONG)?;
    ensure!(end == End::Exit(PASSED), "{end:?}: {}", proc.evidence());
    Ok(())
}

fn there_and_back(cluster: &Cluster, kind: &str, count: u32) -> Result<()> {
    with_program(cluster, kind, count, |pid| {
        [N2, N1].into_iter().try_for_each(|to| {
            let words = [
                "migrate",
                &pid.to_string(),
                "--to",
                &to.to_string(),
                "--wait",
                "-o",
                "json",
            ];
            let moved = cluster.ssictl_within(N1, &words, LONG)?;
            ensure!(moved.status == 0, "to {to}: {}", moved.evidence());
            prove_runs(cluster, pid, "scale", N1, to, Doing::Computing)
        })
    })
}

/// A program with one more than the `most` does not move to n2. The move and `why` name the limit.
fn must_stay(cluster: &Cluster, kind: &str, most: u32) -> Result<()> {
    with_program(cluster, kind, most + 1, |pid| {
        ["why", "migrate"].into_iter().try_for_each(|verb| {
            let answer =
                cluster.ssictl(N1, &[verb, &pid.to_string(), "--to", "n2", "-o", "json"])?;
            ensure!(
                answer.text().contains(&format!("more than {most} ")),
                "{verb}: {}",
                answer.evidence()
            );
            must_refuse(&answer, "too-large")
        })
    })
}
