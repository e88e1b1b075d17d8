// SPDX-License-Identifier: MIT OR Apache-2.0

//! What checkpoints cost.

use anyhow::{Context, Result};
use ssi_tests::harness::cluster::{Kind, N1};

use super::{Aim, Bench, Figure, LONG, median};

/// The lines that `stored.py` prints, each with a value and its unit.
const FIGURES: [(&str, Aim); 9] = [
    ("pause at 1 MiB / (3 F + 1.5 K)", Aim::AtMost(1.0)),
    ("pause at 256 MiB / (3 F + 1.5 K)", Aim::AtMost(1.0)),
    ("synced write / suspend", Aim::AtLeast(0.7)),
    ("cold read / resume", Aim::AtLeast(0.7)),
    ("synced write / suspend at 32 MiB/s", Aim::AtLeast(0.7)),
    ("cold read / resume at 32 MiB/s", Aim::AtLeast(0.7)),
    ("increment after 1 % / 256 MiB", Aim::AtMost(0.02)),
    ("CRIU's dump / pause at 256 MiB", Aim::AtLeast(10.0)),
    ("protected / unprotected", Aim::AtMost(1.1)),
];

impl Bench {
    pub(super) fn checkpoint(&self) -> Result<Vec<Figure>> {
        let script = self.cluster.program(Kind::Script, "stored.py", &[N1])?;
        let (forks, kept, crunch) = (
            self.program("forks")?,
            self.program("forkable")?,
            self.program("crunch")?,
        );
        let round = |_| {
            let output = self.cluster.exec_with(
                N1,
                &["python3", &script, &forks, &kept, &crunch],
                b"",
                LONG,
            )?;
            super::numbers(&output.text())
                .ok()
                .filter(|all| all.len() == 2 * FIGURES.len())
                .with_context(|| output.evidence())
        };
        let rounds = (0..self.rounds).map(round).collect::<Result<Vec<_>>>()?;
        let figure = |(k, (name, aim)): (usize, (&str, Aim))| {
            let [values, units] =
                [2 * k, 2 * k + 1].map(|at| Vec::from_iter(rounds.iter().map(|all| all[at])));
            let beside = format!(
                "{:.3} / {:.3}, in seconds or MiB",
                median(&values),
                median(&units)
            );
            Figure {
                name: name.into(),
                ratios: super::divide(&values, &units),
                aim,
                beside,
            }
        };
        Ok(FIGURES.into_iter().enumerate().map(figure).collect())
    }
}
