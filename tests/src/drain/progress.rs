// SPDX-License-Identifier: MIT OR Apache-2.0

//! Memory takes long on a slow link: commands show how far it is, and wait while it flows.

use anyhow::{Result, ensure};

use super::{SHUT_DOWN, UNIT, drain, end_jobs, job, must_say};
use crate::harness::cluster::{Cluster, N1, N2, Node};
use crate::harness::members::ok;

/// Starts a program with so many MiB that do not compress.
fn large(cluster: &Cluster, mib: u32) -> Result<u32> {
    job(cluster, &format!("data = os.urandom({mib} << 20)"), "")
}

/// Runs `test` while a node sends 1 MB in a second, and then ends the programs.
fn slowly(cluster: &Cluster, on: Node, test: impl FnOnce() -> Result<()>) -> Result<()> {
    cluster.sh(
        on,
        "modprobe sch_tbf && tc qdisc add dev eth0 root tbf rate 8mbit burst 128k latency 200ms",
    )?;
    let tested = test();
    tested
        .and(cluster.sh(on, "tc qdisc del dev eth0 root"))
        .and(end_jobs(cluster))
}

/// Runs a line of the shell that takes long, and must succeed.
fn run(cluster: &Cluster, on: Node, line: &str) -> Result<String> {
    ok(cluster.exec_with(on, &["sh", "-c", line], b"", SHUT_DOWN)?)
}

/// A terminal shows a bar that grows, also on another node. A pipe gets none.
pub(super) fn bars(cluster: &Cluster) -> Result<()> {
    // A note about temporary files would come between the bar and the result.
    super::remove_leftovers(cluster, N1)?;
    slowly(cluster, N1, || {
        for words in ["migrate $p --to n2 --wait", "drain n1"] {
            let pid = large(cluster, 3)?;
            let shown = run(
                cluster,
                N2,
                &format!("p={pid} TERM=xterm script -qec 'ssictl {words}' /dev/null"),
            )?;
            let bars = shown
                .split('\r')
                .filter(|l| l.contains("iB/s, ") && l.contains("s left"));
            let lengths = Vec::from_iter(bars.map(|bar| bar.matches('=').count()));
            ensure!(
                lengths.first() < lengths.last() && shown.contains(&format!("\x1b[2K{pid} ")),
                "`{words}` shows {shown:?}"
            );
        }
        let pid = large(cluster, 1)?;
        let piped = run(
            cluster,
            N2,
            &format!("TERM=xterm ssictl migrate {pid} --to n2 --wait 2>&1"),
        )?;
        ensure!(
            piped.contains("bytes moved") && !piped.contains("B/s"),
            "{piped:?}"
        );
        Ok(())
    })
}

/// The fifth program has its turn only after the deadline.
pub(super) fn deadline(cluster: &Cluster) -> Result<()> {
    for _ in 0..5 {
        large(cluster, 6)?;
    }
    slowly(cluster, N1, || {
        let programs = drain(cluster, &["--deadline", "10", "--extend"])?;
        let moved = programs
            .iter()
            .filter(|p| p["comm"] == "job" && p["to"].is_u64());
        ensure!(moved.count() == 5, "{programs:?}");
        Ok(())
    })
}

/// A program that has come home leaves again. Its memory takes longer than the module waits for it.
pub(super) fn second_move(cluster: &Cluster) -> Result<()> {
    let pid = large(cluster, 32)?;
    let go = |to| must_say(cluster, &format!("migrate {pid} --to {to}"), 0, &[]).map(drop);
    go("n2 --wait")?;
    slowly(cluster, N2, || go("n1").and_then(|()| go("n3 --wait")))
}

/// The drain of a shutdown takes longer than its unit allows by itself.
pub(super) fn in_the_unit(cluster: &Cluster) -> Result<()> {
    const PATH: &str = "/run/systemd/system/slow-drain.service";
    let unit = UNIT.replace("|| exit 0", "").replace("=300", "=15");
    cluster.write(N1, PATH, 0o644, unit.as_bytes())?;
    let pid = large(cluster, 20)?;
    cluster.sh(N1, "systemctl start slow-drain")?;
    slowly(cluster, N1, || {
        must_say(cluster, &format!("migrate {pid} --to n2"), 0, &[])?;
        let stop = format!(
            "systemctl stop slow-drain; rm {PATH}; journalctl --sync; journalctl -u slow-drain"
        );
        let log = run(cluster, N1, &stop)?;
        ensure!(
            log.contains("n1 is ") && !log.contains("timed out"),
            "{log}"
        );
        Ok(())
    })
}
