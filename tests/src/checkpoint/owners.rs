// SPDX-License-Identifier: MIT OR Apache-2.0

//! However a program was started, it runs once after a reboot, or its loss is named.

use anyhow::Result;

use super::crowd::installed;
use super::reboot::off;
use crate::harness::cluster::{Cluster, N1};
use crate::harness::script;
use crate::harness::suite::{Leg, Test};
use crate::install::installed::setup::{booted, reboot};

const STEPS: &str = include_str!("owners.sh");

pub(super) fn tests() -> Vec<Test> {
    vec![Test::new("owners", twice).on(Leg::Server)]
}

/// The server reboots by `ssictl reboot`, and then plainly, with what its own boot has started.
fn twice(cluster: &Cluster) -> Result<()> {
    let steps = |commands: &str| script::sh(cluster, N1, &format!("{STEPS}\n{commands}"));
    installed(cluster)?;
    steps("is_clean; start_all; foresee")?;
    steps("systemd-run -q --on-active=1 ssictl reboot --accept losses")?;
    off(cluster, N1)?;
    cluster.start(N1)?;
    booted(cluster, N1)?;
    steps("check_first; start_by_cron")?;
    reboot(cluster, N1)?;
    steps("check_second; report; end_all").map(drop)
}
