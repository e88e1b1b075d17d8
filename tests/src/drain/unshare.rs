// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs that an ordinary user has started with unshare(1).

use anyhow::{Result, ensure};

use super::{SHUT_DOWN, as_user, drain, end_jobs, find, must_say, spawn};
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::ssictl::{must_refuse, try_migrate};

/// The end of a script: the shell takes the name `job`, and stands still.
const STOP: &str = "printf job >/proc/self/comm; kill -STOP $$";

fn start(cluster: &Cluster, command: &str, script: &str) -> Result<u32> {
    let line = spawn(&format!("{command} sh -ec '{script}\n{STOP}'"));
    let line = format!("{line}; while grep -qvx job /proc/$!/comm; do sleep 0.2; done; kill -0 $!");
    Ok(as_user(cluster, N1, &line)?.parse()?)
}

/// The rights of all threads of a family, how many namespaces they and process 1 have, and the host name inside.
fn state(cluster: &Cluster, on: Node, pid: u32) -> Result<String> {
    let script = format!(
        "cd /proc; all=$(for p in {pid} $(cat {pid}/task/{pid}/children); do echo $p/task/*; done)
        grep -E '^(Uid|Gid|Groups|Cap...|NoNewPrivs):|^ |^deny' $(for t in $all; do echo $t/status $t/?id_map $t/setgroups; done) | sort
        readlink $(for t in 1 $all; do echo $t/ns/user $t/ns/uts $t/ns/ipc; done) | sort -u | wc -l
        nsenter -u -t {pid} hostname"
    );
    cluster.sh(on, &script)
}

/// A shell, and a child with a thread and without capabilities. n2 allows no user namespaces.
pub(super) fn kept(cluster: &Cluster) -> Result<()> {
    let script = r#"hostname box
        setpriv --bounding-set -all --nnp python3 -Sc "import _thread, time; _thread.start_new_thread(time.sleep, (999,)); time.sleep(999)" &
        until grep -q "^Threads:.2" /proc/$!/status; do sleep 0.2; done"#;
    let pid = start(cluster, "unshare -rui", script)?;
    let before = state(cluster, N1, pid)?;
    ensure!(before.ends_with("\n6\nbox"), "{before}");
    must_refuse(&try_migrate(cluster, N1, pid, N3)?, "namespace")?;
    let limit = cluster.sh(N2, "sysctl -n user.max_user_namespaces; sysctl -q user.max_user_namespaces=0; ssictl node cordon n3 >/dev/null")?;
    must_say(cluster, "drain n1", 1, &["job (user 1000) stays"])?;
    cluster.sh(N2, "ssictl node uncordon n3")?;
    let said = drain(cluster, &[])?;
    cluster.sh(N2, &format!("sysctl user.max_user_namespaces={limit}"))?;
    ensure!(find(&said, pid)?["to"] == 3, "{said:?}");
    let away = state(cluster, N3, pid)?;
    must_say(
        cluster,
        "node uncordon n1 --bring-back",
        0,
        &["job (user 1000) moved to n1"],
    )?;
    for now in [away, state(cluster, N1, pid)?] {
        ensure!(now == before, "{before}\nhas become\n{now}");
    }
    cluster.sh(N1, &format!("pkill -P {pid}"))?;
    end_jobs(cluster)
}

/// What the target would not create exactly stays.
pub(super) fn refused(cluster: &Cluster) -> Result<()> {
    let mut all = Vec::new();
    for (command, script, why) in [
        ("unshare -rm", "", "namespace"),
        ("unshare -rn", "", "namespace"),
        ("unshare -rp", "", "namespace"),
        ("unshare -rC", "", "cannot be created"),
        ("unshare -rT", "", "cannot be created"),
        ("unshare -r unshare -r", "", "nested"),
        (
            "unshare -r",
            "echo 0 >/proc/sys/user/max_user_namespaces",
            "has settings",
        ),
        ("unshare -ri", "ipcmk -Q", "with objects"),
        ("unshare -r", "exec 3</proc/self/status", "file of /proc"),
        (
            "unshare -r",
            "unshare -u sh -c \"printf job >/proc/self/comm; kill -STOP \\$\\$\" &",
            "several UTS",
        ),
        ("unshare -r", "", "other processes stay"),
    ] {
        all.push((start(cluster, command, script)?, why));
    }
    let last = all[all.len() - 1].0;
    start(
        cluster,
        &format!("nsenter -U --preserve-credentials -t {last}"),
        "",
    )?;
    let said = cluster
        .ssictl_within(N2, &["drain", "n1"], SHUT_DOWN)?
        .text();
    for (pid, why) in all {
        let is_it = |line: &str| {
            line.starts_with(&format!("{pid} job (user 1000) stays")) && line.contains(why)
        };
        ensure!(
            said.lines().any(is_it),
            "{pid} should stay for {why:?}:\n{said}"
        );
    }
    end_jobs(cluster)
}
