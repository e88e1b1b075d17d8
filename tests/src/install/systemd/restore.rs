// SPDX-License-Identifier: MIT OR Apache-2.0

//! Backups of the cluster's state.

use anyhow::{Result, ensure};

use super::{BACK, FILES, type_in};
use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::lines;
use crate::harness::place::Doing;
use crate::harness::proc::{Proc, Start};
use crate::moves::hop;

/// Backups are made while the daemons are stopped, which affects no process. They are restored on empty nodes, with the
/// commands of the section "Back up".
pub(super) fn restore(cluster: &Cluster) -> Result<()> {
    let nodes = cluster.nodes();
    let type_all = |block| {
        cluster
            .on_all(&nodes, |on| type_in(cluster, on, "Back up", block))
            .map(drop)
    };
    let all = |script: &str| {
        cluster
            .on_all(&nodes, |on| cluster.sh(on, script))
            .map(drop)
    };
    let get = |name| cluster.ssictl(N2, &["kv", "get", name]);
    all(&format!("mkdir -p {FILES}"))?;
    cluster.sh(N1, "ssictl kv put kept/before yes")?;
    let mut writer = Proc::start(cluster, &Start::guest("count 20"))?;
    writer.ready()?;
    hop(&writer, "count", Doing::Sleeping, N2)?;
    let before = writer.lines().len();
    type_all(0)?;
    writer.wait_lines(before + 20, BACK)?;
    cluster.wait_linked(&nodes)?;
    writer.must_pass()?;
    let lines = writer.lines();
    lines::check(lines.iter().map(|(_, line)| line.as_str()), |_| Ok(()))?;
    cluster.sh(N1, "ssictl kv put kept/later yes")?;
    let sleeper =
        "setsid -f sleep 7171 </dev/null >/dev/null 2>&1; sleep 1; pgrep -nxf 'sleep 7171'";
    let suspended = cluster.sh(N1, sleeper)?;
    cluster.sh(N1, &format!("ssictl suspend {suspended}"))?;
    let protected = cluster.sh(N1, sleeper)?;
    cluster.sh(N1, &format!("ssictl protect {protected} --every 2h"))?;
    cluster.sh(
        N1,
        "echo results >/run/results; ssictl store put /run/results",
    )?;

    all("systemctl stop ssid")?;
    cluster.sh(N1, &format!("kill -KILL {protected}"))?;
    cluster.on_all(&nodes, |on| cluster.unload(on))?;
    type_all(1)?;
    cluster.wait_linked(&nodes)?;
    let kept = get("kept/before")?;
    ensure!(
        kept.status == 0 && kept.text().trim() == "yes",
        "{}",
        kept.evidence()
    );
    let later = get("kept/later")?;
    ensure!(later.status == 4, "{}", later.evidence());
    cluster.sh(N3, "ssictl kv put kept/later yes")?;
    // The daemon has time to find the images and files that lack their records.
    cluster.sh(
        N1,
        "sleep 15; grep results /var/lib/unum-store/*/unclaimed/*",
    )?;
    for (verb, pid) in [("resume", suspended), ("restart", protected)] {
        cluster.sh(N1, &format!("ssictl {verb} {pid} && kill {pid}"))?;
    }
    all(&format!("rm -rf {FILES} /var/lib/ssid/set-aside-??????"))?;
    crate::moves::fail::still_works(cluster)
}
