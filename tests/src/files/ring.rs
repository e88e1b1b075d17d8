// SPDX-License-Identifier: MIT OR Apache-2.0

//! Idle rings of io_uring move, and all others are refused.

use anyhow::{Result, ensure};

use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::members::SOON;
use crate::harness::place::Doing;
use crate::harness::proc::{Proc, Start};
use crate::harness::ssictl::{must_refuse, try_migrate};
use crate::harness::suite::Test;
use crate::moves::{travel, trip};

/// The tests.
pub fn tests() -> Vec<Test> {
    let moving = ["idle", "worker", "steady", "family"].map(|kind| {
        Test::new(format!("ring-{kind}"), move |cluster| {
            let line = format!("ring {kind}");
            trip(
                cluster,
                &Start::guest(&line),
                Doing::Computing,
                &[N2, N3, N1],
            )
        })
    });
    let refused = ["pending", "files", "descriptor", "outsider"]
        .map(|kind| Test::new(format!("ring-{kind}"), move |c| refused_until_idle(c, kind)));
    let calm = moving.into_iter().chain(refused).map(Test::calm);
    calm.chain([
        Test::new("ring-forbidden", forbidden),
        Test::new("ring-forwarded", forwarded).calm(),
    ])
    .collect()
}

fn refused_until_idle(cluster: &Cluster, kind: &str) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest(&format!("ring {kind}")))?;
    proc.ready()?;
    let why = ["why", &proc.pid().to_string(), "-o", "json"];
    // References are counted only while the processes stand still.
    if kind != "outsider" {
        must_refuse(&cluster.ssictl(N1, &why)?, "async-io")?;
    }
    must_refuse(&try_migrate(cluster, N1, proc.pid(), N2)?, "async-io")?;
    proc.tell()?;
    proc.wait_line("IDLE", SOON)?;
    travel(&proc, "ring", Doing::Computing, &[N2])?;
    proc.must_pass()
}

/// A node on which only root may create rings creates none for a user.
fn forbidden(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("ring idle"))?;
    proc.ready()?;
    cluster.sh(N2, "sysctl -qw kernel.io_uring_disabled=1")?;
    let answer = try_migrate(cluster, N1, proc.pid(), N2);
    cluster.sh(N2, "sysctl -qw kernel.io_uring_disabled=0")?;
    let answer = answer?;
    ensure!(
        answer.status != 0 && answer.text().contains("io_uring"),
        "{}",
        answer.evidence()
    );
    travel(&proc, "ring", Doing::Computing, &[N2])?;
    proc.must_pass()
}

fn forwarded(cluster: &Cluster) -> Result<()> {
    trip(
        cluster,
        &Start::guest("ring forwarded"),
        Doing::Computing,
        &[N2],
    )?;
    cluster.sh(N1, "rm /var/tmp/ring-??????").map(drop)
}
