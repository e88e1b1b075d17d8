// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the connections of a program cost that runs on another node than its home.

use anyhow::Result;
use ssi_tests::cluster::{N1, N2};
use ssi_tests::moves::hop;
use ssi_tests::place::Doing;
use ssi_tests::proc::{Proc, Start};

use super::{Aim, Bench, Figure, median};

/// Port of the server that moves.
pub(super) const OWN_PORT: &str = "7995";
const HERE: &str = "127.0.0.1";

impl Bench {
    /// The time of a request of 64 bytes in nanoseconds, and the KiB per second of a stream of 64 MiB, both from a client on n1.
    pub(super) fn served(&self, address: &str) -> Result<(f64, f64)> {
        let request = self.numbers(N1, &["net", "ping", address, OWN_PORT, "64", "64", "300"])?[0];
        let stream = self.numbers(N1, &["net", "stream", address, OWN_PORT, "64"])?[0];
        Ok((request, stream))
    }

    pub(super) fn sockets(&self) -> Result<Vec<Figure>> {
        let _servers = self.servers()?;
        let (mut requests, mut streams) = (Vec::new(), Vec::new());
        let (mut trips, mut rates) = (Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            let line = format!("net serve {OWN_PORT}");
            let server = Proc::start(&self.cluster, &Start::guest(&line).fixed())?;
            server.ready()?;
            let trip = self.ping("64", "64")?;
            let raw = self.raw_stream(true, "64")?;
            let (at_home, home_rate) = self.served(HERE)?;
            hop(&server, "net", Doing::Sleeping, N2)?;
            let (moved, rate) = self.served(HERE)?;
            requests.push((moved - at_home) / trip);
            streams.push(rate / raw.min(home_rate));
            trips.push(trip);
            rates.push(rate);
        }
        Ok(vec![
            Figure {
                name: "request to a moved server, longer by / P0".into(),
                ratios: requests,
                aim: Aim::AtMost(4.0),
                beside: format!("P0 {:.0} us", median(&trips) / 1000.0),
            },
            Figure {
                name: "stream through a moved server / B or at home".into(),
                ratios: streams,
                aim: Aim::AtLeast(0.5),
                beside: format!("{:.1} MiB/s", median(&rates) / 1024.0),
            },
        ])
    }
}
