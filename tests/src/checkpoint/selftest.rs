// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs resume only on a kernel that has passed the self-test.

use anyhow::Result;

use super::crowd::installed;
use super::reboot::sh as with_steps;
use crate::harness::cluster::{Cluster, N1};
use crate::harness::members::boot;
use crate::harness::suite::{Leg, Test};

const STEPS: &str = include_str!("selftest.sh");

pub(super) fn tests() -> Vec<Test> {
    vec![
        Test::new("selftest-first", first).on(Leg::Single),
        Test::new("selftest-protected", protected).on(Leg::Single),
        Test::new("selftest-node", node),
        Test::new("selftest-fails", fails).on(Leg::Server),
    ]
}

fn sh(cluster: &Cluster, steps: &str) -> Result<()> {
    with_steps(cluster, N1, &format!("{STEPS}\n{steps}"))
}

/// The first boot has the test, and the second has none.
fn first(cluster: &Cluster) -> Result<()> {
    sh(cluster, "forget_proofs; start_counters; park")?;
    boot(cluster, N1)?;
    sh(
        cluster,
        "count_once; was_tested_first; lacks self-test ssictl status; park",
    )?;
    boot(cluster, N1)?;
    sh(
        cluster,
        "count_once; lacks self-test cat /var/log/ssid.log; end_all",
    )
}

/// A program that a power cut has ended restarts after the test.
fn protected(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        "forget_proofs; start plain 'exec sleep infinity'; ssictl protect $(pid plain); sync",
    )?;
    boot(cluster, N1)?;
    sh(
        cluster,
        "soon grep -qsx sleep /proc/$(pid plain)/comm; was_tested_first
        ssictl unprotect $(pid plain); end_all",
    )
}

/// A node has the test although it is cordoned, and has yet to try its moves afterwards.
fn node(cluster: &Cluster) -> Result<()> {
    sh(
        cluster,
        "forget_proofs; start_counters; ssictl cordon n1; ssictl drain --self --detach-only --park",
    )?;
    boot(cluster, N1)?;
    sh(
        cluster,
        "count_once; was_tested_first; ssictl uncordon n1
        { ssictl status || true; } | grep 'has yet to pass its self-test'; end_all",
    )?;
    crate::harness::members::whole(cluster, N1, &["n1", "n2", "n3"])
}

/// The test fails, and the administrator skips it. Then it hangs the machine, and passes when they repeat it.
fn fails(cluster: &Cluster) -> Result<()> {
    installed(cluster)?;
    sh(cluster, "keep_service; start_counters; stall_next_test")?;
    cluster.reboot(N1, None)?;
    sh(
        cluster,
        "soon test_is_stalled; test -e /run/nologin; pkill -KILL -x ssi-selftest; pkill -CONT -f -- --before-resum[e]
        all_wait 'the test program'; systemctl restart ssid; sleep 70; all_wait 'the test program'
        ssictl selftest --skip; all_go_on; stall_next_test",
    )?;
    cluster.reboot(N1, None)?;
    sh(cluster, "soon test_is_stalled")?;
    boot(cluster, N1)?;
    sh(
        cluster,
        "all_wait 'the machine went down'; ssictl selftest --memory 8M; all_go_on; drop_service; end_all",
    )
}
