// SPDX-License-Identifier: MIT OR Apache-2.0

//! What it costs to share memory between two nodes.

use anyhow::Result;
use ssi_tests::harness::cluster::{N1, N2};
use ssi_tests::harness::proc::{End, PASSED, Proc, Start};
use ssi_tests::shm::set_common_shm;

use super::{Aim, Bench, Figure, LONG, PEER, divide, median, numbers};

const SEGMENT: &str = "/run/ssi_shm/turns";
/// Number of runs in a round for the figures of one node.
const RUNS_ALONE: usize = 7;

/// A figure, and how it follows from the results of a round.
type Row<'a> = (&'a str, Aim, &'a dyn Fn(&Round) -> (f64, f64));

/// What `turns` has printed, and B.
struct Round {
    transfer: Vec<f64>,
    upgrade: Vec<f64>,
    upgrade_tls: Vec<f64>,
    fight: Vec<f64>,
    read: Vec<f64>,
    stream: f64,
    alone: Vec<f64>,
    tmpfs: Vec<f64>,
}

impl Bench {
    /// Runs `turns` on n1. Returns the numbers that it prints.
    fn turns(&self, arguments: &str) -> Result<Vec<f64>> {
        let line = format!("turns {arguments}");
        let mut proc = Proc::start(&self.cluster, &Start::guest(&line).fixed().home(N1))?;
        let answer = proc.wait_line("RESULT", LONG)?;
        proc.must_end(End::Exit(PASSED))?;
        numbers(&answer)
    }

    /// The same with another one on n2.
    fn turns_of_two(&self, kind: &str) -> Result<Vec<f64>> {
        let line = format!("turns {kind} {SEGMENT}");
        let mut other = Proc::start(&self.cluster, &Start::guest(&line).fixed().home(N2))?;
        other.ready()?;
        let found = self.turns(&format!("{kind} {SEGMENT} {PEER}"))?;
        other.must_end(End::Exit(PASSED))?;
        Ok(found)
    }

    /// Both times of `turns alone`, in a segment and in a tmpfs: the medians of several runs in turns. The first runs take up to
    /// five times as long in either of them, while the host of the machine finds memory for it.
    fn alone(&self) -> Result<[Vec<f64>; 2]> {
        let mut runs = [Vec::new(), Vec::new()];
        for _ in 0..RUNS_ALONE {
            for (times, file) in runs.iter_mut().zip([SEGMENT, "/dev/shm/turns"]) {
                times.push(self.turns(&format!("alone {file}"))?);
            }
        }
        Ok(runs.map(|times| {
            let middle = |k: usize| median(&times.iter().map(|run| run[k]).collect::<Vec<_>>());
            vec![middle(0), middle(1)]
        }))
    }

    /// The stores of two nodes over plain links, which only a build for measurements has.
    pub(super) fn shm_plain(&self) -> Result<Vec<Figure>> {
        self.links(false, "")?;
        for node in self.cluster.nodes() {
            set_common_shm(&self.cluster, node, true)?;
        }
        let figure = |(kind, name): (&str, &str)| {
            let (mut stores, mut units) = (Vec::new(), Vec::new());
            for _ in 0..self.rounds {
                let found = self.turns_of_two(kind)?;
                stores.push(found[0]);
                units.push(found[1]);
            }
            Ok(Figure {
                name: name.to_owned(),
                ratios: divide(&stores, &units),
                aim: Aim::AtMost(1.5),
                beside: format!("{:.0} / {:.0}", median(&stores), median(&units)),
            })
        };
        let kinds = [
            ("transfer", "store to a page of the other node / P, plain"),
            (
                "upgrade",
                "store to a page that the other reads / P0, plain",
            ),
        ];
        kinds.into_iter().map(figure).collect()
    }

    pub(super) fn shm(&self) -> Result<Vec<Figure>> {
        for node in self.cluster.nodes() {
            set_common_shm(&self.cluster, node, true)?;
        }
        let _servers = self.servers()?;
        let round = |_| {
            let [alone, tmpfs] = self.alone()?;
            Ok(Round {
                transfer: self.turns_of_two("transfer")?,
                upgrade: self.turns_of_two("upgrade")?,
                upgrade_tls: self.turns_of_two("upgrade-tls")?,
                fight: self.turns_of_two("fight")?,
                alone,
                tmpfs,
                stream: self.raw_stream(true, "64")?,
                read: self.turns_of_two("read")?,
            })
        };
        let rounds: Vec<Round> = (0..self.rounds).map(round).collect::<Result<_>>()?;
        let rows: [Row; 8] = [
            (
                "store to a page of the other node / P",
                Aim::AtMost(1.8),
                &|r| (r.transfer[0], r.transfer[1]),
            ),
            (
                "store to a page that the other reads / P0",
                Aim::AtMost(1.5),
                &|r| (r.upgrade[0], r.upgrade[1]),
            ),
            (
                "store to a page that the other reads / P0 over kTLS",
                Aim::AtMost(1.5),
                &|r| (r.upgrade_tls[0], r.upgrade_tls[1]),
            ),
            (
                "64 MiB of the other node read / B",
                Aim::AtLeast(0.7),
                &|r| (r.read[0], r.stream),
            ),
            (
                "adding to one word: larger / smaller share",
                Aim::AtMost(2.0),
                &|r| (r.fight[0].max(r.fight[1]), r.fight[0].min(r.fight[1])),
            ),
            (
                "adding to one word: longest / median wait",
                Aim::AtMost(50.0),
                &|r| (r.fight[2], r.fight[3]),
            ),
            ("on one node, first touch / tmpfs", Aim::AtMost(1.1), &|r| {
                (r.alone[0], r.tmpfs[0])
            }),
            ("on one node, later use / tmpfs", Aim::AtMost(1.1), &|r| {
                (r.alone[1], r.tmpfs[1])
            }),
        ];
        let figure = |(name, aim, pair): Row| {
            let (values, units): (Vec<f64>, Vec<f64>) = rounds.iter().map(pair).unzip();
            Figure {
                name: name.to_owned(),
                ratios: values
                    .iter()
                    .zip(&units)
                    .map(|(value, unit)| value / unit)
                    .collect(),
                aim,
                beside: format!("{:.0} / {:.0}", median(&values), median(&units)),
            }
        };
        Ok(rows.map(figure).into())
    }
}
