// SPDX-License-Identifier: MIT OR Apache-2.0

//! Twins of which one is stored and the other only stopped, while another process renames, rotates, deletes and appends to their files.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use super::as_user;
use crate::files::nfs;
use crate::harness::cluster::{Cluster, Kind, N1};
use crate::harness::members::boot;
use crate::harness::suite::{Leg, Test};

/// What only the stored twin leaves, and what `resume` says about that file. The stopped twin writes to a log without a name.
type Differences = &'static [(&'static str, &'static str)];
const OF_DISKS: Differences = &[(
    "log-deleted has b'after'",
    "log-deleted was missing, and begins anew",
)];
/// Temporary files come back, because cleaners remove them with time.
const OF_TEMPORARY: Differences = &[
    (
        "input-deleted has b'0123456789\\n'",
        "input-deleted had vanished",
    ),
    (
        "log-deleted has b'before\\nafter'",
        "log-deleted had vanished",
    ),
];
/// The store has no copy of an input on a file server. So `resume` refuses, until the user has restored those that are gone.
const OF_SERVERS: Differences = &[
    (
        "input-deleted has b'0123456789\\n'",
        "input-deleted is missing",
    ),
    (
        "input-replaced has b'0123456789\\n'",
        "input-replaced has changed",
    ),
    (
        "input-replaced has b'other contents\\n'",
        "input-replaced has changed",
    ),
    OF_DISKS[0],
];
/// A disk image, and its mount point. It waits in `/home` during a boot.
const IMAGE: &str = "/var/disk";
const DISK: &str = "/mnt/disk";

pub(super) fn tests() -> Vec<Test> {
    vec![
        Test::new("stopped-twins", |c| {
            agree(c, "/var/tmp", OF_TEMPORARY, &|| Ok(()))
        }),
        Test::new("stopped-twins", |c| {
            agree(c, nfs::HOME, OF_SERVERS, &|| Ok(()))
        })
        .on(Leg::Nfs),
        Test::new("stopped-twins", with_other_device).on(Leg::Single),
    ]
}

/// The disk of the twins has another device number after a boot.
fn with_other_device(cluster: &Cluster) -> Result<()> {
    let mount = |number: u32| {
        let device = format!("/dev/loop{number}");
        cluster.sh(
            N1,
            &format!("modprobe loop; busybox losetup {device} {IMAGE} && mkdir -p {DISK} && mount -t ext4 {device} {DISK} && chown user {DISK}"),
        )
    };
    cluster.sh(
        N1,
        &format!("truncate -s 8M {IMAGE} && busybox mke2fs -F {IMAGE}"),
    )?;
    mount(5)?;
    agree(cluster, DISK, OF_DISKS, &|| {
        cluster.sh(N1, &format!("umount {DISK} && cp {IMAGE} /home/disk"))?;
        boot(cluster, N1)?;
        cluster.sh(N1, &format!("cp /home/disk {IMAGE} && rm /home/disk"))?;
        mount(6).map(drop)
    })?;
    cluster
        .sh(
            N1,
            &format!("umount {DISK} && busybox losetup -d /dev/loop6 && rm {IMAGE}"),
        )
        .map(drop)
}

/// The twins work below `top`. `meanwhile` happens while the second one is stored.
fn agree(
    cluster: &Cluster,
    top: &str,
    expected: Differences,
    meanwhile: &dyn Fn() -> Result<()>,
) -> Result<()> {
    let sh = |line: &str| {
        let script = cluster.program(Kind::Script, "stopped.py", &[N1])?;
        as_user(
            cluster,
            N1,
            &format!("d={top}/stopped; twin() {{ python3 {script} $1 $d; }}; {line}"),
        )
    };
    let finish = "twin finish; rm -r $d";
    let stopped = sh(&format!(
        "mkdir $d; p=$(twin start); kill -STOP $p; twin disturb; kill -CONT $p; {finish}"
    ))?;
    let pid = sh("mkdir $d; twin start")?;
    sh(&format!("ssictl suspend {pid}"))?;
    meanwhile()?;
    let restore = match top {
        nfs::HOME => format!(
            "! ssictl resume {pid} 2>&1; echo 0123456789 | tee $d/input-deleted >$d/input-replaced;"
        ),
        _ => String::new(),
    };
    let said = sh(&format!("twin disturb; {restore} ssictl resume {pid} 2>&1"))?;
    let stored = sh(finish)?;

    let [stopped, stored] = [&stopped, &stored].map(|text| BTreeSet::from_iter(text.lines()));
    ensure!(
        stopped.contains("log-renamed.old has b'before\\nafter'"),
        "{stopped:?}"
    );
    let differences = Vec::from_iter(stopped.symmetric_difference(&stored).copied());
    ensure!(
        differences.iter().eq(expected.iter().map(|one| &one.0))
            && expected.iter().all(|one| said.contains(one.1)),
        "{differences:#?} after: {said}"
    );
    Ok(())
}
