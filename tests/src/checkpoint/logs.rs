// SPDX-License-Identifier: MIT OR Apache-2.0

//! Files that others write, rotate or remove while a program is stored or moved.

use anyhow::Result;

use crate::harness::cluster::{COMMAND, Cluster, Kind, N1};
use crate::harness::members::ok;
use crate::harness::suite::{Leg, Test};

/// Those of `logs.py` for a single server.
const CASES: [&str; 8] = [
    "followed",
    "rotated",
    "overtaken",
    "shared",
    "served",
    "large",
    "removed",
    "listed",
];

pub(super) fn tests() -> Vec<Test> {
    let of = |name: &'static str| Test::new(format!("logs-{name}"), move |c| case(c, name));
    let mut tests = Vec::from(CASES.map(|name| of(name).on(Leg::Single)));
    tests.push(Test::new("checkpoint-reader-moves", |c| case(c, "moved")).calm());
    tests
}

fn case(cluster: &Cluster, name: &str) -> Result<()> {
    // The first is on a file server, and the second on a local disk, outside of the temporary files.
    let directory = match name {
        "served" | "moved" => "/home/user",
        _ => "/srv/logs",
    };
    cluster.program(Kind::Script, "checkpoint.py", &[N1])?;
    let script = cluster.program(Kind::Script, "logs.py", &[N1])?;
    cluster.sh(N1, "mkdir -p -m 777 /srv/logs")?;
    ok(cluster.exec_with(N1, &["python3", &script, name, directory], b"", 5 * COMMAND)?).map(drop)
}
