// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl` names what a machine lacks: the module for its next kernel, or a package of Unum.

use anyhow::Result;

use super::reboot::sh as with_steps;
use crate::harness::cluster::{Cluster, N1};
use crate::harness::suite::{Leg, Test};

const STEPS: &str = include_str!("lacking.sh");

pub(super) fn tests() -> Vec<Test> {
    vec![
        Test::new("lacking-module", |c| sh(c, "failed_build")).on(Leg::Single),
        Test::new("lacking-parts", |c| sh(c, "missing_parts")).on(Leg::Single),
    ]
}

fn sh(cluster: &Cluster, steps: &str) -> Result<()> {
    with_steps(cluster, N1, &format!("{STEPS}\n{steps}"))
}
