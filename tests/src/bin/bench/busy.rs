// SPDX-License-Identifier: MIT OR Apache-2.0

//! Moves between nodes that have other work: a loop of root keeps each CPU busy.

use std::time::Instant;

use anyhow::{Result, ensure};
use ssi_tests::harness::cluster::{N1, N2};
use ssi_tests::harness::script;

use super::{Aim, Bench, Figure, LONG, numbers};

impl Bench {
    fn under_load<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let on_all = |line| {
            self.cluster
                .on_all(&[N1, N2], |node| self.cluster.sh(node, line))
        };
        on_all("setsid -f yes </dev/null >/dev/null 2>&1")?;
        let result = work();
        on_all("pkill -x yes").and(result)
    }

    pub(super) fn moves(&self) -> Result<Vec<Figure>> {
        let (mut small, mut large) = (Vec::new(), Vec::new());
        let (mut none, mut many) = (Vec::new(), Vec::new());
        // The very first move is slower and does not count.
        self.there_and_back("sockets", 0)?;
        for _ in 0..self.rounds {
            small.push(self.gap(1, true, 1)? / 1000.0);
            large.push(self.gap(256, true, 1)? / 1000.0);
            none.push(self.under_load(|| self.there_and_back("sockets", 0))? / 2.0);
            many.push(self.under_load(|| self.there_and_back("sockets", 200))? / 2.0);
        }
        Ok(vec![
            Figure::of(
                "pause of a move with 256 MiB, to one with 1 MiB",
                (&large, &small, "ms"),
                Aim::AtMost(2.0),
            ),
            Figure::of(
                "pause of a move with 200 forwarded sockets under load, to one with none",
                (&many, &none, "ms"),
                Aim::AtMost(2.0),
            ),
        ])
    }

    pub(super) fn crowd(&self) -> Result<Vec<Figure>> {
        let _servers = self.servers()?;
        let (mut drains, mut streams) = (Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            let words = ["bash", "-c", include_str!("crowd.sh")];
            let mib = numbers(&self.cluster.exec_as_user(N1, &words, LONG)?.text())?[0];
            self.under_load(|| {
                streams.push(mib * 1024.0 / self.raw_stream(true, "64")?);
                let began = Instant::now();
                let said = self.cluster.ssictl_within(N1, &["drain", "n1"], 3 * LONG)?;
                drains.push(began.elapsed().as_secs_f64());
                let moved = said.text().matches("moved to").count();
                ensure!(said.status == 0 && moved >= 50, "{}", said.evidence());
                Ok(())
            })?;
            let end = "while pkill -KILL -u user; do sleep 1; done; find /tmp /var/tmp -mindepth 1 -user user -delete";
            script::sh(&self.cluster, N2, end)?;
            script::sh(
                &self.cluster,
                N1,
                &format!("{end}; ssictl node uncordon n1"),
            )?;
        }
        Ok(vec![Figure::of(
            "drain of 50 different programs of one user under load, to sending their memory over kTLS",
            (&drains, &streams, "s"),
            Aim::AtMost(2.0),
        )])
    }
}
