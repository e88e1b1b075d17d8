// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs that go to a disk, and come back from there.

mod crash;
mod crowd;
mod kept;
mod lacking;
mod lived_in;
pub mod login;
mod logs;
mod older;
mod owners;
mod park;
mod pause;
mod protect;
mod reboot;
pub(crate) mod recorded;
mod resumable;
mod saved;
mod selftest;
mod shutdown;
mod stopped;
mod store;
mod unnoticed;

use anyhow::{Context, Result, ensure};

use crate::drain::Counter;
use crate::files::nfs;
use crate::harness::cluster::{COMMAND, Cluster, Kind, N1, N2, N3, Node, USER};
use crate::harness::host::eventually;
use crate::harness::members::{SOON, ok};
use crate::harness::place::task;
use crate::harness::proc::{End, PASSED, Proc, Start};
use crate::harness::suite::{Leg, Test};

/// Those of `checkpoint.py` that disturb nobody.
const CASES: [&str; 18] = [
    "interrupted",
    "childless",
    "sandboxed",
    "terminal",
    "protected",
    "untouched",
    "robust",
    "privileged",
    "suspend",
    "output",
    "logs",
    "rewritten",
    "upgraded",
    "disturbed",
    "exported",
    "damaged",
    "rights",
    "closed-file",
];
/// Programs that check their own state.
const PROGRAMS: [&str; 16] = [
    "regs",
    "handler",
    "memory loop 16",
    "memory fork",
    "memory guard",
    "memory locked",
    "shared",
    "timer posix 50",
    "signals state",
    "threads mixed",
    "threads churn",
    "threads leader",
    "held socket",
    "held memfd",
    "held shared-names",
    "held segments",
];

/// The tests.
pub fn tests() -> Vec<Test> {
    let of = |name: &'static str, directory| {
        Test::new(format!("checkpoint-{name}"), move |c| {
            case(c, name, directory)
        })
    };
    let mut tests = Vec::from(CASES.map(|name| of(name, "/var/tmp").calm()));
    tests.extend(PROGRAMS.map(|line| {
        let name = Vec::from_iter(line.split(' ').take(2)).join("-");
        Test::new(format!("checkpoint-of-{name}"), move |c| state(c, line)).calm()
    }));
    tests.extend(
        ["account", "pids", "full-disk", "observed", "watches"].map(|name| of(name, "/var/tmp")),
    );
    tests.extend(
        ["suspend", "logs", "rewritten"].map(|name| of(name, nfs::HOME).calm().on(Leg::Nfs)),
    );
    tests.extend([
        Test::new("checkpoint-elsewhere", elsewhere).calm(),
        Test::new("checkpoint-quota", quota),
        Test::new("checkpoint-worker", worker).on(Leg::Systemd),
        Test::new("checkpoint-recorded", recorded::resume),
        Test::new("recorded-stores", recorded::stores).on(Leg::Emulated),
        Test::new("recorded-ssi", recorded::ssi).on(Leg::Emulated),
        Test::new("checkpoint-of-threads", |c| state(c, "threads mixed")).on(Leg::Checkers),
    ]);
    tests
        .into_iter()
        .chain(crowd::tests())
        .chain(crash::tests())
        .chain(owners::tests())
        .chain(kept::tests())
        .chain(park::tests())
        .chain(pause::tests())
        .chain(older::tests())
        .chain(reboot::tests())
        .chain(unnoticed::tests())
        .chain(resumable::tests())
        .chain(saved::tests())
        .chain(shutdown::tests())
        .chain(logs::tests())
        .chain(stopped::tests())
        .chain(store::tests())
        .chain(selftest::tests())
        .chain(lacking::tests())
        .chain(protect::tests())
        .chain([Test::new("recorded-parks", recorded::servers).on(Leg::Server)])
        .chain(lived_in::tests())
        .collect()
}

fn case(cluster: &Cluster, name: &str, directory: &str) -> Result<()> {
    let script = cluster.program(Kind::Script, "checkpoint.py", &[N1])?;
    ok(cluster.exec_with(N1, &["python3", &script, name, directory], b"", 3 * COMMAND)?).map(drop)
}

