// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs that use a terminal of their home node.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::host::eventually;
use crate::harness::place::{Doing, prove_runs, task};
use crate::harness::proc::{End, Io, PASSED, Proc, Start};
use crate::harness::ssictl::{find, migrate};
use crate::harness::suite::Test;
use crate::moves::travel;

pub(crate) const SOON: Duration = Duration::from_secs(60);

/// The tests.
pub fn tests() -> Vec<Test> {
    let tests = vec![
        Test::new("terminal-show", show),
        Test::new("terminal-raw", raw),
        Test::new("terminal-interrupt", interrupt),
        Test::new("terminal-shell", shell),
        Test::new("terminal-session", session),
        Test::new("terminal-hangup", hangup),
        Test::new("terminal-many", many),
    ];
    tests.into_iter().map(Test::calm).collect()
}

/// Waits until no node has such a task.
pub(crate) fn gone(cluster: &Cluster, pid: u32) -> Result<()> {
    for node in cluster.nodes() {
        eventually(Duration::from_secs(20), || {
            Ok(task(cluster, node, pid)?
                .map(|task| format!("{node} still has a task {pid}: {task:?}")))
        })?;
    }
    Ok(())
}

/// The processor time of the task on n2, or on n1 if nothing moves.
fn ticks(cluster: &Cluster, pid: u32) -> Result<u64> {
    let at = if cluster.has_ssi() { N2 } else { N1 };
    Ok(task(cluster, at, pid)?
        .with_context(|| format!("no task {pid} on {at}"))?
        .ticks)
}

pub(crate) fn must_stand_still(cluster: &Cluster, pid: u32) -> Result<()> {
    eventually(Duration::from_secs(20), || {
        let before = ticks(cluster, pid)?;
        std::thread::sleep(Duration::from_millis(700));
        let after = ticks(cluster, pid)?;
        Ok((after > before).then(|| format!("{pid} is stopped and used {} ticks", after - before)))
    })
}

/// The program keeps its knowledge of the terminal, and receives lines that are typed at home.
fn show(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("terminal show").io(Io::Terminal))?;
    proc.ready()?;
    for (number, to) in [N2, N3, N1, N2].into_iter().enumerate() {
        travel(&proc, "terminal", Doing::Sleeping, &[to])?;
        proc.input(format!("word{number}\n").as_bytes())?;
        proc.wait_line(&format!("HEARD word{number} at "), SOON)?;
    }
    proc.input(b"end\n")?;
    proc.must_end(End::Exit(PASSED))
}

/// The program waits with `poll` for single keys, without echo.
fn raw(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("terminal raw").io(Io::Terminal))?;
    proc.ready()?;
    for (key, to) in [(b'a', N2), (3, N3), (b'c', N1), (26, N2)] {
        travel(&proc, "terminal", Doing::Sleeping, &[to])?;
        proc.input(&[key])?;
        proc.wait_line(&format!("KEY {key}"), SOON)?;
    }
    proc.input(b"q")?;
    proc.must_end(End::Exit(PASSED))
}

/// The interrupt key at home ends a program on another node.
fn interrupt(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("terminal spin").io(Io::Terminal))?;
    proc.ready()?;
    travel(&proc, "terminal", Doing::Computing, &[N2])?;
    proc.input(&[3])?;
    proc.must_end(End::Signal(2))?;
    gone(cluster, proc.pid())
}

/// A job of an interactive shell is moved, stopped, continued, put into the background and interrupted.
fn shell(cluster: &Cluster) -> Result<()> {
    let program = cluster.program(
        crate::harness::cluster::Kind::Dynamic,
        "terminal",
        &cluster.nodes(),
    )?;
    let mut bash = Proc::start(
        cluster,
        &Start::system(&["bash", "--norc", "-i"]).io(Io::Terminal),
    )?;
    // The quotes distinguish the echo of the typed line from its output.
    bash.input(b"PS1=; echo sh''ell\n")?;
    bash.wait_line("shell", SOON)?;
    bash.input(format!("GO=/run/tests/never {program} spin\n").as_bytes())?;
    bash.ready()?;
    let find = format!("pgrep -x -P {} terminal", bash.pid());
    let pid: u32 = cluster.sh(N1, &find)?.parse()?;
    let runs = |at| prove_runs(cluster, pid, "terminal", N1, at, Doing::Computing);
    let go_to = |to| -> Result<()> {
        if cluster.has_ssi() {
            migrate(cluster, N1, pid, to)?;
            return runs(to);
        }
        runs(N1)
    };
    go_to(N2)?;

    bash.input(&[26])?;
    bash.wait_line("Stopped", SOON)?;
    must_stand_still(cluster, pid)?;
    bash.input(b"bg; echo in''back\n")?;
    bash.wait_line("inback", SOON)?;
    go_to(N3)?;
    bash.input(b"jobs; echo list''ed\n")?;
    bash.wait_line("listed", SOON)?;
    bash.wait_line("Running", Duration::from_secs(5))?;
    bash.input(b"fg\n")?;
    go_to(N2)?;
    bash.input(&[3])?;
    bash.input(b"echo status''=$?\n")?;
    let line = bash.wait_line("status=", SOON)?;
    if !line.contains("status=130") {
        bail!("the shell says {line}\n{}", bash.evidence());
    }
    gone(cluster, pid)?;
    bash.input(b"exit 3\n")?;
    bash.must_end(End::Exit(3))
}

