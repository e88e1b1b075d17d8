// SPDX-License-Identifier: MIT OR Apache-2.0

//! Unum on machines like those of its users. systemd is as Debian ships it, the disks keep their content, and two nodes have
//! `/home` from a third machine by NFS. The tests install, use, upgrade and remove Unum with the commands of the administrator's
//! guide: first the packages, and at the end the files that `make all` builds.

mod account;
mod alone;
mod dkms;
mod from_release;
mod grub;
mod kexec;
mod nfs;
mod rolling;
pub mod setup;
mod site;
mod story;
mod tour;

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};

use self::setup::{
    BEFORE, FILES, LIST, NODES, PATIENT, TYPED, healthy, install, installed, prepared, purge,
    reboot, type_in, type_script, until_reboot,
};
use crate::drain::{self, Counter};
use crate::harness::cluster::{Cluster, N1, N2, Node};
use crate::harness::guide;
use crate::harness::host::eventually;
use crate::harness::lines;
use crate::harness::members::{SOON, join_line, ok, whole};
use crate::harness::packages;
use crate::harness::place::{Doing, prove_runs, task};
use crate::harness::proc::{End, Proc, Start};
use crate::harness::suite::{Leg, Test};
use crate::moves::hop;

/// Longest time in which a parent learns that a process has ended with its host.
const TOLD: Duration = Duration::from_secs(120);

/// The tests. Each continues with the machines as the previous one left them, or installs Unum if it is not there.
pub fn tests() -> Vec<Test> {
    let tests = vec![
        Test::new("new-kernel", story::new_kernel),
        Test::new("boot", boot),
        Test::new("selftest", |cluster| {
            setup::installed(cluster).and_then(|()| super::selftest::passes(cluster))
        }),
        Test::new("nfs", nfs::at_work),
        Test::new("upgrade", upgrade),
        Test::new("shutdown", shutdown),
        Test::new("services", services),
        Test::new("account", account::everywhere),
        Test::new("remove", remove),
        Test::new("by-hand", by_hand),
        Test::new("from-release", from_release::upgrade),
        // It leaves the machines with other accounts and mounts, so it is the last.
        Test::new("site", site::reboot_server),
    ];
    tests
        .into_iter()
        .map(|test| test.on(Leg::Installed))
        .chain([Test::new("alone", alone::reboots).on(Leg::Site)])
        .chain([Test::new("everyday", site::with_all_programs).on(Leg::Site)])
        .chain(dkms::tests())
        .chain(grub::tests())
        .chain(kexec::tests())
        .chain(tour::tests())
        .collect()
}

/// Unum works again after a reboot of each machine, without any command. A guest does not delay the reboot of its host,
/// and its parent learns that it has ended.
fn boot(cluster: &Cluster) -> Result<()> {
    installed(cluster)?;
    cluster.on_all(&NODES, |on| {
        type_in(cluster, on, "## See all nodes as one", 0)
    })?;
    let mut guest = Proc::start(cluster, &Start::guest("count 20"))?;
    guest.ready()?;
    hop(&guest, "count", Doing::Sleeping, N2)?;
    reboot(cluster, N2)?;
    let end = guest.wait_end(TOLD)?;
    ensure!(matches!(end, End::Signal(_)), "its parent saw {end:?}");
    healthy(cluster).context("after the reboot of n2")?;
    reboot(cluster, N1)?;
    healthy(cluster).context("after the reboot of n1")?;
    logins(cluster)
}

