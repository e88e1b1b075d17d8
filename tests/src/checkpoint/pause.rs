// SPDX-License-Identifier: MIT OR Apache-2.0

//! The pause of a park does not grow with memory: that is written ahead, and read when the programs run again.

use anyhow::Result;

use crate::harness::cluster::{Cluster, Kind, N1};
use crate::harness::members::boot;
use crate::harness::suite::{Leg, Test};

const STEPS: &str = include_str!("pause.sh");

pub(super) fn tests() -> Vec<Test> {
    let of = |name: &str, steps: &'static str| {
        let steps = format!("{steps}; end_all");
        Test::new(format!("pause-{name}"), move |c| sh(c, &steps))
    };
    let all = [
        of("ahead", "only_changes"),
        of("shared", "shared_once"),
        of("watched", "full_memory 168 running"),
        of("full", "full_memory 168 stopped"),
        of("limited", "full_memory 96 stopped 166M"),
        of("stack", "full_memory 96 stopped 166M stack"),
        of("ended", "ended_meanwhile"),
        of("latecomer", "room_for_latecomer"),
        Test::new("pause-reserved", reserved),
        of("recent", "recent_first"),
        of("again", "parked_again"),
        of("damaged", "damaged_page"),
        Test::new("pause-daemon", daemon),
        Test::new("pause-boot", with_boot),
    ];
    let mut all = Vec::from(all.map(|test| test.on(Leg::Single)));
    all.push(Test::new("pause-init", init).on(Leg::Founder));
    all
}

fn sh(cluster: &Cluster, steps: &str) -> Result<()> {
    cluster.program(Kind::Static, "sweep", &[N1])?;
    super::reboot::sh(cluster, N1, &format!("{STEPS}\n{steps}"))
}

/// `ssid` is killed, and then stopped, while a program lacks pages.
fn daemon(cluster: &Cluster) -> Result<()> {
    sh(cluster, "resume_slowly churn; asks one USR2 slept")?;
    cluster.kill_daemon(N1)?;
    sh(cluster, "sleep 2; (($(mib_of one) < 90))")?;
    cluster.start_daemon(N1)?;
    cluster.stop_daemon(N1)?;
    sh(cluster, "kill -USR1 $(pid one)")?;
    cluster.start_daemon(N1)?;
    sh(cluster, "soon has_said one checked; end_all")
}

/// The room for the pages that a program lacks goes to no other one, not even under a new `ssid`.
fn reserved(cluster: &Cluster) -> Result<()> {
    sh(cluster, "room_for_one")?;
    cluster.kill_daemon(N1)?;
    cluster.start_daemon(N1)?;
    sh(cluster, "room_for_two; end_all")
}

/// The machine founds a cluster while a program lacks pages.
fn init(cluster: &Cluster) -> Result<()> {
    let steps = "resume_slowly; ssictl cluster init --addr 10.77.0.1; (($(mib_of one) < 90))";
    sh(cluster, steps)?;
    cluster.stop_daemon(N1)?;
    cluster.start_daemon(N1)?;
    sh(cluster, "is_right one; ssictl checkpoint rm $(pid one)")
}

fn with_boot(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        "sweep one 64 churn; sweep two 48 small workers; park",
    )?;
    boot(cluster, N1)?;
    sh(
        cluster,
        "soon none_is_parked; is_right one; is_right two; end_all",
    )
}
