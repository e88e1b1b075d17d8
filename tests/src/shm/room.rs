// SPDX-License-Identifier: MIT OR Apache-2.0

//! What counts towards the room that a node has for segments.

use anyhow::{Result, ensure};

use super::{must_all_have_none, must_exit, must_have_none, must_print, with_option};
use crate::harness::cluster::{Cluster, N1, N2, Node};
use crate::harness::proc::{Proc, Start};
use crate::harness::ssictl::{migrate, must_refuse, try_migrate};

/// Prints the KiB that are in use.
const USED: &str = "echo $(df --output=used . | tail -1)";

/// Holes take no room when they are read, at the leader or elsewhere, and lseek(2) finds them.
pub(super) fn holes(cluster: &Cluster) -> Result<()> {
    must_all_have_none(cluster)?;
    let make = "truncate -s 3M sparse; yes | dd of=sparse bs=64k count=1 seek=16 iflag=fullblock conv=notrunc status=none";
    let read = format!(
        "exec <sparse; tr -d '\\0' | wc -c; {USED}
        perl -e 'print join q( ), map {{ sysseek(STDIN, $$_[0] << 20, $$_[1]) // 0 + $! }} [0, 3], [1, 4], [2, 3], [2, 4]'"
    );
    let wanted = "65536\n64\n1048576 1114112 6 2097152";
    must_print(cluster, &[(N1, make, ""), (N1, &read, wanted)])?;
    let mut leader = keep_open(cluster, N1, "sparse")?;
    with_option(cluster, N2, "size=1M", || {
        must_print(cluster, &[(N2, &read, wanted), (N2, "rm sparse", "")])
    })?;
    close(&mut leader)
}

/// A process moves only to a node with room for its segment, and nobody else gets that room. fallocate(2) takes room, too.
pub(super) fn target(cluster: &Cluster) -> Result<()> {
    must_all_have_none(cluster)?;
    must_print(cluster, &[(N1, "yes | head -c 768K >needed", "")])?;
    let (mut stays, mut moves) = (
        keep_open(cluster, N1, "needed")?,
        keep_open(cluster, N1, "needed")?,
    );
    let (pid, take) = (moves.pid(), "fallocate -l 512K other 2>/dev/null; echo $?");
    with_option(cluster, N2, "size=1M", || {
        must_print(cluster, &[(N2, take, "0")])?;
        let asked = cluster.ssictl(N1, &["why", &pid.to_string(), "--to", "n2", "-o", "json"])?;
        for said in [asked, try_migrate(cluster, N1, pid, N2)?] {
            must_refuse(&said, "target-refused")?;
            ensure!(
                said.text().contains("room for segments"),
                "{}",
                said.evidence()
            );
        }
        must_print(cluster, &[(N2, "rm other", "")])?;
        migrate(cluster, N1, pid, N2)?;
        let read = format!("wc -l <needed; {USED}; rm needed other");
        must_print(cluster, &[(N2, take, "1"), (N2, &read, "393216\n768")])
    })?;
    close(&mut stays)?;
    close(&mut moves)?;
    must_all_have_none(cluster)
}

