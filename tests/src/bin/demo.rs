// SPDX-License-Identifier: MIT OR Apache-2.0

//! The demonstration. An ssh login and a tmux outlive reboots of n1, and a Python program moves from node to node. At last
//! ordinary `ps` and `kill` on n1 work on the programs of all nodes, and the cluster evens its load out.
//!
//! The exit status is 0 only if no output was lost, repeated or wrong, tmux kept its processes and their data, and each
//! tool showed the right processes.

#![forbid(unsafe_code)]

use std::io::{IsTerminal, stdout};
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ssi_tests::checkpoint::login;
use ssi_tests::cluster::balance;
use ssi_tests::drain::work::{PROCESSES, WINDOWS, Work};
use ssi_tests::harness::cluster::{Cluster, Kind, N1, N2, N3, Node, Shape};
use ssi_tests::harness::lines;
use ssi_tests::harness::place::{Doing, prove_runs};
use ssi_tests::harness::proc::{End, Io, PASSED, Proc, Start};

/// Steps of the computation between two lines. An emulated processor prints a few lines per second.
const STEPS: u32 = 50_000;
/// Longest duration of a step of the reboot.
const REBOOT_STEP: Duration = Duration::from_secs(120);
/// Time for which a program computes before the next step.
const WATCH: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    match demo() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("demo: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn say(text: &str) {
    if stdout().is_terminal() {
        println!("\x1b[1m{text}\x1b[0m");
    } else {
        println!("{text}");
    }
}

fn demo() -> Result<()> {
    let name = std::env::var("CLUSTER").unwrap_or_else(|_| format!("demo{}", std::process::id()));
    say(
        "== Three virtual machines start: n1, n2 and n3. Each has Debian's kernel, the module and ssid.",
    );
    let shape = Shape {
        nodes: 3,
        options: vec!["--template"],
    };
    let cluster = Cluster::up(&name, shape)?;
    say("\n1. An ssh login outlives the reboot of its server\n");
    login::outlives_reboot(&cluster, |text| println!("{text}"))?;
    say("\n2. A tmux goes on running while its server reboots\n");
    reboot(&cluster)?;
    // n1 has its original disk again.
    let script = cluster.program(Kind::Script, "compute.py", &cluster.nodes())?;
    say("\n3. A program moves while it computes, and keeps its terminal\n");
    travel(&cluster, &script)?;
    say("\n4. The nodes look like one machine\n");
    one_machine(&cluster, &script)?;
    even_out(&cluster)?;
    cluster.check()
}

/// A program at a terminal of n1 moves through all nodes.
fn travel(cluster: &Cluster, script: &str) -> Result<()> {
    println!("user@n1$ python3 compute.py");
    let steps = STEPS.to_string();
    let start = Start::system(&["python3", script, &steps]).io(Io::Terminal);
    let mut proc = Proc::start(cluster, &start)?;
    proc.ready()?;
    let pid = proc.pid().to_string();
    for to in [N2, N3, N1] {
        administer(cluster, &["migrate", &pid, "--to", &to.to_string()])?;
        prove_runs(cluster, proc.pid(), "python3", N1, to, Doing::Printing)?;
        thread::sleep(WATCH);
    }
    proc.tell()?;
    proc.must_end(End::Exit(PASSED))?;
    let all = proc.lines();
    let count = lines::check_chain(all.iter().map(|(_, line)| line.as_str()), STEPS)?;
    say(&format!(
        "== It has printed {count} numbers on n1, each of which depends on all before. None is missing or wrong."
    ));
    Ok(())
}

/// n1 is drained and rebooted while a user has work in tmux there.
fn reboot(cluster: &Cluster) -> Result<()> {
    say(
        "== A user works in tmux on n1: Python with 8 MiB of random data, two jobs, a pipeline and a simulation.",
    );
    let work = ShownWork::begin(cluster)?;
    let said = administer(cluster, &["drain", "n1"])?;
    ensure!(
        said.ends_with("n1 is empty: safe to reboot"),
        "n1 is not empty"
    );
    let has_moved_to =
        |to: &Node| said.contains(&format!("tmux: server (user 1000) moved to {to}"));
    let host = [N2, N3].into_iter().find(has_moved_to);
    let host = host.context("tmux has not moved")?;

    cluster.kill(N1)?;
    say(&format!("== n1 has no power. The work goes on, on {host}."));
    work.must_go_on(host)?;
    work.attach(host)?;
    work.must_be_on(host)?;
    say("== n1 boots.");
    cluster.start(N1)?;
    cluster.wait_linked(&cluster.nodes())?;
    administer(cluster, &["node", "uncordon", "n1", "--bring-back"])?;
    work.attach(N1)?;
    work.must_be_on(N1)?;
    work.must_go_on(N1)?;
    say("== The work has outlived the reboot, and no log has missed a step.");
    work.work.tmux(N1, &["kill-server"]).map(drop)
}

