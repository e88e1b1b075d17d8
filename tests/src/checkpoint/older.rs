// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs that have run since before the module was loaded are kept by the first reboot, and by those after a join.

use anyhow::Result;

use crate::harness::cluster::{Cluster, N1, N2, Node};
use crate::harness::members::{boot, join_line, ok, whole};
use crate::harness::suite::{Leg, Test};

const STEPS: &str = include_str!("older.sh");
const NAME: &str = "older.py";
const SUBJECT: &[u8] = include_bytes!("../../guest/checkpoint/older.py");

pub(super) fn tests() -> Vec<Test> {
    vec![
        Test::new("older-reboot", reboot).on(Leg::Single),
        Test::new("older-join", join).on(Leg::Joining),
    ]
}

fn sh(cluster: &Cluster, on: Node, steps: &str) -> Result<()> {
    super::reboot::sh(cluster, on, &format!("{STEPS}\n{steps}"))
}

/// Starts the programs on n1, and only then the module and the daemon.
fn start(cluster: &Cluster) -> Result<()> {
    cluster.without_unum(N1, || {
        sh(cluster, N1, "true")?;
        cluster.write(N1, &format!("/home/user/reboot/{NAME}"), 0o644, SUBJECT)?;
        sh(cluster, N1, "start_older; older_run")
    })
}

fn reboot(cluster: &Cluster) -> Result<()> {
    start(cluster)?;
    sh(cluster, N1, "names_lowest; ssictl drain --park")?;
    boot(cluster, N1)?;
    let again = "older_go_on; one_pauses; orphan_keeps_leftover; copy_is_outdated; place_is_taken; ssictl drain --park; ssictl resume --parked; older_go_on; end_older";
    sh(cluster, N1, again)
}

/// A guest comes home from a node where its user has a leftover, though it is older than the module of that node.
fn guest_returns(cluster: &Cluster) -> Result<()> {
    whole(cluster, N1, &["n1", "n2"])?;
    sh(cluster, N1, "start guest 'exec sleep 5009'")?;
    cluster.without_unum(N2, || sh(cluster, N2, "leftover user 77"))?;
    cluster.wait_linked(&cluster.nodes())?;
    sh(cluster, N1, "visits_n2")?;
    sh(cluster, N2, "ipcrm -s 77")
}

/// The server founds a cluster. One of its programs has a PID of the second node.
fn join(cluster: &Cluster) -> Result<()> {
    start(cluster)?;
    let text = ok(cluster.ssictl(N1, &["cluster", "init"])?)?;
    ok(cluster.ssictl(N2, &join_line(&text)?)?)?;
    guest_returns(cluster)?;
    for _ in 0..2 {
        whole(cluster, N1, &["n1", "n2"])?;
        sh(
            cluster,
            N1,
            "older_go_on; older_stay; start new 'exec sleep 5005'",
        )?;
        // n2 would reject the whole list of n1 for one PID that it cannot place.
        sh(cluster, N2, "soon sees_new")?;
        sh(
            cluster,
            N1,
            "kill $(pid new); ssictl drain --self --until-boot --park",
        )?;
        boot(cluster, N1)?;
    }
    whole(cluster, N1, &["n1", "n2"])?;
    sh(cluster, N1, "older_go_on; end_older")
}