/// The pages that a node leaves behind count towards the job that keeps the segment open. What the job or its node cannot afford
/// stays where it is.
pub(super) fn left_behind(cluster: &Cluster) -> Result<()> {
    const JOB: &str = "/sys/fs/cgroup/keeper";
    must_all_have_none(cluster)?;
    let script = format!(
        "echo +memory >{JOB}/../cgroup.subtree_control; echo 0 >{JOB}/cgroup.procs; echo 8M >{JOB}/memory.max
        umask 0; exec 3<>/run/ssi_shm/pile; echo READY; exec cat"
    );
    cluster.sh(N1, &format!("mkdir {JOB}"))?;
    let mut job = Proc::start(cluster, &Start::system(&["sh", "-c", &script]).root())?;
    job.ready()?;
    // Each attempt of n2 to leave is a round with a new ballot.
    let after_attempts = || -> Result<u64> {
        let script = format!(
            "cd /run/ssi_shm; now() {{ grep -o 'ballot [0-9]*, members 0x6' /dev/ssi; }}
            for i in 1 2; do was=$(now); while [ \"$(now)\" = \"${{was:-left}}\" ]; do sleep 0.2; done; done; {USED}"
        );
        Ok(cluster.sh(N1, &script)?.trim().parse()?)
    };
    let for_node = with_option(cluster, N1, "size=2M", || {
        must_print(
            cluster,
            &[(
                N2,
                "head -c 6M /dev/zero | dd of=pile bs=64k conv=nocreat status=none",
                "",
            )],
        )?;
        after_attempts()
    })?;
    ensure!(for_node < 2048, "the leader has filled its room");
    let for_job = after_attempts()?;
    ensure!(for_job <= 4096, "the leader has taken {for_job} KiB");
    cluster.sh(N1, &format!("echo max >{JOB}/memory.max"))?;
    must_have_none(cluster, N2)?;
    let counted: u64 = cluster
        .sh(N1, &format!("cat {JOB}/memory.current"))?
        .trim()
        .parse()?;
    ensure!(counted >= 6 << 20, "the job has only {counted} bytes");
    close(&mut job)?;
    cluster
        .sh(N1, &format!("rm /run/ssi_shm/pile; rmdir {JOB}"))
        .map(drop)
}

/// Second copies count towards the job that keeps them, but leave it some memory. Its cached files are no obstacle.
pub(super) fn saved(cluster: &Cluster) -> Result<()> {
    const JOB: &str = "/sys/fs/cgroup/saver";
    must_print(cluster, &[(N1, "ssictl shm create saved --copies 2", "")])?;
    let mut writer = keep_open(cluster, N1, "saved")?;
    let script = format!(
        "mkdir {JOB}; echo +memory >{JOB}/../cgroup.subtree_control; echo 0 >{JOB}/cgroup.procs; echo 6M >{JOB}/memory.max
        exec 3</run/ssi_shm/saved; echo READY; exec cat"
    );
    let mut job = Proc::start(
        cluster,
        &Start::system(&["sh", "-c", &script]).root().home(N2),
    )?;
    job.ready()?;
    let used = || -> Result<u64> {
        Ok(cluster
            .sh(N2, &format!("cat {JOB}/memory.current"))?
            .trim()
            .parse()?)
    };
    let before = used()?;
    let write = "dd if=/dev/urandom of=saved bs=64k count=48 conv=notrunc status=none; sync saved 2>/dev/null; echo $?";
    must_print(cluster, &[(N1, write, "1")])?;
    let more = used()?.saturating_sub(before);
    ensure!(
        (512 << 10..2560 << 10).contains(&more),
        "the job has {more} bytes more"
    );
    let kept: u64 = cluster
        .sh(N2, &format!("cd /run/ssi_shm; {USED}"))?
        .trim()
        .parse()?;
    ensure!(kept < 2560, "n2 has kept {kept} KiB");
    let fill = format!(
        "echo 12M >{JOB}/memory.max; echo 0 >{JOB}/cgroup.procs; truncate -s 12M /var/tmp/cached; dd if=/var/tmp/cached of=/dev/null bs=64k"
    );
    cluster.sh(N2, &fill)?;
    ensure!(used()? > 8 << 20, "the job has no full cache");
    must_print(cluster, &[(N1, &format!("{write}; rm saved"), "0")])?;
    close(&mut job)?;
    close(&mut writer)?;
    cluster.sh(N2, &format!("rm /var/tmp/cached; rmdir {JOB}"))?;
    must_all_have_none(cluster)
}

/// A user has a limited number of segments and names, and leaves others theirs.
pub(super) fn many(cluster: &Cluster) -> Result<()> {
    must_all_have_none(cluster)?;
    let make = "touch f1; ln f1 f2; { touch f{3..10}; ln f1 f11; } 2>&1 | grep -c 'No space'";
    with_option(cluster, N1, "size=32k", || {
        must_print(cluster, &[(N1, make, "3")])?;
        cluster.sh(N1, "cd /run/ssi_shm; touch f0 && rm f?")?;
        must_print(cluster, &[(N1, &format!("{make}; rm f?"), "3")])
    })
}

/// A name counts towards the cgroup that gives it: 512 bytes in its segment, and as many in its directory.
pub(super) fn names(cluster: &Cluster) -> Result<()> {
    // The kernel brings `memory.stat` up to date every two seconds.
    let script =
        "set -e; job=/sys/fs/cgroup/namer; mkdir $job; echo +memory >$job/../cgroup.subtree_control
        cd /run/ssi_shm; touch old{1..200}
        (echo 0 >$job/cgroup.procs; exec perl -e 'rename qq(old$_), qq(new$_) or die $! for 1..200')
        sleep 3; sed -n 's/^slab_unreclaimable //p' $job/memory.stat; rm new{1..200}; rmdir $job";
    let each = cluster.sh(N1, script)?.parse::<u64>()? / 200;
    ensure!(each >= 800, "only {each} bytes of a name count");
    must_all_have_none(cluster)
}

/// Starts a program that has a segment open, which it creates if need be.
pub(super) fn keep_open<'c>(cluster: &'c Cluster, node: Node, name: &str) -> Result<Proc<'c>> {
    let script = format!("exec 3<>/run/ssi_shm/{name}; echo READY; exec cat");
    let proc = Proc::start(cluster, &Start::system(&["sh", "-c", &script]).home(node))?;
    proc.ready()?;
    Ok(proc)
}

/// Ends such a program.
pub(super) fn close(proc: &mut Proc<'_>) -> Result<()> {
    proc.close_input()?;
    must_exit(proc, 0)
}
