// SPDX-License-Identifier: MIT OR Apache-2.0

//! The demonstration. An ssh login outlives the reboot of n1. A Python program in a terminal of n1 computes and prints,
//! and is moved from node to node meanwhile. Then n1 is rebooted, and a user finds his work in tmux as he left it there.
//! At last ordinary `ps`, `top` and `kill` on n1 work on the programs of all nodes, and the cluster evens its load out.
//!
//! The exit status is 0 only if no output was lost, repeated or wrong, tmux kept its processes and their data, and each
//! tool showed the right processes.

#![forbid(unsafe_code)]

use std::io::{IsTerminal, Write, stdout};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use ssi_tests::checkpoint::login;
use ssi_tests::cluster::balance;
use ssi_tests::drain::work::{PROCESSES, WINDOWS, Work};
use ssi_tests::harness::cluster::{Cluster, Kind, N1, N2, N3, Node, Shape};
use ssi_tests::harness::lines;
use ssi_tests::harness::place::{Doing, prove_runs, task};
use ssi_tests::harness::proc::{End, Io, PASSED, Proc, Start};
use ssi_tests::harness::ssictl::{find, last_json};

/// Steps of the computation between two lines. An emulated processor prints a few lines per second.
const STEPS: u32 = 50_000;
/// Longest duration of a step of the reboot.
const REBOOT_STEP: Duration = Duration::from_secs(120);
/// Time to watch before the next migration.
const WATCH: Duration = Duration::from_secs(4);
/// Number of last lines of a window that are printed.
const WINDOW_LINES: usize = 4;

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

/// Prints the lines of the program as they arrive.
struct Screen<'a, 'c> {
    proc: &'a Proc<'c>,
    printed: usize,
}

impl Screen<'_, '_> {
    fn show(&mut self) {
        let lines = self.proc.lines();
        for (_, line) in lines.iter().skip(self.printed) {
            if !line.starts_with("@launch") {
                println!("   n1 terminal | {line}");
            }
        }
        self.printed = lines.len();
        // An error means that the reader has closed the output.
        let _ = stdout().flush();
    }

