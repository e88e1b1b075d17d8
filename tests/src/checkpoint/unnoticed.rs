// SPDX-License-Identifier: MIT OR Apache-2.0

//! People who work on a server see only a pause when it reboots: their logins, jobs, database and notebooks go on.

use anyhow::Result;

use super::reboot::{off, sh as with_steps};
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::packages;
use crate::harness::suite::{Leg, Test};
use crate::install::installed::setup::{
    FILES, booted, install, installed_cluster, reboot_with, set_up,
};

const STEPS: &str = include_str!("unnoticed.sh");
const PROGRAM: &str = "unnoticed.py";
const HUB: &[u8] = include_bytes!("../../guest/checkpoint/unnoticed.py");

const REBOOT: &str = "setsid -f ssictl reboot --accept losses </dev/null &>/var/tmp/said";

pub(super) fn tests() -> Vec<Test> {
    vec![
        Test::new("unnoticed", alone).on(Leg::Pair),
        Test::new("unnoticed", in_cluster).on(Leg::Trio),
    ]
}

fn run(cluster: &Cluster, steps: &[(Node, &str)]) -> Result<()> {
    let one = |(on, step): &(Node, &str)| with_steps(cluster, *on, &format!("{STEPS}\n{step}"));
    steps.iter().try_for_each(one)
}

/// Gives the server n1 and its client n2 the program that stands for a browser.
fn bring_browser(cluster: &Cluster) -> Result<()> {
    let bring = |on| {
        run(cluster, &[(on, "")])?;
        cluster.write(on, &format!("/home/user/reboot/{PROGRAM}"), 0o644, HUB)
    };
    cluster.on_all(&[N1, N2], bring).map(drop)
}

/// Installs the module for the newest kernel on n1, and returns the release of that.
fn update_kernel(cluster: &Cluster) -> Result<&'static str> {
    let [new, _] = packages::releases()?;
    packages::bring(cluster, N1, FILES, new)?;
    install(cluster, N1).map(|_| new)
}

/// A single server reboots twice: by `ssictl reboot`, and plainly into another kernel.
fn alone(cluster: &Cluster) -> Result<()> {
    cluster.on_all(&cluster.nodes(), |on| booted(cluster, on))?;
    bring_browser(cluster)?;
    packages::bring(cluster, N1, FILES, &cluster.sh(N1, "uname -r")?)?;
    set_up(cluster, N1)?;
    let new = update_kernel(cluster)?;
    run(
        cluster,
        &[
            (N1, "start_database; start_hub; prepare_logins"),
            (N1, "with_stranger; name_database"),
            (N2, "begin_transaction"),
            (N2, "hub begin user"),
            (N2, "hub begin anna"),
            (N2, "log_in_to_work; log_in_in_vain"),
            (N1, "start_units; start_on_fuse"),
            (N1, &format!("add_hook; lock_bob_at_shutdown; {REBOOT}")),
        ],
    )?;
    off(cluster, N1)?;
    cluster.start(N1)?;
    booted(cluster, N1)?;
    run(
        cluster,
        &[
            (N2, "check_logins"),
            (N2, "hub goes-on user; hub goes-on anna"),
            (N1, "check_units; check_lost_logins; check_fuse"),
        ],
    )?;

    reboot_with(cluster, N1, Some(new))?;
    run(
        cluster,
        &[
            (N2, "check_logins; commit_transaction"),
            (N2, "hub goes-on user; hub end user"),
            (N2, "hub goes-on anna; hub end anna"),
            (N1, "check_units; stop_units; check_database"),
            (N2, "log_out"),
        ],
    )
}

/// A node of three, which has `/home` from n3, boots another kernel. A job that needs nothing of it computes elsewhere meanwhile.
fn in_cluster(cluster: &Cluster) -> Result<()> {
    installed_cluster(cluster)?;
    let new = update_kernel(cluster)?;
    run(
        cluster,
        &[
            (N3, "serve_files"),
            (N1, "mount_from_n3 /home /srv/work"),
            (N2, "mount_from_n3 /srv/work"),
        ],
    )?;
    bring_browser(cluster)?;
    run(
        cluster,
        &[
            (N1, "start_database; start_hub; prepare_logins"),
            (N1, "name_database"),
            (N2, "begin_transaction"),
            (N2, "hub begin user"),
            (N2, "log_in_to_work"),
            (N1, &format!("start_job; {REBOOT}")),
        ],
    )?;
    off(cluster, N1)?;
    run(cluster, &[(N3, "job_talks")])?;
    cluster.start_with_kernel(N1, packages::series(new))?;
    booted(cluster, N1)?;
    run(
        cluster,
        &[
            (N2, "check_logins; commit_transaction"),
            (N2, "hub goes-on user; hub end user"),
            (
                N1,
                &format!("test $(uname -r) = {new}; job_talks; check_database"),
            ),
            (N2, "log_out"),
        ],
    )
}
