// SPDX-License-Identifier: MIT OR Apache-2.0

//! Files on NFS 4.2, with the caches and delegations that it has by default.

use anyhow::{Result, ensure};

use crate::harness::cluster::{COMMAND, Cluster, Kind, N1, N2, N3, Node};
use crate::harness::place::Doing;
use crate::harness::proc::{Proc, Start};
use crate::harness::suite::{Leg, Test};
use crate::moves::{hop, travel, trip};

/// The directory of the ordinary user.
pub const HOME: &str = "/nfs/user";

const EXPORTS: &str = "set -e
modprobe nfsd
mount -t nfsd nfsd /proc/fs/nfsd
mkdir -p /srv/user /srv/small /srv/project
chown user: /srv/user
mount -t tmpfs -o size=1m,mode=1777 small /srv/small
mount -t tmpfs -o mode=1777 project /srv/project";

/// Starts the kernel's server. In place of mountd, this fills its caches with exports that are
/// `rw,sync,root_squash,no_subtree_check`. `small` has 1 MiB, and clients mount `project` at its first use.
const SERVE: &str = r#"set -e
cd /proc/fs/nfsd
echo 10 >nfsv4gracetime
echo -3 >versions
echo tcp 2049 >portlist
echo 4 >threads
cd /proc/net/rpc
until=$((EPOCHSECONDS + 7 * 86400)) id=0
for node in 1 2; do echo "nfsd 10.77.0.$node $until nodes" >auth.unix.ip/channel; done
for top in /srv /srv/small /srv/project; do
    echo "nodes $top $until $((0x2404)) 65534 65534 $id" >nfsd.export/channel
    echo "nodes 1 \\x0${id}000000 $until $top" >nfsd.fh/channel
    id=$((id + 1))
done"#;

/// Makes n3 a file server, from which n1 and n2 mount `/nfs` and `/small`. They do so in different orders: as on real
/// machines, a file system does not have the same device number on both.
pub fn prepare(cluster: &Cluster) -> Result<()> {
    cluster.sh(N3, &format!("{EXPORTS}\n{SERVE}"))?;
    cluster
        .on_all(&[N1, N2], |node| mount(cluster, node))
        .map(drop)
}

/// The same for `/nfs` by NFS 3.
pub fn prepare_version_3(cluster: &Cluster) -> Result<()> {
    let daemons = "set -e; mkdir -p /run/rpcbind /nfs; modprobe nfsv3
        echo 1 >/proc/sys/fs/nfs/nlm_grace_period
        rpcbind; rpc.statd --no-notify";
    cluster.on_all(&cluster.nodes(), |on| cluster.sh(on, daemons))?;
    let serve = "set -e; modprobe nfsd; mountpoint -q /proc/fs/nfsd || mount -t nfsd nfsd /proc/fs/nfsd
        install -d -o user /srv/user; exportfs -i -o rw,no_subtree_check,fsid=1 10.77.0.0/24:/srv
        rpc.mountd; rpc.nfsd -N 4 4; echo Y >/proc/fs/lockd/nlm_end_grace; echo Y >/proc/fs/nfsd/v4_end_grace || true";
    cluster.sh(N3, serve)?;
    let mount = "mount -t nfs -o vers=3 10.77.0.3:/srv /nfs";
    cluster
        .on_all(&[N1, N2], |on| cluster.sh(on, mount))
        .map(drop)
}

pub(crate) fn mount(cluster: &Cluster, node: Node) -> Result<()> {
    let mut mounts = ["/ /nfs", "/small /small"];
    if node == N2 {
        mounts.reverse();
    }
    let mount = "mount -t nfs4 -o vers=4.2,addr=10.77.0.3,clientaddr=0.0.0.0 10.77.0.3:";
    let [first, second] = mounts;
    let script =
        format!("modprobe nfsv4 && mkdir -p /nfs /small && {mount}{first} && {mount}{second}");
    cluster.sh(node, &script).map(drop)
}

/// The tests.
pub fn tests() -> Vec<Test> {
    let away = |line: &'static str| {
        move |c: &Cluster| trip(c, &Start::guest(line), Doing::Computing, &[N2])
    };
    let tests = [
        Test::new("late-error", away("nfs late-error")),
        Test::new("unmapped", away("nfs unmapped")),
        Test::new("followed", followed),
        Test::new("append", append),
        Test::new("appends", |c| script(c, "nfs-appends.py", HOME)),
        Test::new("names", names),
        Test::new("dated", away("nfs dated")),
    ];
    let alone = [
        Test::new("parent", parent_without_delegations),
        Test::new("reloaded", reloaded),
        Test::new("server-down", server_down),
    ];
    let all = tests.map(Test::calm).into_iter().chain(alone);
    let of_version_3 = [
        Test::new("nfs-parent", |cluster| parent(cluster, HOME)),
        Test::new("nfs-appends", |c| script(c, "nfs-appends.py", HOME)),
    ];
    let all = all.map(|test| test.on(Leg::Nfs));
    all.chain(of_version_3.map(|test| test.on(Leg::Nfs3)))
        .collect()
}

