// SPDX-License-Identifier: MIT OR Apache-2.0

//! Attempts of an ordinary user to gain rights through the migration of his own processes.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::harness::cluster::{AS_USER, Cluster, Kind, N1, N2};
use crate::harness::host::eventually;
use crate::harness::place::Doing;
use crate::harness::proc::{End, Proc, Start};
use crate::harness::ssictl::{must_refuse, try_migrate};
use crate::harness::suite::Test;
use crate::moves::hop;

/// The tests.
pub fn tests() -> Vec<Test> {
    let tests = [
        Test::new("attack-trace", trace),
        Test::new("attack-directory", directory),
        Test::new("attack-freeze", freeze),
        Test::new("attack-command", command),
    ];
    tests.into_iter().map(Test::calm).collect()
}

fn script(cluster: &Cluster) -> Result<String> {
    cluster.program(Kind::Script, "attack.py", &[N1])
}

/// The user tries to trace the process while it is away and while it returns home. He may not, until it is there and
/// has his rights.
fn trace(cluster: &Cluster) -> Result<()> {
    let path = script(cluster)?;
    let said = cluster.sh(
        N1,
        &format!("{AS_USER} python3 {path} trace 2>&1; echo status $?"),
    )?;
    ensure!(said.contains("status 0"), "{said}");
    Ok(())
}

/// The user has a directory open whose path, on the other node, leads to one that the user may not read.
fn directory(cluster: &Cluster) -> Result<()> {
    let path = script(cluster)?;
    let make = "rm -rf /srv/u; mkdir -p /srv/u; chown 65534 /srv/u;";
    cluster.sh(
        N1,
        &format!("{make} {AS_USER} mkdir /srv/u/open /srv/u/other"),
    )?;
    cluster.sh(
        N2,
        &format!("{make} {AS_USER} mkdir /srv/u/other; {AS_USER} ln -s /root /srv/u/open; chmod 700 /root"),
    )?;
    let begin = |name: &str| -> Result<Proc<'_>> {
        let directory = format!("/srv/u/{name}");
        let program = ["python3", &path, "directory", &directory];
        let words: Vec<&str> = AS_USER.split(' ').chain(program).collect();
        let proc = Proc::start(cluster, &Start::system(&words).root())?;
        proc.ready()?;
        Ok(proc)
    };
    let mut holds = begin("open")?;
    must_refuse(&try_migrate(cluster, N1, holds.pid(), N2)?, "forbidden")?;
    holds.input(b"look\n")?;
    holds.must_end(End::Exit(0))?;

    let mut may = begin("other")?;
    hop(&may, "python3", Doing::Sleeping, N2)?;
    may.input(b"look\n")?;
    may.must_end(End::Exit(0))
}

/// The user freezes the deputy of the process while the process returns home, and unfreezes it when the migration has
/// been given up. The deputy must then do nothing late, have the user's rights, and receive signals.
fn freeze(cluster: &Cluster) -> Result<()> {
    let words: Vec<&str> = AS_USER.split(' ').chain(["sleep", "1000"]).collect();
    let mut proc = Proc::start(cluster, &Start::system(&words).root())?;
    let pid = proc.pid();
    eventually(Duration::from_secs(10), || {
        let comm = cluster.read(N1, &format!("/proc/{pid}/comm"))?;
        Ok((comm.as_deref() != Some("sleep\n")).then(|| format!("{comm:?}")))
    })?;
    hop(&proc, "sleep", Doing::Sleeping, N2)?;
    let group = "/sys/fs/cgroup/his";
    let set = |text: &str| cluster.sh(N1, &format!("{text} > {group}/cgroup.freeze"));
    cluster.sh(
        N1,
        &format!("mkdir -p {group}; echo {pid} > {group}/cgroup.procs"),
    )?;
    set("echo 1")?;
    let answer = try_migrate(cluster, N1, pid, N1)?;
    set("echo 0")?;
    must_refuse(&answer, "target-lost")?;
    let look = format!("grep -E '^(Uid|CapEff)' /proc/{pid}/status | xargs");
    eventually(Duration::from_secs(20), || {
        let rights = cluster.sh(N1, &look)?;
        let right = rights.trim() == "Uid: 65534 65534 65534 65534 CapEff: 0000000000000000";
        Ok((!right).then(|| format!("it has the rights {rights}")))
    })?;
    // The process can still return, leave again and end.
    hop(&proc, "sleep", Doing::Sleeping, N1)?;
    hop(&proc, "sleep", Doing::Sleeping, N2)?;
    cluster.sh(N1, &format!("kill {pid}"))?;
    proc.must_end(End::Signal(15))
}

/// CAP_NET_ADMIN must not be sufficient to send commands to the module. Containers that use the host's network have it.
fn command(cluster: &Cluster) -> Result<()> {
    let path = cluster.program(Kind::Script, "garbage.py", &[N1])?;
    let with = "setpriv --inh-caps -all,+net_admin --bounding-set -all,+net_admin";
    let said = cluster.sh(
        N1,
        &format!("{with} python3 {path} forbidden as-started 2>&1; echo status $?"),
    )?;
    ensure!(said.contains("status 0"), "{said}");
    Ok(())
}
