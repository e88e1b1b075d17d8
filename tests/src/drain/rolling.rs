// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl cluster reboot`, on machines that systemd really reboots.

use anyhow::{Context, Result, ensure};

use super::{Counter, SHUT_DOWN, as_user, must_say, remove_leftovers};
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::place::task;
use crate::moves::fail::bring_back;

const NEED: &str = "touch /run/reboot-required";
const NOTICE: &str = "cat /run/motd.d/unum-reboot 2>/dev/null || echo no notice";
const STATUS: &str = "ssictl cluster reboot status";

/// Waits until a line of the shell prints all of `parts`.
fn until(cluster: &Cluster, on: Node, line: &str, parts: &[&str]) -> Result<()> {
    eventually(SHUT_DOWN, || {
        let said = cluster.sh(on, line)?;
        Ok((!parts.iter().all(|part| said.contains(part)))
            .then(|| format!("{on} lacks {parts:?}: {said}")))
    })
}

/// A line of the shell that types into the user's tmux, and prints what that shows.
fn python(code: &str) -> String {
    format!("runuser -u user -- tmux send '{code}' Enter \\; capture-pane -p 2>&1; true")
}

/// The user logs in to n1 by ssh and types a line. The login lasts as long as the service `unit`.
fn log_in(cluster: &Cluster, unit: &str, line: &str) -> Result<()> {
    let ssh = "TERM=vt100 ssh -tt -i /etc/ssh/keys/user user@n1";
    let start = format!("systemd-run -q -u {unit} sh -c '(echo \"{line}\"; sleep 3000) | {ssh}'");
    cluster.sh(N1, &start).map(drop)
}

/// Waits until a machine has reset itself, which ends its QEMU. No other one may have.
fn goes_down(cluster: &Cluster, node: Node) -> Result<()> {
    eventually(2 * SHUT_DOWN, || {
        let machines = String::from_utf8(cluster.command(&["status"]).output()?.stdout)?;
        let off = Vec::from_iter(
            machines
                .lines()
                .filter_map(|line| line.strip_suffix(" off")),
        );
        if off.is_empty() {
            let said = cluster.sh(N3, STATUS)?;
            ensure!(!said.contains("has stopped"), "{said}");
            return Ok(Some(said));
        }
        ensure!(
            off == [node.to_string()],
            "it is the turn of {node}: {machines}"
        );
        Ok(None)
    })
}

/// A run stops before a loss, and at a node that stays away. Then a window reboots the node on which it was set.
pub(super) fn reboot(cluster: &Cluster) -> Result<()> {
    let all = || {
        cluster.on_all(&cluster.nodes(), |on| remove_leftovers(cluster, on))?;
        let counter = Counter::start(cluster, N1, "rolling")?;
        cluster.on_all(&[N1, N2], |on| cluster.sh(on, NEED))?;
        before_a_loss(cluster).context("before a loss")?;
        busy_logins(cluster).context("with busy logins")?;
        late_node(cluster, &counter).context("with a late node")?;
        window(cluster).context("in a window")?;
        counter.must_count(cluster, N1)?;
        counter.end(cluster, N1)
    };
    all().with_context(|| {
        let log = |on| {
            cluster.sh(
                on,
                "journalctl -u ssid | grep -i 'reboot\\|stays' | tail -20",
            )
        };
        [N1, N2, N3]
            .map(|on| log(on).unwrap_or_default())
            .join("\n")
    })
}

/// With `--park`, a program for which no node has room waits on the disk.
pub(super) fn park(cluster: &Cluster) -> Result<()> {
    remove_leftovers(cluster, N1)?;
    let counter = Counter::start(cluster, N1, "rolling-park")?;
    cluster.sh(
        N1,
        &format!("{NEED}; ssictl node cordon n2 && ssictl node cordon n3"),
    )?;
    must_say(
        cluster,
        "cluster reboot --if-needed --park --no-wait",
        0,
        &["is running"],
    )?;
    goes_down(cluster, N1)?;
    bring_back(cluster, N1)?;
    until(cluster, N1, STATUS, &["is done", "n1: done"])?;
    counter.must_count(cluster, N1)?;
    cluster.sh(N1, "ssictl node uncordon n2 && ssictl node uncordon n3")?;
    counter.end(cluster, N1)
}

fn before_a_loss(cluster: &Cluster) -> Result<()> {
    let refused = as_user(cluster, N1, "! ssictl cluster reboot 2>&1")?;
    ensure!(refused.contains("only root"), "{refused}");
    cluster.sh(
        N1,
        "systemd-run -q -p Type=exec -u notebook --uid user sleep 7005",
    )?;
    let parts = [
        "notebook.service",
        "n2: ready",
        "n3: skipped",
        "would stop before n1",
    ];
    must_say(cluster, "cluster reboot --if-needed --dry-run", 0, &parts)?;
    must_say(
        cluster,
        "cluster reboot --if-needed",
        1,
        &["n1 was not rebooted", "sleep cannot move"],
    )?;
    let list = cluster.sh(N1, "systemctl stop notebook && ssictl node ls")?;
    ensure!(!list.contains("cordoned"), "{list}");
    Ok(())
}

