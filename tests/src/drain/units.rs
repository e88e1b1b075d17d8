// SPDX-License-Identifier: MIT OR Apache-2.0

//! A drained service is a unit on its new node, and after its return.

use anyhow::{Context, Result, ensure};

use super::services::Manager::{self, System, User};
use super::{SHUT_DOWN, must_say};
use crate::harness::cluster::{Cluster, N1, N2, Node};
use crate::harness::host::eventually;
use crate::harness::members::{SOON, ok};

/// It writes to the journal at a reload, and fails at SIGUSR1. No move may run its command to stop.
const SETTINGS: &str = r#"Restart=on-failure
ExecStart=perl -e '$$| = 1; $$SIG{HUP} = sub { print "reloaded$$/" }; $$SIG{USR1} = sub { exit 7 }; $$0 = "%N"; sleep while 1'
RuntimeDirectory=%N
ExecReload=kill -HUP $MAINPID
ExecStopPost=-pkill -x %N"#;
const UNITS: [(Manager, &str); 4] = [
    (System, "u-returns"),
    (User, "u-own"),
    (System, "u-fails"),
    (System, "u-differs"),
];

fn sh(cluster: &Cluster, on: Node, line: &str) -> Result<String> {
    ok(cluster.exec_with(on, &["sh", "-c", line], b"", SHUT_DOWN)?)
}

/// Waits until a line of the shell prints `wanted`.
fn until(cluster: &Cluster, on: Node, line: &str, wanted: &str) -> Result<()> {
    eventually(SOON, || {
        let said = sh(cluster, on, &format!("sleep 1; {line}; true"))?;
        Ok((said != wanted).then(|| format!("`{line}` on {on}: {said}")))
    })
}

/// Installs [`UNITS`] on n1 and n2, and starts them on n1.
fn start(cluster: &Cluster) -> Result<[u32; 4]> {
    cluster.on_all(&[N1, N2], |on| {
        for (manager, unit) in UNITS {
            let own = match (manager, unit) {
                (User, _) => String::new(),
                (_, "u-differs") => format!("User=user\nEnvironment=NODE={on}"),
                _ => "User=user\n[Install]\nWantedBy=multi-user.target".to_owned(),
            };
            let path = format!("/etc/systemd/{}/{unit}.service", manager.name());
            cluster.write(
                on,
                &path,
                0o644,
                format!("[Service]\nType=exec\n{SETTINGS}\n{own}\n").as_bytes(),
            )?;
        }
        sh(
            cluster,
            on,
            "loginctl enable-linger user && systemctl start user@1000",
        )
    })?;
    sh(
        cluster,
        N1,
        "systemctl enable --no-reload u-fails; ssictl node cordon n3",
    )?;
    let mut pids = [0; 4];
    for (pid, (manager, unit)) in pids.iter_mut().zip(UNITS) {
        let start = format!("start {unit} && until pgrep -x {unit}; do sleep 1; done");
        *pid = manager.systemctl_on(cluster, N1, &start)?.trim().parse()?;
    }
    Ok(pids)
}

pub(super) fn stay_units(cluster: &Cluster) -> Result<()> {
    there_and_back(cluster).with_context(|| {
        let show = "journalctl -o short-monotonic | grep -E ' u-|anchor|Reloading' | tail -n 40";
        [N1, N2]
            .map(|on| sh(cluster, on, show).unwrap_or_default())
            .join("\n")
    })
}

fn there_and_back(cluster: &Cluster) -> Result<()> {
    let [returns, own, fails, differs] = start(cluster)?;
    let drain = "drain n1 --service u-returns --service u-fails --service u-differs";
    must_say(
        cluster,
        drain,
        0,
        &["outside u-differs.service: the unit has other settings there"],
    )?;
    for (pid, unit) in [
        (returns, "u-returns"),
        (own, "u-own"),
        (fails, "u-fails"),
        (differs, "unum-guests"),
    ] {
        let cgroup = sh(cluster, N2, &format!("cat /proc/{pid}/cgroup"))?;
        ensure!(cgroup.contains(unit), "{pid} is in {cgroup}, not in {unit}");
    }
    sh(
        cluster,
        N2,
        &format!("systemctl reload u-returns; kill -USR1 {fails}; kill {differs}"),
    )?;
    until(
        cluster,
        N2,
        &format!("journalctl -o cat -u u-returns _PID={returns}"),
        "reloaded",
    )?;
    until(
        cluster,
        N2,
        "systemctl show -P NRestarts u-fails; pgrep -cx u-fails",
        "1\n1",
    )?;
    // Both have ended, but one runs again.
    let held = "cd /etc/systemd/system; find u-* -name 'ssid-moved*' | cut -d. -f1";
    until(cluster, N1, held, "u-fails\nu-returns")?;

    must_say(cluster, "node uncordon n1 --bring-back", 0, &[])?;
    for (pid, (manager, unit)) in [returns, own].into_iter().zip(UNITS) {
        manager.must_supervise(cluster, N1, unit, pid)?;
        let left = manager.systemctl_on(
            cluster,
            N2,
            &format!("show -P ActiveState,DropInPaths {unit}"),
        )?;
        ensure!(left.trim() == "inactive", "{unit} on n2: {left}");
    }
    until(cluster, N1, held, "u-fails")?;
    sh(
        cluster,
        N2,
        "rmdir /run/u-returns && systemctl stop u-fails",
    )?;
    let new = User.systemctl_on(
        cluster,
        N1,
        "restart u-own && until pgrep -x u-own; do sleep 1; done",
    )?;
    ensure!(new.trim().parse::<u32>()? != own, "it has not restarted");
    User.systemctl_on(cluster, N1, "stop u-own")?;

    must_say(cluster, "drain n1 --service u-returns", 0, &[])?;
    System.must_supervise(cluster, N2, "u-returns", returns)?;
    until(
        cluster,
        N2,
        "systemctl stop u-returns; systemctl show -P Result u-returns",
        "success",
    )?;
    until(cluster, N1, held, "")?;
    cluster.on_all(&[N1, N2], |on| {
        until(cluster, on, "pgrep -l ^u-", "")?;
        let clean =
            "loginctl disable-linger user; systemctl stop user@1000; systemctl reset-failed 'u-*'
            rm -rf /etc/systemd/*/u-* /etc/systemd/system/*.wants/u-* /run/systemd/system/u-*";
        sh(cluster, on, clean)
    })?;
    sh(
        cluster,
        N1,
        "ssictl node uncordon n1; ssictl node uncordon n3",
    )
    .map(drop)
}