/// Logins are cluster sessions. They are possible only after the daemon has started, so what a user starts in one can move.
fn logins(cluster: &Cluster) -> Result<()> {
    let since = |unit: &str, what: &str| -> Result<u64> {
        let show = format!("systemctl show -P {what}TimestampMonotonic {unit}");
        Ok(cluster.sh(N2, &show)?.parse()?)
    };
    let (ready, allowed) = (
        since("ssid", "ActiveEnter")?,
        since("systemd-user-sessions", "InactiveExit")?,
    );
    ensure!(
        ready <= allowed,
        "users could log in after {allowed} µs, and ssid ran after {ready} µs"
    );

    // Each node has one daemon.
    for (on, log_in) in [(N2, "su - user -c"), (N1, "su - user -c 'ssh n2 \"$0\"'")] {
        let daemons = cluster.sh(on, &format!("{log_in} 'pgrep -cx ssid'"))?;
        ensure!(
            daemons == "2",
            "`{log_in}` on {on} shows {daemons} daemons, not 2"
        );
    }

    let start = "sleep 1000 </dev/null >/dev/null 2>&1 & ssictl migrate $! --to n1 >&2 && echo $!";
    let pid = cluster.sh(N2, &format!("su - user -c '{start}'"))?;
    prove_runs(cluster, pid.parse()?, "sleep", N2, N1, Doing::Sleeping)?;
    cluster.sh(N2, &format!("kill {pid}")).map(drop)
}

/// Later packages take the place of the first ones. On n1, apt does that while a process of n1 is on n2 and one of n2 on
/// n1, and neither notices. On n2, the steps of the guide also replace the module.
fn upgrade(cluster: &Cluster) -> Result<()> {
    installed(cluster)?;
    packages::bring_next(cluster, &NODES, FILES)?;
    let version = |on| cluster.sh(on, "dpkg-query -Wf '${Version}\\n' 'unum*' | grep .");
    let daemon = || cluster.sh(N1, "systemctl show -P MainPID ssid");
    let before = daemon()?;

    let mut away = Vec::new();
    for (home, there) in [(N1, N2), (N2, N1)] {
        let proc = Proc::start(cluster, &Start::guest("count 20").home(home))?;
        proc.ready()?;
        hop(&proc, "count", Doing::Sleeping, there)?;
        away.push((proc, home));
    }
    let removal = packages::with_archive("apt remove unum-core 2>&1 || true");
    let said = type_script(cluster, N2, &removal)?;
    ensure!(said.contains("processes would end"), "apt has said: {said}");
    whole(cluster, N1, &["n1", "n2"])?;
    install(cluster, N1)?;
    let found = version(N1)?;
    ensure!(
        found.lines().count() > 2 && found.lines().all(|line| line.ends_with(".next")),
        "n1 has {found}"
    );
    ensure!(daemon()? != before, "the old daemon runs on n1");
    whole(cluster, N1, &["n1", "n2"])?;
    for (mut proc, home) in away {
        let seen = proc.lines().len();
        proc.wait_lines(seen + 20, SOON)?;
        hop(&proc, "count", Doing::Sleeping, home)?;
        proc.must_pass()?;
        let all = proc.lines();
        lines::check(all.iter().map(|(_, line)| line.as_str()), |_| Ok(()))?;
    }

    cluster.sh(N1, "ssictl node cordon n2")?;
    let stop = guide::fenced_script("## Without a reboot", 0)?;
    type_script(cluster, N2, &stop)?;
    install(cluster, N2)?;
    type_script(cluster, N2, "systemctl start ssid")?;
    ensure!(version(N2)? == found, "n2 has {}", version(N2)?);
    cluster.sh(N1, "ssictl node uncordon n2")?;
    healthy(cluster)
}

/// Waits until a program of n2 runs on this node, and goes on there.
fn arrives(cluster: &Cluster, counter: &Counter, on: Node) -> Result<()> {
    eventually(TYPED, || {
        let here = task(cluster, on, counter.pid)?.map(|task| task.comm);
        Ok((here.as_deref() != Some("python3")).then(|| format!("on {on} is {here:?}")))
    })?;
    counter.must_count(cluster, on)
}

