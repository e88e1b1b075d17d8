// SPDX-License-Identifier: MIT OR Apache-2.0

//! Rounds of failures: a node loses power, is frozen or is cut off, and then returns. It is the home of some processes
//! and the host of others, and holds a lock, while all nodes write values.
//!
//! In each round the node must be declared dead in time. The work of the remaining nodes may not pause for longer than
//! that. No acknowledged write may be lost on any node, and the cluster must recover without a command. The environment
//! variable `ROUNDS` sets the number of rounds per test.

use std::collections::BTreeMap;
use std::fmt;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::harness::cluster::{Cluster, N1, Node};
use crate::harness::host::eventually;
use crate::harness::lines;
use crate::harness::members::{SOON, formed, members, names, one_with_role, presence, whole};
use crate::harness::place::{Doing, task};
use crate::harness::proc::{End, Proc, Start};
use crate::harness::suite::{Leg, Test};
use crate::moves::hop;

/// The death must be declared, and all work must continue, within this many times the configured `peer_dead_after_s`.
const TIMES: u32 = 3;
/// Time for which everything runs before the fault, and again before the node returns.
const GOES_ON: Duration = Duration::from_secs(3);
/// Prefix of the names of all values.
const PREFIX: &str = "rounds/";
/// The lock that the lost node holds.
const LOCK: &str = "rounds";

/// What happens to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// It loses power.
    Kill,
    /// It is frozen.
    Freeze,
    /// It has no connection to the other nodes.
    Cut,
}

impl Fault {
    fn name(self) -> &'static str {
        match self {
            Fault::Kill => "kill",
            Fault::Freeze => "freeze",
            Fault::Cut => "cut",
        }
    }

    fn strike(self, cluster: &Cluster, victim: Node) -> Result<()> {
        match self {
            Fault::Kill => cluster.kill(victim),
            Fault::Freeze => cluster.freeze(victim),
            Fault::Cut => cluster.cut_all(&wires(cluster, victim)),
        }
    }

    fn heal(self, cluster: &Cluster, victim: Node) -> Result<()> {
        match self {
            Fault::Kill => cluster.start(victim),
            Fault::Freeze => cluster.thaw(victim),
            Fault::Cut => cluster.heal_all(&wires(cluster, victim)),
        }
    }
}

/// One test for each fault and each role of the node.
pub fn tests() -> Vec<Test> {
    let faults = [Fault::Kill, Fault::Freeze, Fault::Cut];
    let mut tests = Vec::new();
    for fault in faults {
        for role in ["leader", "voter", "learner"] {
            let name = format!("{}-{role}", fault.name());
            let body = move |cluster: &Cluster| rounds(cluster, fault, role);
            tests.push(Test::new(name, body).on(Leg::Rounds));
        }
    }
    tests
}

/// The measurements of one round, or the maxima of several.
#[derive(Clone, Copy, Debug, Default)]
struct Figures {
    /// Time from the fault until another node reported the node as dead.
    declared: Duration,
    /// Time from the fault until another node had the lock.
    handed_on: Duration,
    /// Longest time between two acknowledged writes of a remaining node.
    write_gap: Duration,
    /// Longest pause in the output of processes that do not depend on the lost node.
    work_gap: Duration,
    /// Time from the repair until the cluster was healthy.
    whole: Duration,
    /// Number of acknowledged writes.
    writes: usize,
}

impl Figures {
    fn or_longer(self, other: Self) -> Self {
        Self {
            declared: self.declared.max(other.declared),
            handed_on: self.handed_on.max(other.handed_on),
            write_gap: self.write_gap.max(other.write_gap),
            work_gap: self.work_gap.max(other.work_gap),
            whole: self.whole.max(other.whole),
            writes: self.writes + other.writes,
        }
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let s = |d: Duration| d.as_secs_f64();
        write!(
            f,
            "declared dead {:.1} s, lock {:.1} s, write {:.1} s, work {:.1} s, whole {:.1} s, {} writes",
            s(self.declared),
            s(self.handed_on),
            s(self.write_gap),
            s(self.work_gap),
            s(self.whole),
            self.writes
        )
    }
}

