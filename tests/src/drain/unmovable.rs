// SPDX-License-Identifier: MIT OR Apache-2.0

//! A dry run names what can never move, and `--end-unmovable` saves the rest of its program.

use anyhow::{Result, ensure};

use super::{as_user, end_jobs, job, must_say};
use crate::harness::cluster::{Cluster, N1, N2};

/// Mounts one file for the user, and answers `FUSE_INIT`, `FUSE_GETATTR` and `FUSE_OPEN`.
const FUSE: &str = r#"import ctypes, os
from _struct import pack, unpack_from
fd = os.open("/dev/fuse", os.O_RDWR)
options = b"fd=%d,rootmode=100000,user_id=1000,group_id=1000" % fd
libc = ctypes.CDLL(None, use_errno=True)
assert libc.mount(b"image", b"/run/image", b"fuse", 0, options) == 0, ctypes.get_errno()
libc.daemon(0, 0)
answers = {26: pack("II56x", 7, 31), 3: pack("16xQQ44xII20x", 1, 4096, 0o100444, 1), 14: bytes(16)}
while True:
    what, number = unpack_from("4xIQ", os.read(fd, 1 << 17))
    body = answers.get(what, b"")
    os.write(fd, pack("IiQ", 16 + len(body), 0 if body else -38, number) + body)"#;

/// Two of three windows cannot move. No test machine has a GPU, so the kernel's log gets the name of one.
pub(super) fn in_tmux(cluster: &Cluster) -> Result<()> {
    cluster.sh(
        N1,
        "mknod -m 622 /dev/nvidia9 c 1 11; ssictl node cordon n3",
    )?;
    let windows = r"cd /; tmux -L gpu new -d 'exec sleep 5001' \; neww 'sleep 5004 & exec sleep 5002 3>/dev/nvidia9' \; neww 'exec sleep 5003'";
    as_user(cluster, N1, windows)?;
    let find = |n| {
        cluster.sh(
            N1,
            &format!("until pgrep -fx 'sleep {n}'; do sleep 0.2; done"),
        )
    };
    let (good, gpu, urgent, child) = (find(5001)?, find(5002)?, find(5003)?, find(5004)?);
    cluster.sh(N1, &format!("chrt --fifo --pid 1 {urgent}"))?;
    let advice = [
        &format!("{gpu} sleep uses a GPU: "),
        &format!("{urgent} sleep cannot move: "),
        "--end-unmovable",
    ];
    must_say(cluster, "drain n1 --dry-run", 0, &advice)?;
    must_say(cluster, "drain n1", 1, &["tmux: server stays"])?;
    as_user(cluster, N1, "touch /tmp/taken")?;
    cluster.sh(N2, "touch /tmp/taken")?;
    for (flag, status) in [("--dry-run", 0), ("", 1)] {
        let words = format!("drain n1 --end-unmovable {flag}");
        must_say(
            cluster,
            &words,
            status,
            &["nothing is ended", "n2 cannot take /tmp/taken"],
        )?;
    }
    cluster.on_all(&[N1, N2], |on| cluster.sh(on, "rm /tmp/taken"))?;
    for (flag, ends, moves) in [
        ("--dry-run", "would end", "would move"),
        ("", "has ended", "moved"),
    ] {
        let parts = [
            &*format!("{ends} {gpu} sleep, {child} sleep,"),
            &format!("{ends} {urgent} sleep,"),
            &format!("tmux: server (user 1000) {moves} to n2"),
        ];
        let last = must_say(
            cluster,
            &format!("drain n1 --end-unmovable {flag}"),
            0,
            &parts,
        )?;
        ensure!(!last.contains("safe to reboot"), "{last}");
    }
    let left = as_user(
        cluster,
        N2,
        "pgrep -fx 'sleep 500.'; tmux -L gpu kill-server",
    )?;
    ensure!(left == good, "n2 has {left}, and not only {good}");
    cluster.sh(N1, "rm /dev/nvidia9; ssictl node uncordon n3")?;
    end_jobs(cluster)
}

/// A program that maps a file on FUSE is named. It is not ended, because that would save nothing.
pub(super) fn on_fuse(cluster: &Cluster) -> Result<()> {
    cluster.sh(N1, &format!("touch /run/image; python3 -Sc '{FUSE}'"))?;
    let pid = job(
        cluster,
        "import mmap; data = mmap.mmap(os.open('/run/image', 0), 4096, mmap.MAP_PRIVATE)",
        "",
    )?;
    must_say(
        cluster,
        "drain n1 --dry-run",
        0,
        &[&format!("{pid} job uses FUSE or an image: ")],
    )?;
    must_say(
        cluster,
        "drain n1 --end-unmovable",
        1,
        &[&format!("{pid} job stays")],
    )?;
    end_jobs(cluster)?;
    cluster
        .sh(N1, "umount -cl /run/image; rm /run/image")
        .map(drop)
}
