// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the connections of a program cost that has moved with an address of its own.

use anyhow::Result;
use ssi_tests::harness::cluster::{N1, N2, Node};
use ssi_tests::harness::place::{Doing, prove_runs};
use ssi_tests::harness::proc::{Proc, Start};
use ssi_tests::moves::hop;

use super::sockets::OWN_PORT;
use super::{Aim, Bench, Figure, divide, median};

/// Address of the server that is started on n2.
const UNMOVED: &str = "10.77.0.140";
/// Address of the server that moves there.
const MOVED: &str = "10.77.0.141";

impl Bench {
    /// Starts a server with an address of its own, at its home.
    fn server_at(&self, address: &str, home: Node) -> Result<Proc<'_>> {
        let (net, on) = (self.program("net")?, home.to_string());
        let run = ["ssictl", "run", "--address", address, "--on", &on, "--"];
        let words = [&run[..], &[net.as_str(), "serve", OWN_PORT]].concat();
        let server = Proc::start(&self.cluster, &Start::system(&words).home(home))?;
        server.ready()?;
        Ok(server)
    }

    pub(super) fn address(&self) -> Result<Vec<Figure>> {
        let unmoved = self.server_at(UNMOVED, N2)?;
        prove_runs(&self.cluster, unmoved.pid(), "net", N2, N2, Doing::Sleeping)?;
        let moved = self.server_at(MOVED, N1)?;
        hop(&moved, "net", Doing::Sleeping, N2)?;
        // The first use of each is slower and does not count.
        self.served(UNMOVED)?;
        self.served(MOVED)?;
        let (mut unmoved_ns, mut moved_ns) = (Vec::new(), Vec::new());
        let (mut unmoved_rates, mut moved_rates) = (Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            let (request, rate) = self.served(UNMOVED)?;
            unmoved_ns.push(request);
            unmoved_rates.push(rate);
            let (request, rate) = self.served(MOVED)?;
            moved_ns.push(request);
            moved_rates.push(rate);
        }
        Ok(vec![
            Figure {
                name: "own address: request, moved / started there".into(),
                ratios: divide(&moved_ns, &unmoved_ns),
                aim: Aim::AtMost(1.1),
                beside: format!("started there {:.0} us", median(&unmoved_ns) / 1000.0),
            },
            Figure {
                name: "own address: stream, moved / started there".into(),
                // The ratio of the times is the inverse of that of the rates.
                ratios: divide(&unmoved_rates, &moved_rates),
                aim: Aim::AtMost(1.1),
                beside: format!("started there {:.1} MiB/s", median(&unmoved_rates) / 1024.0),
            },
        ])
    }
}
