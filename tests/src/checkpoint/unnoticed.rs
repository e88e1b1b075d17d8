// SPDX-License-Identifier: MIT OR Apache-2.0

//! People who work on a server see only a pause when it reboots: their logins, jobs, database and notebooks go on.

use anyhow::Result;

use super::reboot::{off, sh as with_steps};
use crate::harness::cluster::{Cluster, N1, N2, Node};
use crate::harness::packages;
use crate::harness::suite::{Leg, Test};
use crate::install::installed::setup::{FILES, booted, install, reboot_with, set_up};

const STEPS: &str = include_str!("unnoticed.sh");
const PROGRAM: &str = "unnoticed.py";
const HUB: &[u8] = include_bytes!("../../guest/checkpoint/unnoticed.py");

pub(super) fn tests() -> Vec<Test> {
    vec![Test::new("unnoticed", unnoticed).on(Leg::Pair)]
}

fn sh(cluster: &Cluster, on: Node, steps: &str) -> Result<()> {
    with_steps(cluster, on, &format!("{STEPS}\n{steps}"))
}

/// n1 reboots twice: by `ssictl reboot`, and plainly into another kernel.
fn unnoticed(cluster: &Cluster) -> Result<()> {
    let run = |steps: &[(Node, &str)]| {
        steps
            .iter()
            .try_for_each(|(on, step)| sh(cluster, *on, step))
    };
    cluster.on_all(&cluster.nodes(), |on| {
        booted(cluster, on)?;
        sh(cluster, on, "")?;
        cluster.write(on, &format!("/home/user/reboot/{PROGRAM}"), 0o644, HUB)
    })?;
    packages::bring(cluster, N1, FILES, &cluster.sh(N1, "uname -r")?)?;
    set_up(cluster, N1)?;
    packages::bring(cluster, N1, FILES, packages::releases()?[0])?;
    install(cluster, N1)?;
    run(&[
        (N1, "start_database; start_hub; prepare_logins"),
        (N2, "begin_transaction"),
        (N1, "with_stranger; name_database"),
        (N2, "hub begin user"),
        (N2, "hub begin anna"),
        (N2, "log_in"),
        (N1, "start_units; start_on_fuse"),
        (
            N1,
            "lock_bob_at_shutdown; setsid -f ssictl reboot --accept losses </dev/null &>/var/tmp/said",
        ),
    ])?;
    off(cluster, N1)?;
    cluster.start(N1)?;
    booted(cluster, N1)?;
    run(&[
        (N2, "check_logins"),
        (N2, "hub goes-on user; hub goes-on anna"),
        (N1, "check_units; check_lost_logins; check_fuse"),
    ])?;

    reboot_with(cluster, N1, Some(packages::releases()?[0]))?;
    run(&[
        (N2, "check_logins; commit_transaction"),
        (N2, "hub goes-on user; hub end user"),
        (N2, "hub goes-on anna; hub end anna"),
        (N1, "check_units; stop_units; check_database"),
        (N2, "log_out"),
    ])
}