/// An interactive shell that leads its session moves, as one that sshd or a terminal emulator has started. On each node it has
/// a terminal with job control.
fn session(cluster: &Cluster) -> Result<()> {
    let program = cluster.program(
        crate::harness::cluster::Kind::Dynamic,
        "terminal",
        &cluster.nodes(),
    )?;
    let start = ["script", "-qefc", "TERM=dumb bash --norc -i", "/dev/null"];
    let mut outer = Proc::start(cluster, &Start::system(&start).io(Io::Terminal))?;
    outer.input(b"PS1=; echo pid''=$$ tty''=$(tty)\n")?;
    let line = outer.wait_line("pid=", SOON)?;
    let (pid, tty) = line
        .trim()
        .split_once("pid=")
        .and_then(|(_, rest)| rest.split_once(" tty="))
        .with_context(|| format!("the shell says {line}"))?;
    let pid: u32 = pid.parse()?;

    for (round, to) in [N2, N1, N2, N3].into_iter().enumerate() {
        // A job in the background goes with the shell.
        outer.input(format!("sleep 1000 & echo job''{round}\n").as_bytes())?;
        outer.wait_line(&format!("job{round}"), SOON)?;
        if cluster.has_ssi() {
            migrate(cluster, N1, pid, to).with_context(|| outer.evidence())?;
            prove_runs(cluster, pid, "bash", N1, to, Doing::Sleeping)?;
        }
        outer.input(format!("tty; GO=/run/tests/never {program} spin\n").as_bytes())?;
        outer.wait_line("/dev/pts/", SOON)?;
        outer.wait_lines_with("READY", 2 * round + 1, SOON)?;
        outer.input(&[3])?;
        outer.input(format!("echo end''{round}=$?\n").as_bytes())?;
        let line = outer.wait_line(&format!("end{round}="), SOON)?;
        ensure!(line.contains("=130"), "{line}\n{}", outer.evidence());

        outer.input(format!("GO=/run/tests/never {program} spin\n").as_bytes())?;
        outer.wait_lines_with("READY", 2 * round + 2, SOON)?;
        outer.input(&[26])?;
        outer.wait_lines_with("Stopped", round + 1, SOON)?;
        outer.input(
            format!("kill %%; wait %%; kill %sleep; wait %sleep; echo wait''{round}=$?\n")
                .as_bytes(),
        )?;
        let line = outer.wait_line(&format!("wait{round}="), SOON)?;
        ensure!(line.contains("=143"), "{line}\n{}", outer.evidence());

        cluster.sh(N1, &format!("stty -F {tty} rows {} cols 90", 40 + round))?;
        outer.input(format!("sleep 0.2; echo size''{round}=$(stty size)\n").as_bytes())?;
        outer.wait_line(&format!("size{round}={} 90", 40 + round), SOON)?;
    }
    outer.input(b"exit 3\n")?;
    outer.must_end(End::Exit(3))?;
    gone(cluster, pid)
}

/// The master of a terminal is closed at home while its session is away. The leader hears of that once, and its job when
/// the leader has ended.
fn hangup(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("terminal hangup"))?;
    let leader: u32 = proc.wait_report("LEADER ", SOON)?.parse()?;
    if cluster.has_ssi() {
        migrate(cluster, N1, leader, N2).with_context(|| proc.evidence())?;
        prove_runs(cluster, leader, "terminal", N1, N2, Doing::Sleeping)?;
    }
    proc.tell()?;
    proc.wait_line("JOB HUNG UP", SOON)?;
    proc.must_pass()?;
    gone(cluster, leader)
}

/// Terminals are read without a pause, and whole: some hold more than the 4 KiB that one read gets.
fn many(cluster: &Cluster) -> Result<()> {
    const PROGRAM: &str = "import os, time, tty
pairs, text = [os.openpty() for _ in range(500)], bytes(range(250)) * 28
for pair in pairs[::25]:
    tty.setraw(pair[1])
    for end in pair: assert os.write(end, text) == len(text)
print('READY', flush=True)
while not os.path.exists(os.environ['GO'] + '.1'): time.sleep(0.1)
for pair in pairs[::25]:
    for end in pair: assert open(end, 'rb', closefd=False).read(len(text)) == text
os._exit(33)";
    // Two sleeps of one tick for each end.
    const LIMIT_US: u64 = 8_000_000;
    let mut proc = Proc::start(cluster, &Start::system(&["python3", "-c", PROGRAM]))?;
    proc.ready()?;
    let report = migrate(cluster, N1, proc.pid(), N2)?;
    let took = find(&report, "sent_us").and_then(serde_json::Value::as_u64);
    ensure!(took.is_some_and(|us| us < LIMIT_US), "too slow: {report}");
    proc.must_pass()
}
