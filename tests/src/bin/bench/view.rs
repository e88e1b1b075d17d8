// SPDX-License-Identifier: MIT OR Apache-2.0

//! Measures the cost of listing the processes of all nodes, and of running a program on another node.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use ssi_tests::harness::cluster::{N1, N2, N3, Node};

use super::{Aim, Bench, Figure, LONG, median, numbers};

/// Number of processes on each of three nodes.
const EACH: usize = 300;
/// Time for which the processes of a node are listed by another one, in seconds.
const SECONDS: u64 = 10;

impl Bench {
    /// Mean duration of a command on n1 in nanoseconds, over five runs. With `session` it runs in a cluster session.
    fn takes(&self, session: bool, command: &str) -> Result<f64> {
        let timed = format!(
            "a=$(date +%s%N); for i in 1 2 3 4 5; do {command} >/dev/null; done; b=$(date +%s%N); echo $(((b - a) / 5))"
        );
        let words = if session {
            ["ssictl", "shell", "-c", &timed].to_vec()
        } else {
            ["bash", "-c", &timed].to_vec()
        };
        let output = self.cluster.exec_with(N1, &words, b"", LONG)?;
        let found = numbers(&output.text())?;
        found.first().copied().context("no time")
    }

    fn sleepers(&self, on: Node, count: usize) -> Result<()> {
        let script = format!(
            "for i in $(seq {count}); do setsid sleep 7777 </dev/null >/dev/null 2>&1 & done; sleep 2"
        );
        self.cluster.sh(on, &script).map(drop)
    }

    /// The time since a node booted and the time for which its processor was busy, in seconds.
    fn busy(&self, node: Node) -> Result<(f64, f64)> {
        let text = self
            .cluster
            .sh(node, "cat /proc/uptime; head -n 1 /proc/stat")?;
        let n = numbers(&text)?;
        let busy: f64 = [2, 3, 4, 7, 8].iter().filter_map(|i| n.get(*i)).sum();
        Ok((n.first().copied().context("no time")?, busy / 100.0))
    }

    /// The fraction of time for which n2's processor is busy while `body` runs.
    fn busy_part(&self, body: impl FnOnce() -> Result<()>) -> Result<f64> {
        let before = self.busy(N2)?;
        body()?;
        let after = self.busy(N2)?;
        Ok((after.1 - before.1) / (after.0 - before.0))
    }

    /// Measures `ps aux`, `top` and `ssictl run`.
    pub(super) fn view(&self) -> Result<Vec<Figure>> {
        let (mut lists, mut tops, mut runs) = (Vec::new(), Vec::new(), Vec::new());
        let (mut frames, mut times) = (Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            let ssh = self.takes(false, "ssh n2 true")?;
            runs.push(ssh / self.takes(false, "ssictl run --on n2 -- /bin/true")?);
            let before = self.frames()?;
            self.takes(true, "ps aux; sleep 1")?;
            let few = self.frames()? - before;
            for node in [N1, N2, N3] {
                self.sleepers(node, EACH)?;
            }
            self.takes(true, "ps aux")?;
            let before = self.frames()?;
            self.takes(true, "ps aux; sleep 1")?;
            frames.push((self.frames()? - before) / few);
            let all = self.takes(true, "ps aux")?;
            let idle = self.busy_part(|| {
                thread::sleep(Duration::from_secs(SECONDS));
                Ok(())
            })?;
            let top = format!("top -b -n {SECONDS} -d 1 >/dev/null");
            let looked_at = self.busy_part(|| {
                let words = ["ssictl", "shell", "-c", &top];
                self.cluster.exec_with(N1, &words, b"", LONG).map(drop)
            })?;
            tops.push(looked_at - idle);
            self.sleepers(N1, 2 * EACH)?;
            let one = self.takes(false, "ps aux")?;
            lists.push(all / one);
            times.push(one / 1e6);
            for node in [N1, N2, N3] {
                self.cluster.sh(node, "pkill -x sleep; sleep 1")?;
            }
        }
        let figure = |name: &str, ratios, aim, beside| Figure {
            name: name.into(),
            ratios,
            aim,
            beside,
        };
        let each = format!("one node: {:.0} ms", median(&times));
        Ok(vec![
            figure(
                "ps aux of 3 x 300 / of 900 on one node",
                lists,
                Aim::AtMost(1.2),
                each,
            ),
            figure(
                "frames with 900 more processes / without",
                frames,
                Aim::AtMost(1.5),
                String::new(),
            ),
            figure(
                "top -d 1 / a processor of another node",
                tops,
                Aim::AtMost(0.02),
                String::new(),
            ),
            figure(
                "ssh n2 true / ssictl run there",
                runs,
                Aim::AtLeast(3.0),
                String::new(),
            ),
        ])
    }
}
