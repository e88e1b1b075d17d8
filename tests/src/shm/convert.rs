// SPDX-License-Identifier: MIT OR Apache-2.0

//! A process leaves those with which it shares memory, which becomes a segment for that. No program is in a cluster session.

pub mod aliases;

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::harness::cluster::{COMMAND, Cluster, Kind, N1, N2, N3, Node};
use crate::harness::host::{Output, eventually};
use crate::harness::place::{Doing, prove_runs};
use crate::harness::proc::{Proc, Start};
use crate::harness::ssictl::{migrate, must_refuse, try_migrate};
use crate::harness::suite::{Leg, Test};
use crate::shm::{brood, must_all_have_none, set_common_shm, with_option};

const PROGRAM: &str = "convert";
/// Longest time of the Python program.
const RUNS: Duration = Duration::from_secs(180);

/// Kinds of tests/guest/shm/convert.c that cannot be converted, and what the refusal says.
const REFUSED: [(&str, &str); 8] = [
    ("future", "F_SEAL_FUTURE_WRITE"),
    ("locked", "is locked"),
    ("named", "which only a drain takes along"),
    ("linkable", "can still get a name"),
    ("sent", "in a socket"),
    ("traced", "could not move itself: traced"),
    ("stranger", "belongs to another user"),
    ("old", "could not move itself: too-old"),
];

/// The tests.
pub fn tests() -> Vec<Test> {
    let kind = |kind: &'static str| {
        Test::new(format!("convert-{kind}"), move |cluster| {
            part(cluster, kind)
        })
    };
    let all = [
        kind("anonymous"),
        kind("memfd"),
        kind("deleted"),
        kind("sealed"),
        Test::new("convert-at-once", at_once),
        Test::new("convert-contended", contended),
        Test::new("convert-stuck", stuck),
        Test::new("convert-pool", pool),
        Test::new("convert-refused", refused),
        Test::new("convert-obstacles", obstacles),
    ];
    let all = all.into_iter().map(|test| test.on(Leg::Shm));
    all.chain([Test::new("brood", brood::brood).calm()])
        .collect()
}

/// A parent and its workers, which share memory.
pub(crate) struct Sharers<'c> {
    program: &'static str,
    pub(crate) parent: Proc<'c>,
    pub(crate) workers: Vec<u32>,
    bystander: Option<u32>,
}

impl<'c> Sharers<'c> {
    fn start(cluster: &'c Cluster, kind: &str) -> Result<Self> {
        let line = format!("{PROGRAM} {kind}");
        let start = match kind {
            "stranger" | "old" => Start::guest(&line).root(),
            _ => Start::guest(&line),
        };
        Self::start_program(cluster, PROGRAM, &start)
    }

    /// Starts a program that prints its workers. Waits until a thread of the parent and one of the first worker sleep.
    pub(crate) fn start_program(
        cluster: &'c Cluster,
        program: &'static str,
        start: &Start<'_>,
    ) -> Result<Self> {
        let parent = Proc::start(cluster, start)?;
        parent.ready()?;
        let output = parent.output();
        let pids = |word: &str| -> Result<Vec<u32>> {
            let found = output.lines().filter_map(|line| line.strip_prefix(word));
            found.map(|pid| Ok(pid.trim().parse()?)).collect()
        };
        let sharers = Self {
            program,
            workers: pids("WORKER ")?,
            bystander: pids("BYSTANDER ")?.pop(),
            parent,
        };
        for pid in [sharers.parent.pid(), sharers.workers[0]] {
            let sleeps = format!(
                "until grep -s futex /proc/{pid}/task/*/wchan | grep -qv task/{pid}/; do sleep 0.1; done"
            );
            cluster.sh(N1, &sleeps)?;
        }
        Ok(sharers)
    }

    /// Whether the parent has a segment mapped.
    fn is_converted(&self) -> Result<bool> {
        let script = format!("stat -fLc %t /proc/{}/map_files/*", self.parent.pid());
        let types = self.parent.cluster().sh(N1, &script)?;
        Ok(types.contains("7373686d"))
    }

    pub(crate) fn move_worker(&self, which: usize, to: Node) -> Result<()> {
        let (cluster, pid) = (self.parent.cluster(), self.workers[which]);
        migrate(cluster, N1, pid, to)?;
        prove_runs(cluster, pid, self.program, N1, to, Doing::Sleeping)
    }

