// SPDX-License-Identifier: MIT OR Apache-2.0

//! Nothing is left on a drained node but keepers, and the files that programs use there until they close them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context, Result, ensure};

use super::{KEEPER, SHUT_DOWN, drain, end_jobs, job, spawn};
use crate::cluster::tool::metric;
use crate::harness::cluster::{Cluster, Kind, N1, N2, N3, Node, USER};
use crate::harness::host::eventually;
use crate::harness::members::{SOON, ok};
use crate::harness::place::task;
use crate::harness::ssictl::migrate;

/// A file system that each home has for itself. It can be unmounted only when nobody has a file of it open or mapped.
const LOCAL: &str = "/run/holder";
/// Threads for forwarded files that the module keeps when it has nothing to do.
const IDLE_THREADS: usize = 2;
/// References to the module for each keeper: its record, and the device that it has open.
const USES_OF_KEEPER: usize = 2;
/// The bits of a PID below the number of its node.
const PID_BITS: u32 = 17;

/// A program of `empty.py`.
struct Holder<'a> {
    cluster: &'a Cluster,
    notes: String,
    /// The number of lines there so far.
    lines: usize,
    /// Its processes, the first one first.
    pids: Vec<u32>,
}

impl<'a> Holder<'a> {
    /// Has root run a line of the shell in which `HOLDER` stands for the program. `AS_USER` runs a command as the ordinary user, and
    /// `TERMINAL` gives it a terminal.
    fn start(cluster: &'a Cluster, on: Node, name: &str, line: &str) -> Result<Self> {
        let script = cluster.program(Kind::Script, "empty.py", &cluster.nodes())?;
        let notes = format!("/home/user/holder-{name}");
        let line = line
            .replace(
                "HOLDER",
                &format!("AS_USER python3 {script} {LOCAL} {notes}"),
            )
            .replace(
                "AS_USER",
                &format!("setsid setpriv --reuid {USER} --regid {USER} --clear-groups"),
            )
            .replace(
                "TERMINAL setsid",
                &format!("setsid python3 {script} --terminal"),
            );
        cluster.sh(
            on,
            &format!("cd /; rm -f {notes}; ({line} &) </dev/null >/dev/null 2>&1"),
        )?;
        let mut holder = Self {
            cluster,
            notes,
            lines: 0,
            pids: Vec::new(),
        };
        holder.next_note()?;
        Ok(holder)
    }

    fn next_note(&mut self) -> Result<()> {
        eventually(SOON, || {
            let text = fs::read_to_string(self.cluster.shared(&self.notes)).unwrap_or_default();
            let line = text.split_inclusive('\n').nth(self.lines);
            let Some(line) = line.and_then(|line| line.strip_suffix('\n')) else {
                return Ok(Some(format!("{} has only {text:?}", self.notes)));
            };
            self.pids = line.split(' ').map(str::parse).collect::<Result<_, _>>()?;
            Ok(None)
        })?;
        self.lines += 1;
        Ok(())
    }

    /// Sends a signal, and waits until it has done what that means.
    fn tell(&mut self, signal: &str) -> Result<()> {
        self.cluster
            .sh(N3, &format!("kill -{signal} {}", self.pids[0]))?;
        self.next_note()
    }
}

/// What the kernel of n1 has at one moment.
#[derive(Debug)]
struct Has {
    /// The names of its user processes, but for those that look.
    processes: BTreeMap<u32, String>,
    /// The threads of the module, but for those that serve forwarded files.
    threads: String,
    file_threads: usize,
    sockets: usize,
    terminals: usize,
    /// References to the module, but for those of keepers.
    uses: usize,
    /// The lines of `/dev/ssi`, but for links, and processes of which only the PID is here.
    module: Vec<String>,
}

impl Has {
    fn now(cluster: &Cluster) -> Result<Self> {
        let number = |script: &str| -> Result<usize> {
            let text = cluster.sh(N1, script)?;
            text.parse().with_context(|| format!("{script}: {text}"))
        };
        let listed = cluster.sh(N1, "ps -N -p 2,$$,$PPID --ppid 2,$$ -o pid=,comm=")?;
        let listed = listed
            .lines()
            .filter_map(|line| line.trim().split_once(' '));
        let processes = listed.map(|(pid, comm)| Ok((pid.parse()?, comm.trim().to_owned())));
        let processes: BTreeMap<u32, String> = processes.collect::<Result<_>>()?;
        let keepers = processes.values().filter(|comm| *comm == KEEPER).count();
        let module = cluster.sh(N1, "cat /dev/ssi")?;
        let is_nothing = |line: &str| {
            line.starts_with("link ")
                || line.contains(" 0 puppets, sends pages: false") && line.contains(": Away(")
        };
        let threads = "ps --ppid 2 -o comm= | grep ^ssi | sort";
        Ok(Self {
            threads: cluster.sh(N1, &format!("{threads} | grep -vx ssi-file"))?,
            file_threads: number(&format!("{threads} | grep -cx ssi-file; true"))?,
            sockets: number("sed -n 's/^sockets: used //p' /proc/net/sockstat")?,
            terminals: number("cat /proc/sys/kernel/pty/nr")?,
            uses: number("cat /sys/module/ssi/refcnt")?.saturating_sub(USES_OF_KEEPER * keepers),
            module: module
                .lines()
                .filter(|line| !is_nothing(line))
                .map(str::to_owned)
                .collect(),
            processes,
        })
    }

    /// Whether n1 has a keeper for each of these processes that was started there, and no task for the others.
    fn keeps_only(&self, pids: &BTreeSet<u32>) -> bool {
        let is_of_n1 = |pid: u32| pid >> PID_BITS == u32::from(N1.0);
        pids.iter().all(|pid| {
            self.processes.get(pid).map(String::as_str) == is_of_n1(*pid).then_some(KEEPER)
        })
    }

