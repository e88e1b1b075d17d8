// SPDX-License-Identifier: MIT OR Apache-2.0

//! A node goes down without a drain. A program that is away lives on, although it is tied to that node.

use anyhow::{Result, ensure};

use super::{SHUT_DOWN, end_jobs, job, must_say};
use crate::harness::cluster::{Cluster, Kind, N1, N2};
use crate::harness::host::eventually;
use crate::harness::members::{SOON, ok, whole};
use crate::harness::place::task;
use crate::harness::ssictl::migrate;
use crate::moves::fail::bring_back;

/// Where `detach.py` says what it has seen.
const NOTES: &str = "/home/user/tied";

/// Runs the command of `ssid-detach.service`, and cuts the power.
pub(super) fn by_command(cluster: &Cluster) -> Result<()> {
    outlives(cluster, |parent| {
        let words = ["drain", "--self", "--detach-only"];
        ok(cluster.ssictl_within(N1, &words, SHUT_DOWN)?)?;
        let here = task(cluster, N1, parent)?.map(|task| task.comm);
        ensure!(
            here.as_deref() == Some("python3"),
            "of the parent, n1 has {here:?}"
        );
        cluster.kill(N1)?;
        wait_for_death(cluster)
    })
}

/// Shuts the machine down. Nobody has enabled any unit but that of the daemon.
pub(super) fn by_shutdown(cluster: &Cluster) -> Result<()> {
    // Another test may have left it enabled.
    cluster.sh(N1, "systemctl disable --now ssid-drain || true")?;
    outlives(cluster, |_| {
        cluster.sh(N1, "systemctl halt --no-block")?;
        wait_for_death(cluster)?;
        cluster.kill(N1)
    })
}

fn wait_for_death(cluster: &Cluster) -> Result<()> {
    eventually(SHUT_DOWN, || {
        let list = cluster.sh(N2, "ssictl node ls")?;
        Ok((!list.contains("dead")).then_some(list))
    })
}

/// A program on n2 has a parent, a terminal and a connection on n1. `go_down` gets the PID of that parent.
fn outlives(cluster: &Cluster, go_down: impl FnOnce(u32) -> Result<()>) -> Result<()> {
    let script = cluster.program(Kind::Script, "detach.py", &cluster.nodes())?;
    let line = format!(
        "rm -f {NOTES}; setsid python3 {script} {NOTES} </dev/null >/dev/null 2>&1 & sleep 0.5"
    );
    ok(cluster.exec_with(N1, &["su", "-", "user", "-c", &line], b"", SHUT_DOWN)?)?;
    let (mut pid, mut parent) = (0_u32, 0_u32);
    eventually(SOON, || {
        let text = cluster.read(N1, NOTES)?.unwrap_or_default();
        let Some((first, second)) = text.trim().split_once(' ') else {
            return Ok(Some(format!("{NOTES} has {text:?}")));
        };
        (pid, parent) = (first.parse()?, second.parse()?);
        Ok(None)
    })?;
    let threads = || cluster.sh(N1, &format!("ls /proc/{pid}/task"));
    let own = threads()?;
    migrate(cluster, N1, pid, N2)?;
    let has_noted = |last: &str| {
        eventually(SHUT_DOWN, || {
            let text = cluster.read(N2, NOTES)?.unwrap_or_default();
            let lives = task(cluster, N2, pid)?.is_some_and(|task| !task.is_dead());
            ensure!(lives, "it has ended after {text:?}");
            Ok((!text.trim_end().ends_with(last)).then_some(text))
        })
    };

    go_down(parent)?;
    let seen = has_noted("connection failed\nterminal hung up");
    bring_back(cluster, N1)?;
    seen?;
    whole(cluster, N1, &["n1", "n2", "n3"])?;
    let list = cluster.sh(N1, "ssictl node ls")?;
    ensure!(!list.contains("cordoned"), "{list}");
    let kept = threads()?;
    ensure!(kept == own, "of the IDs {own:?}, n1 reserves {kept:?}");
    cluster.sh(N1, &format!("kill -USR1 {pid}"))?;
    has_noted("lives")?;
    cluster.sh(N1, &format!("kill {pid}; rm {NOTES}"))?;
    eventually(SHUT_DOWN, || {
        let keeper = task(cluster, N1, pid)?.filter(|task| !task.is_dead());
        Ok(keeper.map(|task| format!("n1 still has {task:?}")))
    })
}

/// As after a boot, the next PIDs of n1 are among the thread IDs of a job. Tasks start there at the moment when the keeper ends.
pub(super) fn thread_ids(cluster: &Cluster) -> Result<()> {
    let with_gaps = "import _thread
for nap in [0, 0, 0, 3000] * 50: _thread.start_new_thread(time.sleep, (nap,))";
    let pid = job(cluster, with_gaps, "")?;
    must_say(cluster, "drain n1", 0, &[])?;
    cluster.sh(
        N1,
        &format!("until grep -q ssi-keeper /proc/{pid}/comm; do sleep 0.2; done"),
    )?;
    let find =
        format!("import _thread; last = '/proc/{pid}/task/' + os.listdir('/proc/{pid}/task')[50]");
    let rush = "while os.path.exists(last): time.sleep(0.002)
for _ in range(30): _thread.start_new_thread(time.sleep, (3000,))";
    job(cluster, &find, rush)?;
    cluster.sh(N1, &format!("echo {pid} >/proc/sys/kernel/ns_last_pid"))?;
    let words = "node uncordon n1 --bring-back";
    must_say(cluster, words, 0, &["1 came back"]).and(end_jobs(cluster))
}
