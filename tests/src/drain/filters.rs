// SPDX-License-Identifier: MIT OR Apache-2.0

//! No move frees a process from the filters of its cgroup.

use anyhow::{Result, ensure};

use super::SHUT_DOWN;
use crate::harness::cluster::{Cluster, N1, N2};
use crate::harness::members::ok;

/// Has the daemon's calls of bpf(2) fail until the script ends.
const NO_ANSWER: &str = "strace -f -o /dev/null -e trace=bpf -e inject=bpf:error=ENOMEM -p $(systemctl show -P MainPID ssid) 2>/run/traced &
    trap \"kill $!; wait; rm /run/traced\" EXIT; until [ -s /run/traced ]; do sleep 1; done";

pub(super) fn kept_or_refused(cluster: &Cluster) -> Result<()> {
    let mut faults = Vec::new();
    let mut try_with = |setting: &str, before: &str, wanted: &str| -> Result<()> {
        let script = format!(
            "exec 2>&1; systemd-run -G -u confined -p Type=exec -p {setting} sleep 999 || journalctl -n 9 -u confined
            {before}
            ssictl migrate $(systemctl show -P MainPID confined) --to n2; echo status $?; systemctl stop confined; true"
        );
        let said = ok(cluster.exec_with(N1, &["sh", "-c", &script], b"", SHUT_DOWN)?)?;
        faults.extend((!said.contains(wanted)).then(|| format!("{setting}: {said}")));
        Ok(())
    };
    try_with("IPAccounting=yes", "", "status 0")?;
    let deny = "systemctl set-property --runtime user-1000.slice IPAddressDeny=";
    for (on, wanted) in [(N1, "n2 differs in IPAddressDeny="), (N2, "status 0")] {
        cluster.sh(on, &format!("{deny}multicast"))?;
        try_with("Slice=user-1000.slice --uid user", "", wanted)?;
    }
    // systemd leaves the last filter on a slice that runs.
    let allow = format!("{deny}; systemctl stop user-1000.slice");
    cluster.on_all(&[N1, N2], |on| cluster.sh(on, &allow))?;
    for (name, value) in [
        ("IPAddressDeny", "any"),
        ("DevicePolicy", "closed"),
        ("SocketBindDeny", "any"),
        ("RestrictNetworkInterfaces", "lo"),
        ("RestrictFileSystems", "'ext4 tmpfs @basic-api'"),
    ] {
        let wanted = format!("filters it by {name}=");
        try_with(&format!("{name}={value}"), "", &wanted)?;
    }
    try_with("DevicePolicy=closed", NO_ANSWER, "cannot be examined")?;
    ensure!(faults.is_empty(), "{}", faults.join("\n"));
    Ok(())
}
