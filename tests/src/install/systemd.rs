// SPDX-License-Identifier: MIT OR Apache-2.0

//! ssid as a service of systemd. However the daemon ends and restarts, the processes that it has moved must not be
//! affected.

mod full_disk;
mod restore;

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::guide;
use crate::harness::host::eventually;
use crate::harness::lines;
use crate::harness::members::{SOON, join_line, ok, whole};
use crate::harness::place::{Doing, Task, prove_runs, task};
use crate::harness::proc::{End, Proc, Start};
use crate::harness::suite::{Leg, Test};
use crate::moves::fail::still_works;
use crate::moves::{hop, trip};

/// Longest wait for the service to run again.
const BACK: Duration = Duration::from_secs(60);
/// Longest time until a parent is told of the end of a process whose host does not answer. The nodes of these tests are
/// given up after 20 s.
const GIVEN_UP: Duration = Duration::from_secs(90);
/// Longest duration of a command of the administrator's guide. `depmod` reads all installed modules.
const TYPED: Duration = Duration::from_secs(300);
/// Directory for the files that the guide needs.
const FILES: &str = "/root/unum";
/// Configuration with which modprobe finds the module on the test machines.
const MODPROBE: &str = "/etc/modprobe.d/unum.conf";

/// The unit that moves programs away when a machine shuts down.
const DRAIN: &str = include_str!("../../../daemon/ssid-drain.service");

/// The one that does so on a notice.
const NOTICE: &str = include_str!("../../../daemon/ssid-notice.service");

/// The tests.
pub fn tests() -> Vec<Test> {
    let tests = vec![
        Test::new("unit", unit),
        Test::new("restart", restart),
        Test::new("reload", reload),
        Test::new("watchdog", watchdog),
        Test::new("stopped", stopped),
        Test::new("sockets", sockets),
        Test::new("bus", crate::files::socket::bus),
        Test::new("journal", journal),
        Test::new("install", install),
        Test::new("signatures", signatures),
        Test::new("restore", restore::restore),
        Test::new("upgrade", upgrade),
        Test::new("full-disk", full_disk::full_disk),
        Test::new("clock", clock),
    ];
    tests
        .into_iter()
        .map(|test| test.on(Leg::Systemd))
        .collect()
}

/// The test that must be the last one of its leg: afterwards machine 3 is no longer the node n3.
pub fn last_test() -> Test {
    Test::new("damaged", damaged).on(Leg::Systemd)
}

/// A property of the systemd unit.
fn property(cluster: &Cluster, node: Node, name: &str) -> Result<String> {
    cluster.sh(node, &format!("systemctl show -P {name} ssid"))
}

/// The process ID of the daemon; 0 if it does not run.
fn main_pid(cluster: &Cluster, node: Node) -> Result<u32> {
    Ok(property(cluster, node, "MainPID")?.parse()?)
}

/// Waits until the service runs as another process than `old`.
fn wait_for_another(cluster: &Cluster, node: Node, old: u32) -> Result<()> {
    eventually(BACK, || {
        let state = property(cluster, node, "ActiveState")?;
        let pid = main_pid(cluster, node)?;
        let right = state == "active" && pid != old && pid != 0;
        Ok((!right).then(|| format!("ssid on {node} is {state} as process {pid}, before {old}")))
    })
}

/// Disturbs the daemon of the home node and then that of the host of two processes. One process writes, the other reads
/// and answers. Neither may be affected, and both must still be able to move afterwards.
fn undisturbed(cluster: &Cluster, disturb: impl Fn(Node) -> Result<()>) -> Result<()> {
    let mut writer = Proc::start(cluster, &Start::guest("count 20"))?;
    writer.ready()?;
    let mut reader = Proc::start(cluster, &Start::system(&["bc"]))?;
    reader.input(b"6 * 7\n")?;
    reader.wait_line("42", BACK)?;
    hop(&writer, "count", Doing::Sleeping, N2)?;
    hop(&reader, "bc", Doing::Sleeping, N2)?;
    let mut answers = "42\n".to_owned();
    for node in [N1, N2] {
        disturb(node).with_context(|| format!("at {node}"))?;
        // Checked before the daemons are connected again, and after that.
        for when in ["at once", "later"] {
            let before = writer.lines().len();
            writer
                .wait_lines(before + 20, BACK)
                .with_context(|| format!("{when}, at {node}"))?;
            let number = answers.len();
            reader.input(format!("{number} * 1000\n").as_bytes())?;
            reader.wait_line(&format!("{number}000"), BACK)?;
            answers += &format!("{number}000\n");
            cluster.wait_linked(&cluster.nodes())?;
        }
        prove_runs(cluster, writer.pid(), "count", N1, N2, Doing::Sleeping)?;
    }
    hop(&writer, "count", Doing::Sleeping, N3)?;
    writer.must_pass()?;
    let all = writer.lines();
    lines::check(all.iter().map(|(_, line)| line.as_str()), |_| Ok(()))?;
    reader.input(b"quit\n")?;
    reader.must_end(End::Exit(0))?;
    ensure!(
        reader.output() == answers,
        "bc says {:?}, not {answers:?}",
        reader.output()
    );
    Ok(())
}

