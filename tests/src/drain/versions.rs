// SPDX-License-Identifier: MIT OR Apache-2.0

//! A drain prefers a node with the versions that a program has loaded.

use anyhow::Result;

use super::{as_user, end_jobs, must_say, spawn};
use crate::harness::cluster::{Cluster, N1, N2, N3};

/// The program was replaced on n1. Each other node in turn still has the old one, and at last none.
pub(super) fn preferred(cluster: &Cluster) -> Result<()> {
    let install = |on, program| cluster.sh(on, &format!("install -D /usr/bin/{program} /opt/job"));
    install(N1, "sleep")?;
    let start = spawn("/opt/job 3000") + "; until grep -qx job /proc/$!/comm; do sleep 0.2; done";
    let pid = as_user(cluster, N1, &start)?;
    install(N1, "true")?;
    // Without a reason, each dry run would choose the other node.
    for (old, new) in [(N3, N2), (N3, N2), (N2, N3)] {
        install(old, "sleep")?;
        install(new, "true")?;
        must_say(
            cluster,
            "drain n1 --dry-run",
            0,
            &[&format!("{pid} job (user 1000) would move to {old}\n")],
        )?;
    }
    install(N2, "true")?;
    for words in ["drain n1 --dry-run", "drain n1"] {
        must_say(cluster, words, 0, &["lacks the loaded version of /opt/job"])?;
    }
    cluster.on_all(&cluster.nodes(), |on| cluster.sh(on, "rm /opt/job"))?;
    end_jobs(cluster)
}
