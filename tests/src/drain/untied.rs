// SPDX-License-Identifier: MIT OR Apache-2.0

//! A family that is away loses its deputies by itself when nothing ties it to its home, and only then.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::drain::KEEPER;
use crate::harness::cluster::{COMMAND, Cluster, Kind, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::members::{SOON, ok};
use crate::harness::place::task;
use crate::harness::ssictl::migrate;
use crate::harness::suite::Test;

/// Longest wait until a family is detached. Its home examines it less often each time that it finds it tied.
const DETACHED_IN: Duration = Duration::from_secs(240);
/// A file that only the home has.
const LOCAL: &str = "/tmp/untied-local";

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("drain-by-itself", by_itself),
        Test::new("drain-keepers", keepers),
    ]
}

/// A process of `untied.py` with its child. Nobody waits for it.
struct Orphan<'a> {
    cluster: &'a Cluster,
    pid: u32,
    child: u32,
    /// Its notes, in the common home directory.
    notes: String,
}

impl<'a> Orphan<'a> {
    /// Starts one on n1, with this file as its standard input, and moves it to n2.
    fn away(cluster: &'a Cluster, name: &str, input: &str) -> Result<Self> {
        let script = cluster.program(Kind::Script, "untied.py", &cluster.nodes())?;
        let notes = format!("/home/user/untied-{name}");
        let line = format!(
            "cd /; rm -f {notes}; touch {LOCAL}; setsid python3 {script} {notes} <{input} >/dev/null 2>&1 & echo $!"
        );
        let pid = ok(cluster.exec_as_user(N1, &["sh", "-c", &line], COMMAND)?)?;
        let mut orphan = Self {
            cluster,
            pid: pid.parse()?,
            child: 0,
            notes,
        };
        orphan.child = orphan.note(N1, 0)?.parse()?;
        migrate(cluster, N1, orphan.pid, N2)?;
        Ok(orphan)
    }

    /// Waits for a line of its notes, counted from 0. It runs on the node `on`.
    fn note(&self, on: Node, number: usize) -> Result<String> {
        let mut line = None;
        eventually(SOON, || {
            let text = self.cluster.read(on, &self.notes)?.unwrap_or_default();
            let whole = text.split_inclusive('\n').nth(number);
            line = whole.and_then(|l| l.strip_suffix('\n')).map(str::to_owned);
            Ok(line.is_none().then(|| format!("{}: {text:?}", self.notes)))
        })?;
        line.context("no line")
    }

    fn signal(&self, from: Node, name: &str) -> Result<()> {
        let kill = format!("kill -{name} {}", self.pid);
        self.cluster.sh(from, &kill).map(drop)
    }

    /// Waits until the processes with its PIDs on a node have this name, or until there are none.
    fn must_be(&self, on: Node, comm: Option<&str>, limit: Duration) -> Result<()> {
        eventually(limit, || {
            for pid in [self.pid, self.child] {
                let found = task(self.cluster, on, pid)?.filter(|t| !t.is_dead());
                if found.as_ref().map(|t| t.comm.as_str()) != comm {
                    return Ok(Some(format!("{pid} on {on} is {found:?}, not {comm:?}")));
                }
            }
            Ok(None)
        })
    }
}

/// One family has a file of its home open, one has created a socket while it was away, and one needs nothing. The last one is
/// detached, and notices nothing. The first one follows when it has closed its file.
fn by_itself(cluster: &Cluster) -> Result<()> {
    // In this order, so that the home has examined the tied ones when it detaches the last one.
    let reader = Orphan::away(cluster, "reader", LOCAL)?;
    let client = Orphan::away(cluster, "client", "/dev/null")?;
    client.signal(N1, "ALRM")?;
    ensure!(client.note(N2, 1)? == "socket", "it has created no socket");
    let free = Orphan::away(cluster, "free", "/dev/null")?;
    free.signal(N1, "USR1")?;
    let before = free.note(N2, 1)?;
    let pid = free.pid;
    let relations = format!("parent 1 group {pid} session {pid}");
    ensure!(before == format!("1: {relations}"), "away: {before}");

    free.must_be(N1, Some(KEEPER), DETACHED_IN)?;
    free.must_be(N2, Some("python3"), Duration::ZERO)?;
    let left = cluster.ssictl_json(N3, &["why", &pid.to_string(), "--left"])?;
    let is_free = left["ties"].as_array().is_some_and(Vec::is_empty);
    ensure!(is_free, "it still needs {left}");
    for (number, from) in [(2, N1), (3, N3)] {
        free.signal(from, "USR1")?;
        let now = free.note(N2, number)?;
        ensure!(now == format!("{number}: {relations}"), "detached: {now}");
    }
    // The home passes a signal for the group on to the host.
    cluster.sh(N3, &format!("kill -USR1 -- -{pid}"))?;
    let now = free.note(N2, 4)?;
    ensure!(now == format!("4: {relations}"), "as a group: {now}");
    eventually(SOON, || {
        let events = cluster.sh(N1, "ssictl events")?;
        let words = [" detached ", " host=2", &format!(" pid={pid}")];
        let is_told = events.lines().any(|l| words.iter().all(|w| l.contains(w)));
        Ok((!is_told).then_some(events))
    })?;

    reader.must_be(N1, Some("python3"), Duration::ZERO)?;
    reader.signal(N1, "USR2")?;
    ensure!(
        reader.note(N2, 1)? == "closed",
        "it has not closed its file"
    );
    reader.must_be(N1, Some(KEEPER), DETACHED_IN)?;
    client.must_be(N1, Some("python3"), Duration::ZERO)?;

    migrate(cluster, N3, pid, N1)?;
    free.must_be(N1, Some("python3"), SOON)?;
    free.signal(N1, "USR1")?;
    let back = free.note(N1, 5)?;
    ensure!(back.starts_with("5: "), "at home: {back}");

    let all = [reader, client, free];
    for orphan in &all {
        // From a third node, and for the whole group.
        cluster.sh(N3, &format!("kill -KILL -- -{}", orphan.pid))?;
    }
    for orphan in &all {
        orphan.must_be(N2, None, SOON)?;
        orphan.must_be(N1, None, SOON)?;
    }
    let clean = format!("rm {LOCAL} /home/user/untied-*");
    cluster.sh(N1, &clean).map(drop)
}

/// A restart of the daemon replaces no keeper: with many of them it would be silent for so long that its node is declared dead.
/// A family takes the place of such keepers when it comes home.
fn keepers(cluster: &Cluster) -> Result<()> {
    let family = Orphan::away(cluster, "kept", "/dev/null")?;
    let (pid, child) = (family.pid, family.child);
    family.must_be(N1, Some(KEEPER), DETACHED_IN)?;
    let start_times = format!("cut -d ' ' -f 22 /proc/{pid}/stat /proc/{child}/stat");
    let before = cluster.sh(N1, &start_times)?;
    cluster.stop_daemon(N1)?;
    cluster.start_daemon(N1)?;
    cluster.wait_linked(&cluster.nodes())?;
    family.signal(N1, "USR1")?;
    family.note(N2, 1)?;
    ensure!(
        cluster.sh(N1, &start_times)? == before,
        "the keepers were replaced"
    );

    migrate(cluster, N1, pid, N1)?;
    family.must_be(N1, Some("python3"), SOON)?;
    family.signal(N1, "USR1")?;
    family.note(N1, 2)?;
    cluster.sh(
        N1,
        &format!("kill -KILL -- -{pid}; rm {LOCAL} {}", family.notes),
    )?;
    family.must_be(N1, None, SOON)
}