/// Runs the commands in one block of the guide on a node, in the directory [`FILES`].
fn type_in(cluster: &Cluster, node: Node, section: &str, block: usize) -> Result<()> {
    let script = format!("cd {FILES}\n{}", guide::script(section, block)?);
    let output = cluster.exec_with(node, &["bash", "-c", &script], b"", TYPED)?;
    ok(output).with_context(|| format!("on {node}: {script}"))?;
    Ok(())
}

/// systemd must find no error in the shipped units, and must know the status text of the daemon.
fn unit(cluster: &Cluster) -> Result<()> {
    let drain = "/run/ssid-drain.service";
    cluster.write(N1, drain, 0o644, DRAIN.as_bytes())?;
    let notice = "/run/ssid-notice.service";
    cluster.write(N1, notice, 0o644, NOTICE.as_bytes())?;
    // The nodes have no manual pages.
    let verify = format!(
        "systemd-analyze verify --man=no /etc/systemd/system/ssid.service /etc/systemd/system/ssid-detach.service {drain} {notice} 2>&1; rm {drain} {notice}"
    );
    let said = cluster.sh(N1, &verify)?;
    ensure!(said.is_empty(), "systemd-analyze verify: {said}");
    for node in cluster.nodes() {
        let text = format!("{node} of 3 nodes");
        eventually(BACK, || {
            let told = property(cluster, node, "StatusText")?;
            Ok((told != text).then(|| format!("{node}: {told:?}")))
        })?;
        let status = cluster.sh(node, "systemctl status ssid")?;
        ensure!(
            status.contains(&format!("Status: \"{text}\"")) && status.contains("enabled"),
            "{node}: {status}"
        );
    }
    Ok(())
}

/// The daemon reads its configuration again, is restarted, as after an upgrade, and crashes. A command that runs under a
/// lock keeps it, even if nobody but the daemon knows of it. The lock is free as soon as the command has ended.
fn restart(cluster: &Cluster) -> Result<()> {
    let status = "/run/status-of-lock";
    // Longer than two starts of the daemon take on a busy host, in which the lease is not renewed.
    let lease = Duration::from_secs(30);
    let command = "ssictl lock restarts --ttl 30 -- sleep 1000; echo $? >";
    let command = format!("setsid sh -c '{command}{status}' </dev/null >/dev/null 2>&1 &");
    cluster.sh(N1, &command)?;
    let alone = "setsid ssictl lock alone --ttl 30 -- sleep 2000 </dev/null >/dev/null 2>&1 &";
    cluster.sh(N1, alone)?;
    let list = || cluster.sh(N1, "ssictl lock ls");
    let are_held = |list: &str| ["restarts", "alone"].iter().all(|name| list.contains(name));
    eventually(BACK, || {
        let list = list()?;
        let runs = cluster.sh(N1, "pgrep -fx 'sleep 2000' || true")?;
        Ok((!are_held(&list) || runs.is_empty()).then_some(list))
    })?;
    cluster.sh(N1, "pkill -KILL -f 'ssictl lock alon[e]'")?;
    let since = Cell::new(Instant::now());
    undisturbed(cluster, |node| {
        if node == N2 {
            since.set(Instant::now());
        }
        reload_restart_kill(cluster, node)
    })?;
    // Then the leases on n1 are over, unless they were renewed after its daemon was killed.
    let later = lease + Duration::from_secs(2);
    std::thread::sleep(later.saturating_sub(since.get().elapsed()));
    let list = list()?;
    ensure!(are_held(&list), "{list}");
    let lost = cluster.sh(N1, &format!("cat {status} 2>/dev/null || true"))?;
    ensure!(lost.is_empty(), "the command has ended with {lost}");
    let pid = main_pid(cluster, N1)?;
    cluster.sh(N1, &format!("systemctl restart ssid; pkill -fx 'sleep 1000'; until [ -s {status} ]; do sleep 0.1; done"))?;
    wait_for_another(cluster, N1, pid)?;
    cluster.sh(N1, "ssictl lock restarts --wait 5 -- true")?;
    cluster.sh(
        N1,
        "pkill -fx 'sleep 2000'; ssictl lock alone --wait 10 -- true",
    )?;
    Ok(())
}

