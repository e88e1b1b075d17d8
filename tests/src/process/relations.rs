// SPDX-License-Identifier: MIT OR Apache-2.0

//! A moved process keeps its place among its parent, its children, its group and its session.

use anyhow::{Context, Result};

use super::number_after;
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::proc::{Proc, Start};
use crate::harness::ssictl::migrate;
use crate::harness::suite::Test;

pub(super) fn tests() -> Vec<Test> {
    vec![
        Test::new("relations-parent", |c| tour(c, "parent", &[N2, N3])).calm(),
        Test::new("relations-session", |c| tour(c, "session", &[N2, N1])).calm(),
        Test::new("relations-return", |c| tour(c, "return", &[N2, N3, N2])).calm(),
        Test::new("relations-group", |c| tour(c, "group", &[N2])).calm(),
    ]
}

/// Moves the process that asks for it to each of these nodes.
fn tour(cluster: &Cluster, kind: &str, nodes: &[Node]) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest(&format!("relations {kind}")))?;
    for (k, to) in nodes.iter().enumerate() {
        let pid = number_after(&proc, &format!("MOVE{k}"))?;
        migrate(cluster, N1, pid, *to).with_context(|| proc.evidence())?;
        proc.tell()?;
    }
    proc.must_pass()
}
