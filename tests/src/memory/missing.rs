// SPDX-License-Identifier: MIT OR Apache-2.0

//! Pages that have not arrived yet: the kernel needs them, the target has no room for them, or nobody can read them.

use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::harness::cluster::{Cluster, N1, N2};
use crate::harness::host::eventually;
use crate::harness::place::Doing;
use crate::harness::proc::{End, PASSED, Proc, Start};
use crate::harness::suite::{Leg, Test};
use crate::memory::pressure::limit;
use crate::moves::{hop, trip};

/// The tests.
pub fn tests() -> Vec<Test> {
    let moved = |name, words: &'static str| {
        let moves = move |c: &Cluster| trip(c, &Start::guest(words), Doing::Computing, &[N2]);
        Test::new(name, moves).calm().on(Leg::Lazy)
    };
    vec![
        moved("missing-flags", "mappings flags"),
        moved("missing-unlocked", "mappings unlocked"),
        moved("missing-truncated", "mappings written"),
        moved("missing-tail", "mappings tail"),
        moved("missing-policies", "mappings policies"),
        moved("missing-calls", "missing calls"),
        moved("missing-down", "missing down"),
        moved("missing-sparse", "missing sparse"),
        moved("missing-unrelated", "missing unrelated"),
        Test::new("missing-backlog", backlog).on(Leg::Lazy),
        Test::new("missing-unreadable", unreadable).on(Leg::Lazy),
    ]
}

/// While the cgroup of a guest takes no pages, most of them stay at the source.
fn backlog(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("missing all"))?;
    proc.ready()?;
    hop(&proc, "missing", Doing::Computing, N2)?;
    let pid = proc.pid();
    cluster.sh(N2, &format!("echo -1000 >/proc/{pid}/oom_score_adj"))?;
    limit(cluster, pid, "2M", "0")?;
    let received_mib = || -> Result<u64> {
        let bytes = cluster.sh(N2, "cat /sys/class/net/e*/statistics/rx_bytes")?;
        Ok(bytes.parse::<u64>()? >> 20)
    };
    let (before, mut mib) = (received_mib()?, 0);
    proc.tell()?;
    eventually(Duration::from_secs(60), || {
        thread::sleep(Duration::from_secs(2));
        let last = std::mem::replace(&mut mib, received_mib()? - before);
        Ok((mib < 4 || mib != last).then(|| format!("{mib} MiB have arrived")))
    })?;
    let kernel_pages = "awk '/^kernel / { n += $2 } /^(slab|pagetables) / { n -= $2 } END { print int(n / 4096) }'";
    let charged = cluster.sh(
        N2,
        &format!("{kernel_pages} /sys/fs/cgroup/guest/memory.stat"),
    )?;
    limit(cluster, pid, "max", "0")?;
    proc.must_end(End::Exit(PASSED))?;
    ensure!(
        charged.trim().parse::<i64>()? >= 32,
        "only {charged} waiting pages count"
    );
    ensure!(mib <= 16, "n2 took {mib} of 32 MiB, with room for 2");
    Ok(())
}

/// The source can no longer read a mapped file that the target has, too. The memory arrives all the same.
fn unreadable(cluster: &Cluster) -> Result<()> {
    let create = "set -e; modprobe loop; mkdir -p /mnt/unread; cd /var/tmp
        truncate -s 4M unread; busybox mke2fs -F unread
        mount -t ext4 -o loop unread /mnt/unread; yes | head -c 1M >/mnt/unread/file
        mount -o remount,ro /mnt/unread";
    cluster.on_all(&[N1, N2], |node| cluster.sh(node, create))?;
    let mut proc = Proc::start(cluster, &Start::guest("missing unread"))?;
    proc.ready()?;
    hop(&proc, "missing", Doing::Computing, N2)?;
    let damage =
        "set -e; dd if=/mnt/unread/file iflag=nocache count=0; truncate -s 4K /var/tmp/unread
        losetup -c $(findmnt -no SOURCE /mnt/unread); ! cat /mnt/unread/file >/dev/null";
    cluster.sh(N1, damage)?;
    proc.must_pass()?;
    let remove = "umount -l /mnt/unread && rm /var/tmp/unread";
    cluster
        .on_all(&[N1, N2], |node| cluster.sh(node, remove))
        .map(drop)
}
