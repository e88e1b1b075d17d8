// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs that are on a disk while their machine gets the next release.

use anyhow::Result;

use super::{Version, begin_with, replace, replace_programs, share};
use crate::checkpoint::recorded::{boot_empty, park_store, resume_store, steps};
use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::host::eventually;
use crate::harness::members::SOON;

/// A single server parks a JVM and other work with the old module and this version of the daemon. The new release resumes it.
pub(super) fn parked_by(cluster: &Cluster, daemon: Version) -> Result<()> {
    share(cluster, Version::New)?;
    steps(cluster, N1, "open_desk; open_java")?;
    if daemon == Version::New {
        replace_programs(cluster, N1)?;
    }
    park_store(cluster)?;
    replace(cluster, N1, Version::New)?;
    resume_store(cluster)?;
    cluster.kill_daemon(N1)?;
    boot_empty(cluster)
}

/// What the old release has stored in a cluster counts for the new one: the key of an image file, a protection, and the PIDs
/// that a node reserves for an image on another.
pub(super) fn images(cluster: &Cluster) -> Result<()> {
    begin_with(cluster, &[])?;
    let export = "pid=$(job exported); user ssictl checkpoint $pid -o /home/user/exported.image; kill -- -$pid";
    steps(cluster, N1, export)?;
    let away =
        "pid=$(sleeper user); { ssictl migrate $pid --to n3; ssictl suspend $pid; } >&2; echo $pid";
    let suspended = steps(cluster, N2, away)?;
    steps(cluster, N1, "user ssictl protect $(job protected)")?;
    for on in [N2, N3] {
        replace(cluster, on, Version::New)?;
        cluster.wait_linked(&cluster.nodes())?;
        if on == N2 {
            let next = format!(
                "echo $(({suspended} - 1)) >/proc/sys/kernel/ns_last_pid; true & test $! != {suspended}"
            );
            steps(cluster, N2, &next)?;
        }
    }
    steps(
        cluster,
        N3,
        &format!("ssictl resume {suspended}; kill {suspended}; touch /run/finish"),
    )?;
    steps(
        cluster,
        N2,
        "user ssictl restart /home/user/exported.image; finishes exported",
    )?;
    cluster.kill(N1)?;
    eventually(3 * SOON, || {
        let logs = cluster.on_all(&[N2, N3], |on| cluster.read(on, "/tmp/protected/log"))?;
        let has_finished = logs.iter().flatten().eq(["begun\nfinished protected\n"]);
        Ok((!has_finished).then(|| format!("the protected job has written {logs:?}")))
    })?;
    cluster.start(N1)?;
    cluster.wait_linked(&cluster.nodes())
}