/// The number of rounds that `ROUNDS` sets, or else `default`.
pub(crate) fn rounds_or(default: usize) -> Result<usize> {
    match std::env::var("ROUNDS") {
        Ok(text) => text.parse().context("ROUNDS is no number"),
        Err(_) => Ok(default),
    }
}

fn rounds(cluster: &Cluster, fault: Fault, role: &str) -> Result<()> {
    let count = rounds_or(1)?;
    formed(cluster)?;
    let mut longest = Figures::default();
    let mut written = Written::default();
    for number in 1..=count {
        let figures = round(cluster, fault, role, number, &mut written)
            .with_context(|| format!("round {number} of {count}"))?;
        println!("      {}-{role} {number}: {figures}", fault.name());
        longest = longest.or_longer(figures);
    }
    if count > 1 {
        println!(
            "      {}-{role}, {count} rounds, at most: {longest}",
            fault.name()
        );
    }
    Ok(())
}

fn others(cluster: &Cluster, node: Node) -> Vec<Node> {
    let nodes = cluster.nodes().into_iter();
    nodes.filter(|n| *n != node).collect()
}

/// The connections from a node to all others.
fn wires(cluster: &Cluster, node: Node) -> Vec<(Node, Node)> {
    let others = others(cluster, node).into_iter();
    others.map(|other| (node, other)).collect()
}

/// The configured `peer_dead_after_s`.
fn dead_after(cluster: &Cluster, on: Node) -> Result<Duration> {
    let script = "sed -n 's/^peer_dead_after_s *= *//p' /etc/ssid/ssid.toml";
    let text = cluster.sh(on, script)?;
    let seconds = text
        .parse()
        .with_context(|| format!("peer_dead_after_s is {text:?}"))?;
    Ok(Duration::from_secs(seconds))
}

/// A program that sets values one after the other, and repeats each until it is acknowledged. It prints what it does,
/// until it is told to end.
pub(crate) fn writer<'c>(
    cluster: &'c Cluster,
    node: Node,
    mark: &str,
    pause_s: f32,
) -> Result<Proc<'c>> {
    let script = format!(
        r#"i=0
        until [ -e "$GO.1" ]; do
            echo "try {PREFIX}{node}/$i {mark}.$i"
            until ssictl kv put {PREFIX}{node}/$i {mark}.$i >/dev/null 2>/tmp/refused; do
                echo "not yet: $(head -n 1 /tmp/refused)"
                sleep {pause_s}
            done
            echo "put {PREFIX}{node}/$i {mark}.$i"
            i=$((i + 1))
            sleep {pause_s}
        done
        exit 33"#
    );
    Proc::start(
        cluster,
        &Start::system(&["bash", "-c", &script]).home(node).root(),
    )
}

/// A program that uses only its own node. It starts processes, writes to the disk and prints a line, until it is told
/// to end.
pub(crate) fn worker(cluster: &Cluster, node: Node, pause_s: f32) -> Result<Proc<'_>> {
    let script = format!(
        r#"until [ -e "$GO.1" ]; do
            /bin/true && date >/var/lib/rounds && echo beat
            sleep {pause_s}
        done
        exit 33"#
    );
    Proc::start(
        cluster,
        &Start::system(&["bash", "-c", &script]).home(node).root(),
    )
}

/// The longest time without a line that begins with `prefix`, from the first such line until `now`.
fn longest_gap(lines: &[(Instant, String)], prefix: &str, now: Instant) -> Result<Duration> {
    let mut moments = lines
        .iter()
        .filter(|(_, line)| line.starts_with(prefix))
        .map(|(at, _)| *at);
    let mut last = moments
        .next()
        .with_context(|| format!("no line begins with {prefix:?}"))?;
    let mut longest = Duration::ZERO;
    for at in moments.chain([now]) {
        longest = longest.max(at.saturating_duration_since(last));
        last = at;
    }
    Ok(longest)
}