/// The worker of a user runs in his slice, and its loss costs no file.
fn worker(cluster: &Cluster) -> Result<()> {
    let script = cluster.program(Kind::Script, "worker.py", &[N1])?;
    let line = format!(
        "systemd-run --scope --slice user-{USER}.slice setpriv --reuid user --regid user --init-groups \
        python3 {script} /user-{USER}.slice/unum-workers"
    );
    ok(cluster.exec_with(N1, &["sh", "-c", &line], b"", 3 * COMMAND)?).map(drop)
}

fn as_user(cluster: &Cluster, on: Node, script: &str) -> Result<String> {
    ok(cluster.exec_as_user(on, &["bash", "-ec", script], 2 * COMMAND)?)
        .with_context(|| format!("on {on}: {script}"))
}

fn runs_python(cluster: &Cluster, on: Node, pid: u32) -> Result<bool> {
    Ok(task(cluster, on, pid)?.is_some_and(|task| task.comm == "python3"))
}

fn await_python(cluster: &Cluster, on: Node, pid: u32, runs: bool) -> Result<()> {
    eventually(2 * SOON, || match runs_python(cluster, on, pid)? == runs {
        true => Ok(None),
        false => Ok(Some(format!(
            "{pid} runs on {on}: {}; {}",
            !runs,
            cluster.ssictl(on, &["checkpoint", "ls"])?.evidence()
        ))),
    })
}

fn rounds(usual: u32) -> Result<u32> {
    Ok(std::env::var("ROUNDS").map_or(Ok(usual), |text| text.parse())?)
}

/// A program notices neither its checkpoints, nor that it was suspended. The last checkpoint passes too, on another node.
fn state(cluster: &Cluster, line: &str) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest(line))?;
    proc.ready()?;
    let pid = proc.pid();
    for _ in 0..rounds(2)? {
        as_user(
            cluster,
            N1,
            &format!("ssictl checkpoint {pid}; ssictl checkpoint rm {pid}"),
        )?;
    }
    as_user(
        cluster,
        N1,
        &format!("ssictl checkpoint {pid}; ssictl suspend {pid}"),
    )?;
    proc.must_end(End::Signal(9))?;
    proc.tell()?;
    for (on, verb) in [(N1, "resume"), (N2, "restart")] {
        let output =
            cluster.exec_as_user(on, &["ssictl", verb, &pid.to_string(), "--wait"], COMMAND)?;
        ensure!(
            output.status == PASSED,
            "{verb}: {}\n{}",
            output.evidence(),
            proc.evidence()
        );
    }
    as_user(
        cluster,
        N1,
        &format!("ssictl checkpoint rm {pid}; rm -f /var/tmp/unum-{pid}.out"),
    )
    .map(drop)
}

/// A file restarts on another node, where its home finds it, and from where it moves on.
fn elsewhere(cluster: &Cluster) -> Result<()> {
    let counter = Counter::start(cluster, N1, "elsewhere")?;
    let (pid, file) = (counter.pid, "/home/user/counter.image");
    as_user(
        cluster,
        N3,
        &format!(
            "ssictl checkpoint {pid} -o {file}; ssictl restart {file} 2>&1 | grep 'in use by python3 on n1'"
        ),
    )?;
    counter.must_count(cluster, N1)?;
    as_user(cluster, N1, &format!("kill -- -{pid}"))?;
    await_python(cluster, N1, pid, false)?;
    as_user(cluster, N2, &format!("ssictl restart {file}; rm {file}"))?;
    await_python(cluster, N2, pid, true)?;
    counter.must_count(cluster, N2)?;
    for to in [N3, N1] {
        as_user(
            cluster,
            N1,
            &format!("ssictl migrate {pid} --to {to}; ssictl suspend {pid}; ssictl resume {pid}"),
        )?;
        await_python(cluster, to, pid, true)?;
        counter.must_count(cluster, to)?;
    }
    as_user(cluster, N1, &format!("kill -- -{pid}")).map(drop)
}

fn quota(cluster: &Cluster) -> Result<()> {
    let configure = |edit: &str| {
        cluster.sh(N1, &format!("sed -i '{edit}' /etc/ssid/ssid.toml"))?;
        cluster.stop_daemon(N1)?;
        cluster.start_daemon(N1)?;
        cluster.wait_linked(&cluster.nodes())
    };
    configure("1i checkpoints.quota_mib = 40")?;
    case(cluster, "quota", "/var/tmp")?;
    configure("1d")
}
