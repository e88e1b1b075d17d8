// SPDX-License-Identifier: MIT OR Apache-2.0

//! Open files, sockets and terminals of programs that move.

pub mod address;
pub mod apps;
pub(crate) mod forwarded;
pub mod handles;
pub mod held;
pub mod mqueue;
pub mod nfs;
pub mod ring;
pub mod socket;
pub mod terminal;

use anyhow::Result;

use crate::harness::cluster::{Cluster, Kind, N1, N2};
use crate::harness::place::Doing;
use crate::harness::proc::{Proc, Start};
use crate::moves::trip;

/// Programs of one user read on another node from idle pipes, and have more threads than the home of the pipes serves at the same
/// time. A guest of another user can still use its files there.
pub(crate) fn files_idle(cluster: &Cluster) -> Result<()> {
    const MOST: usize = 2048;
    cluster.sh(N1, "rm -f /tmp/idle*")?;
    // Linux allows fewer threads on machines with little memory.
    cluster.on_all(&[N1, N2], |node| {
        cluster.sh(node, "sysctl -qw kernel.threads-max=16384")
    })?;
    let program = cluster.program(Kind::Dynamic, "files", &[N1, N2])?;
    let words = ["ssictl", "run", "--on", "n2", "--", &program, "idle", "500"];
    let mut readers = Vec::new();
    for _ in 0..=MOST / 500 {
        let proc = Proc::start(cluster, &Start::system(&words).root())?;
        proc.ready()?;
        readers.push(proc);
    }
    crate::harness::host::eventually(std::time::Duration::from_secs(60), || {
        let count = "cat /proc/[0-9]*/comm 2>/dev/null | grep -cx ssi-file";
        let count: usize = cluster.sh(N1, count)?.trim().parse()?;
        Ok((count < MOST).then(|| format!("only {count} reads wait on n1")))
    })?;
    let start = Start::guest("files all /tmp/idle");
    trip(cluster, &start, Doing::Computing, &[N2])?;
    for proc in &mut readers {
        proc.must_pass()?;
    }
    Ok(())
}