/// The daemon is told to read its configuration again, restarted, and killed. `systemctl reload` waits until the
/// configuration has been read, and the process stays the same. After a crash systemd starts another one.
fn reload_restart_kill(cluster: &Cluster, node: Node) -> Result<()> {
    let old = main_pid(cluster, node)?;
    let before = times_reloaded(cluster, node)?;
    cluster.sh(node, "systemctl reload ssid")?;
    ensure!(times_reloaded(cluster, node)? == before + 1);
    let now = main_pid(cluster, node)?;
    ensure!(now == old, "ssid was process {old} and is {now}");

    cluster.sh(node, "systemctl restart ssid")?;
    wait_for_another(cluster, node, old).context("restarted")?;
    cluster.wait_linked(&cluster.nodes())?;
    let old = main_pid(cluster, node)?;
    cluster.sh(node, &format!("kill -9 {old}"))?;
    wait_for_another(cluster, node, old).context("killed")
}

/// An error in the configuration is logged and changes nothing.
fn reload(cluster: &Cluster) -> Result<()> {
    const CONFIG: &str = "/etc/ssid/ssid.toml";
    let old = main_pid(cluster, N3)?;
    let spoil = format!(
        "cp {CONFIG} /root/; echo 'colour = 1' >>{CONFIG}; systemctl reload ssid; mv /root/ssid.toml {CONFIG}"
    );
    cluster.sh(N3, &spoil)?;
    eventually(BACK, || {
        let log = cluster.sh(N3, "journalctl -u ssid -o cat --no-pager -n 20")?;
        Ok((!log.contains("colour")).then_some(log))
    })?;
    let now = main_pid(cluster, N3)?;
    ensure!(now == old, "ssid was process {old} and is {now}");
    cluster.wait_linked(&cluster.nodes())
}

fn times_reloaded(cluster: &Cluster, node: Node) -> Result<usize> {
    let text = cluster.sh(
        node,
        "grep -h '\"event\":\"reloaded\"' /var/lib/ssid/audit/*.jsonl || true",
    )?;
    Ok(text.lines().count())
}

/// A daemon that hangs is killed and restarted.
fn watchdog(cluster: &Cluster) -> Result<()> {
    const DROP_IN: &str = "/run/systemd/system/ssid.service.d";
    let shorten = format!(
        "mkdir -p {DROP_IN} && printf '[Service]\\nWatchdogSec=2\\n' >{DROP_IN}/watchdog.conf
        systemctl daemon-reload && systemctl restart ssid"
    );
    cluster.on_all(&[N1, N2], |node| cluster.sh(node, &shorten))?;
    cluster.wait_linked(&cluster.nodes())?;
    let result = undisturbed(cluster, |node| {
        let old = main_pid(cluster, node)?;
        cluster.sh(node, &format!("kill -STOP {old}"))?;
        wait_for_another(cluster, node, old)?;
        let log = cluster.sh(node, "journalctl -u ssid -o cat --no-pager")?;
        ensure!(
            log.contains("Watchdog timeout"),
            "it was not the watchdog: {log}"
        );
        Ok(())
    });
    // The restart below would hide how long each step has taken.
    let result = result.with_context(|| {
        let journal = "journalctl -u ssid -o short-monotonic --no-pager -n 80";
        let logs = [N1, N2].map(|node| cluster.sh(node, journal).unwrap_or_default());
        logs.join("\n")
    });
    let restore = format!("rm -r {DROP_IN}; systemctl daemon-reload; systemctl restart ssid");
    cluster.on_all(&[N1, N2], |node| cluster.sh(node, &restore))?;
    cluster.wait_linked(&cluster.nodes())?;
    result
}