/// Runs `ssictl` as root on n1, for all to see. It must succeed. Returns its output.
fn administer(cluster: &Cluster, words: &[&str]) -> Result<String> {
    println!("root@n1# ssictl {}", words.join(" "));
    let output = cluster.ssictl_within(N1, words, REBOOT_STEP)?;
    ensure!(output.status == 0, "{}", output.evidence());
    print!("{}{}", output.errors(), output.text());
    Ok(output.text().trim_end().to_owned())
}

/// The work of the user in tmux, and how it was when he left it on n1.
struct ShownWork<'c> {
    work: Work<'c>,
    /// What Python has printed: the checksum of its data, and its PID.
    data: String,
    /// The result of [`Work::processes`].
    processes: String,
}

impl<'c> ShownWork<'c> {
    /// Starts tmux on n1, and types the commands of each window.
    fn begin(cluster: &'c Cluster) -> Result<Self> {
        let work = Work {
            cluster,
            answers_in: REBOOT_STEP,
            changes_in: REBOOT_STEP,
        };
        let simulation = cluster.program(Kind::Script, "simulation.py", &[N1])?;
        cluster.sh(N1, &format!("cp {simulation} /home/user"))?;
        let mut create = "new-session";
        for window in WINDOWS {
            work.tmux(N1, &[create, "-d", "-n", window])?;
            create = "new-window";
        }
        Ok(Self {
            data: work.begin("python3 simulation.py | tee simulation.log")?,
            processes: work.processes(N1)?,
            work,
        })
    }

    /// The user attaches to tmux at a terminal, asks Python for its data and the shell for its jobs, and detaches.
    fn attach(&self, on: Node) -> Result<()> {
        self.work.tmux(on, &["select-window", "-t", "python"])?;
        println!("user@{on}$ tmux attach");
        let start = Start::system(&["env", "TERM=vt100", "tmux", "attach"]);
        let mut terminal = Proc::start(self.work.cluster, &start.home(on).io(Io::Terminal))?;
        self.work.must_be_as_left(on, &mut terminal, &self.data)?;
        // Ctrl-B and d detach.
        terminal.input(b"\x02d")?;
        terminal.must_end(End::Exit(0))?;
        say(
            "== Python has the same data. The shell has its two jobs, of which one is still stopped.",
        );
        Ok(())
    }

    /// Checks that the kernel of a node has all processes of the work.
    fn must_be_on(&self, on: Node) -> Result<()> {
        let (before, now) = (&self.processes, self.work.processes(on)?);
        ensure!(now == *before, "n1 had\n{before}\nand {on} has\n{now}");
        say(&format!(
            "== The kernel of {on} has all {PROCESSES} processes, with the same PIDs and parents."
        ));
        Ok(())
    }

    /// Checks that the pipeline and all threads of the simulation write further steps.
    fn must_go_on(&self, on: Node) -> Result<()> {
        let [before, now] = self.work.must_go_on(on)?;
        let (from, to) = (before["pipeline"], now["pipeline"]);
        let others = before.len() - 1;
        say(&format!(
            "== The pipeline has written the steps {from} to {to} to its log in /home, and {others} threads theirs."
        ));
        Ok(())
    }
}

/// Runs a command in a cluster session of the user on n1, for all to see. It must succeed. Returns its output.
fn in_session(cluster: &Cluster, command: &str) -> Result<String> {
    println!("user@n1$ {command}");
    let words = ["ssictl", "shell", "-c", command];
    let output = cluster.exec_as_user(N1, &words, Duration::from_secs(60))?;
    ensure!(output.status == 0, "{command}: {}", output.evidence());
    print!("{}", output.text());
    Ok(output.text())
}

/// The usual tools show and end the processes of all nodes.
fn one_machine(cluster: &Cluster, script: &str) -> Result<()> {
    say("== Python runs on each node. Somebody logs in to n1.");
    let words = ["python3", script, "1000000"];
    let mut procs = Vec::new();
    for home in cluster.nodes() {
        let proc = Proc::start(cluster, &Start::system(&words).home(home))?;
        proc.ready()?;
        procs.push(proc);
    }
    thread::sleep(WATCH);
    let pids = Vec::from_iter(procs.iter().map(|proc| proc.pid().to_string()));
    let said = in_session(cluster, "ps -C python3 -o pid,user,stat,time,comm")?;
    ensure!(pids.iter().all(|pid| said.contains(pid)), "ps lacks one");
    in_session(cluster, &format!("kill {}", pids.join(" ")))?;
    procs
        .iter_mut()
        .try_for_each(|proc| proc.must_end(End::Signal(15)))
}

/// Balancing spreads busy programs over the nodes.
fn even_out(cluster: &Cluster) -> Result<()> {
    say("== All three have ended. Now six busy programs start on n1, which has two CPUs.");
    let jobs = balance::spin(cluster, 6)?;
    administer(cluster, &["balance", "on"])?;
    let nodes = balance::wait_spread(cluster, &jobs, [2, 2, 2])?;
    let moved = nodes.iter().position(|node| *node != N1);
    let moved = jobs[moved.context("none has moved")?].pid();
    in_session(cluster, &format!("ssictl why --placed {moved}"))?;
    say("== Each node runs two of them.");
    balance::end(jobs)
}