    /// Checks that a refusal says this, and names a sharer that stays, or the file of one. Nothing may have been converted.
    pub(crate) fn must_stay(&self, answer: &Output, why: &str) -> Result<()> {
        must_refuse(answer, "shared-mapping")?;
        let mut others = self.workers[1..].to_vec();
        others.push(self.parent.pid());
        others.extend(self.bystander);
        let text = answer.text();
        let is_named = |pid: &u32| {
            text.contains(&format!("process {pid}")) || text.contains(&format!("/sharers-{pid}"))
        };
        ensure!(
            text.contains(why) && others.iter().any(is_named),
            "not `{why}` with one of {others:?}: {text}"
        );
        ensure!(!self.is_converted()?, "converted in spite of {text}");
        Ok(())
    }

    /// The program finds nothing changed, and leaves nothing behind.
    pub(crate) fn must_pass(mut self) -> Result<()> {
        self.parent.must_pass()?;
        must_leave_nothing(self.parent.cluster())
    }
}

/// Waits until no node has a segment, a file in its own `/dev/shm`, or System V shared memory.
pub(crate) fn must_leave_nothing(cluster: &Cluster) -> Result<()> {
    for node in cluster.nodes() {
        eventually(COMMAND, || {
            let left = cluster.sh(node, "ls -A /dev/shm; tail -n +2 /proc/sysvipc/shm")?;
            Ok((!left.is_empty()).then(|| format!("{node} still has {left}")))
        })?;
    }
    must_all_have_none(cluster)
}

/// Workers leave one after the other, and one comes back. The question whether they can changes nothing.
fn part(cluster: &Cluster, kind: &str) -> Result<()> {
    let all = Sharers::start(cluster, kind)?;
    let asked = cluster.ssictl(N1, &["why", &all.workers[0].to_string(), "--to", "n2"])?;
    ensure!(asked.status == 0, "why: {}", asked.evidence());
    ensure!(!all.is_converted()?, "the question has converted it");
    all.move_worker(0, N2)?;
    ensure!(all.is_converted()?, "the parent has no segment");
    all.move_worker(1, N3)?;
    all.move_worker(1, N1)?;
    all.must_pass()
}

/// Two workers leave at the same time, while a signal has stopped the third. That one stays stopped.
fn at_once(cluster: &Cluster) -> Result<()> {
    let all = Sharers::start(cluster, "memfd")?;
    let third = all.workers[2];
    let is_stopped = format!("until grep -q 'State:.T' /proc/{third}/status; do sleep 0.1; done");
    cluster.sh(N1, &format!("kill -STOP {third}; {is_stopped}"))?;
    cluster.on_all(&[N2, N3], |to| all.move_worker(usize::from(to == N3), to))?;
    cluster.sh(N1, &format!("{is_stopped}; kill -CONT {third}"))?;
    all.must_pass()
}

/// The parent's threads keep the lock of its memory busy during the search, and outsiders from the copy on: before that, they would
/// count as users of that memory. The conversion gets its turns all the same.
fn contended(cluster: &Cluster) -> Result<()> {
    let all = Sharers::start(cluster, "busy")?;
    let script = format!(
        "set -e; free=$(stat -fc %f /run/ssi_shm); echo READY
        while [ $(stat -fc %f /run/ssi_shm) -ge $free ]; do :; done
        for _ in 1 2 3; do while echo 1; do :; done & done >/proc/{}/clear_refs 2>/dev/null; wait",
        all.parent.pid()
    );
    let mut outsiders = Proc::start(cluster, &Start::system(&["bash", "-c", &script]))?;
    outsiders.ready()?;
    all.move_worker(0, N2)?;
    ensure!(outsiders.end().is_none(), "{}", outsiders.evidence());
    all.must_pass()?;
    outsiders.wait_end(COMMAND).map(drop)
}

