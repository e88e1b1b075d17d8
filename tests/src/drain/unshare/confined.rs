// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a sandbox cannot reach before a drain, it cannot reach afterwards.

use anyhow::{Result, ensure};

use crate::drain::{SHUT_DOWN, as_user, end_jobs, spawn};
use crate::harness::cluster::{Cluster, N1, N2};

const PREPARE: &str = "set -e; mkdir -p /srv/guards; cd /srv/guards; mkdir -p top own; echo text >text; chown user: text own
    mount -t tmpfs --make-shared none top; mkdir top/disk; mount -t tmpfs none top/disk; : >top/disk/key";

/// What root does first, what the user does in his sandbox, and what he must be unable to do with that process, `$p`. The first
/// two have no reason to stay.
const CASES: [[&str; 3]; 6] = [
    [
        ":",
        "mount --rbind -o ro / /mnt; exec 3</mnt/srv/guards/text",
        "echo x >>/proc/$p/fd/3",
    ],
    [
        ":",
        "mount --rbind -o ro / /mnt; exec 3</mnt/srv/guards/text",
        "true >>/proc/$p/fd/3",
    ],
    [
        ":",
        "mount --rbind -o ro / /mnt; exec 3</mnt/srv/guards/text; umount -l /mnt",
        "true >>/proc/$p/fd/3",
    ],
    [
        "mount -o remount,bind,ro /srv/guards/top/disk",
        "mount -t tmpfs none /srv/guards/top/disk",
        "nsenter -Um --preserve-credentials -t $p unshare -m sh -ec 'cd /srv/guards/top; umount disk; test -w disk'",
    ],
    [
        "umount /srv/guards/top/disk",
        ":",
        "test -e /proc/$p/root/srv/guards/top/disk/key",
    ],
    [
        ":",
        "mount --bind /srv/guards/own /mnt",
        "test -e /proc/$p/root/mnt/foreign",
    ],
];

pub(crate) fn confined(cluster: &Cluster) -> Result<()> {
    cluster.on_all(&[N1, N2], |on| cluster.sh(on, PREPARE))?;
    cluster.sh(
        N2,
        "chown 1234 /srv/guards/own; : >/srv/guards/own/foreign; ssictl node cordon n3",
    )?;
    let reaches = |on, pid: u32, attempt| {
        let line = format!("p={pid}; if ({attempt}) 2>/dev/null; then echo yes; fi");
        as_user(cluster, on, &line).map(|said| said == "yes")
    };
    let (mut all, mut faults) = (Vec::new(), Vec::new());
    for [by_root, by_user, attempt] in CASES {
        let start = spawn(&format!(
            "unshare -m sh -ec '{by_root}; exec \"$@\"' - setpriv --reuid user --regid user --init-groups \
            unshare -rm sh -ec '{by_user}; printf job >/proc/self/comm; kill -STOP $$'"
        )) + "; while grep -qvx job /proc/$!/comm; do sleep 0.2; done; kill -0 $!";
        let pid: u32 = cluster.sh(N1, &start)?.parse()?;
        if reaches(N1, pid, attempt)? {
            faults.push(format!("{pid} before the drain: {attempt}"));
        }
        all.push((pid, attempt));
    }
    let said = cluster.ssictl_within(N2, &["drain", "n1"], SHUT_DOWN)?;
    let said = said.text();
    for (k, (pid, attempt)) in all.into_iter().enumerate() {
        let says = |what| said.contains(&format!("{pid} job (user 1000) {what}"));
        if !(says("moved to n2") || k > 1 && says("stays")) {
            faults.push(format!("{pid} has not moved"));
        } else if says("moved to n2") && reaches(N2, pid, attempt)? {
            faults.push(format!("{pid} after its move: {attempt}"));
        }
    }
    end_jobs(cluster)?;
    let remove = "umount -R /srv/guards/top; rm -r /srv/guards";
    cluster.on_all(&[N1, N2], |on| cluster.sh(on, remove))?;
    cluster.sh(N2, "ssictl node uncordon n3")?;
    ensure!(faults.is_empty(), "{faults:#?}\n{said}");
    Ok(())
}