/// The daemon of a host is stopped for good. Its guests continue at first. But when the parent of one is told that it has
/// ended, it must have: the parent may start it again.
fn stopped(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("spin"))?;
    proc.ready()?;
    hop(&proc, "spin", Doing::Computing, N2)?;
    cluster.stop_daemon(N2)?;
    let mut body = || -> Result<()> {
        prove_runs(cluster, proc.pid(), "spin", N1, N2, Doing::Computing)?;
        // The listening socket is not kept for a daemon that was stopped.
        let output = cluster.ssictl(N2, &["node", "ls"])?;
        ensure!(output.status != 0, "who answers? {}", output.evidence());
        let end = proc.wait_end(GIVEN_UP)?;
        let copy = task(cluster, N2, proc.pid())?;
        ensure!(end == End::Signal(9), "its parent saw {end:?}");
        ensure!(
            copy.as_ref().is_none_or(Task::is_dead),
            "its parent was told of its end, and it runs: {copy:?}"
        );
        Ok(())
    };
    let result = body();
    cluster.start_daemon(N2)?;
    cluster.wait_linked(&cluster.nodes())?;
    result?;
    still_works(cluster)
}

/// While the daemon restarts, no connection is refused. Tools and other daemons wait.
fn sockets(cluster: &Cluster) -> Result<()> {
    const FILES: &str = "/tmp/sockets";
    // A request that is being served when the daemon ends gets no answer. Later requests do.
    let ask = format!(
        "rm -rf {FILES}; mkdir {FILES}
        (until [ -e {FILES}/stop ]; do
            ssictl node ls >/dev/null 2>>{FILES}/tool && echo >>{FILES}/answered
        done; touch {FILES}/tool.over) </dev/null >/dev/null 2>&1 &
        (until [ -e {FILES}/stop ]; do
            exec 3<>/dev/tcp/10.77.0.1/7400 && echo >>{FILES}/connected; exec 3>&-; sleep 0.05
        done; touch {FILES}/peer.over) </dev/null >/dev/null 2>{FILES}/peer &"
    );
    cluster.sh(N1, &ask)?;
    let body = || -> Result<()> {
        for how in ["restart", "kill -s KILL", "restart", "kill -s ABRT"] {
            let old = main_pid(cluster, N1)?;
            cluster.sh(N1, &format!("systemctl {how} ssid"))?;
            wait_for_another(cluster, N1, old).context(how)?;
            let answered = || cluster.sh(N1, &format!("wc -l <{FILES}/answered"));
            let before = answered()?;
            eventually(BACK, || {
                Ok((answered()? == before).then(|| format!("nobody answers after {how}")))
            })?;
        }
        Ok(())
    };
    let result = body();
    let script = format!(
        "touch {FILES}/stop; for i in $(seq 300); do [ -e {FILES}/tool.over -a -e {FILES}/peer.over ] && break; sleep 0.1; done
        cat {FILES}/tool {FILES}/peer; echo; wc -l <{FILES}/connected"
    );
    let said = cluster.sh(N1, &script)?;
    cluster.wait_linked(&cluster.nodes())?;
    result?;
    let (said, connected) = said.rsplit_once('\n').context("no count")?;
    ensure!(
        connected.trim().parse::<u32>()? > 40,
        "only {connected} connections"
    );
    let refused: Vec<&str> = said
        .lines()
        .filter(|line| {
            // The message for a request that was being served.
            let lost = ["closed", "ended the connection"];
            line.contains("refused")
                || line.contains("cannot reach")
                || line.contains("connect") && !lost.iter().any(|l| line.contains(l))
        })
        .collect();
    ensure!(refused.is_empty(), "refused: {refused:?}");
    let stored = property(cluster, N1, "NFileDescriptorStore")?;
    ensure!(stored == "2", "{stored} sockets are kept");
    Ok(())
}

