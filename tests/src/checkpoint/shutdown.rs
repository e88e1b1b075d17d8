// SPDX-License-Identifier: MIT OR Apache-2.0

//! A shutdown parks, whatever has become of the boot or of `ssid`, and `ssictl` says beforehand if it would not.

use anyhow::Result;

use super::crowd::installed;
use super::reboot::sh as with_steps;
use crate::harness::cluster::{Cluster, N1};
use crate::harness::members::boot;
use crate::harness::suite::{Leg, Test};

const STEPS: &str = include_str!("shutdown.sh");

pub(super) fn tests() -> Vec<Test> {
    let single = |name, steps| Test::new(name, move |c| sh(c, steps)).on(Leg::Single);
    let server = |name, steps| {
        Test::new(name, move |c| installed(c).and_then(|()| sh(c, steps))).on(Leg::Server)
    };
    vec![
        single("shutdown-watchers", "watchers"),
        single("shutdown-workers", "workers_die_first"),
        Test::new("shutdown-ran-on", ran_on).on(Leg::Single),
        server("shutdown-transient", "transient_units"),
        server("shutdown-status", "status_knows"),
        server("shutdown-stall", "stall"),
        server("shutdown-inhibited", "inhibited"),
        server("shutdown-notice", "notice"),
        Test::new("shutdown-unfinished-boot", unfinished_boot).on(Leg::Server),
    ]
}

fn sh(cluster: &Cluster, steps: &str) -> Result<()> {
    with_steps(cluster, N1, &format!("{STEPS}\n{steps}"))
}

/// `ssid` dies in a park, its programs run on, and no other daemon starts before the machine goes down.
fn ran_on(cluster: &Cluster) -> Result<()> {
    sh(cluster, "die_in_park")?;
    boot(cluster, N1)?;
    sh(cluster, "nothing_repeats; end_all")
}

/// `rc.local` never ends, and `ssid` dies in the park of a plain `reboot`.
fn unfinished_boot(cluster: &Cluster) -> Result<()> {
    installed(cluster)?;
    sh(cluster, "hang_in_rc_local")?;
    cluster.reboot(N1, None)?;
    sh(
        cluster,
        "soon boot_hangs; start_everywhere; kill_ssid_in_park",
    )?;
    cluster.reboot(N1, None)?;
    sh(cluster, "check_everywhere; finish_boot; end_all")
}
