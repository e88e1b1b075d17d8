// SPDX-License-Identifier: MIT OR Apache-2.0

//! A cluster of the last release is updated one node after the other, while it is in use.
//!
//! Until the last node is updated, the members run different versions of the daemon and of the module. No acknowledged
//! value, no member, no lock and no process at home may be lost, and every node must know the state of the others.

mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::cluster::rounds::{Written, worker, writer};
use crate::harness::cluster::{Cluster, N1, N2, N3, Node, top};
use crate::harness::host::{self, Output, eventually};
use crate::harness::members::{SOON, members, one_with_role, whole};
use crate::harness::packages;
use crate::harness::place::Doing;
use crate::harness::proc::{End, Proc, Start};
use crate::harness::ssictl::{find, must_refuse};
use crate::harness::suite::{Leg, Test};
use crate::moves::{hop, trip};

/// The commit of the last release.
pub(crate) const LAST: &str = "b62f3307";
/// Whether this tree has a later format of the replicated state. Only then is there an upgrade to finish.
const HAS_NEW_FORMAT: bool = false;
/// Exit status of `vm/released` if the history of this tree does not contain the release.
const NO_HISTORY: i32 = 3;
/// Longest duration of building a release on a busy machine.
const BUILD: Duration = Duration::from_secs(1800);
/// Files of a node, with their paths there. The modules are listed in the order in which they are loaded.
const FILES: [(&str, &str); 8] = [
    ("ssi_proc.ko", "/opt/unum/ssi_proc.ko"),
    ("ssi.ko", "/opt/unum/ssi.ko"),
    ("ssid", "/usr/sbin/ssid"),
    ("ssictl", "/usr/bin/ssictl"),
    ("ssi-session", "/usr/libexec/ssi-session"),
    ("ssi-access", "/usr/libexec/ssi-access"),
    ("ssi-files", "/usr/libexec/ssi-files"),
    ("ssi-selftest", "/usr/libexec/ssi-selftest"),
];
/// Time for which all nodes must run the new version before the cluster uses what only that one knows.
const FINISH: &str = "finish_upgrade_after_s = 2";
/// Names of the nodes.
const NAMES: [&str; 3] = ["n1", "n2", "n3"];
/// Tests that are repeated with nodes of both releases. Between them, they need most kinds of frames and records.
const MIXED: [&str; 17] = [
    "regs",
    "identity",
    "signals-state",
    "timer-posix",
    "threads-mixed",
    "files",
    "family-places",
    "family-full-pipes",
    "held-epoll",
    "held-socket",
    "held-memfd",
    "held-locks",
    "held-semaphores",
    "terminal-session",
    "socket-kinds",
    "view-calls",
    "service-ports",
];

/// The tests.
pub fn tests() -> Vec<Test> {
    let alone = [
        Test::new("old-daemon", |c| stored::parked_by(c, Version::Old)),
        Test::new("new-daemon", |c| stored::parked_by(c, Version::New)),
        Test::new("taken-over", stored::taken_over),
    ];
    let last = [
        Test::new("daemon", only_daemon),
        Test::new("images", stored::images),
        Test::new("new-home", |cluster| mixed(cluster, N1)),
        Test::new("new-host", |cluster| mixed(cluster, N2)),
        Test::new("segments", |cluster| {
            begin_with(cluster, &[N1, N3])?;
            crate::shm::mixed::with_old_n2(cluster)
        }),
        // The last one, because no node can go back after it.
        Test::new("rolling", rolling),
    ];
    let mut tests = Vec::from(last.map(|test| test.on(Leg::Update)));
    tests.extend(alone.map(|test| test.on(Leg::UpdateAlone)));
    tests
}

/// Builds a release, unless the cache has it. Returns the directory of its files, or the reason why it cannot be
/// built in this tree.
pub(crate) fn released(commit: &str) -> Result<Result<PathBuf, String>> {
    let mut command = Command::new(top()?.join("vm/released"));
    command.arg(commit);
    let output = host::run(command, b"", BUILD)?;
    match output.status {
        0 => Ok(Ok(output.text().trim().into())),
        NO_HISTORY => Ok(Err(output.errors().trim().to_owned())),
        _ => bail!("vm/released {commit}: {}", output.evidence()),
    }
}

/// What a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    /// The release with which the cluster was started.
    Old,
    /// This tree.
    New,
}