/// Log entries of the daemon have separate fields in the journal.
fn journal(cluster: &Cluster) -> Result<()> {
    for node in cluster.nodes() {
        let text = cluster.sh(node, "journalctl -u ssid -o json --no-pager")?;
        let entries = text
            .lines()
            .map(serde_json::from_str)
            .collect::<Result<Vec<Value>, _>>()?;
        let ready = entries
            .iter()
            .find(|e| e["MESSAGE"] == "ready")
            .with_context(|| format!("{node} has not said that it is ready: {text}"))?;
        let name = node.to_string();
        let right = [
            ("F_NODE", name.as_str()),
            ("F_PORT", "7400"),
            ("PRIORITY", "5"),
            ("SYSLOG_IDENTIFIER", "ssid"),
            ("TARGET", "ssid::cluster::lifecycle::start"),
            ("_SYSTEMD_UNIT", "ssid.service"),
            ("_TRANSPORT", "journal"),
        ];
        for (field, value) in right {
            ensure!(
                ready[field] == value,
                "{node}: {field} is {}, not {value}: {ready}",
                ready[field]
            );
        }
    }
    Ok(())
}

/// Installs the files that `make all` builds, with the commands of the section "Install by hand".
fn install(cluster: &Cluster) -> Result<()> {
    cluster.stop_daemon(N3)?;
    cluster.unload(N3)?;
    let take_out = format!(
        "set -e; rm -rf {FILES}; mkdir -p {FILES}/build {FILES}/daemon; mv {MODPROBE} /root
        mv /usr/sbin/ssid /usr/bin/ssictl /usr/libexec/ssi-session {FILES}/build; cp /opt/unum/*.ko {FILES}/build
        mv /etc/systemd/system/ssid-detach.service /etc/systemd/system/user@.service.d/ssid-drain.conf {FILES}/daemon
        systemctl disable ssid; mv /etc/systemd/system/ssid.service {FILES}/daemon"
    );
    cluster.sh(N3, &take_out)?;
    type_in(cluster, N3, "Install by hand", 0)?;
    cluster.wait_linked(&cluster.nodes())?;
    let found = cluster.sh(
        N3,
        "modinfo -n ssi ssi_proc; command -v ssid ssictl; systemctl is-enabled ssid
        ssictl shell -c 'until [ $(pgrep -cx ssid) -ge 3 ]; do sleep 0.2; done; pgrep -cx ssid'",
    )?;
    let found: Vec<&str> = found.lines().collect();
    ensure!(
        matches!(found[..], [module, view, "/usr/sbin/ssid", "/usr/sbin/ssictl", "enabled", "3"]
            if module.ends_with("/updates/ssi.ko") && view.ends_with("/updates/ssi_proc.ko")),
        "{found:?}"
    );
    let version = cluster.sh(N3, "ssid --version")?;
    let running = cluster.sh(N3, "ssictl version")?;
    let protocol = version.rsplit(", ").next().unwrap_or_default();
    ensure!(
        protocol.starts_with("daemon protocol ") && running.contains(protocol),
        "{version}, but {running}"
    );
    // Restores the original files.
    let put_back = format!(
        "mv /usr/sbin/ssictl /usr/bin/; rm \"$(modinfo -n ssi)\"; mv /root/unum.conf {MODPROBE}; rm -r {FILES}"
    );
    cluster.sh(N3, &put_back)?;
    crate::moves::fail::still_works(cluster)
}

/// A kernel that requires signatures refuses the module. The daemon says so, and the service does not try again.
fn signatures(cluster: &Cluster) -> Result<()> {
    cluster.stop_daemon(N3)?;
    cluster.unload(N3)?;
    let start = "journalctl --rotate && journalctl --vacuum-time=1s
        echo Y >/sys/module/module/parameters/sig_enforce && ! systemctl start ssid";
    cluster.sh(N3, start)?;
    // A service that tries again would have done so several times by then.
    std::thread::sleep(Duration::from_secs(3));
    let states = ["ActiveState", "ExecMainStatus", "NRestarts"];
    let states = states.map(|name| property(cluster, N3, name));
    let states = states.into_iter().collect::<Result<Vec<_>>>()?;
    ensure!(states == ["failed", "78", "0"], "{states:?}");
    let log = cluster.sh(N3, "journalctl -u ssid -o cat --no-pager")?;
    ensure!(
        log.contains("accepts only signed modules: see \"Secure Boot\" in ssid.md"),
        "{log}"
    );
    // Only a reboot ends this mode of the kernel.
    cluster.sh(N3, "sync")?;
    cluster.kill(N3)?;
    cluster.start(N3)?;
    cluster.wait_linked(&cluster.nodes())
}

/// The module is replaced after all guests have left, with the commands of the section "Replace the module".
fn upgrade(cluster: &Cluster) -> Result<()> {
    let mut guest = Proc::start(cluster, &Start::guest("count 20"))?;
    guest.ready()?;
    hop(&guest, "count", Doing::Sleeping, N2)?;
    let mut own = Proc::start(cluster, &Start::guest("count 20").home(N2))?;
    own.ready()?;
    hop(&own, "count", Doing::Sleeping, N1)?;
    let full = cluster.exec(N2, &["rmmod", "ssi"])?;
    ensure!(full.status != 0, "a module that is not empty goes");

    cluster.sh(N1, "ssictl node cordon n2")?;
    hop(&guest, "count", Doing::Sleeping, N3)?;
    hop(&own, "count", Doing::Sleeping, N2)?;
    own.must_pass()?;
    let ready = format!(
        "set -e; mkdir -p {FILES} /lib/modules/$(uname -r)/updates; mv {MODPROBE} /root; cp /opt/unum/ssi.ko {FILES}"
    );
    cluster.sh(N2, &ready)?;
    type_in(cluster, N2, "Replace the module", 0)?;
    cluster.sh(N1, "ssictl node uncordon n2")?;
    cluster.wait_linked(&cluster.nodes())?;
    hop(&guest, "count", Doing::Sleeping, N2)?;
    guest.must_pass()?;
    let put_back =
        format!("rm \"$(modinfo -n ssi)\"; mv /root/unum.conf {MODPROBE}; rm -r {FILES}");
    cluster.sh(N2, &put_back)?;
    let lines = guest.lines();
    lines::check(lines.iter().map(|(_, line)| line.as_str()), |_| Ok(())).map(drop)
}

/// n2 boots long after the others, so its clocks count from another moment. The clocks of processes must continue
/// correctly.
fn clock(cluster: &Cluster) -> Result<()> {
    // Earlier tests have copied files of the node. Without this, a loss of power would leave them empty.
    cluster.sh(N2, "sync")?;
    cluster.kill(N2)?;
    cluster.start(N2)?;
    cluster.wait_linked(&cluster.nodes())?;
    let start = Start::guest("clock");
    trip(cluster, &start, Doing::Computing, &[N2, N3, N1, N2])
}

/// A node with damaged or missing files does not start, and refers to the section "A node does not start". The commands
/// there make it a node again.
fn damaged(cluster: &Cluster) -> Result<()> {
    const AGREED: &str = "/var/lib/ssid/agreed";
    let says = |what: &str| {
        eventually(BACK, || {
            let log = cluster.sh(N3, "journalctl -u ssid -o cat --no-pager -n 40")?;
            let told = log.contains(what) && log.contains("\"A node does not start\" in repair.md");
            Ok((!told).then_some(log))
        })
    };
    cluster.stop_daemon(N3)?;
    // Changes the first record, after its length and checksums.
    let flip = format!("printf '\\377' | dd of={AGREED}/log bs=1 seek=20 conv=notrunc");
    cluster.sh(N3, &flip)?;
    cluster.sh(N3, "systemctl start ssid || true")?;
    says("agreed/log is damaged")?;
    cluster.stop_daemon(N3)?;
    cluster.sh(N3, &format!("rm -r {AGREED}; systemctl start ssid || true"))?;
    says("agreed/log is missing")?;

    eventually(SOON, || {
        let output = cluster.ssictl(N1, &["node", "remove", "n3"])?;
        Ok((output.status != 0).then(|| output.evidence()))
    })?;
    cluster.sh(N3, &format!("mkdir -p {FILES}"))?;
    type_in(cluster, N3, "A node does not start", 0)?;
    cluster.sh(N3, "sync")?;
    cluster.kill(N3)?;
    cluster.start(N3)?;
    let text = ok(cluster.ssictl(N1, &["cluster", "token", "create"])?)?;
    let line = join_line(&text)?;
    ok(cluster.ssictl(N3, &line)?)?;
    cluster.sh(N3, &format!("rm -rf {FILES} /var/lib/ssid/set-aside-*"))?;
    whole(cluster, N1, &["n1", "n2", "n4"])?;
    // The machine has another number now, and its default name follows from the number.
    let mut proc = Proc::start(cluster, &Start::guest("count 20"))?;
    proc.ready()?;
    ok(cluster.ssictl(N1, &["migrate", &proc.pid().to_string(), "--to", "n4"])?)?;
    prove_runs(cluster, proc.pid(), "count", N1, N3, Doing::Sleeping)?;
    proc.must_pass()
}
