// SPDX-License-Identifier: MIT OR Apache-2.0

//! How the downtime of a move grows with the threads, processes, descriptors and mappings of a program.

use anyhow::{Context, Result, ensure};
use ssi_tests::harness::cluster::{N1, N2};
use ssi_tests::harness::proc::{Proc, Start};
use ssi_tests::harness::ssictl::{find, last_json, try_migrate_with};

use crate::{Aim, Bench, Figure, LONG, divide, median};

/// What the program has, and how many at first. These already take most of the downtime.
const KINDS: [(&str, u32); 6] = [
    ("threads", 200),
    ("members", 40),
    ("descriptors", 2000),
    ("events", 1000),
    ("sockets", 200),
    ("mappings", 5000),
];

impl Bench {
    /// The sum of the downtimes of a move there and of one back, in ms.
    pub(super) fn there_and_back(&self, kind: &str, count: u32) -> Result<f64> {
        let line = format!("scale {kind} {count}");
        let mut proc = Proc::start(&self.cluster, &Start::guest(&line).fixed().root())?;
        proc.wait_line("READY", LONG)?;
        let mut sum = 0.0;
        for to in [N2, N1] {
            let moved = try_migrate_with(&self.cluster, N1, proc.pid(), to, &["--wait"])?;
            ensure!(moved.status == 0, "{line}: {}", moved.evidence());
            let report = last_json(&moved)?;
            let us = find(&report, "committed_us").and_then(|us| us.as_f64());
            sum += us.with_context(|| format!("no downtime in {report}"))? / 1000.0;
        }
        proc.must_pass()?;
        Ok(sum)
    }

    pub(super) fn scale(&self) -> Result<Vec<Figure>> {
        let figure = |(kind, count)| {
            let (mut few, mut many) = (Vec::new(), Vec::new());
            for _ in 0..self.rounds {
                few.push(self.there_and_back(kind, count)?);
                many.push(self.there_and_back(kind, 10 * count)?);
            }
            Ok(Figure {
                name: format!("downtime of {} {kind} / of {count}", 10 * count),
                ratios: divide(&many, &few),
                aim: Aim::AtMost(12.0),
                beside: format!(
                    "there and back: {:.0} ms and {:.0} ms",
                    median(&many),
                    median(&few)
                ),
            })
        };
        KINDS.into_iter().map(figure).collect()
    }
}
