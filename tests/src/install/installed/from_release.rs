// SPDX-License-Identifier: MIT OR Apache-2.0

//! A cluster with the packages of the last release is upgraded as the guide says, while programs are away.

use anyhow::{Context, Result, ensure};

use super::rolling::{Job, reboot_all};
use super::setup::{
    FILES, NODES, healthy, install, join, prepared, reboot_with, set_up, type_script,
};
use crate::drain::remove_leftovers;
use crate::harness::cluster::{Cluster, N1, N2};
use crate::harness::members::whole;
use crate::harness::packages;
use crate::install::update::LAST;

pub(super) fn upgrade(cluster: &Cluster) -> Result<()> {
    if cluster.ssictl(N1, &["node", "ls"])?.status == 0 {
        super::remove(cluster)?;
    }
    let [release, _] = packages::releases()?;
    prepared(cluster)?;
    // That release has no modules for the default kernel.
    cluster.on_all(&NODES, |on| {
        reboot_with(cluster, on, Some(release))?;
        packages::bring(cluster, on, FILES, release)
    })?;
    packages::bring_released(cluster, &NODES, FILES, LAST)?;
    cluster.on_all(&NODES, |on| set_up(cluster, on))?;
    join(
        cluster,
        N2,
        &type_script(cluster, N1, "ssictl cluster init")?,
    )?;
    whole(cluster, N1, &["n1", "n2"])?;
    let jobs = cluster.on_all(&NODES, |on| {
        remove_leftovers(cluster, on)?;
        Job::start(cluster, on)
    })?;
    type_script(cluster, N1, "ssictl drain n1 && ssictl node uncordon n1")?;

    let module = |on| cluster.sh(on, "od -An -tx1 /sys/module/ssi/notes/.note.gnu.build-id");
    let old = module(N1)?;
    for on in NODES {
        packages::bring(cluster, on, FILES, release)?;
        let said = install(cluster, on)?;
        ensure!(
            said.contains(&format!(".{})", &LAST[..7])),
            "apt has not replaced {LAST}: {said}"
        );
        cluster
            .sh(
                on,
                "test /proc/$(systemctl show -P MainPID ssid)/exe -ef /usr/sbin/ssid",
            )
            .context(said)?;
        whole(cluster, on, &["n1", "n2"])?;
        for job in &jobs {
            job.must_go_on(cluster, N2)
                .with_context(|| format!("after apt on {on}"))?;
        }
        eprintln!("      {on} has the new packages");
    }
    reboot_all(cluster, &NODES, &jobs)?;
    ensure!(
        !cluster.on_all(&NODES, module)?.contains(&old),
        "a node has the old module"
    );
    healthy(cluster)
}
