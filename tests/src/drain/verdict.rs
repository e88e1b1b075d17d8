// SPDX-License-Identifier: MIT OR Apache-2.0

//! The last line of a drain names all that a reboot would cost.

use anyhow::{Result, ensure};

use super::{as_user, end_jobs, job, must_say, remove_leftovers};
use crate::cluster::{Cluster, N1, REFUSED};

/// Losses keep a strict drain from beginning, and any drain from calling the reboot safe, also the second one.
pub(super) fn losses(cluster: &Cluster) -> Result<()> {
    remove_leftovers(cluster, N1)?;
    as_user(cluster, N1, "mkdir /tmp/later; echo 1 >/dev/shm/result")?;
    let writer = job(cluster, "log = open('/var/tmp/log', 'w')", "")?;
    let files = "user 1000 loses /dev/shm/result, /tmp/later, /var/tmp/log";
    let last = must_say(cluster, "drain n1 --strict", REFUSED, &[])?;
    ensure!(
        last.ends_with(&format!(": {writer} job may lose /var/tmp/log; {files}")),
        "{last}"
    );
    cluster.sh(
        N1,
        &format!("grep -x job /proc/{writer}/comm && ! ssictl node ls | grep cordoned"),
    )?;
    for _ in 0..2 {
        let last = must_say(cluster, "drain n1", 0, &[])?;
        ensure!(
            last == format!("n1 is empty, but {writer} job loses /var/tmp/log; {files}"),
            "{last}"
        );
    }
    has_whole_lines(cluster)?;
    end_jobs(cluster)?;

    remove_leftovers(cluster, N1)?;
    let own = "import _socket, mmap
kept = os.pipe(), os.openpty(), _socket.socketpair(), open('/home/user/verdict', 'w'), os.open('/usr', 0)
shared = os.open('/dev/shm/mapped', os.O_RDWR | os.O_CREAT); os.ftruncate(shared, 4096); mapped = mmap.mmap(shared, 0)";
    job(cluster, own, "")?;
    let last = must_say(
        cluster,
        "drain n1 --strict",
        0,
        &["job (user 1000) moved to"],
    )?;
    ensure!(last == "n1 is empty: safe to reboot", "{last}");
    end_jobs(cluster)?;
    let remove = "rm -f /dev/shm/mapped /home/user/verdict";
    cluster
        .on_all(&cluster.nodes(), |on| cluster.sh(on, remove))
        .map(drop)
}

/// A pipe in packet mode shows each write by itself.
fn has_whole_lines(cluster: &Cluster) -> Result<()> {
    let script = "python3 -Sc 'import os
read, write = os.pipe2(os.O_DIRECT)
os.system(f\"ssictl drain n1 --strict >&{write} 2>&1\"); os.close(write)
writes = list(iter(lambda: os.read(read, 4096), b\"\"))
assert len(writes) > 2 and all(one[-1] == 10 for one in writes), writes'";
    cluster.sh(N1, script).map(drop)
}

/// A program is killed as soon as it has arrived.
pub(super) fn ended(cluster: &Cluster) -> Result<()> {
    let dies = "while os.uname() == home: time.sleep(0.01)\nos.kill(os.getpid(), 9)";
    let pid = job(cluster, "home = os.uname(); data = b'x' * (8 << 20)", dies)?;
    let last = must_say(cluster, "drain n1", 1, &[])?;
    ensure!(
        last.contains(&format!(
            "n1 is not ready for a reboot: {pid} job has ended"
        )),
        "{last}"
    );
    end_jobs(cluster)
}

/// A person's program in a service of the machine is named, and a daemon is not, whatever its UID.
pub(super) fn people_in_services(cluster: &Cluster) -> Result<()> {
    let start = "systemd-run -q -p Type=exec -u notebooks --uid user sleep 7003 &&
        echo exporter:x:1700:65534::/:/usr/sbin/nologin >>/etc/passwd &&
        systemd-run -q -p Type=exec -u exporter --uid exporter sleep 7004 &&
        systemd-run -q -p Type=exec -u web --uid www-data sleep 7004 && systemctl show -P MainPID notebooks";
    let pid = cluster.sh(N1, start)?;
    let last = must_say(cluster, "drain n1", 1, &["`--service notebooks.service`"])?;
    ensure!(
        last == format!("error: n1 is not ready for a reboot: {pid} sleep stays"),
        "{last}"
    );
    cluster
        .sh(N1, "systemctl stop notebooks web exporter; sed -i /^exporter:/d /etc/passwd; ssictl node uncordon n1")
        .map(drop)
}
