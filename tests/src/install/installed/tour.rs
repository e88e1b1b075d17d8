// SPDX-License-Identifier: MIT OR Apache-2.0

//! A short test of each thing that the README promises for installed machines. They share one installation.

use anyhow::{Result, ensure};

use super::rolling::{Job, comes_up, goes_down, must_become};
use super::setup::{FILES, booted, change_kernel, form_cluster, install, wait_until_off};
use crate::cluster::cockpit;
use crate::drain::everyday::Programs;
use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::packages;
use crate::harness::script::{sh, until};
use crate::harness::suite::{Leg, Test};
use crate::{pods, volumes};

const STEPS: &str = concat!(
    include_str!("../../checkpoint/reboot.sh"),
    include_str!("../../checkpoint/unnoticed.sh"),
    include_str!("tour.sh")
);

pub(super) fn tests() -> [Test; 5] {
    let tests = [
        Test::new("alone", alone),
        Test::new("page", page),
        Test::new("pod", pod),
        Test::new("volume", volume),
        Test::new("reboot", reboot),
    ];
    tests.map(|test| test.on(Leg::Tour))
}

/// A single server installs the modules for another kernel, and boots that with `ssictl reboot`. A user's tmux, a unit and a login
/// from n2 go on.
fn alone(cluster: &Cluster) -> Result<()> {
    let step = |on, step: &str| sh(cluster, on, &format!("{STEPS}\n{step}"));
    let [new, old] = packages::releases()?;
    step(N1, &format!("test $(uname -r) = {old}"))?;
    let job = Job::start(cluster, N1)?;
    packages::bring(cluster, N1, FILES, new)?;
    install(cluster, N1)?;
    step(N2, "open_login")?;
    step(N1, "start_unit; ask_for_reboot")?;
    wait_until_off(cluster, N1)?;
    cluster.start_with_kernel(N1, packages::series(new))?;
    booted(cluster, N1)?;
    step(N1, &format!("test $(uname -r) = {new}; end_unit"))?;
    step(N2, "end_login")?;
    job.end_at_home(cluster)
}

/// Makes the machines a cluster with one kernel, unless an earlier test has.
fn joined(cluster: &Cluster) -> Result<()> {
    if cluster.ssictl(N3, &["node", "ls"])?.status != 0 {
        change_kernel(cluster, N1, &cluster.sh(N2, "uname -r")?)?;
        form_cluster(cluster)?;
    }
    Ok(())
}

/// A user logs in to Cockpit, and moves his program.
fn page(cluster: &Cluster) -> Result<()> {
    joined(cluster)?;
    cockpit::browse(cluster, &["user_cannot_drain", "user_moves_by_keyboard"])?;
    cluster
        .on_all(&cluster.nodes(), |on| until(cluster, on, "! pkill -u user"))
        .map(drop)
}

fn pod(cluster: &Cluster) -> Result<()> {
    joined(cluster)?;
    pods::one_answers(cluster)
}

/// Makes `/home` a volume with two copies, unless an earlier test has.
fn share_home(cluster: &Cluster) -> Result<()> {
    joined(cluster)?;
    sh(cluster, N1, "user touch /home/user/own")?;
    volumes::pair(cluster).map(drop)
}

fn volume(cluster: &Cluster) -> Result<()> {
    share_home(cluster)?;
    volumes::moves_in_use(cluster)
}

/// `cluster reboot` reboots n1, which needs it. A JVM and Jupyter run on another node meanwhile, and come back.
fn reboot(cluster: &Cluster) -> Result<()> {
    share_home(cluster)?;
    let mut programs = Programs::start(cluster, "user", "java,jupyter")?;
    sh(cluster, N1, "touch /run/reboot-required")?;
    sh(cluster, N3, "ssictl cluster reboot --if-needed --no-wait")?;
    goes_down(cluster, N1, N3)?;
    let guests = cluster
        .on_all(&[N2, N3], |on| sh(cluster, on, "ps -eo comm="))?
        .concat();
    ensure!(
        guests.contains("java") && guests.contains("jupyter"),
        "n2 and n3 run {guests}"
    );
    comes_up(cluster, N1)?;
    must_become(cluster, N3, "done", false)?;
    programs.ask(N1, "after the return")?;
    programs.must_have_survived()?;
    cluster.offences()
}
