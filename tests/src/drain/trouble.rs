// SPDX-License-Identifier: MIT OR Apache-2.0

//! A user makes trouble with what is his own. The drain ends, names all that would end with the node, and moves the rest.

use std::collections::BTreeMap;
use std::thread;

use anyhow::{Context, Result, anyhow, ensure};

use super::services::Manager;
use super::{KEEPER, SHUT_DOWN, as_user, spawn};
use crate::harness::cluster::{Cluster, Kind, N1, N2, N3};
use crate::harness::host::{Output, eventually};
use crate::harness::members::{SOON, ok};
use crate::harness::place::task;
use crate::harness::ssictl::migrate;

/// Where `trouble.py` names its processes, and how many these are.
const NOTES: &str = "/tmp/trouble";
const PROCESSES: usize = 9;
/// The control group of the user's service manager.
const MANAGER: &str = "/sys/fs/cgroup/user.slice/user-1000.slice/user@1000.service";
/// What keeps that manager from starting the service of `trouble.py` again.
const HOLD: &str = "/etc/systemd/user/trouble.service.d/ssid-moved-1000.conf";

/// PIDs, by what the processes are called in this test.
type Pids = BTreeMap<String, u32>;

pub(super) fn trouble(cluster: &Cluster) -> Result<()> {
    let mut pids = start(cluster)?;
    let output = drain_with_changes(cluster, &mut pids)?;
    let said = output.text();
    ensure!(
        output.status == 1 && !said.contains("safe"),
        "{}",
        output.evidence()
    );
    let staying = [
        ("tracer", "traced"),
        ("frozen", "frozen"),
        ("returns", "come here meanwhile"),
        ("late", "left meanwhile"),
    ];
    for (name, why) in staying {
        let begin = format!("{} ", pids[name]);
        let is_named = |line: &str| {
            line.starts_with(&begin) && line.contains(" stays: ") && line.contains(why)
        };
        ensure!(said.lines().any(is_named), "{name} is not named in {said}");
    }
    ensure!(
        said.matches(" stays: ").count() == staying.len(),
        "{pids:?}: {said}"
    );
    let mut gone = pids.clone();
    gone.retain(|name, _| staying.iter().all(|one| one.0 != name));
    must_have_left(cluster, &gone)?;

    let tracer = pids.remove("tracer").context("no tracer")?;
    as_user(
        cluster,
        N1,
        &format!("kill -KILL -{tracer}; echo 0 >{MANAGER}/frozen/cgroup.freeze"),
    )?;
    super::remove_leftovers(cluster, N1)?;
    let said = ok(cluster.ssictl_within(N2, &["drain", "n1"], SHUT_DOWN)?)?;
    ensure!(said.ends_with("n1 is empty: safe to reboot"), "{said}");
    must_have_left(cluster, &pids)?;
    end(cluster, &pids)
}

/// Starts a program among those of the user. A drain would leave it alone in the service that carries out commands for tests.
fn sleeper(cluster: &Cluster) -> Result<u32> {
    let script = format!(
        "set -e; mkdir -p {MANAGER}/sleepers; echo $$ >{MANAGER}/sleepers/cgroup.procs; {}",
        spawn("setpriv --reuid user --regid user --init-groups sleep 3002")
    );
    let pid = cluster.sh(N1, &script)?.parse()?;
    eventually(SOON, || {
        let comm = task(cluster, N1, pid)?.map(|task| task.comm);
        Ok((comm.as_deref() != Some("sleep")).then(|| format!("{pid} is {comm:?}")))
    })?;
    Ok(pid)
}

/// Starts the processes on n1, and makes the trouble that comes before the drain.
fn start(cluster: &Cluster) -> Result<Pids> {
    cluster.sh(
        N1,
        "loginctl enable-linger user && systemctl start user@1000",
    )?;
    let script = cluster.program(Kind::Script, "trouble.py", &cluster.nodes())?;
    let settings = format!(
        "Delegate=yes\nStandardOutput=null\nStandardError=null\nExecStart=python3 {script} {NOTES}"
    );
    Manager::User.start(cluster, "trouble", &settings)?;
    let mut pids = Pids::new();
    eventually(SOON, || {
        let text = cluster.read(N1, NOTES)?.unwrap_or_default();
        for (name, pid) in text.lines().filter_map(|line| line.split_once(' ')) {
            pids.insert(name.to_owned(), pid.parse()?);
        }
        Ok((pids.len() < PROCESSES).then_some(text))
    })?;
    pids.insert("returns".to_owned(), sleeper(cluster)?);
    for name in ["deputy-stopped", "deputy-frozen"] {
        migrate(cluster, N1, pids[name], N2)?;
    }
    let trouble = format!(
        "set -e; kill -STOP {} {}
        for group in frozen deputy-frozen; do
            echo 1 >{MANAGER}/$group/cgroup.freeze
            until grep -q 'frozen 1' {MANAGER}/$group/cgroup.events; do sleep 0.1; done
        done",
        pids["stopped"], pids["deputy-stopped"]
    );
    as_user(cluster, N1, &trouble)?;
    Ok(pids)
}

/// Drains n1. The user has stopped his service manager, so the drain waits after its moves. Meanwhile he moves one program back, and
/// a new one away.
fn drain_with_changes(cluster: &Cluster, pids: &mut Pids) -> Result<Output> {
    let manager = cluster.sh(N1, "systemctl show -P MainPID user@1000")?;
    as_user(cluster, N1, &format!("kill -STOP {manager}"))?;
    thread::scope(|scope| {
        let drain = scope.spawn(|| cluster.ssictl_within(N2, &["drain", "n1"], SHUT_DOWN));
        let mut change = || {
            eventually(SHUT_DOWN, || {
                let is_over = cluster.read(N1, HOLD)?.is_some() || drain.is_finished();
                Ok((!is_over).then(|| "the service is not held".to_owned()))
            })?;
            migrate(cluster, N1, pids["returns"], N1)?;
            let late = sleeper(cluster)?;
            pids.insert("late".to_owned(), late);
            migrate(cluster, N1, late, N3)
        };
        let changed = change();
        as_user(cluster, N1, &format!("kill -CONT {manager}"))?;
        let output = drain.join().map_err(|_| anyhow!("a thread panicked"))??;
        changed.with_context(|| output.evidence())?;
        Ok(output)
    })
}

/// Each of these processes lives on another node, and n1 has only its keeper.
fn must_have_left(cluster: &Cluster, pids: &Pids) -> Result<()> {
    for (name, &pid) in pids {
        eventually(SOON, || {
            let here = task(cluster, N1, pid)?;
            let is_kept = here.as_ref().is_some_and(|task| task.comm == KEEPER);
            Ok((!is_kept).then(|| format!("for {name}, n1 has {here:?}")))
        })?;
        let there = task(cluster, N2, pid)?.or(task(cluster, N3, pid)?);
        let state = there.map(|task| task.state);
        let expected = if name.ends_with("stopped") { 'T' } else { 'S' };
        ensure!(state == Some(expected), "{name} has the state {state:?}");
    }
    Ok(())
}

fn end(cluster: &Cluster, pids: &Pids) -> Result<()> {
    let pids = Vec::from_iter(pids.values().map(u32::to_string)).join(" ");
    cluster.sh(N1, &format!("kill -KILL {pids}; ssictl node uncordon n1"))?;
    eventually(SOON, || cluster.read(N1, HOLD))?;
    let clean = "loginctl disable-linger user; systemctl stop user@1000; rm /etc/systemd/user/trouble.service";
    cluster.sh(N1, clean).map(drop)
}
