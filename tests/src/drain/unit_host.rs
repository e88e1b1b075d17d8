// SPDX-License-Identifier: MIT OR Apache-2.0

//! A drained service outlives what happens to the node whose unit has taken it.

use anyhow::{Result, ensure};

use super::services::Manager::{System, User};
use super::{SHUT_DOWN, UNIT, as_user, must_say};
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::members::{ok, whole};
use crate::moves::fail::bring_back;

const SETTINGS: &str = "[Service]\nType=exec\nRuntimeDirectory=hosted\nExecStart=sleep 7011\n";
const FILE: &str = "/run/user/1000/hosted/file";

fn sh(cluster: &Cluster, on: Node, line: &str) -> Result<String> {
    ok(cluster.exec_with(on, &["sh", "-c", line], b"", SHUT_DOWN)?)
}

/// Drains a service of the machine and one of the user into their units on n2.
fn start(cluster: &Cluster) -> Result<[u32; 2]> {
    let drains = "/etc/systemd/system/ssid-drain.service";
    cluster.write(N2, drains, 0o644, UNIT.as_bytes())?;
    cluster.on_all(&[N1, N2], |on| {
        for (manager, own) in [(System, "User=user\n"), (User, "")] {
            let path = format!("/etc/systemd/{}/hosted.service", manager.name());
            cluster.write(on, &path, 0o644, format!("{SETTINGS}{own}").as_bytes())?;
        }
        sh(
            cluster,
            on,
            "loginctl enable-linger user && systemctl start user@1000",
        )
    })?;
    let mut pids = [0; 2];
    for (pid, manager) in pids.iter_mut().zip([System, User]) {
        let start = "start hosted && pgrep -nfx 'sleep 7011'";
        *pid = manager.systemctl_on(cluster, N1, start)?.trim().parse()?;
    }
    sh(
        cluster,
        N2,
        "ssictl node cordon n3; ssictl drain n1 --service hosted; ssictl node uncordon n3",
    )?;
    for (pid, manager) in pids.into_iter().zip([System, User]) {
        manager.must_supervise(cluster, N2, "hosted", pid)?;
    }
    Ok(pids)
}

/// The host loses the user's last login, restarts `ssid`, and shuts down. No move sheds a filter or removes a file.
pub(super) fn outlived(cluster: &Cluster) -> Result<()> {
    let [of_system, of_user] = start(cluster)?;
    let mut faults = Vec::new();
    let mut expect = |when: &str, said: String, wanted: &str| {
        faults.extend((!said.contains(wanted)).then(|| format!("{when}: `{said}`")));
    };
    let try_on = |on, line: &str| as_user(cluster, on, &format!("({line}) 2>&1; true"));

    sh(
        cluster,
        N2,
        "loginctl disable-linger user; systemctl restart ssid; sleep 25",
    )?;
    for pid in [of_system, of_user] {
        let cgroup = try_on(N2, &format!("cat /proc/{pid}/cgroup"))?;
        expect("after the logout", cgroup, "hosted.service");
    }
    let moves = format!("echo kept >{FILE}; ssictl migrate {of_user} --to n3 --wait; cat {FILE}");
    expect("its directory", try_on(N2, &moves)?, "kept");

    let deny = "systemctl set-property --runtime hosted IPAddressDeny=";
    sh(cluster, N2, &format!("{deny}any"))?;
    let said = try_on(N2, &format!("ssictl migrate {of_system} --to n3"))?;
    expect("with a filter", said, "filters it by IPAddressDeny=");

    sh(
        cluster,
        N2,
        &format!("{deny}; systemctl start ssid-drain && systemctl halt --no-block"),
    )?;
    eventually(SHUT_DOWN, || {
        let list = cluster.sh(N3, "sleep 1; ssictl node ls")?;
        Ok((!list.contains("dead")).then_some(list))
    })?;
    for pid in [of_system, of_user] {
        let name = try_on(N3, &format!("cat /proc/{pid}/comm && kill {pid}"))?;
        expect("after the shutdown", name, "sleep");
    }
    ensure!(faults.is_empty(), "{of_system}, {of_user}: {faults:#?}");

    cluster.kill(N2)?;
    bring_back(cluster, N2)?;
    whole(cluster, N2, &["n1", "n2", "n3"])?;
    let clean = "while ls /etc/systemd/*/hosted.service.d; do sleep 1; done; rm /etc/systemd/*/hosted.service
        loginctl disable-linger user; systemctl stop user@1000; systemctl reset-failed 'hosted*'";
    sh(cluster, N1, clean)?;
    must_say(cluster, "node uncordon n1", 0, &[]).map(drop)
}
