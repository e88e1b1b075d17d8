// SPDX-License-Identifier: MIT OR Apache-2.0

//! A protected program outlives its node, and never runs twice. The host sees where it runs, also on a node that is cut off.

use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, Result, ensure};

use super::{as_user, await_python, rounds};
use crate::files::nfs;
use crate::harness::cluster::{Cluster, Kind, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::members::{SOON, whole};
use crate::harness::suite::{Leg, Test};

const HOME: &str = "/home/user";
const NAMES: [&str; 3] = ["n1", "n2", "n3"];

pub(super) fn tests() -> Vec<Test> {
    vec![
        Test::new("protect-rounds", |c| losses(c, HOME, rounds(1)?)),
        Test::new("protect-twice", twice),
        Test::new("protect-switch", switch),
        Test::new("protect-onward", onward),
        Test::new("protect-move", safe_move).on(Leg::Lazy),
        Test::new("protect-rounds", |c| losses(c, nfs::HOME, rounds(2)?)).on(Leg::Nfs),
    ]
}

struct Job<'a> {
    cluster: &'a Cluster,
    pid: u32,
    log: String,
}

fn prepare(cluster: &Cluster, on: Node) -> Result<String> {
    cluster.sh(on, &format!("f={HOME}/witness.{on}; test -e $f || install -m 666 /dev/null $f; ln -sf $f /run/witness"))
}

impl<'a> Job<'a> {
    fn start(cluster: &'a Cluster, directory: &str, through: &str) -> Result<Self> {
        cluster.on_all(&cluster.nodes(), |on| prepare(cluster, on))?;
        let (script, log) = (
            cluster.program(Kind::Script, "protect.py", &[N1])?,
            format!("{directory}/numbers"),
        );
        let line = format!(
            "rm -f {log}*; setsid {through} python3 {script} {log} </dev/null &>/dev/null & echo $!"
        );
        let job = Self {
            cluster,
            pid: as_user(cluster, N1, &line)?.parse()?,
            log,
        };
        job.find(&[N1]).map(|_| job)
    }

    fn last_step(&self, on: Node) -> Result<SystemTime> {
        Ok(self
            .cluster
            .shared(&format!("{HOME}/witness.{on}"))
            .metadata()?
            .modified()?)
    }

    /// Waits until it makes a step on one of these nodes.
    fn find(&self, nodes: &[Node]) -> Result<Node> {
        let steps = || {
            nodes
                .iter()
                .map(|on| Ok((*on, self.last_step(*on)?)))
                .collect::<Result<Vec<_>>>()
        };
        let (before, mut found) = (steps()?, None);
        let waited = eventually(3 * SOON, || {
            found = steps()?.into_iter().find(|step| !before.contains(step));
            Ok(found
                .is_none()
                .then(|| format!("it makes no step on {nodes:?}")))
        });
        waited.with_context(|| {
            self.cluster
                .sh(nodes[0], "ssictl checkpoint ls")
                .unwrap_or_default()
        })?;
        Ok(found.context("no node")?.0)
    }

    fn must_have_each_line_once(&self, on: Node) -> Result<usize> {
        let text = self.cluster.read(on, &self.log)?.context("it has no log")?;
        for (number, line) in (1..).zip(text.lines()) {
            ensure!(line == number.to_string(), "line {number} is {line:?}");
        }
        Ok(text.lines().count())
    }

    /// When the checkpoint was made that a node has.
    fn image_on(&self, node: Node) -> Result<Option<u64>> {
        let all = self.cluster.ssictl_json(node, &["checkpoint", "ls"])?;
        let mut all = all.as_array().into_iter().flatten();
        Ok(all
            .find(|image| image["pid"] == self.pid && image["node"] == node.0)
            .and_then(|image| image["made_ms"].as_u64()))
    }

    fn await_next_copy(&self, on: Node) -> Result<()> {
        let before = self.image_on(on)?;
        eventually(2 * SOON, || {
            Ok((self.image_on(on)? <= before).then(|| format!("{on} gets no new checkpoint")))
        })
    }

    /// A program that was killed is not restarted. Its last checkpoint stays until it is removed.
    fn end(self, on: Node) -> Result<()> {
        self.must_have_each_line_once(on)?;
        as_user(self.cluster, on, &format!("kill {}", self.pid))?;
        eventually(SOON, || {
            let list = format!("ssictl checkpoint ls | grep ^{}-", self.pid);
            Ok(Some(self.cluster.sh(on, &list)?).filter(|list| list.contains("protected")))
        })?;
        as_user(
            self.cluster,
            on,
            &format!("ssictl checkpoint rm {}", self.pid),
        )?;
        self.cluster
            .on_all(&self.cluster.nodes(), |on| {
                await_python(self.cluster, on, self.pid, false)
            })
            .map(drop)
    }
}

