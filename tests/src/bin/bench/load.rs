// SPDX-License-Identifier: MIT OR Apache-2.0

//! Measures the cost of knowing the load of all nodes, and how well programs are distributed because of it.

use std::thread;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use ssi_tests::cluster::tool::get;
use ssi_tests::harness::cluster::{N1, N2};

use super::{Aim, Bench, Figure, LONG, idle, median, numbers};

/// Duration of one measurement of the cost.
const FOR: Duration = Duration::from_secs(30);
/// Time until a new daemon measures the load and is idle otherwise.
const QUIET: Duration = Duration::from_secs(20);
/// Starts a thousand processes that wake every five seconds.
const THOUSAND: &str = "setsid perl -e 'for (1..1000) { fork or do { select undef, undef, undef, 5 while 1 } } sleep' \
     </dev/null >/dev/null 2>&1 & sleep 5; pgrep -c perl";
/// Starts a program thirty times at the same time, on the nodes that the arguments name in turn. Prints how many ended,
/// and the duration in nanoseconds.
const BURST: &str = r#"
work='i=0; while [ $i -lt 15000 ]; do i=$((i + 1)); done; echo'
a=$(date +%s%N)
ends=$({ for n in $(seq 10); do for on; do ssictl run --on "$on" -- sh -c "$work" & done; done; wait; } | wc -l)
echo $ends $(($(date +%s%N) - a))"#;
/// Prints the daemon's memory in KiB, and for each eBPF program its run time in nanoseconds and its number of runs.
const LOOK: &str = r#"pid=$(pidof ssid); sed -n 's/^VmRSS:[^0-9]*\([0-9]*\).*/\1/p' /proc/$pid/status
for f in $(grep -l ^prog_id: /proc/$pid/fdinfo/* | sort -t/ -nk5); do
    grep -q ^run_time_ns: "$f" && sed -n 's/^run_\(time_ns\|cnt\):[^0-9]*//p' "$f"
done; true"#;

/// The cost during one measurement on n2.
struct Cost {
    /// The fraction of a processor that the daemon used.
    daemon: f64,
    memory_kib: f64,
    /// For each eBPF program: the fraction of a processor, and the nanoseconds per run.
    programs: Vec<(f64, f64)>,
}

impl Bench {
    fn stretch(&self) -> Result<Cost> {
        let script = format!("{}\n{LOOK}", idle::LOOK);
        let look = || numbers(&self.cluster.sh(N2, &script)?);
        thread::sleep(QUIET);
        let before = look()?;
        thread::sleep(FOR / 2);
        get(&self.cluster, N2, "/metrics")?;
        thread::sleep(FOR / 2);
        let after = look()?;
        ensure!(
            before.len() == after.len() && after.len() >= 3,
            "{before:?} {after:?}"
        );
        let grown: Vec<f64> = after.iter().zip(&before).map(|(a, b)| a - b).collect();
        let programs = grown[3..].chunks_exact(2);
        Ok(Cost {
            daemon: grown[1] / grown[0],
            memory_kib: after[2],
            programs: programs
                .map(|p| (p[0] / 1e9 / grown[0], p[0] / p[1].max(1.0)))
                .collect(),
        })
    }

    /// The cost of measuring, and the distribution of many programs that start together.
    pub(super) fn load(&self) -> Result<Vec<Figure>> {
        let (mut costs, mut memory, mut bursts) = (Vec::new(), Vec::new(), Vec::new());
        let mut each = Vec::new();
        for _ in 0..self.rounds {
            self.cluster.stop_daemon(N2)?;
            self.cluster.sh(N2, "mount -t tmpfs none /sys/kernel/btf")?;
            self.cluster.start_daemon(N2)?;
            let without = self.stretch()?;
            self.cluster.sh(N2, "umount /sys/kernel/btf")?;
            self.cluster.stop_daemon(N2)?;
            self.cluster.start_daemon(N2)?;
            self.cluster
                .sh(N2, "sysctl -q kernel.bpf_stats_enabled=1")?;
            self.cluster.sh(N2, THOUSAND)?;
            let with = self.stretch()?;
            self.cluster
                .sh(N2, "sysctl -q kernel.bpf_stats_enabled=0; pkill perl")?;
            ensure!(!with.programs.is_empty(), "no eBPF program runs");
            let programs: f64 = with.programs.iter().map(|p| p.0).sum();
            costs.push(with.daemon - without.daemon + programs);
            memory.push(with.memory_kib / 1024.0);
            each.push(with.programs);

            let burst = |places: &[&str]| {
                let words = [&["bash", "-c", BURST, "burst"], places].concat();
                let output = self.cluster.exec_with(N1, &words, b"", LONG)?;
                match numbers(&output.text())?[..] {
                    [30.0, ns] => Ok(ns),
                    _ => bail!("not all came to their end: {}", output.evidence()),
                }
            };
            let best = burst(&["best", "best", "best"])?;
            bursts.push(best / burst(&["n1", "n2", "n3"])?);
        }
        let programs = ["sched_switch", "tcp_probe", "tcp_retransmit_skb"];
        let beside = programs.iter().enumerate().map(|(n, name)| {
            let of = |part: fn(&(f64, f64)) -> f64| {
                median(
                    &each
                        .iter()
                        .filter_map(|e| e.get(n).map(part))
                        .collect::<Vec<_>>(),
                )
            };
            let (part, ns) = (of(|p| p.0), of(|p| p.1));
            format!(
                "{name}: {:.2} % of a processor, {ns:.0} ns each time",
                part * 100.0
            )
        });
        let beside = beside.collect::<Vec<_>>().join("; ");
        let figure = |name: &str, ratios, aim, beside| Figure {
            name: name.into(),
            ratios,
            aim: Aim::AtMost(aim),
            beside,
        };
        Ok(vec![
            figure(
                "load of 1000 processes known / a processor",
                costs,
                0.03,
                beside,
            ),
            figure(
                "memory of ssid and its programs, in MiB",
                memory,
                100.0,
                String::new(),
            ),
            figure(
                "30 programs by --to best / spread by hand",
                bursts,
                1.25,
                String::new(),
            ),
        ])
    }
}
