// SPDX-License-Identifier: MIT OR Apache-2.0

//! A module that was built for tests behaves as if there were no memory in the moment when a process ends, or as if a node
//! had few PIDs.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::cluster::tool::{first_pid, spin_at};
use crate::harness::cluster::{Cluster, N1, N2};
use crate::harness::host::eventually;
use crate::harness::place::{Doing, task};
use crate::harness::proc::{End, Proc, Start};
use crate::harness::suite::{Leg, Test};
use crate::moves::hop;

/// Longest wait for an event, on a busy host.
const SOON: Duration = Duration::from_secs(60);

/// Creates processes until that fails, ends them, and creates one more.
const FORKS: &str = r#"
import os, signal, sys, time
children = []
try:
    while len(children) < 1000:
        pid = os.fork()
        if not pid: time.sleep(1000)
        children.append(pid)
except BlockingIOError:
    pass
for pid in children: os.kill(pid, signal.SIGKILL)
for pid in children: os.waitpid(pid, 0)
print("made", len(children), min(children), max(children), flush=True)
sys.exit(os.waitstatus_to_exitcode(os.system("true")))
"#;

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("scarce-memory", memory).on(Leg::Broken),
        Test::new("scarce-numbers", numbers).on(Leg::Broken),
    ]
}

/// All who must know of the end of a process learn of it, even if there was no memory to tell them at once. So does a process
/// that waits for an answer of its home.
fn memory(cluster: &Cluster) -> Result<()> {
    cluster.reload("no_memory=1")?;
    let mut guest = spin_at(cluster, N1)?;
    hop(&guest, "spin", Doing::Computing, N2)?;
    cluster.sh(N2, &format!("kill -9 {}", guest.pid()))?;
    guest.must_end(End::Signal(9))?;

    let mut deputy = spin_at(cluster, N1)?;
    hop(&deputy, "spin", Doing::Computing, N2)?;
    cluster.sh(N1, &format!("kill -9 {}", deputy.pid()))?;
    deputy.must_end(End::Signal(9))?;
    eventually(SOON, || {
        let left = task(cluster, N2, deputy.pid())?;
        Ok(left.map(|_| "the guest lives on without its deputy".to_owned()))
    })?;

    let mut watched = spin_at(cluster, N2)?;
    let script = format!(
        "import os, select, signal\n\
         fd = os.pidfd_open({})\n\
         signal.pidfd_send_signal(fd, signal.SIGKILL)\n\
         print(len(select.select([fd], [], [], 60)[0]))",
        watched.pid()
    );
    let seen = cluster.exec_as_user(N1, &["python3", "-c", &script], SOON * 2)?;
    ensure!(seen.text().trim() == "1", "{}", seen.evidence());
    watched.must_end(End::Signal(9))?;

    let mut reader = Proc::start(cluster, &Start::system(&["bc"]))?;
    reader.input(b"6 * 7\n")?;
    reader.wait_line("42", SOON)?;
    hop(&reader, "bc", Doing::Sleeping, N2)?;
    reader.input(b"7 * 8\n")?;
    reader.wait_line("56", SOON)?;
    reader.close_input()?;
    // The status is lost if the host has reaped the process before its end is noticed.
    let end = reader.wait_end(SOON)?;
    ensure!(matches!(end, End::Exit(0) | End::Signal(9)), "{end:?}");
    cluster.reload("no_memory=0")
}

/// If a node has no PID left, it creates no process, and takes none from the range of the next node.
fn numbers(cluster: &Cluster) -> Result<()> {
    let count = "ls -d /proc/[0-9]*/task/[0-9]* | wc -l";
    let in_use: u32 = cluster.sh(N2, count)?.trim().parse()?;
    cluster.reload_on(&[N2], &format!("numbers={}", in_use + 200))?;
    let script = Start::system(&["python3", "-c", FORKS]).home(N2);
    let mut forks = Proc::start(cluster, &script)?;
    let said = forks.wait_line("made", SOON)?;
    let made = said.split(' ').skip(1).map(str::parse);
    let made = made.collect::<Result<Vec<u32>, _>>()?;
    let range = first_pid(N2)..first_pid(N2) + 97_280;
    ensure!(
        matches!(made[..], [1..400, low, high] if range.contains(&low) && range.contains(&high)),
        "{said}"
    );
    forks.must_end(End::Exit(0))?;
    cluster.reload_on(&[N2], "numbers=0")
}
