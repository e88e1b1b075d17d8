// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a sandbox cannot reach before a drain, it cannot reach afterwards.

use anyhow::{Result, ensure};

use super::{STOP, starting};
use crate::drain::{SHUT_DOWN, as_user, end_jobs};
use crate::harness::cluster::{Cluster, N1, N2};

const PREPARE: &str = "set -e; mkdir -p /srv/guards; cd /srv/guards; mkdir -p top own; echo text >text; chown user: text own
    mount -t tmpfs --make-shared none top; mkdir top/disk; mount -t tmpfs none top/disk; : >top/disk/key
    install -D -o user text in/led/text; install -o user /bin/sh in/led/job
    mount -m -t tmpfs none /run/user/guards; : >/run/user/guards/key";
const AS_USER: &str = "setpriv --reuid user --regid user --init-groups";

/// What root does first, what the user does in his sandbox, and what he must be unable to do with that process, `$p`. The first
/// two have no reason to stay.
const CASES: [[&str; 3]; 10] = [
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
        "mount -o remount,bind,ro /srv/guards/top/disk",
        "mount -o remount,bind,ro /",
        "nsenter -Um --preserve-credentials -t $p unshare -m mount -o remount,bind,rw /srv/guards/top/disk",
    ],
    [
        "umount /run/user/guards",
        ":",
        "test -e /proc/$p/root/run/user/guards/key",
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
    [
        ":",
        "mount --bind -o ro /srv/guards/in /srv/guards/in; exec 3</srv/guards/in/led/text",
        "true >>/proc/$p/fd/3",
    ],
    [
        ":",
        r#"mount --bind -o ro /srv/guards/in /srv/guards/in; exec /srv/guards/in/led/job -c "kill -STOP $$""#,
        "chmod u+w /proc/$p/exe",
    ],
];

pub(crate) fn confined(cluster: &Cluster) -> Result<()> {
    cluster.on_all(&[N1, N2], |on| cluster.sh(on, PREPARE))?;
    cluster.sh(
        N2,
        "chown 1234 /srv/guards/own; : >/srv/guards/own/foreign; ssictl node cordon n3",
    )?;
    // On n2, this directory is a link that leads out of any sandbox.
    let outside = as_user(cluster, N2, &starting("", ""))?;
    cluster.sh(
        N2,
        &format!("cd /srv/guards; mv in/led .; ln -s /proc/{outside}/root/srv/guards/led in"),
    )?;
    let reaches = |on, pid: u32, attempt| {
        let line = format!("p={pid}; if ({attempt}) 2>/dev/null; then echo yes; fi");
        as_user(cluster, on, &line).map(|said| said == "yes")
    };
    let (mut all, mut faults) = (Vec::new(), Vec::new());
    // Each runs alone, and below a process of the user that is not confined.
    let parent = format!(
        r#"sh -c '"$@" & while grep -qvx job /proc/$!/comm; do sleep 0.2; done; exec {AS_USER} sh -c "$0"' '{STOP}'"#
    );
    for (k, [by_root, by_user, attempt]) in CASES.into_iter().enumerate() {
        for above in ["", parent.as_str()] {
            let command = format!(
                "{above} unshare -m sh -ec '{by_root}; exec \"$@\"' - {AS_USER} unshare -rm"
            );
            let root = cluster.sh(N1, &starting(&command, by_user))?;
            let find = if above.is_empty() {
                "echo"
            } else {
                "pgrep -x job -P"
            };
            let pid: u32 = cluster.sh(N1, &format!("{find} {root}"))?.parse()?;
            if reaches(N1, pid, attempt)? {
                faults.push(format!("{pid} before the drain: {attempt}"));
            }
            all.push((k, root, pid, attempt));
        }
    }
    let said = cluster.ssictl_within(N2, &["drain", "n1"], SHUT_DOWN)?;
    let said = said.text();
    for (k, root, pid, attempt) in all {
        let says = |what| said.contains(&format!("{root} job (user 1000) {what}"));
        if !(says("moved to n2") || k > 1 && says("stays")) {
            faults.push(format!("{pid} has not moved"));
        } else if says("moved to n2") && reaches(N2, pid, attempt)? {
            faults.push(format!("{pid} after its move: {attempt}"));
        }
    }
    end_jobs(cluster)?;
    let remove = "umount -R /srv/guards/top /run/user/guards; rm -r /srv/guards /run/user/guards";
    cluster.on_all(&[N1, N2], |on| cluster.sh(on, remove))?;
    cluster.sh(N2, "ssictl node uncordon n3")?;
    ensure!(faults.is_empty(), "{faults:#?}\n{said}");
    Ok(())
}
