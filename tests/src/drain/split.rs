// SPDX-License-Identifier: MIT OR Apache-2.0

//! No drain loses what programs write to a temporary file, or append to one on NFS.

use anyhow::{Context, Result, ensure};

use super::{as_user, end_jobs, job, must_say, remove_leftovers};
use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::ssictl::migrate;

const LOG: &str = "/nfs/user/split";

/// Like `cp` of a read-only file, and like a program that publishes its result with link(2). Each writes again after SIGUSR1.
fn writers(cluster: &Cluster) -> Result<[u32; 2]> {
    let start = |code: &str| {
        let code = format!(
            "import _signal; _signal.pthread_sigmask(0, [10])\n{code}\nos.write(fd, b'early ')"
        );
        job(
            cluster,
            &code,
            "_signal.sigwait([10]); os.write(fd, b'late '); os.close(fd)",
        )
    };
    remove_leftovers(cluster, N1)?;
    Ok([
        start("fd = os.open('/tmp/split-a', os.O_WRONLY | os.O_CREAT, 0o444)")?,
        start(
            "fd = os.open('/tmp/new', os.O_WRONLY | os.O_CREAT); os.link('/tmp/new', '/tmp/split-b'); os.unlink('/tmp/new')",
        )?,
    ])
}

/// The writers stay until they have closed these files, and then take all of them along.
pub(super) fn temporary(cluster: &Cluster) -> Result<()> {
    let [a, b] = writers(cluster)?;
    let stay = [a, b].map(|pid| format!("{pid} job (user 1000) stays: "));
    let parts = [&stay[0], &stay[1], "would miss its later writes"];
    cluster.sh(N1, "ssictl node cordon n3")?;
    must_say(cluster, "drain n1", 1, &parts)?;
    must_say(cluster, "drain n1 --dry-run", 0, &parts)?;
    cluster.sh(N1, &format!("kill -USR1 {a} {b}; while [ -e /proc/{a}/fd/3 ] || [ -e /proc/{b}/fd/3 ]; do sleep 0.2; done"))?;
    must_say(cluster, "drain n1", 0, &["safe to reboot"])?;
    let there = cluster.sh(N2, "cat /tmp/split-?; rm /tmp/split-?")?;
    ensure!(there == "early late early late", "n2 has {there:?}");
    end_jobs(cluster)?;
    // No park takes such a writer, and a shutdown would end it.
    let [a, _] = writers(cluster)?;
    let moved = format!("{a} job (user 1000) moved to n2");
    must_say(cluster, "drain n1 --until-boot --deadline 60", 0, &[&moved])?;
    end_jobs(cluster)?;
    cluster.sh(N1, "ssictl node uncordon n3")?;
    cluster
        .on_all(&[N1, N2], |on| remove_leftovers(cluster, on))
        .map(drop)
}

/// Starts jobs that append numbered lines to the log.
fn appenders(cluster: &Cluster, count: usize) -> Result<Vec<u32>> {
    let open = format!("fd = os.open('{LOG}', os.O_WRONLY | os.O_CREAT | os.O_APPEND)");
    let append =
        "for n in range(99999): os.write(fd, b'%d %d\\n' % (os.getpid(), n)); time.sleep(0.05)";
    remove_leftovers(cluster, N1)?;
    (0..count).map(|_| job(cluster, &open, append)).collect()
}

/// Ends the jobs. The server must have the lines of each without a gap.
fn must_have_all_lines(cluster: &Cluster, jobs: &[u32]) -> Result<()> {
    end_jobs(cluster)?;
    let log = cluster.read(N3, "/srv/user/split")?.context("no log")?;
    as_user(cluster, N1, &format!("rm {LOG}"))?;
    for pid in jobs {
        let prefix = format!("{pid} ");
        let own = Vec::from_iter(log.lines().filter_map(|line| line.strip_prefix(&prefix)));
        let gap = (0..).zip(&own).find(|(n, line)| n.to_string() != **line);
        ensure!(gap.is_none() && !own.is_empty(), "{pid} has {gap:?}");
    }
    Ok(())
}

/// Jobs with one log leave together.
pub(super) fn convoy(cluster: &Cluster) -> Result<()> {
    let jobs = appenders(cluster, 4)?;
    must_say(cluster, "drain n1", 0, &["safe to reboot"])?;
    must_have_all_lines(cluster, &jobs)
}

/// One of them has left earlier, and joins the other.
pub(super) fn away(cluster: &Cluster) -> Result<()> {
    let jobs = appenders(cluster, 2)?;
    migrate(cluster, N1, jobs[0], N2)?;
    must_say(
        cluster,
        "drain n1",
        0,
        &["safe to reboot", "first comes to n1"],
    )?;
    must_have_all_lines(cluster, &jobs)
}

/// One of them cannot move, so the other stays, too.
pub(super) fn stays(cluster: &Cluster) -> Result<()> {
    let jobs = appenders(cluster, 2)?;
    cluster.sh(N1, &format!("chrt --fifo --pid 1 {}", jobs[0]))?;
    let stays = format!("{} job (user 1000) stays: ", jobs[1]);
    must_say(
        cluster,
        "drain n1",
        1,
        &[&stays, &format!("appends to {LOG}")],
    )?;
    must_have_all_lines(cluster, &jobs)
}
