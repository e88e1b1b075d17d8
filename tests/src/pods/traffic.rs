// SPDX-License-Identifier: MIT OR Apache-2.0

//! No request fails, whatever an administrator does meanwhile.

use anyhow::Result;

use super::{deployed, sh, until};
use crate::harness::cluster::{Cluster, Kind, N1, N2, N3};
use crate::install::installed::setup::reboot;

/// `answers` is a pattern for the versions that have answered.
fn with_clients(cluster: &Cluster, answers: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let script = cluster.program(Kind::Script, "traffic.py", &[N3])?;
    until(cluster, N3, "outside busybox wget -qO- http://$address")?;
    sh(cluster, N3, &format!("rm -f /run/enough
        systemd-run -Gqu clients -p NetworkNamespacePath=/run/netns/outside -p StandardOutput=truncate:/run/answers python3 -IS {script} $address /run/enough"))?;
    work()?;
    sh(
        cluster,
        N3,
        &format!(
            "touch /run/enough; while systemctl -q is-active clients; do sleep 5; done
        is \"$(grep -v ^answers: /run/answers)\" ''; has \"$(</run/answers)\" 'answers: {answers}'"
        ),
    )
    .map(drop)
}

pub(super) fn update(cluster: &Cluster) -> Result<()> {
    let holder = deployed(cluster)?;
    with_clients(cluster, "one two", || {
        sh(
            cluster,
            N1,
            "build two; has \"$(ssictl apply -f web.yaml)\" 'app configured'; ssictl rollout status $app",
        )?;
        sh(
            cluster,
            N3,
            &format!(
                "has \"$(ssictl drain {holder})\" 'safe to reboot'; is $(pods | grep -c {holder}$) 0"
            ),
        )?;
        // Nothing needs the node any more.
        sh(
            cluster,
            holder,
            "pkill -9 -f 'haproxy.*unum-pod[s]'; is \"$(pgrep -x pods)\" ''",
        )
        .map(drop)
    })?;
    sh(
        cluster,
        N3,
        &format!(
            "ssictl node uncordon {holder}; ssictl rollout undo $app; ssictl rollout status $app"
        ),
    )?;
    until(
        cluster,
        N3,
        "is $(for _ in {1..5}; do get $address; done | grep -c ^one) 5",
    )
}

pub(super) fn restarts(cluster: &Cluster) -> Result<()> {
    let holder = deployed(cluster)?;
    with_clients(cluster, "one", || {
        for on in [N1, N2] {
            sh(
                cluster,
                on,
                "before=$(pgrep -x pods); systemctl restart ssid; systemctl kill -s KILL ssid-pods
                sleep 20; systemctl is-active ssid-pods; is \"$(pgrep -x pods)\" \"$before\"",
            )?;
        }
        sh(
            cluster,
            N3,
            "ssictl delete $(ssictl get pods -o name | head -n 1); ssictl rollout status $app",
        )?;
        sh(cluster, holder, "systemctl start ssid-drain")?;
        reboot(cluster, holder)
    })?;
    until(
        cluster,
        holder,
        "ssictl cluster status; is $(ssictl get nodes | grep -c ' Ready ') 3; get $address",
    )
}
