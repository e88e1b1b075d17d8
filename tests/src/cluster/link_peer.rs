// SPDX-License-Identifier: MIT OR Apache-2.0

//! A script takes the place of the peer of a module.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::harness::cluster::{Cluster, Kind, N1};

/// A program on n1 plays the peer of the module there, which echoes what it receives. The program resumes sessions,
/// breaks sockets, restarts and sends garbage. It also loads and unloads the module, at the end many times with links
/// in every state. It gives the module the ID 1, which the PIDs of kernel threads could prevent on another node.
pub(crate) fn link_peer(cluster: &Cluster) -> Result<()> {
    for module in ["module_peer.py", "module_cycles.py"] {
        cluster.program(Kind::Script, module, &[N1])?;
    }
    let script = cluster.program(Kind::Script, "link_peer.py", &[N1])?;
    cluster.stop_daemon(N1)?;
    cluster.unload(N1)?;
    // New processes need numbers outside every node's range again, as after a boot.
    cluster.sh(N1, "echo 2000 > /proc/sys/kernel/ns_last_pid")?;
    let words = ["python3", &script, "/opt/unum/ssi.ko", "24"];
    let output = cluster.exec_with(N1, &words, b"", Duration::from_secs(400))?;
    ensure!(output.status == 0, "{}", output.evidence());
    cluster.kill(N1)?;
    cluster.start(N1)?;
    cluster.wait_linked(&cluster.nodes())
}
