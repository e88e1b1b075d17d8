// SPDX-License-Identifier: MIT OR Apache-2.0

//! How long programs stand still for a reboot, and how a park grows with what it has to save.

use anyhow::{Context, Result};
use ssi_tests::harness::cluster::N1;
use ssi_tests::harness::host::eventually;
use ssi_tests::harness::script;
use ssi_tests::install::installed::setup::{booted, install_on_all};

use super::{Aim, Bench, Figure, LONG, numbers};

/// An installed server that has room for a program of 4 GiB, and for more than two images of that.
pub(super) const SERVER: [&str; 5] = ["--stock", "--mem", "5632", "--disk", "12288"];
const STEPS: &str = include_str!("park.sh");
/// What there is ten times as much of: programs of each user, users, and temporary files.
const GROWN: [(&str, &str, &str); 3] = [
    ("programs", "5 1 1", "50 1 1"),
    ("users", "1 3 1", "1 30 1"),
    ("temporary files", "1 1 1000", "1 1 10000"),
];

impl Bench {
    fn step(&self, steps: &str) -> Result<String> {
        script::sh(&self.cluster, N1, &format!("{STEPS}\n{steps}"))
    }

    fn seconds(&self, steps: &str) -> Result<f64> {
        let seconds = numbers(&self.step(steps)?)?.pop().context("no time")?;
        eprintln!("    {seconds:.1} s: {steps}");
        Ok(seconds)
    }

    fn reboot_by(&self, command: &str) -> Result<()> {
        self.step(&format!("systemd-run -q --on-active=1 {command}"))?;
        eventually(3 * LONG, || {
            Ok((!self.cluster.is_off(N1)?).then(|| "it runs".into()))
        })?;
        self.cluster.start(N1)?;
        booted(&self.cluster, N1)
    }

    /// The standstill of `sweep`, beside what else these steps start.
    fn standstill(&self, start: &str) -> Result<f64> {
        self.step(start)?;
        self.reboot_by("ssictl reboot --accept warnings")?;
        self.seconds("standstill")
    }

    pub(super) fn reboot(&self) -> Result<Vec<Figure>> {
        install_on_all(&self.cluster)?;
        self.program("sweep")?;
        self.step("limit_disk")?;
        let mut all: [Vec<f64>; 6] = Default::default();
        let [plain, small, large, crowded, unum, criu] = &mut all;
        for _ in 0..self.rounds {
            self.step("end_all")?;
            self.reboot_by("sh -c 'date -Ins >/var/tmp/began; systemctl reboot'")?;
            plain.push(self.seconds(
                r#"up=$(systemctl show -P ActiveEnterTimestampMonotonic multi-user.target)
                awk "{ print $EPOCHREALTIME - \$1 + $up / 1e6 - $(date -f /var/tmp/began +%s.%N) }" /proc/uptime"#,
            )?);
            small.push(self.standstill("sweep 64")?);
            crowded.push(self.standstill("end_all; interpreters; sweep 1")?);
            large.push(self.standstill("end_all; sweep 4096")?);
            // CRIU's pre-dump sees changes by whole huge pages, so with those it would write everything each time.
            self.step("end_all; sweep 4096 small; with_unum")?;
            unum.push(self.seconds("standstill")?);
            self.step("end_all; sweep 4096 small; with_criu")?;
            criu.push(self.seconds("standstill")?);
            self.step("end_all; rm -r $IMAGES/criu")?;
        }
        Ok(vec![
            Figure::of(
                "standstill in a reboot with 4 GiB of which 1 % changes, to that with 64 MiB",
                (large, small, "s"),
                Aim::AtMost(1.2),
            ),
            Figure::of(
                "standstill in a reboot with 50 programs, to a reboot without any",
                (crowded, plain, "s"),
                Aim::AtMost(1.5),
            ),
            Figure::of(
                "standstill of those 4 GiB with CRIU's pre-dump and lazy pages, to a park and resume",
                (criu, unum, "s"),
                Aim::AtLeast(5.0),
            ),
        ])
    }

    pub(super) fn growth(&self) -> Result<Vec<Figure>> {
        // A new daemon has no memory left over from the last measurement.
        let measure = |counts: &str| {
            self.cluster.stop_daemon(N1)?;
            self.cluster.start_daemon(N1)?;
            numbers(&self.step(&format!("grown {counts}"))?)
        };
        let mut figures = Vec::new();
        for (what, few, many) in GROWN {
            let rounds = (0..self.rounds).map(|_| Ok([measure(many)?, measure(few)?]));
            let rounds = rounds.collect::<Result<Vec<_>>>()?;
            for (k, cost, unit, scale) in
                [(0, "time", "s", 1.0), (1, "`ssid`'s memory", "MiB", 1024.0)]
            {
                let [many, few] =
                    [0, 1].map(|n| Vec::from_iter(rounds.iter().map(|one| one[n][k] / scale)));
                let name = format!("{cost} of a park and resume, for ten times the {what}");
                figures.push(Figure::of(&name, (&many, &few, unit), Aim::AtMost(11.0)));
            }
        }
        Ok(figures)
    }
}
