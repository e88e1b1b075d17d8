// SPDX-License-Identifier: MIT OR Apache-2.0

//! A drained service outlives what happens to the node whose unit has taken it.

use anyhow::{Context, Result};

use super::services::Manager::{self, System, User};
use super::units::{Checks, sh, with_journals};
use super::{SHUT_DOWN, UNIT, as_user, must_say};
use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::host::eventually;
use crate::harness::members::whole;
use crate::moves::fail::bring_back;

const SETTINGS: &str = "[Service]\nType=exec\nRuntimeDirectory=hosted\nExecStart=sleep 7011\n";
const LOG: &str = "/home/user/hosted.log";
const FILE: &str = "/run/user/1000/hosted/file";
/// Kills `ssid` when the user's unit starts for the process `$main`, and again when that has entered it.
const CRASHES: &str = r#"starts() { [ -d /sys/fs/cgroup/user.slice/user-1000.slice/user@1000.service/app.slice/hosted.service ]; }
entered() { read -r in </proc/$main/cgroup; [ "${in##*/}" = hosted.service ]; }
crash_if() { systemctl start ssid; ssid=$(systemctl show -P MainPID ssid); until $1; do sleep 0.1; done; kill -KILL $ssid; }
crash_if starts; while starts && ! entered; do sleep 1; done; crash_if entered"#;

/// Drains a service of the machine and one of the user into their units on n2. Meanwhile the user stops lingering there, and `ssid`
/// crashes.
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
    let run = |manager: Manager| -> Result<u32> {
        let start = "start hosted && pgrep -nfx 'sleep 7011'";
        Ok(manager.systemctl_on(cluster, N1, start)?.parse()?)
    };
    let of_system = run(System)?;
    sh(
        cluster,
        N2,
        "ssictl node cordon n3 && ssictl drain n1 --service hosted",
    )?;
    System.must_supervise(cluster, N2, "hosted", of_system)?;
    sh(cluster, N2, "loginctl disable-linger user")?;
    let of_user = run(User)?;
    let crashes = format!("main={of_user}; {CRASHES}");
    cluster.on_all(&[N1, N2], |on| {
        // The drain may miss an answer of n2.
        sh(
            cluster,
            on,
            if on == N1 {
                "ssictl drain n1; true"
            } else {
                &crashes
            },
        )
    })?;
    User.must_supervise(cluster, N2, "hosted", of_user)?;
    cluster.wait_linked(&cluster.nodes())?;
    sh(cluster, N2, "ssictl node uncordon n3")?;
    Ok([of_system, of_user])
}

pub(super) fn outlived(cluster: &Cluster) -> Result<()> {
    with_journals(cluster, "hosted", move_on)
}

/// No move sheds a filter or removes a file, and a shutdown of the host ends no service.
fn move_on(cluster: &Cluster, checks: &mut Checks) -> Result<()> {
    let [of_system, of_user] = start(cluster)?;
    let mut expect = |on, line: String, wanted: &str| {
        let check = format!("said=$({line}); echo \"$said\"; echo \"$said\" | grep -q '{wanted}'");
        checks.push(as_user(cluster, on, &check).map(drop).context(line));
    };
    let moves =
        format!("echo kept >{FILE} && ssictl migrate {of_user} --to n3 --wait && cat {FILE}");
    expect(N2, moves, "kept");

    let deny = "systemctl set-property --runtime hosted IPAddressDeny=";
    sh(cluster, N2, &format!("{deny}any"))?;
    let moves = format!("ssictl migrate {of_system} --to n3 2>&1");
    expect(N2, moves, "filters it by IPAddressDeny=");

    let halt = format!(
        "setsid journalctl -f -n 0 -u 'ssid*' -u hosted </dev/null >{LOG} 2>&1 &
        {deny}; systemctl start ssid-drain && systemctl halt --no-block"
    );
    sh(cluster, N2, &halt)?;
    eventually(SHUT_DOWN, || {
        let list = cluster.sh(N3, "sleep 1; ssictl node ls")?;
        Ok((!list.contains("dead")).then_some(list))
    })?;
    for pid in [of_system, of_user] {
        expect(
            N3,
            format!("cat /proc/{pid}/comm && kill {pid} || cat {LOG} >&2"),
            "sleep",
        );
    }
    cluster.sh(N3, &format!("rm {LOG}"))?;

    cluster.kill(N2)?;
    bring_back(cluster, N2)?;
    whole(cluster, N2, &["n1", "n2", "n3"])?;
    let clean = "while ls /etc/systemd/*/hosted.service.d; do sleep 1; done; rm /etc/systemd/*/hosted.service
        loginctl disable-linger user; systemctl stop user@1000; systemctl reset-failed 'hosted*'";
    sh(cluster, N1, clean)?;
    must_say(cluster, "node uncordon n1", 0, &[]).map(drop)
}
