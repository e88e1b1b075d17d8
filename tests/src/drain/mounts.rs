// SPDX-License-Identifier: MIT OR Apache-2.0

//! A move counts on what the target has mounted and can open.

use anyhow::{Result, ensure};

use super::{as_user, end_jobs, job, must_say, remove_leftovers, spawn};
use crate::harness::cluster::{Cluster, N1, N2, N3, REFUSED};

/// No program leaves for good to a node that has only a directory of the same name, or comes back to one.
pub(super) fn missing(cluster: &Cluster) -> Result<()> {
    cluster.on_all(&cluster.nodes(), |on| cluster.sh(on, "mkdir -p /data"))?;
    let mount = |on| cluster.sh(on, "mount --bind /nfs/user /data");
    mount(N1)?;
    let pid = job(cluster, "os.chdir('/data')", "")?;
    let lacking = [
        "n2 has not mounted 10.77.0.3:",
        "n3 has not mounted",
        " on /data",
    ];
    must_say(cluster, "drain n1 --dry-run", 0, &lacking)?;
    must_say(cluster, "drain n1", 1, &lacking)?;
    mount(N2)?;
    must_say(
        cluster,
        "drain n1",
        0,
        &[&format!("{pid} job (user 1000) moved to n2")],
    )?;
    cluster.sh(N1, "umount -l /data")?;
    let back = "node uncordon n1 --bring-back";
    must_say(cluster, back, 1, &["n1 has not mounted"])?;
    mount(N1)?;
    must_say(cluster, back, 0, &["1 came back"])?;
    end_jobs(cluster)?;
    cluster
        .on_all(&[N1, N2], |on| cluster.sh(on, "umount -l /data"))
        .map(drop)
}

/// The target does not need the other places in which a file system is mounted, such as the homes of other users.
pub(super) fn unused(cluster: &Cluster) -> Result<()> {
    remove_leftovers(cluster, N1)?;
    cluster.sh(N1, "mkdir -p /data && mount --bind /nfs/user /data")?;
    job(cluster, "log = open('/nfs/user/unused', 'w')", "")?;
    must_say(cluster, "drain n1 --strict", 0, &["safe to reboot"])?;
    end_jobs(cluster)?;
    cluster.sh(N1, "umount -l /data")?;
    as_user(cluster, N3, "rm /srv/user/unused").map(drop)
}

/// Files move on a mount whose top directory root may not read, like the homes that Debian creates.
pub(super) fn private(cluster: &Cluster) -> Result<()> {
    remove_leftovers(cluster, N1)?;
    as_user(cluster, N3, "mkdir -m 700 /srv/user/private")?;
    // Without a cache, the test need not wait until attributes expire.
    let mount = "mkdir -p /data
        mount -i -t nfs4 -o vers=4.2,actimeo=0,addr=10.77.0.3,clientaddr=0.0.0.0 10.77.0.3:/user/private /data";
    cluster.on_all(&[N1, N2], |on| cluster.sh(on, mount))?;
    job(cluster, "log = open('/data/log', 'w')", "")?;
    // n1 loses its delegation. After a check of access, the next stat(2) asks for a new one.
    as_user(cluster, N3, "touch /srv/user/private/other")?;
    cluster.sh(N1, "! env -C /data true")?;
    must_say(cluster, "drain n1 --strict", 0, &["safe to reboot"])?;
    end_jobs(cluster)?;
    cluster.on_all(&[N1, N2], |on| cluster.sh(on, "umount -l /data"))?;
    as_user(cluster, N3, "rm -r /srv/user/private").map(drop)
}

/// The target opens a file that it has to automount first. One that the server has renamed is forwarded, and a locked one is not.
/// The dry run names exactly the former.
pub(super) fn files(cluster: &Cluster) -> Result<()> {
    remove_leftovers(cluster, N1)?;
    cluster.sh(
        N2,
        "! grep -q /nfs/project /proc/mounts || umount /nfs/project",
    )?;
    let opens = "os.mkdir('/nfs/user/plan')
logs = [open('/nfs/' + name, 'w') for name in ['project/plan', 'user/plan/log', 'user/plan-locked']]
os.lockf(logs[2].fileno(), os.F_LOCK, 0)";
    let writes = "while not os.path.exists('/run/write'): time.sleep(0.2)\nfor log in logs: log.write('x'); log.close()";
    let pid = job(cluster, opens, writes)?;
    cluster.sh(N3, "mv /srv/user/plan /srv/user/plan-renamed")?;
    let lost = "/nfs/user/plan/log";
    must_say(
        cluster,
        "drain n1 --dry-run",
        0,
        &[&format!("{pid} job may lose {lost}\n")],
    )?;
    let last = must_say(cluster, "drain n1", 0, &[])?;
    ensure!(
        last == format!("n1 is empty, but {pid} job loses {lost}"),
        "{last}"
    );
    cluster.sh(N2, "touch /run/write")?;
    let written = "cd /srv; until [ \"$(cat project/plan user/plan-renamed/log user/plan-locked)\" = xxx ]; do sleep 0.2; done";
    cluster.sh(N3, written)?;
    cluster.sh(N2, "rm /run/write")?;
    end_jobs(cluster)?;
    as_user(cluster, N3, "rm -r /srv/project/plan /srv/user/plan-*").map(drop)
}

/// A session keeps a mount that the machine has given up. That is a sandbox only if it covers something.
pub(super) fn stale(cluster: &Cluster) -> Result<()> {
    cluster.sh(
        N1,
        "mkdir -m 755 /run/stale && mount --bind /home /run/stale",
    )?;
    let start = spawn("/usr/libexec/ssi-session -- sleep 7007")
        + "; until grep -qx sleep /proc/$!/comm; do sleep 0.2; done";
    let pid = as_user(cluster, N1, &start)?;
    cluster.sh(
        N1,
        &format!("umount /run/stale && grep /run/stale /proc/{pid}/mounts"),
    )?;
    let migrate = format!("migrate {pid} --to n2");
    for below in ["chmod 777 .", "chmod 755 .; touch hidden"] {
        cluster.sh(N1, &format!("cd /run/stale && {below}"))?;
        must_say(cluster, &migrate, REFUSED, &["/run/stale"])?;
    }
    cluster.sh(N1, "rm /run/stale/hidden")?;
    must_say(cluster, &migrate, 0, &[])?;
    cluster
        .sh(N1, &format!("kill {pid}; rmdir /run/stale"))
        .map(drop)
}
