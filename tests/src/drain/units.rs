// SPDX-License-Identifier: MIT OR Apache-2.0

//! A drained service is a unit on its new node, and after its return.

use anyhow::{Result, ensure};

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
/// The manager of the machine is slow to reload, so it has only one.
const UNITS: [(Manager, &str); 4] = [
    (System, "u-system"),
    (User, "u-returns"),
    (User, "u-stops"),
    (User, "u-differs"),
];
const OF_SYSTEM: &str = "User=user\nMemoryMax=90M\nSuccessExitStatus=1\nEnvironmentFile=-/run/u-env\n[Install]\nWantedBy=multi-user.target";
/// Prints the units that have a hold.
const HELD: &str = "find /etc/systemd -name 'ssid-moved*' | grep -o 'u-[a-z]*' | sort";
/// Tries to start a held unit, and counts the programs that were loaded with its environment.
const START_HELD: &str = r"printf 'LD_DEBUG=libs\nLD_DEBUG_OUTPUT=/run/tests/u-loaded\n' >/run/u-env
    systemctl start u-system; rm /run/u-env; systemctl is-active u-system; ls /run/tests | grep -c u-loaded";

pub(super) fn sh(cluster: &Cluster, on: Node, line: &str) -> Result<String> {
    ok(cluster.exec_with(on, &["sh", "-c", line], b"", SHUT_DOWN)?)
}

/// Waits until a line of the shell prints `wanted`.
pub(super) fn until(cluster: &Cluster, on: Node, line: &str, wanted: &str) -> Result<()> {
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
                (System, _) => OF_SYSTEM.to_owned(),
                (_, "u-differs") => format!("Environment=NODE={on}"),
                _ => String::new(),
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
        "systemctl enable --no-reload u-system; ssictl node cordon n3",
    )?;
    let mut pids = [0; 4];
    for (pid, (manager, unit)) in pids.iter_mut().zip(UNITS) {
        let start = format!("start {unit} && until pgrep -x {unit}; do sleep 1; done");
        *pid = manager.systemctl_on(cluster, N1, &start)?.trim().parse()?;
    }
    Ok(pids)
}

/// The results of checks after which a test can go on.
pub(super) type Checks = Vec<Result<()>>;

/// Runs a test. If it fails, it also shows what the journals say about `units`.
pub(super) fn with_journals(
    cluster: &Cluster,
    units: &str,
    test: fn(&Cluster, &mut Checks) -> Result<()>,
) -> Result<()> {
    let mut checks = Checks::new();
    let last = test(cluster, &mut checks);
    let faults = checks.into_iter().chain([last]).filter_map(Result::err);
    let faults = Vec::from_iter(faults.map(|e| format!("{e:#}")));
    let show = format!(
        "journalctl -o short-monotonic | grep -E ' {units}|ssid|Reloading fin' | tail -n 80"
    );
    let journals = || [N1, N2].map(|on| cluster.sh(on, &show).unwrap_or_default());
    ensure!(
        faults.is_empty(),
        "{}\n{}",
        faults.join("\n"),
        journals().join("\n")
    );
    Ok(())
}

pub(super) fn stay_units(cluster: &Cluster) -> Result<()> {
    with_journals(cluster, "u-", |cluster, checks| {
        let pids = start(cluster)?;
        there(cluster, pids, checks)?;
        back(cluster, pids, checks)?;
        restarts_there(cluster, pids[0], checks)?;
        let clean =
            "loginctl disable-linger user; systemctl stop user@1000; systemctl reset-failed 'u-*'
            rm -rf /etc/systemd/*/u-* /etc/systemd/system/*.wants/u-* /run/systemd/system/u-*";
        cluster.on_all(&[N1, N2], |on| sh(cluster, on, clean))?;
        sh(
            cluster,
            N1,
            "ssictl node uncordon n1; ssictl node uncordon n3",
        )
        .map(drop)
    })
}

/// When the drain ends, they are in their units on n2, where `reload` and `stop` work.
fn there(cluster: &Cluster, pids: [u32; 4], checks: &mut Checks) -> Result<()> {
    let note = "outside u-differs.service: the unit has other settings there";
    checks.push(must_say(cluster, "drain n1 --service u-system", 0, &[note]).map(drop));
    for (pid, unit) in pids
        .into_iter()
        .zip(["u-system", "u-returns", "u-stops", "unum-guests"])
    {
        let is_in = format!("cat /proc/{pid}/cgroup; grep -q {unit} /proc/{pid}/cgroup");
        checks.push(cluster.sh(N2, &is_in).map(drop));
    }
    let [system, _, stops, differs] = pids;
    System.must_supervise(cluster, N2, "u-system", system)?;
    sh(
        cluster,
        N2,
        &format!("systemctl reload u-system && kill {differs}"),
    )?;
    User.systemctl_on(
        cluster,
        N2,
        &format!("stop u-stops && [ ! -e /proc/{stops} ]"),
    )?;
    let output = format!("journalctl -o cat -u u-system _PID={system}");
    checks.extend([
        User.systemctl_on(cluster, N2, "is-active u-stops | grep -x inactive")
            .map(drop),
        until(cluster, N2, &output, "reloaded"),
        until(cluster, N1, START_HELD, "inactive\n0"),
        until(cluster, N1, HELD, "u-returns\nu-system"),
    ]);
    Ok(())
}

/// They return into their own units, and those on n2 are as before.
fn back(cluster: &Cluster, [system, returns, ..]: [u32; 4], checks: &mut Checks) -> Result<()> {
    must_say(cluster, "node uncordon n1 --bring-back", 0, &[])?;
    for (pid, (manager, unit)) in [system, returns].into_iter().zip(UNITS) {
        manager.must_supervise(cluster, N1, unit, pid)?;
        let show = format!("show -P ActiveState,DropInPaths {unit} | xargs -t | grep -x inactive");
        checks.push(manager.systemctl_on(cluster, N2, &show).map(drop));
    }
    let restart = format!(
        "restart u-returns && [ ! -e /proc/{returns} ] && until pgrep -x u-returns; do sleep 1; done"
    );
    checks.extend([
        until(cluster, N1, HELD, ""),
        cluster.sh(N2, "rmdir /run/u-system").map(drop),
        User.systemctl_on(cluster, N1, &restart).map(drop),
    ]);
    User.systemctl_on(cluster, N1, "stop u-returns").map(drop)
}

/// One leaves again, and fails. n2 restarts it. n1 does not, neither then nor after its stop.
fn restarts_there(cluster: &Cluster, pid: u32, checks: &mut Checks) -> Result<()> {
    must_say(cluster, "drain n1 --service u-system", 0, &[])?;
    System.must_supervise(cluster, N2, "u-system", pid)?;
    sh(cluster, N2, &format!("kill -USR1 {pid}"))?;
    let restarts = "systemctl show -P NRestarts u-system; pgrep -cx u-system";
    let awaited = "tail -n 1 /etc/systemd/system/u-system.service.d/ssid-moved-0.conf";
    let released =
        "journalctl -u ssid | grep -o 'u-system.service had moved and has ended:' | uniq | wc -l";
    checks.extend([
        until(cluster, N2, restarts, "1\n1"),
        until(cluster, N1, awaited, "# Processes:"),
        until(cluster, N2, "systemctl stop u-system; pgrep -l ^u-", ""),
        until(cluster, N1, &format!("{HELD}; {released}"), "1"),
        until(
            cluster,
            N1,
            "systemctl is-active u-system; pgrep -l ^u-",
            "inactive",
        ),
    ]);
    Ok(())
}
