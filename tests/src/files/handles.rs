// SPDX-License-Identifier: MIT OR Apache-2.0

//! Descriptors that have no data.

use anyhow::Result;

use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::place::Doing;
use crate::harness::proc::Start;
use crate::harness::suite::Test;
use crate::moves::trip;

/// The tests.
pub fn tests() -> Vec<Test> {
    let tests = [
        Test::new("handles-clocks", |c| {
            round(c, &Start::guest("handles clocks").root())
        }),
        Test::new("handles-path", |c| {
            c.sh(N1, "install -m 600 /etc/passwd /var/tmp/handles-secret")?;
            round(c, &Start::guest("handles path"))?;
            c.sh(N1, "rm /var/tmp/handles-secret").map(drop)
        }),
        Test::new("handles-deleted", |c| {
            round(c, &Start::guest("handles deleted"))
        }),
    ];
    tests.into_iter().map(Test::calm).collect()
}

fn round(cluster: &Cluster, start: &Start<'_>) -> Result<()> {
    trip(cluster, start, Doing::Computing, &[N2, N3, N1])
}
