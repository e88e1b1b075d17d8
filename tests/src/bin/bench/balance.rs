// SPDX-License-Identifier: MIT OR Apache-2.0

//! Measures what balancing gains on two nodes, with the files on a third, and counts its moves among three.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ssi_tests::cluster::balance::{balanced, end, moves, spin, wait_spread};
use ssi_tests::files::nfs;
use ssi_tests::harness::cluster::{Kind, N1};

use super::{Aim, Bench, Figure, LONG, median, report};

pub(super) const NAMES: [&str; 5] = ["settle", "jobs", "xargs", "make", "unspread"];
/// Time after which the loads of an earlier run are forgotten.
const CALM: Duration = Duration::from_secs(6);
const FILES: u32 = 60;

/// A shell that counts to this number.
fn job(steps: f64) -> String {
    format!("sh -c 'i=0; while [ $i -lt {steps:.0} ]; do i=$((i + 1)); done'")
}

impl Bench {
    /// Runs a command of the user in a cluster session. Returns its seconds and its output.
    fn timed(&self, command: &str) -> Result<(f64, String)> {
        let (line, begun) = (
            format!("cd {} && {{ {command}; }}", nfs::HOME),
            Instant::now(),
        );
        let output = self
            .cluster
            .exec_as_user(N1, &["ssictl", "shell", "-c", &line], 2 * LONG)?;
        ensure!(output.status == 0, "{command}: {}", output.evidence());
        Ok((begun.elapsed().as_secs_f64(), output.text()))
    }

    /// Compares a command with balancing to one without: as a speed-up if the aim is a lower limit.
    fn with_and_without(
        &self,
        name: &str,
        aim: Aim,
        with: &str,
        without: &str,
    ) -> Result<Vec<Figure>> {
        let (mut ratios, mut times) = (Vec::new(), Vec::new());
        for _ in 0..self.rounds.min(3) {
            let off = self.timed(without)?.0;
            let on = balanced(&self.cluster, || {
                sleep(CALM);
                Ok(self.timed(with)?.0)
            })?;
            ratios.push(if matches!(aim, Aim::AtLeast(_)) {
                off / on
            } else {
                on / off
            });
            times.push(off);
        }
        let beside = format!("without balancing: {:.1} s", median(&times));
        Ok(vec![Figure {
            name: name.into(),
            ratios,
            aim,
            beside,
        }])
    }

    fn settle(&self) -> Result<Vec<Figure>> {
        let (cluster, jobs) = (&self.cluster, spin(&self.cluster, 6)?);
        let counts = balanced(cluster, || {
            wait_spread(cluster, &jobs, [2, 2, 2])?;
            let first = moves(cluster)?;
            sleep(Duration::from_secs(75));
            Ok([
                ("moves until six jobs lie 2, 2, 2", first, 4.0),
                ("moves in the next 75 s", moves(cluster)? - first, 0.0),
            ])
        });
        end(jobs)?;
        let figure = |(name, count, aim): (&str, u64, f64)| Figure {
            name: name.into(),
            ratios: vec![count as f64],
            aim: Aim::AtMost(aim),
            beside: String::new(),
        };
        Ok(counts?.map(figure).into())
    }
}

pub(super) fn run(bench: &Bench, wanted: impl Fn(&str) -> bool) -> Result<()> {
    if wanted("settle") {
        report("settle", bench.settle());
    }
    nfs::prepare(&bench.cluster)?;
    let steps_per_s = 1e5 / bench.timed(&job(1e5))?.0;
    let f = bench.timed("seq 200 | xargs -n1 true")?.0 / 200.0;
    let same = |name: &str, aim, command: &str| {
        report(name, bench.with_and_without(name, aim, command, command))
    };
    if wanted("jobs") || wanted("xargs") {
        let (name, one) = ("two jobs placed by hand: speed-up", job(10.0 * steps_per_s));
        let together = format!("{one} & ssictl run --on n2 -- {one}; wait");
        report(
            name,
            bench.with_and_without(name, Aim::AtLeast(1.9), &together, &format!("{one}; {one}")),
        );
    }
    if wanted("jobs") {
        let (name, one) = ("four long jobs / placed by hand", job(60.0 * steps_per_s));
        let by_hand = format!("for n in 1 2 1 2; do ssictl run --on n$n -- {one} & done; wait");
        let unplaced = format!("for n in 1 2 3 4; do {one} & done; wait");
        report(
            name,
            bench.with_and_without(name, Aim::AtMost(1.1), &unplaced, &by_hand),
        );
    }
    if wanted("xargs") {
        let command = format!("seq 40 | xargs -P4 -n1 {}", job(100.0 * f * steps_per_s));
        same(
            "xargs -P4 with jobs of 100 F: speed-up",
            Aim::AtLeast(1.7),
            &command,
        );
    }
    let script = bench.cluster.program(Kind::Script, "balance.py", &[N1])?;
    let make = |files: u32, jobs: u32| -> Result<String> {
        let directory = bench.timed(&format!("python3 {script} files . {files}"))?.1;
        bench.timed(&format!("make -sC {} 0.o", directory.trim()))?;
        Ok(format!(
            "cd {}; rm -f *.o; make -s -j{jobs}",
            directory.trim()
        ))
    };
    if wanted("make") {
        same("make -j4: speed-up", Aim::AtLeast(1.5), &make(FILES, 4)?);
    }
    if wanted("unspread") {
        same(
            "make -j1 / without balancing",
            Aim::AtMost(1.1),
            &make(FILES / 4, 1)?,
        );
        same(
            "xargs -P4 true / without balancing",
            Aim::AtMost(1.1),
            "seq 800 | xargs -P4 -n1 true",
        );
    }
    bench.cluster.check()
}
