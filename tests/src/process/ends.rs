// SPDX-License-Identifier: MIT OR Apache-2.0

//! The module tells how a process has ended, after its parent has taken the status.

use anyhow::Result;

use crate::harness::cluster::{Cluster, Kind, N1};
use crate::harness::suite::{Leg, Test};

pub(super) fn tests() -> Vec<Test> {
    vec![Test::new("ends", statuses).on(Leg::Single)]
}

fn statuses(cluster: &Cluster) -> Result<()> {
    let script = cluster.program(Kind::Script, "ends.py", &[N1])?;
    cluster.sh(N1, &format!("python3 {script}")).map(drop)
}
