// SPDX-License-Identifier: MIT OR Apache-2.0

//! Nodes come and go, and remove pages, while a segment is in use.

use anyhow::{Result, ensure};

use super::pairs::{TOP, start_pair};
use super::room::{close, keep_open};
use super::{must_all_have_none, must_have_none, must_pass, must_print};
use crate::cluster::{Cluster, N1, N2, N3};
use crate::proc::Proc;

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
