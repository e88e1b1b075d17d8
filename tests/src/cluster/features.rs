// SPDX-License-Identifier: MIT OR Apache-2.0

//! The switches under `[features]` in `ssid.toml`, and mistakes in that file.

use anyhow::Result;

use crate::harness::cluster::{Cluster, N1};
use crate::harness::script;
use crate::harness::suite::{Leg, Test};

const STEPS: &str = concat!(
    include_str!("../access/common.sh"),
    include_str!("features.sh")
);

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("features-off", |c| sh(c, "switched_off")),
        Test::new("features-start", start).on(Leg::Emulated),
        Test::new("features-park", |c| sh(c, "parks_plain_trees")).on(Leg::Emulated),
    ]
}

fn sh(cluster: &Cluster, text: &str) -> Result<()> {
    script::sh(cluster, N1, &format!("{STEPS}{text}")).map(drop)
}

/// A single server loads eBPF for its metrics, unless that is switched off. A mistaken log level neither stops nor silences it.
fn start(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        "sleep 8; refused '' has_ebpf; scrape; soon has_ebpf; checks_config",
    )?;
    cluster.stop_daemon(N1)?;
    sh(
        cluster,
        r#"sed -i '1i log = "warning"\nfeatures.ebpf = false' /etc/ssid/ssid.toml"#,
    )?;
    cluster.start_daemon(N1)?;
    sh(
        cluster,
        "soon 'grep \"ebpf = false\" /var/log/ssid.log'; scrape; refused '' has_ebpf
        grep 'warning.*is ignored' /var/log/ssid.log; sed -i 1,2d /etc/ssid/ssid.toml",
    )?;
    cluster.stop_daemon(N1)?;
    cluster.start_daemon(N1)
}
