// SPDX-License-Identifier: MIT OR Apache-2.0

//! Files that others write, rotate or remove while a program is stored or moved.

use anyhow::Result;

use super::reboot::sh;
use crate::harness::cluster::{COMMAND, Cluster, Kind, N1};
use crate::harness::members::{boot, ok};
use crate::harness::suite::{Leg, Test};

/// Those of `logs.py` for a single server.
const CASES: [&str; 10] = [
    "followed",
    "rotated",
    "unrotated",
    "renumbered",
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
    tests.push(Test::new("logs-heartbeat", heartbeat).on(Leg::Single));
    tests
}

/// A program that is parked later rewrites a file that an earlier one has open.
fn heartbeat(cluster: &Cluster) -> Result<()> {
    // The machine returns from a snapshot, so its uptime begins before the power cut. The write has to be older than that.
    let park = "echo 1 | user tee $LOGS/beat; start reader \"exec sleep infinity <$LOGS/beat\"
        park; echo 2 >$LOGS/beat; touch -d '-2 min' $LOGS/beat; sync";
    sh(cluster, N1, park)?;
    boot(cluster, N1)?;
    sh(
        cluster,
        N1,
        "soon none_is_parked; grep -x 2 /proc/$(pid reader)/fd/0; end_all",
    )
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
