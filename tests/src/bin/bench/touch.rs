// SPDX-License-Identifier: MIT OR Apache-2.0

//! How long a program that has just moved takes to touch all its memory, with the default settings.

use anyhow::{Context, Result};
use ssi_tests::harness::cluster::{N1, N2};
use ssi_tests::harness::proc::{End, PASSED, Proc, Start};
use ssi_tests::harness::ssictl::migrate;

use super::{Aim, Bench, Figure, LONG, median, numbers};

impl Bench {
    /// Moves `faults`, which begins at once on the other node. Returns the KiB per second that it prints.
    fn touched(&self, line: &str) -> Result<f64> {
        let mut proc = Proc::start(&self.cluster, &Start::guest(line).fixed())?;
        proc.ready()?;
        // It finds this word only when it runs there.
        proc.tell_on(&[N2])?;
        migrate(&self.cluster, N1, proc.pid(), N2)?;
        let answer = proc.wait_line("RESULT", LONG)?;
        proc.must_end(End::Exit(PASSED))?;
        numbers(&answer)?.first().copied().context("no answer")
    }

    pub(super) fn touch(&self) -> Result<Vec<Figure>> {
        let _servers = self.servers()?;
        let (mut scattered, mut apart) = (Vec::new(), Vec::new());
        let (mut units, mut small_units) = (Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            let unit = self.raw_stream(true, "64")?;
            scattered.push(unit / self.touched("faults scattered 64")?);
            units.push(unit);
            let unit = self.raw_stream(true, "16")?;
            apart.push(unit / self.touched("faults apart 16")?);
            small_units.push(unit);
        }
        let beside = |units: &[f64]| format!("B {:.1} MiB/s", median(units) / 1024.0);
        Ok(vec![
            Figure {
                name: "64 MiB touched at random / sent by B".into(),
                ratios: scattered,
                aim: Aim::AtMost(2.0),
                beside: beside(&units),
            },
            Figure {
                name: "4096 mappings touched / their pages sent by B".into(),
                ratios: apart,
                aim: Aim::AtMost(4.0),
                beside: beside(&small_units),
            },
        ])
    }
}
