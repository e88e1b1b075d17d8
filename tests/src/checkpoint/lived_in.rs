// SPDX-License-Identifier: MIT OR Apache-2.0

//! A server as people have them keeps the jobs of twenty users over two reboots. It has swap in use, its store and its data on disks
//! that come late, a small `/var/lib`, an `rc.local` that never ends, and the time limits that `ssid` is shipped with.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result};

use crate::harness::cluster::{Cluster, N1};
use crate::harness::members::ok;
use crate::harness::suite::{Leg, Test};
use crate::harness::{host, script};
use crate::install::installed::setup::{TYPED, install_once, wait_until_off};

const STEPS: &str = include_str!("lived_in.sh");

/// The machine never finishes a boot afterwards, so this is the last test of its leg.
pub(super) fn tests() -> Vec<Test> {
    vec![Test::new("lived-in", two_reboots).on(Leg::Server)]
}

fn steps(cluster: &Cluster, commands: &str) -> Result<()> {
    script::sh(cluster, N1, &format!("{STEPS}\n{commands}")).map(drop)
}

/// Gives the machine, which has no mkfs, a sparse file in `/srv` with an empty ext4.
fn bring_disk(cluster: &Cluster, label: &str, size: &str) -> Result<()> {
    let (directory, name) = (cluster.shared("/home"), format!("{label}.ext4"));
    let mut mkfs = Command::new("mkfs.ext4");
    mkfs.args(["-qF", "-E", "assume_storage_prezeroed=1", "-L", label]);
    mkfs.args([&name, size]).current_dir(&directory);
    ok(host::run(mkfs, b"", TYPED)?)?;
    let mut tar = Command::new("tar");
    tar.args(["-cS", &name]).current_dir(&directory);
    let archive = host::run(tar, b"", TYPED)?.stdout;
    fs::remove_file(directory.join(name))?;
    ok(cluster.exec_with(N1, &["tar", "-xC", "/srv"], &archive, TYPED)?).map(drop)
}

fn two_reboots(cluster: &Cluster) -> Result<()> {
    install_once(cluster)?;
    for (label, size) in [("store", "512M"), ("data", "16M"), ("lib", "128M")] {
        bring_disk(cluster, label, size)?;
    }
    steps(cluster, "set_up")?;
    steps(cluster, "start_jobs; all_go_on 1; all_are_called_kept")?;

    // rc.local starts its screens anew, which is a loss.
    let reboot = "setsid -f ssictl reboot --accept losses </dev/null &>/var/tmp/said";
    steps(cluster, reboot)?;
    wait_until_off(cluster, N1)?;
    cluster.start(N1)?;
    steps(cluster, "all_are_back; all_go_on 2").context("after `ssictl reboot`")?;

    steps(cluster, "all_are_called_kept")?;
    cluster.reboot(N1, None)?;
    steps(cluster, "all_are_back; all_go_on 3").context("after a plain reboot")
}