    fn show_for(&mut self, time: Duration) {
        let end = Instant::now() + time;
        while Instant::now() < end {
            self.show();
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// Continues to print while `work` runs.
    fn show_while<T: Send>(&mut self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        thread::scope(|scope| {
            let working = scope.spawn(work);
            while !working.is_finished() {
                self.show();
                thread::sleep(Duration::from_millis(20));
            }
            working
                .join()
                .unwrap_or_else(|_| anyhow::bail!("a thread panicked"))
        })
    }
}

fn demo() -> Result<()> {
    let name = std::env::var("CLUSTER").unwrap_or_else(|_| format!("demo{}", std::process::id()));
    say("Starting three virtual machines, n1, n2 and n3: the module is loaded, ssid runs on each.");
    let start = Instant::now();
    let shape = Shape {
        nodes: 3,
        options: vec!["--template"],
    };
    let cluster = Cluster::up(&name, shape)?;
    say(&format!(
        "They are up after {:.0} s.\n",
        start.elapsed().as_secs_f64()
    ));

    login::outlives_reboot(&cluster, |text| println!("{text}"))?;
    println!();

    let script = cluster.program(Kind::Script, "compute.py", &cluster.nodes())?;
    let steps = STEPS.to_string();
    say("At a terminal of n1:  python3 compute.py");
    say(
        "It computes a long chain of numbers and prints one now and then. No number can be had without all before it.",
    );
    let mut proc = Proc::start(
        &cluster,
        &Start::system(&["python3", &script, &steps]).io(Io::Terminal),
    )?;
    proc.ready()?;
    let mut screen = Screen {
        proc: &proc,
        printed: 0,
    };
    screen.show_for(WATCH);
    for to in [N2, N3, N1] {
        let text = screen.show_while(|| step(&cluster, &proc, to))?;
        say(&text);
        screen.show_for(WATCH);
    }
    say("\nIt is told to end.");
    proc.tell()?;
    let end = proc.wait_end(Duration::from_secs(60))?;
    ensure!(
        end == End::Exit(PASSED),
        "its parent on n1 saw {end:?}\n{}",
        proc.evidence()
    );

    let all = proc.lines();
    let count = lines::check_chain(all.iter().map(|(_, line)| line.as_str()), STEPS)?;
    let mut moments: Vec<Instant> = all
        .iter()
        .filter(|(_, line)| line.starts_with("LINE"))
        .map(|(at, _)| *at)
        .collect();
    moments.sort();
    let mut pauses: Vec<Duration> = moments.windows(2).map(|pair| pair[1] - pair[0]).collect();
    pauses.sort();
    let usual = pauses.get(pauses.len() / 2).copied().unwrap_or_default();
    let longest = pauses.last().copied().unwrap_or_default();
    say(&format!(
        "{count} lines came, each once, in order and right; usually {} ms apart, at most {} ms.\nIts parent on n1 saw it \
         exit with {PASSED}, as always.",
        usual.as_millis(),
        longest.as_millis()
    ));
    reboot(&cluster)?;
    // n1 has its original disk again.
    let script = cluster.program(Kind::Script, "compute.py", &cluster.nodes())?;
    one_machine(&cluster, &script)?;
    cluster.check()
}

/// n1 is drained and rebooted while a user has work in tmux there.
fn reboot(cluster: &Cluster) -> Result<()> {
    say(
        "\n== A user works in tmux on n1: Python with 8 MiB of random data, two jobs, a pipeline and a simulation.\n",
    );
    let began = Instant::now();
    let work = ShownWork::begin(cluster)?;
    work.show(N1)?;

    say("\n== n1 needs a reboot.\n");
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
    say(&format!(
        "\n== n1 has no power. On {host}, the logs in the shared /home go on:\n"
    ));
    work.must_go_on(host)?;
    say("\n== n1 boots.");
    cluster.start(N1)?;
    cluster.wait_linked(&cluster.nodes())?;
    say(&format!(
        "\n== Meanwhile the user goes on working, on {host}.\n"
    ));
    work.attach(host)?;
    work.show(host)?;
    work.must_be_on(host)?;

    say("\n== The work is fetched home.\n");
    administer(cluster, &["node", "uncordon", "n1", "--bring-back"])?;
    work.attach(N1)?;
    work.must_be_on(N1)?;
    work.must_go_on(N1)?;
    say(&format!(
        "\n== The work has outlived the reboot, and no log has missed a step. All this took {} s.",
        began.elapsed().as_secs()
    ));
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

    /// Prints the last lines of each window, and leaves time to read them.
    fn show(&self, on: Node) -> Result<()> {
        for name in WINDOWS {
            let shown = self.work.contents(on, name)?;
            let lines: Vec<&str> = shown.trim_end().lines().collect();
            for line in &lines[lines.len().saturating_sub(WINDOW_LINES)..] {
                println!("   {on} {name:<10} | {line}");
            }
            println!();
        }
        thread::sleep(WATCH);
        Ok(())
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
            "== Python has the same data. The shell has its two jobs, of which one is still stopped.\n",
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

    /// Checks that the pipeline and all threads of the simulation write further steps, and prints which.
    fn must_go_on(&self, on: Node) -> Result<()> {
        let [before, now] = self.work.must_go_on(on)?;
        for (writer, step) in &before {
            println!("   {writer:<13} from step {step} to {}", now[writer]);
        }
        Ok(())
    }
}

/// Shows the processes of all nodes as if they ran on one machine, and controls them.
fn one_machine(cluster: &Cluster, script: &str) -> Result<()> {
    say(
        "\n== The same program is started on each node. Somebody who has logged in to n1 uses the usual tools:\n",
    );
    let words = ["python3", script, "1000000"];
    let mut procs = Vec::new();
    for home in cluster.nodes() {
        let proc = Proc::start(cluster, &Start::system(&words).home(home))?;
        proc.ready()?;
        procs.push(proc);
    }
    thread::sleep(WATCH);
    let session = |command: &str| -> Result<String> {
        println!("user@n1$ {command}");
        let words = ["ssictl", "shell", "-c", command];
        let output = cluster.exec_as_user(N1, &words, Duration::from_secs(60))?;
        ensure!(output.status == 0, "{command}: {}", output.evidence());
        print!("{}", output.text());
        Ok(output.text())
    };
    for command in [
        "ps -C python3 -o pid,ppid,user,stat,time,args",
        "top -b -n 2 -d 2 -w 100 | grep -E 'PID|python3' | tail -n 4",
    ] {
        let said = session(command)?;
        for proc in &procs {
            let pid = proc.pid().to_string();
            ensure!(said.contains(&pid), "{command} does not show {pid}");
        }
    }
    for mut proc in procs {
        session(&format!("kill {}", proc.pid()))?;
        proc.must_end(End::Signal(15))?;
        say(&format!(
            "== Process {} of {} has ended.",
            proc.pid(),
            proc.home()
        ));
    }

    say("\n== Six busy programs are started on n1, which has two CPUs.\n");
    let jobs = balance::spin(cluster, 6)?;
    thread::sleep(WATCH);
    session("ssictl top --once | head -n 12")?;
    say("\n== The cluster evens itself out.\n");
    administer(cluster, &["balance", "on"])?;
    let nodes = balance::wait_spread(cluster, &jobs, [2, 2, 2])?;
    thread::sleep(WATCH);
    session("ssictl top --once | head -n 12")?;
    let moved = nodes
        .iter()
        .position(|node| *node != N1)
        .context("none has moved")?;
    session(&format!("ssictl why --placed {}", jobs[moved].pid()))?;
    balance::end(jobs)
}

/// Moves the program, and reports what the kernels say about it.
fn step(cluster: &Cluster, proc: &Proc<'_>, to: Node) -> Result<String> {
    let pid = proc.pid().to_string();
    let words = [
        "migrate",
        pid.as_str(),
        "--to",
        &to.to_string(),
        "--wait",
        "-o",
        "json",
    ];
    let output = cluster.ssictl(N1, &words)?;
    ensure!(
        output.status == 0,
        "ssictl migrate {pid} --to {to}: {}",
        output.evidence()
    );
    let report = last_json(&output)?;
    let ticks = || {
        Ok::<_, anyhow::Error>(
            task(cluster, to, proc.pid())?
                .context("it has ended")?
                .ticks,
        )
    };
    let before = ticks()?;
    prove_runs(cluster, proc.pid(), "python3", N1, to, Doing::Printing)?;
    let ticks = ticks()?.saturating_sub(before);
    let number = |key: &str| {
        find(&report, key)
            .and_then(Value::as_u64)
            .with_context(|| format!("no {key} in {report}"))
    };
    let bytes = number("image_bytes")? + number("fetched_bytes")? + number("pushed_bytes")?;
    let other = if to == N1 {
        ""
    } else {
        "; n1 keeps its deputy, which does next to nothing"
    };
    Ok(format!(
        "\n== ssictl migrate {pid} --to {to}\n== Process {pid} is run by the kernel of {to} now, which has given it {:.1} s more of \
         its CPU{other}.\n== It was frozen for {:.1} ms; {} KiB moved.\n",
        ticks as f64 / 100.0,
        number("committed_us")? as f64 / 1000.0,
        bytes.div_ceil(1024),
    ))
}
