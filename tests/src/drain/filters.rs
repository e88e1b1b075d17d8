// SPDX-License-Identifier: MIT OR Apache-2.0

//! No move frees a process from the filters of its cgroup.

use anyhow::{Result, ensure};

use super::SHUT_DOWN;
use crate::harness::cluster::{Cluster, N1, N2};
use crate::harness::members::ok;

/// Tries to move a service with this setting. `ssictl` must say `wanted`.
fn try_with(cluster: &Cluster, setting: &str, wanted: &str) -> Result<()> {
    let script = format!(
        "systemd-run -G -u confined -p Type=exec -p {setting} sleep 999 &&
        ssictl migrate $(systemctl show -P MainPID confined) --to n2 2>&1; echo status $?; systemctl stop confined"
    );
    let said = ok(cluster.exec_with(N1, &["sh", "-c", &script], b"", SHUT_DOWN)?)?;
    ensure!(said.contains(wanted), "{setting}: {said}");
    Ok(())
}

pub(super) fn kept_or_refused(cluster: &Cluster) -> Result<()> {
    try_with(cluster, "IPAccounting=yes", "status 0")?;
    let deny = |on, addresses| {
        let set = "systemctl set-property --runtime user-1000.slice";
        cluster.sh(on, &format!("{set} IPAddressDeny={addresses}"))
    };
    for (on, wanted) in [(N1, "n2 differs in IPAddressDeny="), (N2, "status 0")] {
        deny(on, "multicast")?;
        try_with(cluster, "Slice=user-1000.slice --uid user", wanted)?;
    }
    deny(N1, "").and(deny(N2, ""))?;
    for (name, value) in [
        ("IPAddressDeny", "any"),
        ("DevicePolicy", "closed"),
        ("SocketBindDeny", "any"),
        ("RestrictNetworkInterfaces", "lo"),
        ("RestrictFileSystems", "'~nfs'"),
    ] {
        try_with(
            cluster,
            &format!("{name}={value}"),
            &format!("filters it by {name}="),
        )?;
    }
    Ok(())
}