/// The values that writers have set, according to the acknowledgements.
#[derive(Debug, Default)]
pub(crate) struct Written {
    /// The last acknowledged value of each name.
    sure: BTreeMap<String, String>,
    /// Later values whose outcome is unknown.
    tried: BTreeMap<String, Vec<String>>,
}

impl Written {
    /// Reads the output of a writer. Returns the number of acknowledged writes.
    pub(crate) fn take<'l>(&mut self, lines: impl Iterator<Item = &'l str>) -> usize {
        let mut count = 0;
        for line in lines {
            let words: Vec<&str> = line.split(' ').collect();
            match words[..] {
                ["try", name, value] => {
                    let tried = self.tried.entry(name.to_owned()).or_default();
                    tried.push(value.to_owned());
                }
                ["put", name, value] => {
                    self.sure.insert(name.to_owned(), value.to_owned());
                    self.tried.remove(name);
                    count += 1;
                }
                _ => {}
            }
        }
        count
    }

    /// Checks that the output of `ssictl kv ls` agrees with the acknowledgements.
    pub(crate) fn check(&self, list: &str) -> Result<()> {
        let seen: BTreeMap<&str, &str> = list
            .lines()
            .filter_map(|line| {
                let mut words = line.split_whitespace();
                Some((words.next()?, words.nth(2)?))
            })
            .collect();
        for (name, value) in &self.sure {
            let is = seen.get(name.as_str());
            let may_be = |is: &&&str| {
                *is == value || {
                    let tried = self.tried.get(name);
                    tried.is_some_and(|values| values.iter().any(|v| v == *is))
                }
            };
            ensure!(
                is.filter(may_be).is_some(),
                "{name} was set to {value}, and is {is:?}"
            );
        }
        Ok(())
    }
}

fn must_be_gone(cluster: &Cluster, pid: u32, on: Node) -> Result<()> {
    eventually(SOON, || {
        let left = task(cluster, on, pid)?;
        Ok(left
            .filter(|t| !t.is_dead())
            .map(|t| format!("{on} still has {pid}: {t:?}")))
    })
}

/// Starts a program that prints numbered lines, and moves it to another node.
fn away(cluster: &Cluster, home: Node, to: Node) -> Result<Proc<'_>> {
    let proc = Proc::start(cluster, &Start::guest("count 50").home(home))?;
    proc.ready()?;
    hop(&proc, "count", Doing::Sleeping, to)?;
    Ok(proc)
}

/// Starts a script that runs a command under the lock and prints its exit status.
fn under_lock<'c>(
    cluster: &'c Cluster,
    node: Node,
    command: &str,
    shows: &str,
) -> Result<Proc<'c>> {
    let script = format!("ssictl lock {LOCK} --wait 300 -- {command}; echo over $?");
    let proc = Proc::start(
        cluster,
        &Start::system(&["sh", "-c", &script]).home(node).root(),
    )?;
    eventually(SOON, || {
        let list = cluster.sh(node, "ssictl lock ls")?;
        Ok((!list.contains(shows)).then_some(list))
    })?;
    Ok(proc)
}

/// Everything that runs in a round.
struct Scene<'c> {
    cluster: &'c Cluster,
    victim: Node,
    /// Epoch since which the victim is present.
    since: u64,
    survivors: Vec<Node>,
    /// A process of another node, hosted by the victim.
    hosted: Proc<'c>,
    /// A process of the victim, hosted by another node.
    guest: Proc<'c>,
    /// A process that does not depend on the victim, hosted by another node than its home.
    going: Proc<'c>,
    /// Holds the lock, on the victim.
    holder: Proc<'c>,
    /// Waits for the lock, on another node.
    waiter: Proc<'c>,
    workers: Vec<Proc<'c>>,
    writers: Vec<Proc<'c>>,
    /// The writer on the victim.
    lost_writer: Proc<'c>,
}

