// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a move and the module cost programs that compute, and programs that do not move.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ssi_tests::harness::cluster::{N1, N2, Node};
use ssi_tests::harness::proc::{End, Io, PASSED, Proc, Start};
use ssi_tests::harness::ssictl::migrate;

use super::{Aim, Bench, Figure, LONG, median, numbers};

impl Bench {
    fn crunch(&self, rounds: u64, home: Node, moves: bool) -> Result<f64> {
        let line = format!("crunch {rounds}");
        let start = Start::guest(&line).fixed().io(Io::Pipe).home(home);
        let mut proc = Proc::start(&self.cluster, &start)?;
        proc.wait_line("HALF", LONG)?;
        if moves {
            migrate(&self.cluster, N1, proc.pid(), N2)?;
        }
        let answer = proc.wait_line("RESULT", LONG)?;
        proc.must_end(End::Exit(PASSED))?;
        numbers(&answer)?.first().copied().context("no time")
    }

    pub(super) fn compute(&self) -> Result<Vec<Figure>> {
        // Finds the number of rounds for about 10 s. The very first run is slower and does not count.
        self.crunch(200, N1, false)?;
        let trial = self.crunch(200, N1, false)?;
        let mut rounds = 200;
        while trial * f64::from(u32::try_from(rounds)?) / 200.0 < 10_000.0 {
            rounds += 20;
        }
        let (mut ratios, mut unmoved) = (Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            // The processors may differ in speed. A process that moves halfway uses half of each.
            let here = self.crunch(rounds, N1, false)?;
            let moved = self.crunch(rounds, N1, true)?;
            let alone = f64::midpoint(here, self.crunch(rounds, N2, false)?);
            ratios.push(moved / alone);
            unmoved.push(alone);
        }
        Ok(vec![Figure {
            name: "16 MiB, 10 s, moved at half / unmoved".into(),
            ratios,
            aim: Aim::AtMost(1.10),
            beside: format!("unmoved {:.2} s", median(&unmoved) / 1000.0),
        }])
    }

    fn micro(&self) -> Result<Vec<(String, f64)>> {
        let path = self.program("micro")?;
        let output = self.cluster.exec_with(N1, &[&path], b"", LONG)?;
        ensure!(output.status == 0, "{}", output.evidence());
        let text = output.text();
        let pairs = text.lines().map(|line| {
            let (name, time) = line
                .split_once(' ')
                .with_context(|| format!("strange line {line}"))?;
            Ok((name.to_owned(), time.parse()?))
        });
        pairs.collect()
    }

    /// Measures system calls of an uninvolved process on n1, with and without the module. With the module, n1 hosts a
    /// guest of n2, and a process of n1 is away. Both sleep, so that they do not use the measured processor.
    pub(super) fn everyday(&self) -> Result<Vec<Figure>> {
        let (mut with, mut without) = (Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            let away = Proc::start(&self.cluster, &Start::system(&["sleep", "600"]))?;
            let guest = Proc::start(&self.cluster, &Start::system(&["sleep", "600"]).home(N2))?;
            migrate(&self.cluster, N1, away.pid(), N2)?;
            migrate(&self.cluster, N1, guest.pid(), N1)?;
            // Until the probes of the moves are off, and the new daemon has loaded its eBPF programs.
            thread::sleep(Duration::from_secs(8));
            with.push(self.micro()?);
            drop((away, guest));
            self.cluster.on_all(&self.cluster.nodes(), |node| {
                self.cluster.stop_daemon(node)?;
                self.cluster.unload(node)
            })?;
            without.push(self.micro()?);
            self.cluster.on_all(&self.cluster.nodes(), |node| {
                self.cluster.sh(node, "insmod /opt/unum/ssi.ko")?;
                self.cluster.start_daemon(node)
            })?;
            self.cluster.wait_linked(&self.cluster.nodes())?;
        }
        let names: Vec<String> = with
            .first()
            .into_iter()
            .flatten()
            .map(|(name, _)| name.clone())
            .collect();
        let column = |rows: &[Vec<(String, f64)>], i: usize| {
            rows.iter().map(|row| row[i].1).collect::<Vec<f64>>()
        };
        Ok(names
            .iter()
            .enumerate()
            .map(|(i, name)| {
                let (a, b) = (column(&with, i), column(&without, i));
                // The noise of the method: the difference between two rounds without the module.
                let noise: Vec<f64> = b.windows(2).map(|pair| (pair[1] / pair[0] - 1.0).abs()).collect();
                Figure {
                    name: format!("{name} with / without the module"),
                    ratios: a.iter().zip(&b).map(|(a, b)| a / b).collect(),
                    // These calls may refer to a process on another node, which has to be checked.
                    aim: Aim::AtMost(if ["kill", "getpriority", "getppid"].contains(&name.as_str()) {
                        2.2
                    } else {
                        1.02
                    }),
                    beside: format!(
                        "time, not instructions; without {:.0} ns; two rounds without the module differ by {:.1} %",
                        median(&b),
                        median(&noise) * 100.0
                    ),
                }
            })
            .collect())
    }
}
