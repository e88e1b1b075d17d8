// SPDX-License-Identifier: MIT OR Apache-2.0

//! A single server changes its kernel again and again, by kexec and through GRUB in turn, under a program that checks its memory.

use anyhow::{Context, Result, ensure};

use super::setup::{TYPED, booted};
use crate::cluster::rounds::rounds_or;
use crate::harness::cluster::{Cluster, N1};
use crate::harness::host::eventually;
use crate::harness::suite::{Leg, Test};
use crate::harness::{packages, script};

/// The program changes its memory all the time. At each signal it checks all of it, and writes the kernel's release to a log.
const START: &str = r#"su - user -c 'setsid -f python3 -c "$0"' 'import hashlib, os, random, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
pages = [bytearray(os.urandom(4096)) for _ in range(16384)]
sums = [hashlib.md5(page).digest() for page in pages]
print(os.getpid(), flush=True)
os.closerange(0, 3)
while True:
    for k in random.sample(range(16384), 8):
        assert hashlib.md5(pages[k]).digest() == sums[k]
        pages[k][k % 4096] ^= 255
        sums[k] = hashlib.md5(pages[k]).digest()
    if signal.sigtimedwait([signal.SIGUSR1], 0.5):
        assert sums == [hashlib.md5(page).digest() for page in pages]
        with open("/var/tmp/checked", "a") as log:
            print(os.uname().release, file=log)' </dev/null 2>/dev/null | cat"#;
/// The menu gets an option that the running kernel lacks.
const UPGRADE: &str = r#"mkdir -p /etc/default/grub.d
    echo 'GRUB_CMDLINE_LINUX="$GRUB_CMDLINE_LINUX unum.menu=new"' >/etc/default/grub.d/test.cfg
    apt update; DEBIAN_FRONTEND=noninteractive apt -y upgrade; sync"#;
const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";

pub(super) fn tests() -> [Test; 1] {
    [Test::new("kernels", kernels).on(Leg::Kexec)]
}

/// Reboots into this release. A VM ends when it would go through its firmware.
fn change(cluster: &Cluster, release: &str, by_kexec: bool) -> Result<()> {
    let before = cluster.sh(N1, BOOT_ID)?;
    let option = if by_kexec { "--kexec" } else { "" };
    let entry = format!("grep -om 1 \"gnulinux-{release}-advanced-[^']*\" /boot/grub/grub.cfg");
    let reboot =
        format!("grub-reboot \"1>$({entry})\"; systemd-run --on-active=1 ssictl reboot {option}");
    script::sh(cluster, N1, &reboot)?;
    eventually(2 * TYPED, || {
        if cluster.is_off(N1)? {
            ensure!(!by_kexec, "it has gone through its firmware");
            return cluster.start(N1).map(|()| None);
        }
        let has_booted = cluster.sh(N1, BOOT_ID).is_ok_and(|now| now != before);
        ensure!(by_kexec || !has_booted, "it has skipped its firmware");
        Ok((!has_booted).then(|| "it has not booted".to_owned()))
    })?;
    booted(cluster, N1)
}

fn kernels(cluster: &Cluster) -> Result<()> {
    let rounds = rounds_or(3)?;
    let [new, old] = packages::releases()?;
    booted(cluster, N1)?;
    packages::publish(&cluster.shared("repository"), new)?;
    script::sh(cluster, N1, UPGRADE)?;
    let pid = script::sh(cluster, N1, START)?;
    for round in 0..rounds {
        // Each direction meets both ways.
        let (release, by_kexec) = ([new, old][round % 2], matches!(round % 4, 0 | 3));
        change(cluster, release, by_kexec).with_context(|| format!("in round {round}"))?;
        let check = format!(
            "grep -w unum.menu=new /proc/cmdline; lacks '\\<parked  ' ssictl checkpoint ls; rm -f /var/tmp/checked; kill -USR1 {pid}
            until test -s /var/tmp/checked; do kill -0 {pid}; sleep 1; done; grep -Fx {release} /var/tmp/checked"
        );
        script::sh(cluster, N1, &check).with_context(|| format!("after round {round}"))?;
        eprintln!("      round {round}: {release}, kexec: {by_kexec}");
    }
    cluster.offences()
}