/// A script around a tmux is work, and so is a lone tee. A tmux that ends with its client stops the reboot.
fn busy_logins(cluster: &Cluster) -> Result<()> {
    let all = "ps -u user -o comm=";
    // The server must not inherit the local file. That loss would stop the reboot before any client is hung up.
    as_user(
        cluster,
        N1,
        "echo 'tmux -L job new cat 3>&-; true' >/home/user/job.sh",
    )?;
    cluster.sh(N1, "install -d -o user /run/staying")?;
    log_in(cluster, "script", "exec dash job.sh 3>/run/staying/script")?;
    log_in(cluster, "copy", "exec tee copy 3>/run/staying/copy")?;
    until(cluster, N1, all, &["cat", "tee"])?;
    must_say(
        cluster,
        "cluster reboot --if-needed --dry-run",
        0,
        &["dash may lose", "tee may lose"],
    )?;
    cluster.sh(N1, "systemctl stop script copy")?;
    let clients = "runuser -u user -- tmux -L job ls -F 'clients: #{session_attached}'";
    until(cluster, N1, clients, &["clients: 0"])?;
    log_in(cluster, "brittle", "tmux -L job attach")?;
    until(cluster, N1, clients, &["clients: 1"])?;
    as_user(cluster, N1, "tmux -L job set -g exit-unattached on")?;
    must_say(
        cluster,
        "cluster reboot --if-needed",
        1,
        &["n1 was not rebooted"],
    )?;
    until(cluster, N1, "journalctl -u ssid -o cat", &["cat has ended"])?;
    remove_leftovers(cluster, N1)
}

fn late_node(cluster: &Cluster, counter: &Counter) -> Result<()> {
    // A login that waits at its prompt is no obstacle.
    cluster.sh(
        N1,
        "systemd-run -q -u prompt sh -c 'sleep 3000 | script -qc \"exec login -f user\" /dev/null'",
    )?;
    // Nor is one that is attached to a tmux, or that keeps a log of the command.
    log_in(cluster, "attached", "tmux new python3; touch next-step")?;
    until(
        cluster,
        N1,
        "ps -u user -o args= | grep -c ^-bash; true",
        &["2"],
    )?;
    until(cluster, N1, &python("x=42;x+100"), &["142"])?;
    let dry = "ssh -n n1 'ssictl cluster reboot --if-needed --dry-run | tee /run/plan'";
    until(cluster, N1, dry, &["n1: ready"])?;
    must_say(
        cluster,
        "cluster reboot --if-needed --no-wait --timeout 30s",
        0,
        &["is running"],
    )?;
    must_say(
        cluster,
        "cluster reboot",
        5,
        &["another reboot is not over"],
    )?;
    goes_down(cluster, N1)?;
    until(cluster, N3, STATUS, &["has failed: n1"])?;
    counter.must_count(cluster, N3)?;
    bring_back(cluster, N1)?;
    until(cluster, N1, STATUS, &["n1: done", "n2: not rebooted"])?;
    let here = task(cluster, N1, counter.pid)?.map(|task| task.comm);
    ensure!(here.as_deref() == Some("python3"), "on n1 is {here:?}");
    until(cluster, N1, &python("x+200"), &["242"])?;
    as_user(cluster, N1, "tmux kill-server && ! ls /home/user/next-step")?;
    cluster.sh(N3, "ssictl cluster reboot cancel").map(drop)
}

fn window(cluster: &Cluster) -> Result<()> {
    let set = |from: &str| {
        let window =
            format!("$(LC_ALL=C date -d '{from}' '+%a %H:%M')-$(date -d '{from} 2 hours' +%H:%M)");
        cluster.sh(N2, &format!("ssictl cluster reboot --window \"{window}\""))
    };
    set("tomorrow")?;
    until(cluster, N2, NOTICE, &["due for a reboot"])?;
    cluster.sh(N2, "ssictl node cordon n2")?;
    set("5 minutes ago")?;
    goes_down(cluster, N2)?;
    bring_back(cluster, N2)?;
    until(cluster, N2, STATUS, &["is done", "n1: skipped", "n2: done"])?;
    let list = cluster.sh(N1, "ssictl node ls | grep cordoned")?;
    ensure!(list.lines().count() == 1 && list.contains("n2"), "{list}");
    cluster.sh(
        N1,
        "ssictl cluster reboot --window off && ssictl node uncordon n2",
    )?;
    until(cluster, N2, NOTICE, &["no notice"])
}
