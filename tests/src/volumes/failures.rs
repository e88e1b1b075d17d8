// SPDX-License-Identifier: MIT OR Apache-2.0

//! The nodes of a volume with two copies reboot, lose their power, and are cut off.

use anyhow::{Result, ensure};

use super::writers::Writers;
use super::{healthy, pair, sh, until};
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::install::installed::setup::reboot;

/// Succeeds if clients can reach a server on this machine.
pub(super) const SERVES: &str =
    "nsenter -n -t $(cat /run/unum-volume-home/pid) ip -o link show up | grep -E 'wire|host'";

pub(super) fn drain_and_reboot(
    cluster: &Cluster,
    node: Node,
    writers: &mut Writers<'_>,
) -> Result<()> {
    let said = sh(cluster, node, &format!("ssictl drain {node}"))?;
    ensure!(
        said.contains("python3 (user 1000) moved") && said.ends_with("safe to reboot"),
        "{said}"
    );
    reboot(cluster, node)?;
    healthy(cluster)?;
    sh(
        cluster,
        node,
        &format!("ssictl node uncordon {node} --bring-back"),
    )?;
    writers.must_go_on(node)
}

pub(super) fn reboots(cluster: &Cluster) -> Result<()> {
    let ([server, other], mut writers) = (pair(cluster)?, Writers::start(cluster)?);
    for (node, next) in [(server, other), (other, server), (N3, server)] {
        drain_and_reboot(cluster, node, &mut writers)?;
        ensure!(
            healthy(cluster)?[0] == next,
            "{next} does not serve after the reboot of {node}"
        );
    }
    writers.end()
}

pub(super) fn power(cluster: &Cluster) -> Result<()> {
    let ([server, other], mut writers) = (pair(cluster)?, Writers::start(cluster)?);
    cluster.kill(server)?;
    writers.lose(server);
    until(cluster, N3, "ssictl user add ben --no-password || id ben")?;
    until(cluster, other, SERVES)?;
    writers.must_go_on(N3)?;
    until(cluster, N3, "runuser -u ben cat /home/ben/.bashrc")?;
    sh(
        cluster,
        other,
        "ssictl drain --self --dry-run 2>&1 | grep 'should wait'; refused 'is down' ssictl volume move home",
    )?;
    cluster.start(server)?;
    back_to(cluster, server, writers)
}

/// The copy that has returned is as good as the other.
pub(super) fn back_to(cluster: &Cluster, node: Node, mut writers: Writers<'_>) -> Result<()> {
    healthy(cluster)?;
    sh(cluster, N3, &format!("ssictl volume move home --to {node}"))?;
    writers.must_go_on(node)?;
    writers.end()
}

pub(super) fn cut(cluster: &Cluster) -> Result<()> {
    let ([server, other], mut writers) = (pair(cluster)?, Writers::start(cluster)?);
    let wires = [(server, other), (server, N3)];
    cluster.cut_all(&wires)?;
    // Their locks end with the grace period.
    writers.lose(server);
    until(cluster, other, SERVES)?;
    ensure!(
        sh(cluster, server, SERVES).is_err(),
        "there are two servers"
    );
    writers.must_go_on(N3)?;
    cluster.heal_all(&wires)?;
    back_to(cluster, server, writers)
}

/// One copy loses its power, and later the other. The stale one boots first.
pub(super) fn stale(cluster: &Cluster) -> Result<()> {
    let ([server, other], mut writers) = (pair(cluster)?, Writers::start(cluster)?);
    cluster.kill(other)?;
    writers.lose(other);
    writers.must_go_on(N3)?;
    cluster.kill(server)?;
    writers.lose(server);
    cluster.start(other)?;
    until(cluster, N3, "ssictl volume ls | grep 'stale, so it waits'")?;
    sh(cluster, other, "refused UpToDate drbdadm primary unum-home")?;
    cluster.start(server)?;
    back_to(cluster, other, writers)
}

/// Both lose their power at once. The one that did not serve boots first, and has everything.
pub(super) fn blackout(cluster: &Cluster) -> Result<()> {
    let ([server, other], mut writers) = (pair(cluster)?, Writers::start(cluster)?);
    cluster.on_all(&[N1, N2], |on| cluster.kill(on))?;
    [N1, N2].into_iter().for_each(|node| writers.lose(node));
    cluster.start(other)?;
    until(cluster, other, SERVES)?;
    writers.must_go_on(N3)?;
    cluster.start(server)?;
    back_to(cluster, server, writers)
}
