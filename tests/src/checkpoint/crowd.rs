// SPDX-License-Identifier: MIT OR Apache-2.0

//! A single server parks the programs of all its users, whatever some of them do.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::harness::cluster::{Cluster, Kind, N1, top};
use crate::harness::host::eventually;
use crate::harness::script;
use crate::harness::suite::{Leg, Test};
use crate::install::installed::setup::{install_on_all, reboot};

const STEPS: &str = include_str!("crowd.sh");

pub(super) fn tests() -> Vec<Test> {
    let mut tests =
        Vec::from(["many", "hoarder", "scratch", "shares"].map(|name| {
            Test::new(format!("crowd-{name}"), move |c| steps(c, name)).on(Leg::Single)
        }));
    tests.extend([
        Test::new("crowd-slow-file", |c| {
            slow_file(c).and_then(|()| steps(c, "end_all"))
        })
        .on(Leg::Single),
        Test::new("crowd-soft-reboot", soft_reboot).on(Leg::Server),
        Test::new("crowd-reboot", hundred_users).on(Leg::Server),
    ]);
    tests
}

fn steps(cluster: &Cluster, commands: &str) -> Result<()> {
    script::sh(cluster, N1, &format!("{STEPS}\n{commands}")).map(drop)
}

/// `ssid` never closes a file of a user who makes that slow.
fn slow_file(cluster: &Cluster) -> Result<()> {
    let program = cluster.program(Kind::Script, "crowd.py", &[N1])?;
    steps(cluster, &format!("slow_file {program}"))
}

/// Installs Unum on a server with quotas, unless an earlier test has.
pub(super) fn installed(cluster: &Cluster) -> Result<()> {
    if cluster.sh(N1, "test -e /usr/sbin/ssid").is_ok() {
        return Ok(());
    }
    install_on_all(cluster)?;
    // The machine has no mkfs.
    let disk = top()?.join("build/scratch.ext4");
    let made = Command::new("mkfs.ext4")
        .args(["-qF", "-O", "quota"])
        .arg(&disk)
        .arg("8M")
        .output()?;
    ensure!(made.status.success(), "{made:?}");
    cluster.push(N1, &disk, "/srv/scratch.ext4")?;
    steps(
        cluster,
        "sed -i '1i checkpoints.quota_mib = 20' /etc/ssid/ssid.toml
        echo '/srv/scratch.ext4 /scratch ext4 loop,usrquota 0 0' >>/etc/fstab",
    )?;
    reboot(cluster, N1)
}

fn eventually_steps(cluster: &Cluster, commands: &str) -> Result<()> {
    eventually(Duration::from_mins(8), || {
        std::thread::sleep(Duration::from_secs(5));
        Ok(steps(cluster, commands).err().map(|e| format!("{e:#}")))
    })
}

fn soft_reboot(cluster: &Cluster) -> Result<()> {
    installed(cluster)?;
    steps(
        cluster,
        "start_many 2; add_rival; systemd-run --on-active=2 systemctl soft-reboot",
    )?;
    eventually_steps(
        cluster,
        "systemctl show -P SoftRebootsCount | grep -x 1; none_is_parked",
    )?;
    steps(cluster, "answer 2 1; check_rival; end_all")
}

fn hundred_users(cluster: &Cluster) -> Result<()> {
    installed(cluster)?;
    slow_file(cluster)?;
    steps(cluster, "start_awkward")?;
    steps(cluster, "start_many 100; answer 100 1")?;
    reboot(cluster, N1)?;
    eventually_steps(cluster, "none_is_parked")?;
    steps(cluster, "answer 100 2; check_awkward; end_all")
}
