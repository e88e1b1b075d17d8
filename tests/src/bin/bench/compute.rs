// SPDX-License-Identifier: MIT OR Apache-2.0

//! What a move costs a program that computes.

use anyhow::{Context, Result};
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
}