impl<'c> Scene<'c> {
    fn set(cluster: &'c Cluster, victim: Node, mark: &str) -> Result<Self> {
        let survivors = others(cluster, victim);
        let [first, second, third] = survivors[..] else {
            bail!("{survivors:?} are not three")
        };
        let all = |start: &dyn Fn(Node) -> Result<Proc<'c>>| {
            let started = survivors.iter().map(|n| start(*n));
            started.collect::<Result<Vec<_>>>()
        };
        Ok(Self {
            cluster,
            victim,
            since: presence(cluster, first, &victim.to_string())?.0,
            hosted: away(cluster, first, victim)?,
            guest: away(cluster, victim, second)?,
            going: away(cluster, first, third)?,
            holder: under_lock(cluster, victim, "sleep 1000", "held")?,
            waiter: under_lock(cluster, second, "echo had", "waiting")?,
            workers: all(&|n| worker(cluster, n, 0.2))?,
            writers: all(&|n| writer(cluster, n, mark, 0.2))?,
            lost_writer: writer(cluster, victim, mark, 0.2)?,
            survivors,
        })
    }

    /// Waits for the consequences of the loss, which happened at the time `struck`.
    fn mourn(&mut self, struck: Instant, bound: Duration) -> Result<Figures> {
        let (cluster, victim) = (self.cluster, self.victim.to_string());
        let seer = self.survivors[1];
        // At first there may be no leader that could declare the node dead.
        eventually(bound, || {
            let output = cluster.ssictl(seer, &["node", "show", &victim, "-o", "json"])?;
            let shown: Option<Value> = serde_json::from_slice(&output.stdout).ok();
            let ended = shown.is_some_and(|s| s["ended"].is_u64());
            Ok((!ended).then(|| format!("{victim} is not declared dead: {}", output.evidence())))
        })?;
        let declared = struck.elapsed();
        let end = self.hosted.wait_end(bound)?;
        ensure!(end == End::Signal(9), "what {victim} hosted: {end:?}");
        must_be_gone(cluster, self.guest.pid(), seer).context("a guest outlives its home")?;
        self.waiter.wait_line("had", bound)?;
        let lines = self.waiter.lines();
        let had = lines.iter().find(|(_, line)| line == "had");
        let handed_on = had.map_or(Duration::ZERO, |(at, _)| at.duration_since(struck));
        thread::sleep(GOES_ON);
        Ok(Figures {
            declared,
            handed_on,
            ..Figures::default()
        })
    }

    /// Waits until the cluster is healthy again, and checks what the victim has learned.
    fn welcome(&mut self, fault: Fault) -> Result<()> {
        let (cluster, victim) = (self.cluster, self.victim);
        let all = members(cluster, self.survivors[0])?;
        for on in cluster.nodes() {
            whole(cluster, on, &names(&all))?;
        }
        let (since, ended) = presence(cluster, self.survivors[0], &victim.to_string())?;
        ensure!(
            since > self.since && ended.is_none(),
            "{victim} is there since {since}, as before"
        );
        if fault == Fault::Kill {
            for proc in [&mut self.guest, &mut self.holder, &mut self.lost_writer] {
                proc.lost();
            }
            return Ok(());
        }
        must_be_gone(cluster, self.hosted.pid(), victim)?;
        self.guest.must_end(End::Signal(9))?;
        self.holder
            .wait_line("over 7", SOON)
            .context("who held the lock does not know that it is another's")?;
        self.holder.must_end(End::Exit(0))
    }

    /// Ends all processes, and returns the measurements.
    fn end(mut self, fault: Fault, written: &mut Written) -> Result<Figures> {
        let now = Instant::now();
        self.waiter.must_end(End::Exit(0))?;
        let gap = |procs: &[Proc<'_>], prefix| {
            let gaps = procs.iter().map(|p| longest_gap(&p.lines(), prefix, now));
            gaps.collect::<Result<Vec<_>>>()
        };
        let at_home = gap(&self.workers, "beat")?;
        let with_others = longest_gap(&self.going.lines(), "LINE", now)?;
        let write_gap = gap(&self.writers, "put")?.into_iter().max();
        let work_gap = at_home.into_iter().chain([with_others]).max();
        self.going.must_pass()?;
        lines::check(self.going.lines().iter().map(|(_, l)| l.as_str()), |_| {
            Ok(())
        })?;
        for proc in self.workers.iter_mut().chain(&mut self.writers) {
            proc.must_pass()?;
        }
        if fault != Fault::Kill {
            self.lost_writer.must_pass()?;
        }
        let mut writes = 0;
        for proc in self.writers.iter().chain([&self.lost_writer]) {
            writes += written.take(proc.lines().iter().map(|(_, l)| l.as_str()));
        }
        for on in self.cluster.nodes() {
            let list = self.cluster.sh(on, &format!("ssictl kv ls {PREFIX}"))?;
            written
                .check(&list)
                .with_context(|| format!("{on} reads"))?;
        }
        Ok(Figures {
            write_gap: write_gap.unwrap_or_default(),
            work_gap: work_gap.unwrap_or_default(),
            writes,
            ..Figures::default()
        })
    }
}