/// It changes between n1 and n2, which are cut off or lose their power.
fn losses(cluster: &Cluster, directory: &str, rounds: u32) -> Result<()> {
    cluster.sh(N1, "ssictl node cordon n3")?;
    let job = Job::start(cluster, directory, "ssictl run --protect --every 2s --")?;
    let (mut host, mut second, mut lines) = (N1, N2, 0);
    for round in 0..rounds {
        job.await_next_copy(second)?;
        job.await_next_copy(second)?;
        sleep(Duration::from_millis(u64::from(round) * 370 % 2500));
        let (wires, is_cut, begun) = ([(host, second), (host, N3)], round % 3 != 1, Instant::now());
        if is_cut {
            cluster.cut_all(&wires)?
        } else {
            cluster.kill(host)?
        }
        job.find(&[second])?;
        let (last, took) = (job.last_step(host)?, begun.elapsed().as_secs());
        sleep(Duration::from_secs(1));
        if is_cut {
            cluster.heal_all(&wires)?;
        } else {
            cluster.start(host)?;
            prepare(cluster, host)?;
            (directory == nfs::HOME)
                .then(|| nfs::mount(cluster, host))
                .transpose()?;
        }
        whole(cluster, second, &NAMES)?;
        await_python(cluster, host, job.pid, false)?;
        // An NFS client may finish a write that it had begun, but the program must not get any further.
        ensure!(job.last_step(host)? == last, "it has run on both nodes");
        let before = std::mem::replace(&mut lines, job.must_have_each_line_once(second)?);
        ensure!(lines > before, "it has gone back to {lines} lines");
        println!(
            "      round {round}, {}: on {second} after {took} s, {lines} lines",
            if is_cut { "cut" } else { "power" }
        );
        (host, second) = (second, host);
    }
    cluster.sh(N1, "ssictl node uncordon n3")?;
    job.end(host)
}

/// The node that has restarted a program dies too, before its first checkpoint.
fn twice(cluster: &Cluster) -> Result<()> {
    cluster.sh(N1, "ssictl node cordon n3")?;
    let job = Job::start(cluster, HOME, "")?;
    as_user(cluster, N1, &format!("ssictl protect {}", job.pid))?;
    let made = job.image_on(N2)?.context("n2 has no copy")?;
    cluster.sh(N1, "ssictl node uncordon n3")?;
    cluster.kill(N1)?;
    job.find(&[N2])?;
    eventually(SOON, || {
        Ok((job.image_on(N3)? != Some(made)).then(|| "n3 has no copy".into()))
    })?;
    cluster.start(N1)?;
    whole(cluster, N2, &NAMES)?;
    cluster.kill(N2)?;
    job.find(&[N3])?;
    cluster.start(N2)?;
    whole(cluster, N3, &NAMES)?;
    job.end(N3)
}

/// While no node reaches another, the program stands still. It loses nothing.
fn switch(cluster: &Cluster) -> Result<()> {
    let (job, wires) = (
        Job::start(cluster, HOME, "")?,
        [(N1, N2), (N1, N3), (N2, N3)],
    );
    as_user(cluster, N2, &format!("ssictl protect {}", job.pid))?;
    // Nothing could freeze it after either of these.
    cluster.sh(N1, "ssictl node leave 2>&1 | grep unprotect")?;
    cluster.stop_daemon(N1)?;
    cluster.sh(N1, "rmmod ssi 2>&1 | grep 'in use'")?;
    cluster.start_daemon(N1)?;
    cluster.cut_all(&wires)?;
    eventually(2 * SOON, || {
        let before = job.last_step(N1)?;
        sleep(Duration::from_secs(4));
        Ok((job.last_step(N1)? != before).then(|| "it runs on".into()))
    })?;
    cluster.heal_all(&wires)?;
    whole(cluster, N1, &NAMES)?;
    ensure!(job.find(&cluster.nodes())? == N1, "it was restarted");
    cluster.sh(N1, &format!("test ! -e {}.before-restart", job.log))?;
    job.end(N1)
}

/// A guest moves on, and its target dies before it has noted the arrival.
fn onward(cluster: &Cluster) -> Result<()> {
    let job = Job::start(cluster, HOME, "")?;
    let pid = job.pid;
    as_user(
        cluster,
        N1,
        &format!("ssictl migrate {pid} --to n2 --wait; ssictl protect {pid}"),
    )?;
    let script = format!(
        "daemon=$(pgrep -ox ssid); ssictl migrate {pid} --to n3 >/dev/null 2>&1 &
        until read name </proc/{pid}/comm && [ $name = python3 ]; do :; done 2>/dev/null; kill -STOP $daemon"
    );
    cluster.sh(N3, &script)?;
    job.find(&[N3])?;
    cluster.kill(N3)?;
    let host = job.find(&[N1, N2])?;
    cluster.start(N3)?;
    whole(cluster, N1, &NAMES)?;
    job.end(host)
}

/// The target of a safe move dies before it has all pages.
fn safe_move(cluster: &Cluster) -> Result<()> {
    let job = Job::start(cluster, HOME, "")?;
    as_user(
        cluster,
        N1,
        &format!(
            "setsid ssictl migrate {} --to n2 --safe </dev/null &>/dev/null &",
            job.pid
        ),
    )?;
    job.find(&[N2])?;
    cluster.kill(N2)?;
    let host = job.find(&[N1, N3])?;
    cluster.start(N2)?;
    whole(cluster, N1, &NAMES)?;
    job.end(host)?;
    cluster.make_lazy()
}
