// SPDX-License-Identifier: MIT OR Apache-2.0

//! A large cluster.

use anyhow::{Context, Result, ensure};

use crate::harness::cluster::{Cluster, N1, Node};
use crate::harness::members::{join_line, members, one_with_role};
use crate::harness::place::task;
use crate::harness::script::{sh, until};
use crate::harness::suite::{Leg, Test};

/// The number of machines: four for each CPU of the host, up to the most that a cluster can have. Emulated nodes take a tenth of
/// a CPU while they idle, and are declared dead when the host falls behind.
pub(crate) fn size() -> u16 {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    u16::try_from(4 * cpus).unwrap_or(u16::MAX).min(31)
}

/// The test.
pub fn test() -> Test {
    Test::new("nodes", nodes).on(Leg::Many)
}

/// The machines form a cluster, list their processes, drain a node, and go on without their leader.
fn nodes(cluster: &Cluster) -> Result<()> {
    let (all, last) = (cluster.nodes(), Node(size()));
    let said = sh(cluster, N1, "ssictl cluster init --addr 10.77.0.1")?;
    let join = format!("ssictl {}", join_line(&said)?.join(" "));
    let mut job = String::new();
    for &on in &all {
        if on != N1 {
            sh(cluster, on, &join)?;
        }
        job = sh(
            cluster,
            on,
            "user sh -c 'setsid sleep 9999 </dev/null >/dev/null 2>&1 & echo $!'",
        )?;
    }
    until(cluster, last, "ssictl cluster status")?;
    let sees = |jobs: u16| {
        until(
            cluster,
            last,
            &format!(
                "ssictl shell -c 'pgrep -c -u user -x sleep' | tee /dev/stderr | grep -x {jobs}"
            ),
        )
    };
    sees(size())?;

    sh(cluster, last, "ssictl drain --self | grep 'safe to reboot'")?;
    let found = cluster.on_all(&all, |on| {
        Ok(task(cluster, on, job.parse()?)?
            .filter(|task| task.comm == "sleep")
            .map(|_| on))
    })?;
    let host = found.into_iter().flatten().find(|on| *on != last);
    let host = host.context("no other kernel has the job of the drained node")?;

    let leader = one_with_role(&members(cluster, last)?, "leader")?.machine;
    ensure!(leader != last, "a node that is safe to reboot leads");
    cluster.kill(leader)?;
    until(cluster, last, "ssictl kv put after loss")?;
    for &on in all.iter().filter(|on| **on != leader) {
        until(cluster, on, "ssictl kv get after | grep -x loss")?;
    }
    sees(size() - 1 - u16::from(host == leader))
}
