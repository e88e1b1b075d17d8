// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs that watch their machine go on with the files of their new one.

use anyhow::{Context, Result, ensure};

use super::{as_user, drain, end_jobs, find, job, must_say, ties};
use crate::harness::cluster::{Cluster, N1, Node};
use crate::harness::host::eventually;
use crate::harness::members::SOON;

/// Drains n1. Returns the new node of a program, and the names of what it has left behind.
fn drained(cluster: &Cluster, pid: u32) -> Result<(Node, String)> {
    let programs = drain(cluster, &[])?;
    let moved = find(&programs, pid)?;
    let host = moved["to"].as_u64().and_then(|n| u16::try_from(n).ok());
    let host = Node(host.with_context(|| format!("it stays: {moved}"))?);
    Ok((host, format!("{:?}", ties(cluster, pid)?)))
}

/// Only the file that the other nodes lack stays behind, as the dry run has said.
pub(super) fn files(cluster: &Cluster) -> Result<()> {
    const ONLY_HERE: &str = "/etc/only-here";
    cluster.sh(N1, &format!("install -m 644 /dev/null {ONLY_HERE}"))?;
    let opens = format!(
        "name = '/proc/sys/kernel/hostname'
fds = [os.open(p, 0) for p in (name, '/proc/stat', '/proc/vmstat', '/sys/devices/system/cpu/online')]
paths = [os.open(p, os.O_PATH) for p in ('/usr/bin/env', '{ONLY_HERE}')]
stranger = os.open('/proc/2', 0)
home = os.read(fds[0], 99)"
    );
    let reads = "while os.pread(fds[0], 99, 0) == home: time.sleep(0.1)
assert all(os.pread(fd, 9, 0) for fd in fds) and os.path.samestat(os.fstat(paths[0]), os.stat('/usr/bin/env'))
assert not os.access('stat', 0, dir_fd=stranger)
os.chdir('/usr')";
    let pid = job(cluster, &opens, reads)?;
    let foreseen = must_say(cluster, "drain n1 --dry-run", 0, &[ONLY_HERE])?;
    let (host, left) = drained(cluster, pid)?;
    let has_more = |text: &str| ["/proc", "/sys", "/usr"].iter().any(|p| text.contains(p));
    ensure!(
        left.contains(ONLY_HERE) && !has_more(&left) && !has_more(&foreseen),
        "{foreseen}, but {left}"
    );
    eventually(SOON, || {
        let place = cluster.sh(host, &format!("readlink /proc/{pid}/cwd"))?;
        Ok((place != "/usr").then(|| "it has not read the new files".to_owned()))
    })?;
    cluster.sh(N1, &format!("rm {ONLY_HERE}"))?;
    end_jobs(cluster)
}

/// top and htop in tmux need nothing of the drained node, and show a process that starts on the new one.
pub(super) fn top(cluster: &Cluster) -> Result<()> {
    let start = "cd /; tmux -L top new -d -x 150 -y 60 'exec top -c -d 1 -u user' \\; neww 'exec htop -d 10 -u user' \\; display -p '#{pid}'";
    let pid: u32 = as_user(cluster, N1, start)?.parse()?;
    let must_show = |on: Node, text: &str| {
        (0..2).try_for_each(|window| {
            eventually(SOON, || {
                let shown = as_user(
                    cluster,
                    on,
                    &format!("tmux -L top capturep -p -t :{window}"),
                )?;
                Ok((!shown.contains(text)).then_some(shown))
            })
        })
    };
    must_show(N1, "PID")?;
    let (host, _) = drained(cluster, pid)?;
    as_user(cluster, host, "tmux -L top neww -d 'exec sleep 987654'")?;
    must_show(host, "sleep 987654")?;
    let left = cluster.sh(
        host,
        &format!("for p in $(pgrep -P {pid}); do grep -rs ssi-node /proc/$p/fdinfo; done; true"),
    )?;
    ensure!(left.is_empty(), "they still need {left}");
    as_user(cluster, host, "tmux -L top kill-server")?;
    end_jobs(cluster)
}