impl Version {
    /// Directory of its files on all nodes.
    fn directory(self) -> &'static str {
        match self {
            Version::Old => "/home/old",
            Version::New => "/home/new",
        }
    }
}

/// Copies the files of a version into the directory that the nodes share.
fn share(cluster: &Cluster, version: Version) -> Result<()> {
    let from = match version {
        Version::Old => released(LAST)?.map_err(anyhow::Error::msg)?,
        Version::New => top()?.join("build"),
    };
    let modules = from.join(packages::series(packages::releases()?[0]));
    let to = cluster.shared(version.directory());
    fs::create_dir_all(&to)?;
    for (name, _) in FILES {
        // Only the daemon of this tree runs the self-test by itself.
        if name == "ssi-selftest" && matches!(version, Version::Old) {
            continue;
        }
        let from = if name.ends_with(".ko") {
            &modules
        } else {
            &from
        };
        fs::copy(from.join(name), to.join(name)).with_context(|| format!("no {name}"))?;
    }
    Ok(())
}

/// Installs the files of a version on a node. What runs there stays as it is.
fn install(cluster: &Cluster, on: Node, version: Version) -> Result<()> {
    let mut script = "set -e".to_owned();
    for (name, path) in FILES {
        let mode = if name == "ssi-session" { 4755 } else { 755 };
        let from = format!("{}/{name}", version.directory());
        if cluster.shared(&from).exists() {
            script += &format!("; install -m {mode} {from} {path}");
        }
    }
    cluster.sh(on, &script).map(drop)
}

/// Starts the programs of this tree on a node that keeps its loaded module, as the installation of the packages does.
fn replace_programs(cluster: &Cluster, on: Node) -> Result<()> {
    install(cluster, on, Version::New)?;
    cluster.stop_daemon(on)?;
    cluster.start_daemon(on)
}

/// Replaces module and programs of a node that neither hosts processes nor has processes elsewhere.
fn replace(cluster: &Cluster, on: Node, version: Version) -> Result<()> {
    cluster.stop_daemon(on)?;
    cluster.unload(on)?;
    let mut script = format!("set -e; rmmod ssi_proc; sed -i '/{FINISH}/d' /etc/ssid/ssid.toml");
    if version == Version::New {
        script += &format!("; echo '{FINISH}' >>/etc/ssid/ssid.toml");
    }
    install(cluster, on, version)?;
    for (_, path) in FILES.iter().filter(|(name, _)| name.ends_with(".ko")) {
        script += &format!("; insmod {path}");
    }
    cluster.sh(on, &script)?;
    cluster.start_daemon(on)
}

/// Gives these nodes the version of this tree, and the others that of the last release.
fn begin_with(cluster: &Cluster, new: &[Node]) -> Result<()> {
    share(cluster, Version::Old)?;
    share(cluster, Version::New)?;
    // A keeper holds the module until its node has heard that a job of the last test has ended.
    cluster.on_all(&cluster.nodes(), |on| {
        cluster.sh(on, "while pgrep -x ssi-keeper; do sleep 1; done")
    })?;
    for on in cluster.nodes() {
        let version = if new.contains(&on) {
            Version::New
        } else {
            Version::Old
        };
        let from = version.directory();
        let same = format!("cmp {from}/ssi.ko /opt/unum/ssi.ko && cmp {from}/ssid /usr/sbin/ssid");
        if cluster.exec(on, &["sh", "-c", &same])?.status != 0 {
            replace(cluster, on, version)?;
        }
    }
    cluster.wait_linked(&cluster.nodes())
}

/// Runs the tests of [`MIXED`] while only one node is updated. Their programs begin on n1, and move to n2 first.
fn mixed(cluster: &Cluster, new: Node) -> Result<()> {
    begin_with(cluster, &[new])?;
    let all = crate::all();
    let run = |name: &'static str| {
        let test = all.iter().find(|test| test.name == name);
        (test.context("no such test")?.body)(cluster).context(name)
    };
    MIXED.into_iter().try_for_each(run)
}

