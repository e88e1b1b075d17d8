// SPDX-License-Identifier: MIT OR Apache-2.0

//! A parked program keeps its limits, mounts, connections and devices, or somebody hears that it does not.

use anyhow::Result;

use crate::harness::cluster::{Cluster, N1};
use crate::harness::members::boot;
use crate::harness::suite::{Leg, Test};
use crate::install::installed::setup::reboot;

const STEPS: &str = include_str!("kept.sh");

pub(super) fn tests() -> Vec<Test> {
    let single = |name, steps| Test::new(name, move |c| sh(c, steps)).on(Leg::Single);
    vec![
        single("kept-settings", "settings"),
        single("kept-unknown-setting", "unknown_setting"),
        single("kept-clock", "stepped_clock"),
        single("kept-address", "temporary_address"),
        Test::new("kept-gpu", gpu).on(Leg::Single),
        Test::new("kept-mount", mount).on(Leg::Single),
        Test::new("kept-limits", limits).on(Leg::Server),
    ]
}

fn sh(cluster: &Cluster, steps: &str) -> Result<()> {
    super::reboot::sh(cluster, N1, &format!("{STEPS}\n{steps}"))
}

fn gpu(cluster: &Cluster) -> Result<()> {
    let hook = include_bytes!("../../../daemon/hooks/cuda");
    cluster.write(N1, "/root/cuda", 0o755, hook)?;
    sh(cluster, "failing_gpu")
}

fn mount(cluster: &Cluster) -> Result<()> {
    sh(cluster, "start_beside_mount")?;
    boot(cluster, N1)?;
    sh(cluster, "check_bare_mount")
}

fn limits(cluster: &Cluster) -> Result<()> {
    super::crowd::installed(cluster)?;
    sh(cluster, "start_limited")?;
    reboot(cluster, N1)?;
    sh(cluster, "check_limited")
}
