// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the module and the daemon cost programs that have nothing to do with them. The clocks of these machines count instructions.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;
use ssi_tests::harness::cluster::{N1, N2};
use ssi_tests::harness::proc::{Proc, Start};
use ssi_tests::harness::script;
use ssi_tests::harness::ssictl::migrate;

use super::table::rounded;
use super::{Aim, Bench, Figure, divide, median};

/// What `micro` measures, in its order.
const CALLS: [&str; 4] = ["`getppid`", "`read`", "`fork`", "`exec`"];
/// Until the probes of a move are off, and a new daemon has loaded its eBPF programs.
const SETTLED: &str = "sleep 8";

/// The worst of some calls in each round.
fn figure(name: &str, calls: &[usize], [with, without]: [&[Vec<f64>]; 2], aim: f64) -> Figure {
    let ratios = Vec::from_iter(with.iter().zip(without).map(|(a, b)| divide(a, b)));
    let of_call = |&k: &usize| {
        let ratio = median(&Vec::from_iter(ratios.iter().map(|round| round[k])));
        format!("{} {}", CALLS[k], rounded(ratio))
    };
    let worst = |round: &Vec<f64>| calls.iter().map(|k| round[*k]).fold(0.0, f64::max);
    Figure {
        name: name.to_owned(),
        ratios: ratios.iter().map(worst).collect(),
        aim: Aim::AtMost(aim),
        beside: Vec::from_iter(calls.iter().map(of_call)).join(", "),
    }
}

impl Bench {
    fn micro(&self) -> Result<Vec<f64>> {
        self.cluster.sh(N1, SETTLED)?;
        let counts = self.numbers(N1, &["micro"])?;
        eprintln!("    {counts:?}");
        Ok(counts)
    }

    fn without_module(&self) -> Result<Vec<f64>> {
        let nodes = self.cluster.nodes();
        self.cluster.on_all(&nodes, |node| {
            self.cluster.stop_daemon(node)?;
            self.cluster.unload(node)
        })?;
        let counts = self.micro()?;
        self.cluster.on_all(&nodes, |node| {
            self.cluster.sh(node, "insmod /opt/unum/ssi.ko")?;
            self.cluster.start_daemon(node)
        })?;
        Ok(counts)
    }

    pub(super) fn cost_alone(&self) -> Result<Vec<Figure>> {
        let (mut without, mut before, mut after) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            without.push(self.without_module()?);
            before.push(self.micro()?);
            let steps = "user setsid -f tail -f /dev/null </dev/null &>/dev/null; sleep 1; ssictl drain --park; ssictl resume --parked";
            script::sh(&self.cluster, N1, steps)?;
            after.push(self.micro()?);
            script::sh(&self.cluster, N1, "pkill -x tail")?;
        }
        let of = |when, with: &[Vec<f64>]| {
            let name = format!(
                "instructions of other programs' calls on a single server {when}, to a kernel without the module"
            );
            figure(&name, &[0, 1, 2, 3], [with, &without], 1.02)
        };
        Ok(vec![
            of("before a park", &before),
            of("after the resume", &after),
        ])
    }

    /// n1 hosts a guest of n2, and a process of n1 is away.
    pub(super) fn cost_with_guests(&self) -> Result<Vec<Figure>> {
        let (mut with, mut without) = (Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            let away = Proc::start(&self.cluster, &Start::system(&["sleep", "600"]))?;
            let guest = Proc::start(&self.cluster, &Start::system(&["sleep", "600"]).home(N2))?;
            migrate(&self.cluster, N1, away.pid(), N2)?;
            migrate(&self.cluster, N1, guest.pid(), N1)?;
            with.push(self.micro()?);
            drop((away, guest));
            sleep(Duration::from_secs(1));
            without.push(self.without_module()?);
            self.cluster.wait_linked(&self.cluster.nodes())?;
        }
        let name = "instructions of other programs' calls on a node with guests, to a kernel without the module";
        Ok(vec![figure(name, &[0, 1, 2, 3], [&with, &without], 1.1)])
    }
}