/// The new daemon takes over the module of the last release, as after the installation of its package. A guest of that node and
/// a process of its own that is away go on, and move again.
fn only_daemon(cluster: &Cluster) -> Result<()> {
    begin_with(cluster, &[])?;
    let mut away = Vec::new();
    for (home, host) in [(N1, N2), (N2, N1)] {
        let proc = Proc::start(cluster, &Start::guest("count 50").home(home))?;
        proc.ready()?;
        hop(&proc, "count", Doing::Sleeping, host)?;
        away.push(proc);
    }
    let before = cluster.ssictl_json(N1, &["version"])?;
    cluster.sh(
        N1,
        &format!("install {}/ssid /usr/sbin/", Version::New.directory()),
    )?;
    cluster.stop_daemon(N1)?;
    cluster.start_daemon(N1)?;
    cluster.wait_linked(&cluster.nodes())?;
    let after = cluster.ssictl_json(N1, &["version"])?;
    let netlink = |version| find(version, "netlink").context("no netlink protocol");
    ensure!(
        netlink(&before)? == netlink(&after)?,
        "{before}, then {after}"
    );
    for mut proc in away {
        hop(&proc, "count", Doing::Sleeping, proc.home())?;
        proc.must_pass()?;
    }
    cross(cluster, N1, N2)
}

/// A process with forwarded files and a family move from each of two nodes to the other, back, and there again.
fn cross(cluster: &Cluster, one: Node, other: Node) -> Result<()> {
    for (home, host) in [(one, other), (other, one)] {
        cluster.sh(home, "rm -f /tmp/crossing*")?;
        for line in ["files all /tmp/crossing", "family pipes"] {
            let start = Start::guest(line).home(home);
            trip(cluster, &start, Doing::Computing, &[host, home, host])
                .with_context(|| format!("{line} of {home} on {host}"))?;
        }
    }
    Ok(())
}

/// The locks that are held, with the node and the number of the grant.
fn locks(cluster: &Cluster, on: Node) -> Result<BTreeMap<String, (u64, u64)>> {
    let list = cluster.ssictl_json(on, &["lock", "ls"])?;
    let held = |lock: &Value| {
        let holder = &lock["holders"][0];
        let grant = (holder["node"].as_u64()?, holder["token"].as_u64()?);
        Some((lock["name"].as_str()?.to_owned(), grant))
    };
    Ok(list
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(held)
        .collect())
}

/// Takes a lock on a node, and holds it.
fn hold<'c>(cluster: &'c Cluster, on: Node, name: &str) -> Result<Proc<'c>> {
    let words = ["ssictl", "lock", name, "--", "sleep", "10000"];
    let holder = Proc::start(cluster, &Start::system(&words).home(on).root())?;
    eventually(SOON, || {
        let held = locks(cluster, on)?;
        Ok((!held.contains_key(name)).then(|| format!("{on} does not hold {name}: {held:?}")))
    })?;
    Ok(holder)
}