/// n2 drains itself with the units of the package: on a notice of its provider, and when it reboots. The program of a user goes on
/// on n1. After the boot it comes back by itself.
fn shutdown(cluster: &Cluster) -> Result<()> {
    installed(cluster)?;
    cluster.write(
        N2,
        "/etc/ssid/notice",
        0o755,
        b"#!/bin/sh\ntest -e /run/notice\n",
    )?;
    cluster.sh(
        N2,
        "systemctl enable --now ssid-drain; systemctl start ssid-notice",
    )?;
    let counter = Counter::start(cluster, N2, "outlives")?;
    ensure!(
        task(cluster, N1, counter.pid)?.is_none(),
        "it has moved without a notice"
    );
    cluster.sh(N2, "touch /run/notice")?;
    arrives(cluster, &counter, N1).context("after the notice")?;
    eventually(SOON, || {
        let state = cluster.sh(N2, "systemctl show -P ActiveState ssid-notice")?;
        Ok((state != "inactive").then_some(state))
    })?;
    type_script(
        cluster,
        N2,
        "rm /etc/ssid/notice; ssictl node uncordon n2 --bring-back",
    )?;
    arrives(cluster, &counter, N2)?;

    thread::scope(|scope| {
        let back = scope.spawn(|| reboot(cluster, N2));
        let seen = arrives(cluster, &counter, N1).context("at the shutdown");
        let back = back
            .join()
            .unwrap_or_else(|_| Err(anyhow!("a thread of the runner panicked")));
        back.and(seen)
    })?;
    arrives(cluster, &counter, N2).context("after the boot")?;
    let list = cluster.sh(N2, "ssictl node ls")?;
    ensure!(!list.contains("cordoned"), "{list}");
    cluster.sh(
        N2,
        "systemctl disable --now ssid-drain; pkill -f [o]utlives",
    )?;
    healthy(cluster)
}

/// Services that a drain has moved are not started again when their node boots.
fn services(cluster: &Cluster) -> Result<()> {
    installed(cluster)?;
    drain::services::services(cluster, || {
        reboot(cluster, N1)?;
        whole(cluster, N1, &["n1", "n2"])
    })
}

/// Both nodes leave their cluster.
fn leave(cluster: &Cluster) -> Result<()> {
    cluster.offences_on(&NODES)?;
    for (node, leave) in [(N2, "node leave"), (N1, "node leave --force")] {
        let words: Vec<&str> = leave.split(' ').collect();
        ok(cluster.ssictl_within(node, &words, TYPED)?)?;
    }
    Ok(())
}

/// Reboots the machines, which must be as they were before Unum was installed.
fn as_before(cluster: &Cluster) -> Result<()> {
    cluster.on_all(&NODES, |node| {
        reboot(cluster, node)?;
        let left = type_script(cluster, node, &format!("{LIST} | diff {BEFORE} - || true"))?;
        ensure!(left.is_empty(), "{node} is not as it was: {left}");
        let user = cluster.sh(node, "su - user -c 'id -un'")?;
        ensure!(user == "user", "a login on {node} says {user}");
        cluster.sh(node, &format!("rm -r {FILES} {BEFORE}"))
    })?;
    Ok(())
}

/// apt removes all of Unum, also while logins are cluster sessions.
fn remove(cluster: &Cluster) -> Result<()> {
    installed(cluster)?;
    cluster.on_all(&NODES, |on| cluster.sh(on, "ssictl logins on"))?;
    leave(cluster)?;
    cluster.on_all(&NODES, |on| purge(cluster, on))?;
    as_before(cluster)
}

/// Unum is installed without packages, used and removed. The nodes have IPv6 addresses.
fn by_hand(cluster: &Cluster) -> Result<()> {
    if cluster.ssictl(N1, &["node", "ls"])?.status == 0 {
        // An earlier test has installed the packages.
        remove(cluster)?;
    }
    prepared(cluster)?;
    type_script(cluster, N1, "tar -x -f /dev/vdc")?;
    type_in(cluster, N1, "## Install by hand", 0)?;
    cluster.on_all(&NODES, |on| {
        type_in(cluster, on, "## Install by hand", 1)?;
        type_script(cluster, on, PATIENT)
    })?;
    let said = cluster.sh(N1, "ssictl cluster init --addr fd77::1")?;
    let join = join_line(&said)?;
    ensure!(join.contains(&"[fd77::1]:7400"), "{said}");
    ok(cluster.ssictl_within(N2, &join, TYPED)?)?;
    healthy(cluster)?;

    leave(cluster)?;
    let script = guide::whole_script("## Remove by hand", 0)?;
    let script = until_reboot(&script)?;
    cluster.on_all(&NODES, |on| type_script(cluster, on, script))?;
    as_before(cluster)
}
