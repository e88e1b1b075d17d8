// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the connections of a program cost that runs on another node than its home.

use anyhow::Result;
use ssi_tests::harness::cluster::{N1, N2};
use ssi_tests::harness::place::Doing;
use ssi_tests::harness::proc::{Proc, Start};
use ssi_tests::moves::hop;

use super::{Aim, Bench, Figure, PEER, PORT, median};

/// Port of the server that moves.
pub(super) const OWN_PORT: &str = "7995";
/// Port of the server that stays at home.
const HOME_PORT: &str = "7994";
const HERE: &str = "127.0.0.1";
/// How often the three kinds of requests take turns in a round. The speed of a host may change from one second to the next.
const TURNS: usize = 7;

impl Bench {
    /// The time of a request of 64 bytes in nanoseconds, and the KiB per second of a stream of 64 MiB, both from a client on n1.
    pub(super) fn served(&self, address: &str) -> Result<(f64, f64)> {
        let request = self.numbers(N1, &["net", "ping", address, OWN_PORT, "64", "64", "300"])?[0];
        let stream = self.numbers(N1, &["net", "stream", address, OWN_PORT, "64"])?[0];
        Ok((request, stream))
    }

    /// P0 in nanoseconds, and by how many of it a request to the moved server is longer than one to that at home.
    fn requests_in_turns(&self) -> Result<(f64, f64)> {
        let ping = |address, port| -> Result<f64> {
            Ok(self.numbers(N1, &["net", "ping", address, port, "64", "64", "100"])?[0])
        };
        let (mut trips, mut ratios) = (Vec::new(), Vec::new());
        for _ in 0..TURNS {
            let trip = ping(PEER, PORT)?;
            ratios.push((ping(HERE, OWN_PORT)? - ping(HERE, HOME_PORT)?) / trip);
            trips.push(trip);
        }
        Ok((median(&trips), median(&ratios)))
    }

    pub(super) fn sockets(&self) -> Result<Vec<Figure>> {
        let _servers = self.servers()?;
        let serve = |port| -> Result<Proc<'_>> {
            let line = format!("net serve {port}");
            let server = Proc::start(&self.cluster, &Start::guest(&line).fixed())?;
            server.ready()?;
            Ok(server)
        };
        let stream = |port| -> Result<f64> {
            Ok(self.numbers(N1, &["net", "stream", HERE, port, "64"])?[0])
        };
        let (mut requests, mut streams) = (Vec::new(), Vec::new());
        let (mut trips, mut rates) = (Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            let (_at_home, moved) = (serve(HOME_PORT)?, serve(OWN_PORT)?);
            hop(&moved, "net", Doing::Sleeping, N2)?;
            let (trip, request) = self.requests_in_turns()?;
            let raw = self.raw_stream(true, "64")?;
            let rate = stream(OWN_PORT)?;
            requests.push(request);
            streams.push(rate / raw.min(stream(HOME_PORT)?));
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
