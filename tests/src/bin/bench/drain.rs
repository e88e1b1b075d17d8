// SPDX-License-Identifier: MIT OR Apache-2.0

//! How long it takes to drain a node, and how long its programs stand still meanwhile.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use ssi_tests::harness::cluster::{COMMAND, N1, N2, Node};
use ssi_tests::harness::host::eventually;
use ssi_tests::harness::ssictl::{find, last_json, try_migrate_with};

use super::{Aim, Bench, Figure, LONG, divide, median, numbers};

/// The option for machines that each have room for all programs.
pub(super) const MEMORY: [&str; 2] = ["--mem", "3072"];
/// Number of programs on the node that is drained.
const PROGRAMS: u32 = 20;
/// Memory of each, so that all have a little more than 2 GiB.
const EACH_MIB: u32 = 103;
/// The part of it that must be resident on n2 when the drain ends. The last pages that have arrived may not be mapped yet.
const ARRIVED: f64 = 0.95;
/// Number of programs that move alone in each round.
const SINGLE_MOVES: u32 = 3;

/// What a drain has taken.
struct Drained {
    seconds: f64,
    /// How long each program stood still, in microseconds.
    pauses_us: Vec<f64>,
}

impl Bench {
    /// Starts `beat` of the ordinary user so many times on n1, and waits until each has filled its memory. Returns the PIDs.
    ///
    /// They need nothing of n1. Each changes a page only once a second: at their usual rate, twenty would leave the drain no
    /// processor time.
    fn start_programs(&self, count: u32, mib: u32, factor: u32) -> Result<Vec<u32>> {
        let beat = self.program("beat")?;
        let script = format!(
            "cd /; for i in $(seq {count}); do
                GO=/run/never NAP_MS=1000 setsid {beat} {mib} {factor} </dev/null >/dev/null 2>&1 & echo $!
            done"
        );
        let words = ["sh", "-c", &script];
        let output = self.cluster.exec_as_user(N1, &words, COMMAND)?;
        ensure!(output.status == 0, "{}", output.evidence());
        let text = output.text();
        let pids: Vec<u32> = text.lines().map(str::parse).collect::<Result<_, _>>()?;
        for &pid in &pids {
            eventually(LONG, || {
                let has = self.resident_mib(N1, pid)?;
                Ok((has < f64::from(mib)).then(|| format!("{pid} has only {has:.0} MiB")))
            })?;
        }
        Ok(pids)
    }

    /// How much memory a process has on a node, as the kernel there says.
    fn resident_mib(&self, on: Node, pid: u32) -> Result<f64> {
        let status = self.cluster.read(on, &format!("/proc/{pid}/status"))?;
        let status = status.with_context(|| format!("{on} has no process {pid}"))?;
        let line = status.lines().find(|line| line.starts_with("VmRSS:"));
        Ok(numbers(line.with_context(|| status.clone())?)?[0] / 1024.0)
    }

    /// Starts one more program, moves it alone, and ends it. Returns how long it stood still, in microseconds.
    fn single_move(&self, mib: u32) -> Result<f64> {
        let pid = *self.start_programs(1, mib, 1)?.first().context("no PID")?;
        let output = try_migrate_with(&self.cluster, N1, pid, N2, &["--wait"])?;
        ensure!(output.status == 0, "{}", output.evidence());
        self.cluster.sh(N2, &format!("kill {pid}"))?;
        let report = last_json(&output)?;
        let pause = find(&report, "committed_us").and_then(Value::as_f64);
        pause.with_context(|| format!("no pause in {report}"))
    }

    /// Drains n1, where these programs run. Afterwards each must be on n2, with all its memory.
    fn drain_programs(&self, pids: &[u32]) -> Result<Drained> {
        let words = ["drain", "n1", "-o", "json"];
        let began = Instant::now();
        let output = self.cluster.ssictl_within(N1, &words, 2 * LONG)?;
        let seconds = began.elapsed().as_secs_f64();
        ensure!(output.status == 0, "{}", output.evidence());

        let text = output.text();
        let reports = text.lines().map(serde_json::from_str);
        let reports: Vec<Value> = reports.collect::<Result<_, _>>()?;
        let mut pauses_us = Vec::new();
        for &pid in pids {
            let has = self.resident_mib(N2, pid)?;
            ensure!(
                has >= ARRIVED * f64::from(EACH_MIB),
                "{pid} has only {has:.0} MiB on n2"
            );
            let report = reports.iter().find(|report| report["pid"] == pid);
            let pause = report.and_then(|report| report["stopped_us"].as_f64());
            pauses_us.push(pause.with_context(|| format!("no pause of {pid} in {text}"))?);
        }
        Ok(Drained { seconds, pauses_us })
    }

    /// The memory compresses by `factor`. Without a limit of `mbits`, the wire is faster than an emulated CPU.
    pub(super) fn drain(&self, factor: u32, mbits: Option<u32>) -> Result<Vec<Figure>> {
        if let Some(mbits) = mbits {
            self.cluster.sh(
                N1,
                &format!("tc qdisc add dev eth0 root tbf rate {mbits}mbit burst 128k latency 20ms"),
            )?;
        }
        let _servers = self.servers()?;
        // The very first move is slower and does not count.
        self.single_move(1)?;
        let (mut alone, mut usual, mut longest) = (Vec::new(), Vec::new(), Vec::new());
        let (mut units, mut rates) = (Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            let pids = self.start_programs(PROGRAMS, EACH_MIB, factor)?;
            let singles = (0..SINGLE_MOVES).map(|_| self.single_move(EACH_MIB));
            alone.push(median(&singles.collect::<Result<Vec<_>>>()?));
            let before = self.raw_stream(true, "64")?;
            let drained = self.drain_programs(&pids)?;
            self.cluster.sh(N2, "pkill -x beat")?;
            self.cluster.sh(N1, "ssictl node uncordon n1")?;
            // A drain takes minutes, in which the speed of the host may change.
            units.push(f64::midpoint(before, self.raw_stream(true, "64")?) / 1024.0);
            rates.push(f64::from(PROGRAMS * EACH_MIB) / drained.seconds);
            usual.push(median(&drained.pauses_us));
            longest.push(drained.pauses_us.into_iter().fold(0.0, f64::max));
        }
        let ms = |values: &[f64]| format!("{:.1} ms", median(values) / 1000.0);
        Ok(vec![
            Figure {
                name: "longest pause in a drain / of a single move".into(),
                ratios: divide(&longest, &alone),
                aim: Aim::AtMost(1.5),
                beside: format!(
                    "single move {}; in the drain: median {}, longest {}",
                    ms(&alone),
                    ms(&usual),
                    ms(&longest)
                ),
            },
            Figure {
                name: match factor {
                    1 => "drain of 20 programs with 2 GiB / B".into(),
                    _ => format!("drain of 2 GiB that compress to 1/{factor} / B"),
                },
                ratios: divide(&rates, &units),
                aim: Aim::AtLeast(if factor == 1 { 0.9 } else { 2.0 }),
                beside: format!("{:.1} of {:.1} MiB/s", median(&rates), median(&units)),
            },
        ])
    }
}