/// A parent sees at once what a job on another node has left in a directory. Moves of other tests would expire the caches, too.
fn parent(cluster: &Cluster, directory: &str) -> Result<()> {
    script(cluster, "nfs-parent.py", directory)
}

/// Has the user run a script on n1 that works in this directory.
fn script(cluster: &Cluster, name: &str, directory: &str) -> Result<()> {
    let script = cluster.program(Kind::Script, name, &[N1])?;
    let output = cluster.exec_as_user(N1, &["python3", &script, directory], 3 * COMMAND)?;
    ensure!(output.status == 0, "{directory}: {}", output.evidence());
    Ok(())
}

/// The same with NFS 4.2, and with 4.0. That has no delegations of directories, like many servers.
fn parent_without_delegations(cluster: &Cluster) -> Result<()> {
    let mount = "mkdir -p /nfs0; mount -t nfs4 -o vers=4.0,addr=10.77.0.3,clientaddr=0.0.0.0 10.77.0.3:/ /nfs0";
    cluster.on_all(&[N1, N2], |node| cluster.sh(node, mount))?;
    let seen = parent(cluster, "/nfs0/user");
    cluster.on_all(&[N1, N2], |node| cluster.sh(node, "umount -l /nfs0"))?;
    seen.and_then(|()| parent(cluster, HOME))
}

/// A program that returns finds what it has changed meanwhile, although its home has the old state in its cache.
fn names(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("nfs names"))?;
    proc.ready()?;
    hop(&proc, "nfs", Doing::Computing, N2)?;
    proc.tell()?;
    proc.wait_line("changed", COMMAND)?;
    hop(&proc, "nfs", Doing::Computing, N1)?;
    proc.must_pass()
}

/// Files also keep their device number on a node that has loaded the module of NFS again.
fn reloaded(cluster: &Cluster) -> Result<()> {
    let follow = || {
        trip(
            cluster,
            &Start::guest("nfs followed"),
            Doing::Computing,
            &[N2],
        )
    };
    follow()?;
    let unload = "umount -l /nfs /small
        for _ in $(seq 20); do rmmod nfsv4; rmmod nfs && exit; sleep 0.5; done; exit 1";
    let unloaded = cluster.sh(N2, unload);
    mount(cluster, N2)?;
    unloaded?;
    follow()
}

/// A server that is down, and has yet to get a file of one user, does not hold up the programs of another.
fn server_down(cluster: &Cluster) -> Result<()> {
    let mut writer = Proc::start(cluster, &Start::guest("nfs unmapped"))?;
    writer.ready()?;
    cluster.sh(N3, "echo 0 >/proc/fs/nfsd/threads")?;
    let moved = trip(
        cluster,
        &Start::guest("spin").root(),
        Doing::Computing,
        &[N2],
    );
    cluster.sh(N3, SERVE)?;
    // This waits for the end of the server's grace period.
    cluster.on_all(&[N1, N2], |node| {
        cluster.sh(node, &format!(": >/small/{node}"))
    })?;
    moved?;
    writer.must_pass()
}

/// Files keep their device number. The program itself is on NFS, too, and the target must still recognise its file.
fn followed(cluster: &Cluster) -> Result<()> {
    let program = cluster.program(Kind::Dynamic, "nfs", &[N1])?;
    let script = format!("cd {HOME}; cp {program} .; sync nfs; exec ./nfs followed");
    let mut proc = Proc::start(cluster, &Start::system(&["sh", "-ec", &script]))?;
    proc.ready()?;
    travel(&proc, "nfs", Doing::Computing, &[N2, N1, N2])?;
    proc.must_pass()
}

/// A job that has moved, and a script at its home, add lines to one log in turns.
fn append(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("nfs append"))?;
    proc.ready()?;
    hop(&proc, "nfs", Doing::Computing, N2)?;
    let mut wanted = String::new();
    for i in 0..4 {
        proc.tell()?;
        proc.wait_line(&format!("wrote {i}"), COMMAND)?;
        let script = format!("echo cron {i} >>{HOME}/appended");
        cluster.exec_as_user(N1, &["sh", "-c", &script], COMMAND)?;
        wanted += &format!("job {i}\ncron {i}\n");
    }
    proc.must_pass()?;
    let log = cluster.read(N3, "/srv/user/appended")?;
    ensure!(log == Some(wanted), "the server has {log:?}");
    Ok(())
}