/// The search for sharers gives up on a process whose memory stays locked, and does that process no harm.
fn stuck(cluster: &Cluster) -> Result<()> {
    let all = Sharers::start(cluster, "anonymous")?;
    let create = "set -e; modprobe loop; mkdir -p /mnt/stuck; cd /var/tmp
        truncate -s 4M stuck; busybox mke2fs -F stuck; mount -t ext4 -o loop stuck /mnt/stuck";
    cluster.sh(N1, create)?;
    let mut other = Proc::start(cluster, &Start::guest("stuck /mnt/stuck/file").root())?;
    other.ready()?;
    let is_stuck = format!(
        "until [ $(grep -l 'State:.D' /proc/{}/task/*/status | wc -l) = 2 ]; do sleep 0.1; done",
        other.pid()
    );
    cluster.sh(N1, &is_stuck)?;
    let moved = migrate(cluster, N1, all.workers[0], N2);
    cluster.sh(N1, &format!("{is_stuck}; fsfreeze -u /mnt/stuck"))?;
    moved?;
    other.must_pass()?;
    cluster.sh(N1, "umount /mnt/stuck && rm /var/tmp/stuck")?;
    all.must_pass()
}

/// Python's semaphores and shared numbers are deleted files of the machine's own `/dev/shm`. Its `SharedMemory` keeps its name.
fn pool(cluster: &Cluster) -> Result<()> {
    let script = cluster.program(Kind::Script, "convert.py", &cluster.nodes())?;
    let output = cluster.exec_as_user(N1, &["python3", &script, "n2", "n3"], RUNS)?;
    ensure!(
        output.text().trim_end() == "on n1 n2 n3\nresult 66 506 78",
        "{}",
        output.evidence()
    );
    must_leave_nothing(cluster)
}

/// What cannot be converted is refused, even to root, and stays as it is.
fn refused(cluster: &Cluster) -> Result<()> {
    let one = |kind: &str, why: &str| {
        let all = Sharers::start(cluster, kind)?;
        let pid = all.workers[0].to_string();
        let answer = cluster.ssictl(N1, &["migrate", &pid, "--to", "n2", "-o", "json"])?;
        all.must_stay(&answer, why)?;
        // Only when all stand still can their references be counted.
        if kind != "sent" {
            all.must_stay(&cluster.ssictl(N1, &["why", &pid, "-o", "json"])?, why)?;
        }
        all.must_pass()
    };
    REFUSED
        .into_iter()
        .try_for_each(|(kind, why)| one(kind, why).context(kind))
}

/// One obstacle after the other keeps a worker at home, and harms nobody. Without them it moves.
fn obstacles(cluster: &Cluster) -> Result<()> {
    let all = Sharers::start(cluster, "anonymous")?;
    let (mover, other) = (all.workers[0], all.workers[1]);
    for node in [N1, N2] {
        set_common_shm(cluster, node, false)?;
        let answer = try_migrate(cluster, N1, mover, N2);
        set_common_shm(cluster, node, true)?;
        all.must_stay(&answer?, &format!("common_shm is off on {node}"))?;
    }
    let size = cluster.sh(N1, "df --output=size /run/ssi_shm | tail -1")?;
    let group = "cd /sys/fs/cgroup; echo +memory >cgroup.subtree_control; mkdir sharer; cd sharer";
    let leave = |pid: u32| format!("cd /sys/fs/cgroup; echo {pid} >cgroup.procs; rmdir sharer");
    let steps = [
        (
            "mount -o remount,size=1M /run/ssi_shm".to_owned(),
            "larger than the room for segments".to_owned(),
            format!("mount -o remount,size={}k /run/ssi_shm", size.trim()),
        ),
        (
            format!("{group}; echo 2M >memory.max; echo {mover} >cgroup.procs"),
            "no memory for a copy".to_owned(),
            leave(mover),
        ),
        (
            format!(
                "{group}; echo {other} >cgroup.procs; echo 1 >cgroup.freeze
                until grep -q 'frozen 1' cgroup.events; do sleep 0.1; done"
            ),
            format!("process {other}, which could not move itself: frozen"),
            leave(other),
        ),
    ];
    for (begin, why, end) in steps {
        cluster.sh(N1, &begin)?;
        let answer = try_migrate(cluster, N1, mover, N2);
        cluster.sh(N1, &end)?;
        all.must_stay(&answer?, &why)?;
        must_all_have_none(cluster)?;
    }
    let answer = with_option(cluster, N2, "size=1M", || {
        try_migrate(cluster, N1, mover, N2)
    })?;
    must_refuse(&answer, "target-refused")?;
    ensure!(!all.is_converted()?, "converted for a target without room");
    all.move_worker(0, N2)?;
    all.must_pass()
}
