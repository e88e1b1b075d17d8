// SPDX-License-Identifier: MIT OR Apache-2.0

//! What counts towards the room that a node has for segments.

use anyhow::{Result, ensure};

use super::{must_all_have_none, must_exit, must_print, with_option};
use crate::cluster::{Cluster, N1, N2, Node};
use crate::proc::{Proc, Start};
use crate::ssictl::{migrate, must_refuse, try_migrate};

/// Prints the KiB that are in use.
const USED: &str = "echo $(df --output=used . | tail -1)";

/// Holes take no room when they are read, at the leader or elsewhere, and lseek(2) finds them.
pub(super) fn holes(cluster: &Cluster) -> Result<()> {
    must_all_have_none(cluster)?;
    let make = "truncate -s 3M sparse; yes | dd of=sparse bs=64k count=1 seek=16 iflag=fullblock conv=notrunc status=none";
    let read = format!(
        "exec <sparse; tr -d '\\0' | wc -c; {USED}
        perl -e 'print join q( ), map {{ sysseek(STDIN, $$_[0] << 20, $$_[1]) // 0 + $! }} [0, 3], [1, 4], [2, 3], [2, 4]'"
    );
    let wanted = "65536\n64\n1048576 1114112 6 2097152";
    must_print(cluster, &[(N1, make, ""), (N1, &read, wanted)])?;
    let mut leader = keep_open(cluster, N1, "sparse")?;
    with_option(cluster, N2, "size=1M", || {
        must_print(cluster, &[(N2, &read, wanted), (N2, "rm sparse", "")])
    })?;
    close(&mut leader)
}

/// A process moves only to a node with room for its segment, and nobody else gets that room. fallocate(2) takes room, too.
pub(super) fn target(cluster: &Cluster) -> Result<()> {
    must_all_have_none(cluster)?;
    must_print(cluster, &[(N1, "yes | head -c 768K >needed", "")])?;
    let (mut stays, mut moves) = (
        keep_open(cluster, N1, "needed")?,
        keep_open(cluster, N1, "needed")?,
    );
    let (pid, take) = (moves.pid(), "fallocate -l 512K other 2>/dev/null; echo $?");
    with_option(cluster, N2, "size=1M", || {
        must_print(cluster, &[(N2, take, "0")])?;
        let asked = cluster.ssictl(N1, &["why", &pid.to_string(), "--to", "n2", "-o", "json"])?;
        for said in [asked, try_migrate(cluster, N1, pid, N2)?] {
            must_refuse(&said, "target-refused")?;
            ensure!(
                said.text().contains("room for segments"),
                "{}",
                said.evidence()
            );
        }
        must_print(cluster, &[(N2, "rm other", "")])?;
        migrate(cluster, N1, pid, N2)?;
        let read = format!("wc -l <needed; {USED}; rm needed other");
        must_print(cluster, &[(N2, take, "1"), (N2, &read, "393216\n768")])
    })?;
    close(&mut stays)?;
    close(&mut moves)?;
    must_all_have_none(cluster)
}

/// Starts a program that has a segment open, which it creates if need be.
pub(super) fn keep_open<'c>(cluster: &'c Cluster, node: Node, name: &str) -> Result<Proc<'c>> {
    let script = format!("exec 3<>/run/ssi_shm/{name}; echo READY; exec cat");
    let proc = Proc::start(cluster, &Start::system(&["sh", "-c", &script]).home(node))?;
    proc.ready()?;
    Ok(proc)
}

/// Ends such a program.
pub(super) fn close(proc: &mut Proc<'_>) -> Result<()> {
    proc.close_input()?;
    must_exit(proc, 0)
}
