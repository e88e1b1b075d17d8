// SPDX-License-Identifier: MIT OR Apache-2.0

//! The store of images: on a disk that is late or full, and how long it keeps the memory of programs.

use std::process::Command;

use anyhow::{Result, ensure};

use crate::harness::cluster::{Cluster, Kind, N1, top};
use crate::harness::members::boot;
use crate::harness::suite::{Leg, Test};
use crate::install::installed::setup::reboot;

const STEPS: &str = concat!(include_str!("pause.sh"), include_str!("store.sh"));

pub(super) fn tests() -> Vec<Test> {
    let of = |name: &str, steps: &'static str| {
        Test::new(format!("store-{name}"), move |c| sweeping(c, steps))
    };
    let all = [
        of("removed", "removed_together; end_all"),
        of("ended", "ended_program; end_all"),
        of("filling", "filling_disk; end_all"),
        of("full", "full_disk; end_all"),
        of("reserve", "reserve_of_root; end_all"),
        of("holes", "outdated_pages; end_all"),
        of("secrets", "secrets; end_all"),
        Test::new("store-expiry", expiry),
        Test::new("store-late", late),
    ];
    let mut all = Vec::from(all.map(|test| test.on(Leg::Single)));
    all.push(Test::new("store-nofail", nofail).on(Leg::Server));
    all
}

fn sh(cluster: &Cluster, steps: &str) -> Result<()> {
    super::reboot::sh(cluster, N1, &format!("{STEPS}\n{steps}"))
}

fn sweeping(cluster: &Cluster, steps: &str) -> Result<()> {
    cluster.program(Kind::Static, "sweep", &[N1])?;
    sh(cluster, steps)
}

fn restart_daemon(cluster: &Cluster) -> Result<()> {
    cluster.stop_daemon(N1)?;
    cluster.start_daemon(N1)
}

/// An image goes when its program has run on from it, but not after a failure or a power cut.
fn expiry(cluster: &Cluster) -> Result<()> {
    sh(cluster, "configure 'checkpoints.keep_resumed_s = 40'")?;
    restart_daemon(cluster)?;
    sh(cluster, "resume_good_and_bad")?;
    restart_daemon(cluster)?;
    sh(cluster, "only_good_goes; resume_victim")?;
    boot(cluster, N1)?;
    sh(
        cluster,
        "unconfigure; configure 'checkpoints.keep_resumed_s = 0'",
    )?;
    restart_daemon(cluster)?;
    sh(cluster, "victim_stays; end_all; unconfigure")?;
    restart_daemon(cluster)
}

/// The disk of the store is mounted long after the boot.
fn late(cluster: &Cluster) -> Result<()> {
    // The program gets one of the first PIDs.
    boot(cluster, N1)?;
    sh(cluster, "park_on_other_disk")?;
    boot(cluster, N1)?;
    sh(cluster, "mount_late")
}

/// The store and the results of a job are on a slow disk with `nofail`, over a plain reboot. Then that disk is dead.
fn nofail(cluster: &Cluster) -> Result<()> {
    super::crowd::installed(cluster)?;
    // The machine has no mkfs.
    let disk = top()?.join("build/nofail.ext4");
    let made = Command::new("mkfs.ext4")
        .arg("-qF")
        .arg(&disk)
        .arg("24M")
        .output()?;
    ensure!(made.status.success(), "{made:?}");
    cluster.push(N1, &disk, "/srv/nofail.ext4")?;
    sh(cluster, "add_nofail_disk")?;
    reboot(cluster, N1)?;
    sh(cluster, "check_nofail_disk; dead_disk; remove_nofail_disk")
}
