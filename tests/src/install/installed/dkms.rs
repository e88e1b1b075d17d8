// SPDX-License-Identifier: MIT OR Apache-2.0

//! Servers as Debian installs them get Unum with the commands of the README, and DKMS gives each of their kernels the modules.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::setup::{TYPED, booted, wait_until_off};
use crate::harness::cluster::{Cluster, N1, N2, Node, top};
use crate::harness::members::ok;
use crate::harness::script::sh;
use crate::harness::suite::{Leg, Test};
use crate::harness::{guide, host};

/// Longest duration of a run of apt, and of one in which DKMS compiles.
const APT: Duration = Duration::from_mins(30);
const COMPILE: Duration = Duration::from_hours(4);

pub(super) fn tests() -> [Test; 3] {
    [
        Test::new("kernels", kernels).on(Leg::Dkms),
        Test::new("compile", compile).on(Leg::Dkms),
        Test::new("dkms-key", key).on(Leg::Secure),
    ]
}

fn step(cluster: &Cluster, on: Node, step: &str) -> Result<String> {
    sh(cluster, on, &format!("{}\n{step}", include_str!("dkms.sh")))
}

/// Runs commands of apt beside the packages of Unum, and returns all that they have said.
fn apt(cluster: &Cluster, on: Node, script: &str, longest: Duration) -> Result<String> {
    let script =
        format!("exec 2>&1; cd /srv/unum; export DEBIAN_FRONTEND=noninteractive\n{script}");
    ok(cluster.exec_with(on, &["bash", "-ec", &script], b"", longest)?)
}

fn install(cluster: &Cluster, on: Node, longest: Duration) -> Result<String> {
    let script = guide::fenced_script("## Install the packages", 0)?;
    apt(cluster, on, &script, longest)
}

/// Programs that are older than Unum outlive the reboots into a security update of the kernel, and into one of backports.
fn kernels(cluster: &Cluster) -> Result<()> {
    cluster.on_all(&[N1, N2], |on| booted(cluster, on))?;
    step(cluster, N1, "start_work")?;
    step(cluster, N2, "log_in")?;
    let answers = |word: &str| -> Result<[String; 2]> {
        Ok([
            step(cluster, N1, &format!("answers {word} python R java"))?,
            step(cluster, N2, &format!("answers {word} login"))?,
        ])
    };
    let first = answers("first")?;
    let said = install(cluster, N1, APT)?;
    sh(cluster, N1, "test -d /sys/module/ssi; ssictl status").context(said)?;
    eprintln!("      Unum is installed");

    for archive in ["security", "backports"] {
        let release = step(
            cluster,
            N1,
            &format!("offer {archive}; release_in {archive}"),
        )?;
        let said = apt(cluster, N1, "apt update; apt upgrade", APT)?;
        sh(cluster, N1, "ssictl reboot --dry-run").context(said)?;
        sh(cluster, N1, "systemd-run --on-active=1 ssictl reboot")?;
        wait_until_off(cluster, N1)?;
        cluster.start(N1)?;
        booted(cluster, N1)?;
        sh(cluster, N1, &format!("uname -r | grep -Fx {release}"))?;
        let now = answers(archive)?;
        ensure!(now == first, "they said {first:?}, and then {now:?}");
        eprintln!("      all go on with {release}");
    }
    cluster.offences_on(&[N1])
}

/// DKMS compiles on the server itself.
fn compile(cluster: &Cluster) -> Result<()> {
    booted(cluster, N2)?;
    sh(cluster, N2, "rm -r /var/lib/dkms/*")?;
    let said = install(cluster, N2, COMPILE)?;
    sh(cluster, N2, "ssictl selftest").context(said).map(drop)
}

/// With Secure Boot, the kernel refuses the modules until the key that apt has named is enrolled.
fn key(cluster: &Cluster) -> Result<()> {
    booted(cluster, N1)?;
    sh(cluster, N1, "mokutil --sb-state | grep enabled")?;
    let said = install(cluster, N1, APT)?;
    let named = said.split_once("mokutil --import ");
    let certificate = named.and_then(|(_, rest)| rest.lines().next());
    let certificate = certificate.with_context(|| format!("apt has said: {said}"))?;
    let copy = format!(
        "refused rejected modprobe ssi; cp {certificate} /home/key; systemd-run --on-active=1 poweroff"
    );
    sh(cluster, N1, &copy)?;
    wait_until_off(cluster, N1)?;

    let mut enroll = Command::new(top()?.join("vm/firmware"));
    enroll.args(["firmware", "home/key"].map(|path| cluster.shared(path)));
    ok(host::run(enroll, b"", TYPED)?)?;
    cluster.start(N1)?;
    booted(cluster, N1)?;
    let check = "grep -F '[integrity]' /sys/kernel/security/lockdown; test -d /sys/module/ssi; ssictl selftest";
    sh(cluster, N1, check).map(drop)
}
