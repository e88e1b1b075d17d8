// SPDX-License-Identifier: MIT OR Apache-2.0

//! The disk with the state of a node becomes full: "A disk is full" in `Documentation/admin/repair.md`.

use anyhow::{Result, ensure};

use crate::cluster::tool::get;
use crate::harness::cluster::{Cluster, N1, N3};
use crate::harness::host::eventually;
use crate::harness::members::{SOON, whole};

/// The file that takes all room.
const FILLER: &str = "/var/lib/ssid/filler";

/// The node says that it is not ready, and the others go on. With room and a restart, it has what they have agreed on.
pub(super) fn full_disk(cluster: &Cluster) -> Result<()> {
    let said = cluster.sh(
        N3,
        &format!("fallocate -l 1T {FILLER}; cat /dev/zero 2>&1 >>{FILLER}; sync"),
    )?;
    ensure!(said.contains("No space left on device"), "{said}");
    eventually(SOON, || {
        // The last block of the log may have room, and the file system may find some more. If n3 leads, a change may fail.
        let change =
            format!("cat /dev/zero >>{FILLER}; ssictl kv put full $(printf %4000s | tr ' ' x)");
        cluster.exec(N3, &["sh", "-c", &change])?;
        let ready = get(cluster, N3, "/readyz")?;
        Ok((!ready.starts_with("503")).then_some(ready))
    })?;
    let log = cluster.sh(
        N3,
        "journalctl -u ssid --no-pager -o export | grep -ac 'No space left' || true",
    )?;
    ensure!(log != "0", "the journal of n3 does not name the cause");
    eventually(SOON, || {
        let output = cluster.ssictl(N1, &["kv", "put", "full", "meanwhile"])?;
        Ok((output.status != 0).then(|| output.evidence()))
    })?;

    cluster.sh(N3, &format!("rm {FILLER}; systemctl restart ssid"))?;
    whole(cluster, N3, &["n1", "n2", "n3"])?;
    let value = cluster.sh(N3, "ssictl kv get full")?;
    ensure!(value == "meanwhile", "n3 has {value:?}");
    cluster.sh(N3, "ssictl kv rm full && ssictl audit verify")?;
    cluster.wait_linked(&cluster.nodes())
}
