// SPDX-License-Identifier: MIT OR Apache-2.0

//! A file is opened again with the rights of whoever has opened it, and never with those of `su` or `sudo`.

use anyhow::{Context, Result, ensure};

use super::sudo::with_sudo;
use super::{SHUT_DOWN, drain, find, must_say, remove_leftovers, ties};
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};

/// Runs a line with the functions of `openers.sh`, and returns what it prints.
fn step(cluster: &Cluster, on: Node, line: &str) -> Result<String> {
    let script = format!("{}\n{line}", include_str!("openers.sh"));
    let output = cluster.exec_with(on, &["bash", "-c", &script], b"", SHUT_DOWN)?;
    ensure!(
        output.status == 0,
        "`{line}` on {on}: {}",
        output.evidence()
    );
    Ok(output.text().trim().to_owned())
}

/// A user leaves `su` at its prompt. Its resume creates and opens nothing as root.
pub(super) fn su(cluster: &Cluster) -> Result<()> {
    step(cluster, N1, "stored_su; clean").map(drop)
}

/// A file that root has opened under a path of a user is only ever the same file again. Temporary files come back.
pub(super) fn pinned(cluster: &Cluster) -> Result<()> {
    step(
        cluster,
        N1,
        "stored_file_of_root; stored_temporary; stored_replaced_log; stored_behind_link; clean",
    )
    .map(drop)
}

/// `sudo -u nobody job >out` is resumed, and so is a server below sudo.
pub(super) fn sudo(cluster: &Cluster) -> Result<()> {
    let line = "stored_jobs; stored_socket_of_root; stored_directory_of_root; clean; rm -r $SHARED /tmp/of-user";
    with_sudo(cluster, || step(cluster, N1, line).map(drop))
}

/// `su` has inherited a socket, whose directory is a link on the other nodes.
pub(super) fn drain_su(cluster: &Cluster) -> Result<()> {
    cluster.on_all(&[N2, N3], |on| step(cluster, on, "prepare; plant_link"))?;
    let pid = step(cluster, N1, "start_listening_su")?;
    let said = cluster.ssictl_within(N2, &["drain", "n1"], SHUT_DOWN)?;
    ensure!(said.text().contains(&pid), "{}", said.evidence());
    cluster.on_all(&[N2, N3], |on| step(cluster, on, "nothing_appeared"))?;
    cluster.on_all(&[N1, N2, N3], |on| {
        step(cluster, on, "pkill -KILL -x su || true; clean")
    })?;
    must_say(cluster, "node uncordon n1", 0, &[]).map(drop)
}

/// `sudo -u nobody job >out` keeps its output in a drain, and on the way back.
pub(super) fn drain_sudo(cluster: &Cluster) -> Result<()> {
    const SLICE: &str = "/sys/fs/cgroup/user.slice";
    with_sudo(cluster, || {
        cluster.on_all(&[N1, N3], |on| remove_leftovers(cluster, on))?;
        // A drain takes the programs of root only from a session.
        let login = format!(
            "mkdir -p {SLICE}/session-1.scope; echo $$ >{SLICE}/session-1.scope/cgroup.procs"
        );
        let pids = step(cluster, N1, &format!("{login}; start_jobs"))?;
        must_say(cluster, "node cordon n2", 0, &[])?;
        let said = drain(cluster, &[])?;
        for pid in pids.lines() {
            let pid = pid.parse()?;
            let left = ties(cluster, pid)?;
            ensure!(
                find(&said, pid)?["to"] == 3 && left.is_empty(),
                "{left:?}, {said:?}"
            );
        }
        step(cluster, N3, "jobs_write").with_context(|| format!("{said:?}"))?;
        must_say(cluster, "node uncordon n2", 0, &[])?;
        must_say(
            cluster,
            "node uncordon n1 --bring-back",
            0,
            &["moved to n1"],
        )?;
        step(cluster, N1, "jobs_write")?;
        for pid in pids.lines() {
            step(cluster, N1, &format!("end {pid}"))?;
        }
        step(
            cluster,
            N1,
            &format!("rm -r $SHARED /tmp/of-user; rmdir {SLICE}/*.scope; rmdir --ignore-fail-on-non-empty {SLICE}"),
        )
        .map(drop)
    })
}
