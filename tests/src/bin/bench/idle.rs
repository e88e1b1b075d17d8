// SPDX-License-Identifier: MIT OR Apache-2.0

//! Measures the cost of the daemon on an idle node.

use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use ssi_tests::harness::cluster::Node;

use super::{Aim, Bench, Figure, numbers};

/// Duration of one measurement.
const FOR: Duration = Duration::from_secs(30);
/// Time until a new cluster is idle.
const QUIET: Duration = Duration::from_secs(20);
/// Prints the seconds since the node booted, and the processor time of its daemon in seconds.
pub(super) const LOOK: &str = r#"read -r up _ </proc/uptime; read -r line </proc/$(pidof ssid)/stat; set -- ${line##*)}
echo "$up $((${12} + ${13}))e-2""#;

impl Bench {
    /// The fraction of a processor that the daemon of an idle node uses; the maximum of three nodes.
    pub(super) fn idle(&self) -> Result<Vec<Figure>> {
        thread::sleep(QUIET);
        let look = |node: Node| {
            let told = numbers(&self.cluster.sh(node, LOOK)?)?;
            let [up, used] = told[..] else {
                bail!("{node} says {told:?}")
            };
            Ok((up, used))
        };
        let nodes = self.cluster.nodes();
        let mut ratios = Vec::new();
        for _ in 0..self.rounds {
            let before = self.cluster.on_all(&nodes, look)?;
            thread::sleep(FOR);
            let after = self.cluster.on_all(&nodes, look)?;
            let each = before.iter().zip(&after);
            let parts = each.map(|(b, a)| (a.1 - b.1) / (a.0 - b.0));
            ratios.push(parts.fold(0.0, f64::max));
        }
        Ok(vec![Figure {
            name: "daemon of an idle node / a processor".into(),
            ratios,
            aim: Aim::AtMost(0.02),
            beside: "the busiest of three nodes".to_owned(),
        }])
    }
}
