// SPDX-License-Identifier: MIT OR Apache-2.0

//! The temporary files of stored programs.

use anyhow::Result;

use crate::harness::cluster::{COMMAND, Cluster, Kind, N1};
use crate::harness::members::{boot, ok};
use crate::harness::suite::{Leg, Test};

/// Those of `saved.py` that need no boot.
const CASES: [&str; 12] = [
    "taken",
    "sparse",
    "attributes",
    "versions",
    "journals",
    "common",
    "layouts",
    "sudo",
    "readonly",
    "foreseen",
    "room",
    "crowded",
];

pub(super) fn tests() -> Vec<Test> {
    let of = |name| Test::new(format!("saved-{name}"), move |c| case(c, name));
    let mut tests = Vec::from(CASES.map(of));
    tests.push(Test::new("saved-boot", |cluster| {
        case(cluster, "before_boot")?;
        boot(cluster, N1)?;
        case(cluster, "after_boot")
    }));
    tests.into_iter().map(|test| test.on(Leg::Single)).collect()
}

fn case(cluster: &Cluster, name: &str) -> Result<()> {
    let script = cluster.program(Kind::Script, "saved.py", &[N1])?;
    ok(cluster.exec_with(N1, &["python3", &script, name], b"", 5 * COMMAND)?).map(drop)
}