    /// Whether it has no more than `before`, but for the keepers of these processes.
    fn is_like(&self, before: &Self, pids: &BTreeSet<u32>) -> bool {
        let is_known = |pid| before.processes.contains_key(pid) || pids.contains(pid);
        self.keeps_only(pids)
            && self.processes.keys().all(is_known)
            && self.threads == before.threads
            && self.file_threads <= IDLE_THREADS
            && self.sockets <= before.sockets
            && self.terminals <= before.terminals
            && self.uses <= before.uses
            && self.module.is_empty()
    }
}

/// n1 has programs of its own, one that is away, and guests of the user and of root.
pub(super) fn nothing_is_left(cluster: &Cluster) -> Result<()> {
    let mount = format!("mkdir -p {LOCAL} && mount -t tmpfs -o mode=1777 holder {LOCAL}");
    cluster.on_all(&[N1, N2], |on| cluster.sh(on, &mount))?;
    let before = Has::now(cluster)?;
    let mut holders = [
        Holder::start(cluster, N1, "piped", "HOLDER | AS_USER cat")?,
        Holder::start(cluster, N1, "terminal", "TERMINAL HOLDER")?,
        Holder::start(cluster, N1, "away", "HOLDER")?,
        Holder::start(cluster, N2, "guest", "TERMINAL HOLDER")?,
    ];
    migrate(cluster, N1, holders[2].pids[0], N2)?;
    migrate(cluster, N2, holders[3].pids[0], N1)?;
    let of_root = cluster.sh(N3, &spawn("sleep 3003"))?.parse()?;
    cluster.sh(N3, &format!("ssictl migrate {of_root} --to n1"))?;
    // From now on, those that have moved have a child that was started on their host.
    holders
        .iter_mut()
        .try_for_each(|holder| holder.tell("USR1"))?;

    drain(cluster, &[])?;
    let pids = holders.iter().flat_map(|holder| holder.pids.clone());
    let pids = BTreeSet::from_iter(pids.chain([of_root]));
    eventually(SOON, || {
        let now = Has::now(cluster)?;
        let is_of_files =
            |line: &String| line.starts_with("files ") || line.starts_with("operation ");
        let is_empty = now.keeps_only(&pids) && now.module.iter().all(is_of_files);
        Ok((!is_empty).then(|| format!("of {pids:?}, n1 still has {now:#?}")))
    })?;
    let with_files = Has::now(cluster)?;
    let is_busy = cluster.exec(N1, &["umount", LOCAL])?.status != 0;
    ensure!(
        is_busy && with_files.sockets > before.sockets && !with_files.module.is_empty(),
        "the files that programs use on n1 do not show: {with_files:#?}"
    );

    for holder in &mut holders {
        holder.tell("USR1")?;
        holder.tell("USR2")?;
    }
    // The user logs out.
    cluster.sh(N1, "pkill -f '[e]mpty.py --terminal'; true")?;
    eventually(SOON, || {
        let now = Has::now(cluster)?;
        let is_empty = now.is_like(&before, &pids);
        Ok((!is_empty).then(|| format!("n1 had {before:#?}\nand of {pids:?}, it has {now:#?}")))
    })?;
    ok(cluster.exec(N1, &["umount", LOCAL])?)?;
    for name in ["unum_deputies", "unum_guests", "unum_tasks_inside"] {
        let count = metric(cluster, N1, name)?;
        ensure!(count == 0, "{name} is {count}");
    }
    for &pid in &pids {
        let tasks = [task(cluster, N2, pid)?, task(cluster, N3, pid)?];
        let mut tasks = tasks.iter().flatten();
        ensure!(tasks.any(|t| !t.is_dead()), "{pid} has ended");
    }

    let end = format!(
        "pkill -KILL -f '[e]mpty.py|^sleep 3003'; rm -f /home/user/holder-*; umount -l {LOCAL}; true"
    );
    cluster.on_all(&[N2, N3], |on| cluster.sh(on, &end))?;
    eventually(SOON, || {
        let now = Has::now(cluster)?;
        Ok((!now.is_like(&before, &BTreeSet::new()))
            .then(|| format!("after their end, n1 has {now:#?}")))
    })?;
    cluster.sh(N1, "ssictl node uncordon n1").map(drop)
}

/// A program has all its memory at home once it is said to be back, or its former host to be safe to reboot.
pub(super) fn host_after_return(cluster: &Cluster) -> Result<()> {
    const KIB: u64 = 96 << 10;
    let pid = job(cluster, &format!("data = b'x' * ({KIB} << 10)"), "")?;
    let at_home_after = |trip: &str| -> Result<u64> {
        let line =
            format!("set -e; ({trip}) >&2; awk '/RssAnon/ {{ print $2 }}' /proc/{pid}/status");
        Ok(ok(cluster.exec_with(N1, &["sh", "-c", &line], b"", SHUT_DOWN)?)?.parse()?)
    };
    let migrate = format!("ssictl migrate {pid} --to");
    let kib = [
        at_home_after(&format!(
            "{migrate} n2 --wait; {migrate} n1; ssictl drain n2"
        ))?,
        at_home_after("ssictl drain n1; ssictl node uncordon n1 --bring-back")?,
    ];
    ensure!(
        kib.iter().all(|k| *k >= KIB),
        "of {KIB} KiB, {kib:?} were at home"
    );
    cluster.sh(N1, "ssictl node uncordon n2")?;
    end_jobs(cluster)
}
