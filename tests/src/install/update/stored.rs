// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs that are on a disk while their machine gets the next release.

use anyhow::{Context, Result};

use super::{Version, begin_with, install, replace, replace_programs, share};
use crate::checkpoint::recorded::{boot_empty, park_store, resume_store, steps};
use crate::harness::cluster::{Cluster, Kind, N1, N2, N3};
use crate::harness::host::eventually;
use crate::harness::members::SOON;
use crate::harness::script;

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

/// The old daemon is killed in a park, in a resume, and while a program lacks pages. The new one goes on from its notes in `/run/ssid`.
pub(super) fn taken_over(cluster: &Cluster) -> Result<()> {
    const STEPS: &str = concat!(
        include_str!("../../checkpoint/reboot.sh"),
        include_str!("../../checkpoint/pause.sh")
    );
    let steps = |text: &str| script::sh(cluster, N1, &format!("{STEPS}\n{text}"));
    share(cluster, Version::Old)?;
    share(cluster, Version::New)?;
    cluster.program(Kind::Static, "sweep", &[N1])?;
    for (old, new) in [
        (
            r#"printf '#!/bin/sh\necho $1 >>%s\n' $LOGS/hook.log | install -D /dev/stdin /etc/ssid/hooks.d/log
            start_counters; at_moment 'ssictl drain --park' 'has_frozen 1' 'pkill -KILL -x ssid'"#,
            "ssictl resume --parked || true; soon says hook resume; rm -r /etc/ssid/hooks.d; soon none_is_parked; count_once",
        ),
        (
            "park; at_moment 'ssictl resume --parked' has_used_one 'pkill -KILL -x ssid'",
            "continue_counters; count_once; end_all",
        ),
        (
            "resume_slowly churn; pkill -KILL -x ssid; sleep 2; (($(mib_of one) < 90))",
            "is_right one; end_all",
        ),
    ] {
        install(cluster, N1, Version::Old)?;
        cluster.stop_daemon(N1)?;
        cluster.start_daemon(N1)?;
        steps(old)?;
        install(cluster, N1, Version::New)?;
        cluster.start_daemon(N1)?;
        steps(new).context(old)?;
    }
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