fn round(
    cluster: &Cluster,
    fault: Fault,
    role: &str,
    number: usize,
    written: &mut Written,
) -> Result<Figures> {
    let victim = one_with_role(&members(cluster, N1)?, role)?.machine;
    let bound = dead_after(cluster, victim)? * TIMES;
    let mark = format!("{}-{role}.{number}", fault.name());
    let mut scene = Scene::set(cluster, victim, &mark)?;
    thread::sleep(GOES_ON);

    let struck = Instant::now();
    fault.strike(cluster, victim)?;
    let mourned = scene.mourn(struck, bound);
    fault.heal(cluster, victim)?;
    let figures = mourned?;
    let healed = Instant::now();
    scene.welcome(fault)?;
    let figures = Figures {
        whole: healed.elapsed(),
        ..figures
    };
    let figures = figures.or_longer(scene.end(fault, written)?);
    for (what, took) in [
        ("it was declared dead", figures.declared),
        ("a survivor's write took", figures.write_gap),
        ("a survivor's work stood still", figures.work_gap),
    ] {
        ensure!(took <= bound, "{what} after, or for, {took:?}: {figures}");
    }
    Ok(figures)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_may_be_the_last() {
        let start = Instant::now();
        let at = |s| start + Duration::from_secs(s);
        let line = |s, text: &str| (at(s), text.to_owned());
        let lines = [
            line(0, "@launch"),
            line(5, "put a"),
            line(6, "try"),
            line(8, "put b"),
        ];
        let gap = |now| longest_gap(&lines, "put", at(now)).unwrap();
        assert_eq!(gap(9), Duration::from_secs(3));
        assert_eq!(gap(12), Duration::from_secs(4));
        assert!(longest_gap(&lines, "beat", at(9)).is_err());
    }

    #[test]
    fn a_lost_write_is_seen_and_one_of_unknown_end_may_be_either() {
        let mut written = Written::default();
        let said = "try a 1\nput a 1\ntry b 1\nput b 1\ntry b 2\nnot yet: x";
        assert_eq!(written.take(said.lines()), 2);
        let list = |a: &str, b: &str| {
            let row = |name, value| format!("{name}  7  1  {value}\n");
            format!(
                "NAME  REVISION  BYTES  VALUE\n{}{}",
                row("a", a),
                row("b", b)
            )
        };
        written.check(&list("1", "1")).unwrap();
        written.check(&list("1", "2")).unwrap();
        written.check(&list("0", "1")).unwrap_err();
        written.check(&list("1", "3")).unwrap_err();
        written.check("a 7 1 1\n").unwrap_err();
    }
}