/// Checks that all nodes are linked, and that `why` lets processes move between any two.
fn views(cluster: &Cluster, residents: &[Proc<'_>]) -> Result<()> {
    cluster.wait_linked(&cluster.nodes())?;
    for resident in residents {
        let on = resident.home();
        for other in cluster.nodes().into_iter().filter(|other| *other != on) {
            let (pid, to) = (resident.pid().to_string(), other.to_string());
            movable(&cluster.ssictl(on, &["why", &pid, "--to", &to, "-o", "json"])?)?;
        }
    }
    Ok(())
}

/// Checks the answer of `ssictl why`. A process that is older than the loaded module stays at home.
fn movable(why: &Output) -> Result<()> {
    if why.status != 0 {
        must_refuse(why, "too-old")?;
    }
    Ok(())
}

/// Whether a node says that the upgrade of the cluster is not finished.
fn is_under_way(cluster: &Cluster, on: Node) -> Result<bool> {
    let status = cluster.ssictl_json(on, &["cluster", "status"])?;
    let mut notes = status["notes"].as_array().into_iter().flatten();
    Ok(notes.any(|note| note["kind"] == "upgrade"))
}

/// One update after the other: first the leader, and once back to the last release.
fn rolling(cluster: &Cluster) -> Result<()> {
    begin_with(cluster, &[])?;
    let nodes = cluster.nodes();
    // Without long pauses, these leave emulated machines no time for the update.
    let mut writers = start_all(&nodes, |on| writer(cluster, on, "rolling", 2.0))?;
    let mut workers = start_all(&nodes, |on| worker(cluster, on, 4.0))?;
    let mut residents = start_all(&nodes, |on| {
        Proc::start(cluster, &Start::guest("count 500").home(on))
    })?;
    let mut holders = start_all(&nodes, |on| hold(cluster, on, &format!("{on}/0")))?;

    let leader =
        || Ok::<_, anyhow::Error>(one_with_role(&members(cluster, N1)?, "leader")?.machine);
    let mut versions: BTreeMap<Node, Version> = nodes.iter().map(|n| (*n, Version::Old)).collect();
    for step in 1..=5 {
        let (from, version) = match step {
            3 => (Version::New, Version::Old),
            _ => (Version::Old, Version::New),
        };
        // The leader comes first if it has the version. So leaders of both versions serve nodes of both.
        let led = leader()?;
        let mut all = [led].into_iter().chain(nodes.iter().copied());
        let on = all.find(|on| versions[on] == from);
        let on = on.with_context(|| format!("step {step}: no node has {from:?}"))?;
        update(cluster, on, version)
            .and_then(|()| views(cluster, &residents))
            .with_context(|| format!("step {step}: {on} gets {version:?}, among {versions:?}"))?;
        versions.insert(on, version);
        if step == 1 {
            cross(cluster, on, if on == N1 { N2 } else { N1 })?;
        }
        if versions.values().any(|version| *version == Version::Old) {
            eventually(SOON, || {
                // A node of the last release also hears of the later format from the others.
                let right = is_under_way(cluster, on)? == HAS_NEW_FORMAT;
                Ok((!right).then(|| format!("{on} does not know what the others run")))
            })?;
        }
        let counts = Vec::from_iter(writers.iter().map(|w| w.output().matches("put ").count()));
        holders.push(hold(cluster, on, &format!("{on}/{step}"))?);
        for (writer, before) in writers.iter().zip(counts) {
            writer.wait_lines_with("put ", before + 1, SOON)?;
        }
    }

    for &on in &nodes {
        eventually(SOON, || {
            Ok(is_under_way(cluster, on)?.then(|| format!("{on}: the upgrade is not finished")))
        })?;
    }
    for proc in writers.iter_mut().chain(&mut workers).chain(&mut residents) {
        proc.must_pass()?;
    }
    let mut written = Written::default();
    for proc in &writers {
        written.take(proc.lines().iter().map(|(_, line)| line.as_str()));
    }
    for &on in &nodes {
        written
            .check(&cluster.sh(on, "ssictl kv ls rounds/")?)
            .with_context(|| format!("{on} reads"))?;
    }
    cluster.wait_linked(&nodes)?;
    for home in [N1, N2, N3] {
        let route: Vec<Node> = nodes.iter().copied().filter(|on| *on != home).collect();
        trip(
            cluster,
            &Start::guest("count 50").home(home),
            Doing::Sleeping,
            &route,
        )?;
    }
    // The last holder on each node has its lock until it is told to end. Those before have lost theirs if the daemon
    // was away for too long, and know it then.
    eventually(SOON, || {
        let held = locks(cluster, N1)?;
        let running = holders.iter().filter(|h| h.end().is_none()).count();
        Ok((running != held.len()).then(|| format!("{running} holders for {held:?}")))
    })?;
    let mut over = BTreeSet::new();
    for mut holder in holders.into_iter().rev() {
        if over.insert(holder.home()) || holder.end().is_none() {
            cluster.sh(holder.home(), &format!("kill {}", holder.pid()))?;
            holder.must_end(End::Exit(143))?;
        } else {
            holder.must_end(End::Exit(7))?;
        }
    }
    Ok(())
}

fn start_all<'c>(
    nodes: &[Node],
    start: impl Fn(Node) -> Result<Proc<'c>>,
) -> Result<Vec<Proc<'c>>> {
    nodes.iter().map(|on| start(*on)).collect()
}

/// Gives a node another version. The other nodes must keep their locks, and all nodes must report a healthy cluster
/// with all members afterwards.
fn update(cluster: &Cluster, on: Node, version: Version) -> Result<()> {
    let mut others = cluster.nodes().into_iter().filter(|other| *other != on);
    let other = others.next().context("no other node")?;
    let mut before = locks(cluster, other)?;
    before.retain(|_, (node, _)| *node != u64::from(on.0));
    ensure!(before.len() >= 2, "not all locks are held: {before:?}");
    replace(cluster, on, version)?;
    for seer in cluster.nodes() {
        whole(cluster, seer, &NAMES)?;
    }
    let after = locks(cluster, other)?;
    for (name, grant) in &before {
        let is = after.get(name);
        ensure!(
            is == Some(grant),
            "the lock {name} was {grant:?}, and is {is:?}"
        );
    }
    Ok(())
}
