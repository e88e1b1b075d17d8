// SPDX-License-Identifier: MIT OR Apache-2.0

//! Measures `/ssi` against `ssictl`, and what it costs while nobody uses it.

use anyhow::{Result, bail};
use ssi_tests::harness::cluster::N1;

use super::{Aim, Bench, Figure, divide, median};

/// Prints the microseconds of ten runs of each command.
const READ: &str = r#"set -e
for command in 'ssictl top --once' 'ssictl node ls' 'cat /ssi/node/n2/load' 'read load </ssi/node/n2/load'; do
    begun=${EPOCHREALTIME/.}
    for _ in {1..10}; do eval "$command" >/dev/null; done
    echo $((${EPOCHREALTIME/.} - begun))
done"#;
/// Prints how often the threads of the server wake up.
const IDLE: &str = "count() { awk '/ctxt/ { sum += $2 } END { print sum }' /proc/$(</run/ssid/9p.pid)/task/*/status; }
    sleep 1; before=$(count); sleep 20; echo $(($(count) - before))";

impl Bench {
    pub(super) fn files(&self) -> Result<Vec<Figure>> {
        let mut times = [const { Vec::new() }; 4];
        for _ in 0..self.rounds {
            let said = self.cluster.sh(N1, READ)?;
            for (all, word) in times.iter_mut().zip(said.split_whitespace()) {
                all.push(word.parse::<f64>()? / 10_000.0);
            }
        }
        let [top, least, cat, read] = times.each_ref().map(|all| median(all));
        let Ok(wakeups) = self.cluster.sh(N1, IDLE)?.trim().parse() else {
            bail!("the server of /ssi does not run")
        };
        Ok(vec![
            Figure {
                name: "a node's load, cat / ssictl top".into(),
                ratios: divide(&times[2], &times[0]),
                aim: Aim::AtMost(0.5),
                beside: format!(
                    "cat {cat:.1} ms, the shell's read {read:.1} ms, ssictl top {top:.1} ms, ssictl node ls {least:.1} ms"
                ),
            },
            Figure {
                name: "wakeups of an idle /ssi in 20 s".into(),
                ratios: vec![wakeups],
                aim: Aim::AtMost(0.0),
                beside: String::new(),
            },
        ])
    }
}
