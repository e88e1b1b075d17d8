// SPDX-License-Identifier: MIT OR Apache-2.0

//! `ssictl selftest` passes with a sound module, and fails with one that drops some state.

use anyhow::Result;

use crate::harness::cluster::{Cluster, N1};
use crate::harness::script::sh;
use crate::harness::suite::{Leg, Test};

const RUN: &str = "ssictl selftest --memory 8M";
const WARNS: &str = "ssictl reboot --dry-run 2>&1 | grep 'has yet to pass its self-test'";
const LEAVES_NOTHING: &str = "lacks selftest ssictl checkpoint ls; lacks unum-selftest ls /var/tmp
    for _ in {1..50}; do pgrep -x ssi-selftest || break; sleep 0.2; done; lacks ssi-selftest ps -e";

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("selftest", passes),
        Test::new("selftest", passes).on(Leg::Single),
        Test::new("selftest-refused", refused),
        Test::new("selftest", finds_defects).on(Leg::Broken),
    ]
}

/// It goes to each other node, and ends the warnings.
pub(super) fn passes(cluster: &Cluster) -> Result<()> {
    let script = format!(
        r#"rm -rf /var/cache/unum; {WARNS}
        others=$(ssictl node ls | grep -cw up || true)
        check() {{ ssictl check || true; }}
        [ $others = 0 ] || check | grep 'warning  *selftest .* n1 '
        refused 'only root' user {RUN}
        {RUN} | tee /dev/stderr >/tmp/said
        grep '^passed  *suspend: stored at .* resumed at' /tmp/said
        test $(grep -c '^passed  *move to n.: a pause of' /tmp/said) = $others
        grep 'has passed: .*registers (x87, SSE, AVX' /tmp/said
        grep '"passed": true' /var/cache/unum/selftest.json
        lacks 'n1|10\.77\.|/var/tmp' cat /var/cache/unum/selftest.json
        lacks self-test ssictl reboot --dry-run
        lacks 'selftest .* n1 ' check
        {LEAVES_NOTHING}
        rm -r /tmp/said /var/cache/unum"#
    );
    sh(cluster, N1, &script).map(drop)
}

/// A node that takes no programs is named, and no failure.
fn refused(cluster: &Cluster) -> Result<()> {
    let script = format!(
        "ssictl cordon n2; trap 'ssictl uncordon n2; rm -r /var/cache/unum' EXIT
        said=$({RUN} | tee /dev/stderr); grep '^refused  *move to n2: .*cordon' <<<$said; grep '^passed  *move to n3' <<<$said
        {LEAVES_NOTHING}"
    );
    sh(cluster, N1, &script).map(drop)
}

/// Each defect is named, and brings the warning back.
fn finds_defects(cluster: &Cluster) -> Result<()> {
    let defects = [
        (1, "registers of a thread that computes have changed"),
        (2, "a thread blocks other signals"),
        (4, "a file has another offset"),
    ];
    sh(cluster, N1, RUN)?;
    for (bit, words) in defects {
        cluster.reload(&format!("break={bit}"))?;
        let script = format!("refused '{words}' {RUN}; {WARNS}; {LEAVES_NOTHING}");
        sh(cluster, N1, &script)?;
    }
    cluster.reload("break=0")?;
    // The parameter is no part of the build, which has to be cleared of the failure.
    sh(cluster, N1, RUN).map(drop)
}
