// SPDX-License-Identifier: MIT OR Apache-2.0

//! A program that is stored resumes. One that would not resume runs on, unless the machine shuts down.

use anyhow::Result;

use super::reboot::sh as with_steps;
use crate::harness::cluster::{Cluster, Kind, N1, N2, Node};
use crate::harness::suite::{Leg, Test};

const STEPS: &str = include_str!("resumable.sh");

pub(super) fn tests() -> Vec<Test> {
    let single = |name: &'static str| {
        Test::new(format!("resumable-{name}"), move |c| sh(c, N1, name)).on(Leg::Single)
    };
    let mut tests = Vec::from(["groups", "kernel", "proc", "port", "swap"].map(single));
    tests.push(Test::new("resumable-unit", unit).on(Leg::Systemd));
    tests
}

fn sh(cluster: &Cluster, on: Node, name: &str) -> Result<()> {
    let program = cluster.program(Kind::Script, "resumable.py", &[on])?;
    with_steps(cluster, on, &format!("JOB={program}\n{STEPS}\ncase_{name}"))
}

/// The image of a program that its unit confines starts on no other node.
fn unit(cluster: &Cluster) -> Result<()> {
    sh(cluster, N1, "confined")?;
    sh(cluster, N2, "elsewhere")?;
    sh(cluster, N1, "end")
}
