// SPDX-License-Identifier: MIT OR Apache-2.0

//! Seccomp filters move with their processes, and go on holding for their deputies.

use anyhow::{Result, ensure};

use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::members::SOON;
use crate::harness::place::Doing;
use crate::harness::proc::{End, Proc, Start};
use crate::harness::ssictl::{must_refuse, try_migrate};
use crate::harness::suite::{Leg, Test};
use crate::moves::hop;

pub(super) fn tests() -> Vec<Test> {
    vec![
        Test::new("seccomp-kept", kept).calm(),
        Test::new("seccomp-deputy", deputy).calm(),
        Test::new("seccomp-refused", refused).calm(),
        Test::new("seccomp-unit", unit).on(Leg::Systemd),
    ]
}

fn finish(mut proc: Proc<'_>) -> Result<()> {
    proc.close_input()?;
    proc.must_end(End::Exit(33))
}

fn kept(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("seccomp kept"))?;
    let count = format!(
        "awk '/^Seccomp_filters/ {{ print $2 }}' /proc/{}/status",
        proc.pid()
    );
    for (step, to) in (1..).zip([N2, N3, N1, N2]) {
        proc.wait_lines_with("READY", step, SOON)?;
        hop(&proc, "seccomp", Doing::Sleeping, to)?;
        let count: usize = cluster.sh(to, &count)?.parse()?;
        ensure!(count == 4 + 2 * step, "{count} filters after move {step}");
        let owner = cluster.sh(to, &format!("stat -c %U /proc/{}/mem", proc.pid()))?;
        ensure!(owner == "user", "only {owner} may trace it on {to}");
        proc.input(b"\n")?;
    }
    finish(proc)
}

fn deputy(cluster: &Cluster) -> Result<()> {
    let proc = Proc::start(cluster, &Start::guest("seccomp kept"))?;
    proc.ready()?;
    hop(&proc, "seccomp", Doing::Sleeping, N2)?;
    let debug = format!("seccomp debug {}", proc.pid());
    Proc::start(cluster, &Start::guest(&debug).root())?.must_end(End::Exit(33))?;
    finish(proc)
}

fn refused(cluster: &Cluster) -> Result<()> {
    for kind in [
        "strict",
        "threads",
        "restart_syscall",
        "clock_gettime",
        "gettimeofday",
    ] {
        let proc = Proc::start(cluster, &Start::guest(&format!("seccomp {kind}")))?;
        proc.ready()?;
        let answer = try_migrate(cluster, N1, proc.pid(), N2)?;
        must_refuse(&answer, "seccomp")?;
        ensure!(answer.text().contains(kind), "{}", answer.evidence());
        finish(proc)?;
    }
    Ok(())
}

/// A service keeps its `SystemCallFilter=`, and stays if it would lose the filters of its cgroup.
fn unit(cluster: &Cluster) -> Result<()> {
    for (k, setting) in ["Nice=0", "IPAddressDeny=any", "DevicePolicy=closed"]
        .iter()
        .enumerate()
    {
        let script = format!(
            "systemd-run -q -u filtered{k} -p Type=exec -p SystemCallFilter=@system-service -p {setting} sleep 999 &&
            ssictl migrate $(systemctl show -P MainPID filtered{k}) --to n2 2>&1; echo status $?; systemctl stop filtered{k}"
        );
        let said = cluster.sh(N1, &script)?;
        let wanted = if k == 0 {
            "status 0"
        } else {
            "its cgroup filters"
        };
        ensure!(said.contains(wanted), "{setting}: {said}");
    }
    Ok(())
}
