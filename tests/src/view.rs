// SPDX-License-Identifier: MIT OR Apache-2.0

//! Cluster sessions: ordinary process tools work unchanged on the processes of all nodes, for an ordinary user.

pub mod others;
pub mod remote;
pub mod session;

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::tool::spin_at;
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::place::Doing;
use crate::harness::proc::{End, Io, Proc, Start};
use crate::harness::suite::Test;
use crate::moves::hop;

/// Longest duration of one command, on a busy host.
const LOOK: Duration = Duration::from_secs(60);

/// Finds processes by name, and lists them if psutil can examine them completely.
const PSUTIL: &str = "import psutil
for p in psutil.process_iter([\"name\"]):
    if p.info[\"name\"] == \"listed\": print(p.as_dict()[\"pid\"])";

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("view-arrived", arrived),
        Test::new("view-list", list).calm(),
        Test::new("view-away", away).calm(),
        Test::new("view-inside", inside).calm(),
        Test::new("view-kill", kill).calm(),
        Test::new("view-pidfd", pidfd).calm(),
        Test::new("view-priority", priority).calm(),
        Test::new("view-names", names).calm(),
        Test::new("view-threads", threads).calm(),
        Test::new("view-sums", sums).calm(),
        Test::new("view-users", users).calm(),
        Test::new("view-churn", churn).calm(),
        Test::new("view-login", login).calm(),
        Test::new("view-many", many),
        Test::new("view-hidden", hidden),
        Test::new("view-frozen", frozen),
        Test::new("view-module", module),
    ]
}

/// The output of a command in a session of the ordinary user. It must succeed.
pub(crate) fn look(cluster: &Cluster, on: Node, command: &str) -> Result<String> {
    let output = cluster.exec_as_user(on, &["ssictl", "shell", "-c", command], LOOK)?;
    ensure!(
        output.status == 0,
        "`{command}` in a session on {on}: {}",
        output.evidence()
    );
    Ok(output.text().trim_end().to_owned())
}

/// Waits until sessions on a node show these processes with the names of their programs. The records of other nodes may be
/// two seconds old, and a slow node is not waited for. A later look never finds older records.
pub(crate) fn wait_seen(cluster: &Cluster, on: Node, all: &[(u32, &str)]) -> Result<()> {
    let pids: Vec<String> = all.iter().map(|(pid, _)| pid.to_string()).collect();
    let command = format!("ps -ww -o pid=,comm=,args= -p {} || true", pids.join(","));
    eventually(LOOK, || {
        let said = look(cluster, on, &command)?;
        let is_seen = all.iter().zip(&pids).all(|(&(_, name), pid)| {
            said.lines().any(|line| {
                let words: Vec<&str> = line.split_whitespace().collect();
                words.starts_with(&[pid.as_str(), name])
                    && words.get(2).is_some_and(|program| program.ends_with(name))
            })
        });
        Ok((!is_seen).then(|| format!("of {all:?}, {on} sees only:\n{said}")))
    })
}

/// Waits until a command in a session has this output, whatever its status is.
fn wait_said(cluster: &Cluster, on: Node, command: &str, want: &str) -> Result<()> {
    eventually(LOOK, || {
        let said = look(cluster, on, &format!("{command}; true"))?;
        Ok((said.trim() != want).then(|| format!("`{command}` on {on} says {said}, not {want}")))
    })
}

/// A program of the ordinary user, with a name that no other process has.
fn named<'c>(cluster: &'c Cluster, name: &str, home: Node) -> Result<Proc<'c>> {
    let path = format!("/home/user/{name}");
    let copy = format!("cp /bin/sleep '{path}.new' && mv '{path}.new' '{path}'");
    cluster.sh(N1, &copy)?;
    let proc = Proc::start(cluster, &Start::system(&[&path, "1000"]).home(home))?;
    eventually(LOOK, || {
        let comm = cluster.read(home, &format!("/proc/{}/comm", proc.pid()))?;
        let comm = comm.unwrap_or_default();
        Ok((comm.trim_end_matches('\n') != name).then_some(comm))
    })?;
    Ok(proc)
}

/// Each tool lists each process once, on every node. The processes sleep, because tools are slow on busy nodes.
fn list(cluster: &Cluster) -> Result<()> {
    let mut procs = Vec::new();
    for home in cluster.nodes() {
        procs.push(named(cluster, "listed", home)?);
    }
    let tools = [
        "ps -e",
        "ps aux",
        "ps axjf",
        "ps -eLo pid",
        "top -b -n 1 -w 200 | sed 1,7d",
        "pgrep -a listed",
        "pidof listed",
        "ls /proc",
        &format!("python3 -c '{PSUTIL}'"),
    ];
    let listed: Vec<(u32, &str)> = procs.iter().map(|p| (p.pid(), "listed")).collect();
    for on in cluster.nodes() {
        wait_seen(cluster, on, &listed)?;
        // All tools on one node, and only the first on the others.
        for tool in tools.iter().take(if on == N1 { tools.len() } else { 1 }) {
            let said = look(cluster, on, tool)?;
            for proc in &procs {
                let pid = proc.pid().to_string();
                let names_it = |line: &&str| line.split_whitespace().take(4).any(|w| w == pid);
                ensure!(
                    said.lines().filter(names_it).count() == 1,
                    "`{tool}` on {on} does not list {pid} once:\n{said}"
                );
            }
        }
        let pids: Vec<String> = procs.iter().map(|p| p.pid().to_string()).collect();
        let pids = pids.join(" ");
        let users = look(cluster, on, &format!("ps -o user= -p '{pids}'"))?;
        ensure!(users.split_whitespace().eq(["user"; 3]), "on {on}: {users}");
        let tree = look(cluster, on, "pstree -p 1")?;
        ensure!(
            procs
                .iter()
                .all(|p| tree.contains(&format!("({})", p.pid()))),
            "pstree on {on}:\n{tree}"
        );
        // The reader closes the pipe early.
        look(cluster, on, "ps -ef | head -n 1; ls /proc | head -n 1")?;
        let outside = cluster.sh(on, "echo /proc/[0-9]*")?;
        for proc in &procs {
            let path = format!("/proc/{}", proc.pid());
            ensure!(
                outside.split(' ').any(|word| word == path) == (proc.home() == on),
                "{path} is of {}, and outside of sessions {on} has {outside}",
                proc.home()
            );
        }
    }
    for mut proc in procs {
        look(cluster, N1, &format!("kill {}", proc.pid()))?;
        proc.must_end(End::Signal(15))?;
    }
    Ok(())
}

/// A process that is away from home is shown with its own state, not that of its deputy. This holds on its home node,
/// its host and a third node.
fn away(cluster: &Cluster) -> Result<()> {
    // It never sleeps, so that its state is not that of its deputy.
    let mut proc = Proc::start(cluster, &Start::guest("spin 100000"))?;
    proc.ready()?;
    let pid = proc.pid();
    let columns = "ppid,pgid,user,tty,nlwp,args";
    // Its row, and its state.
    let row = |on| {
        let command = format!("ps -o stat,{columns} -p {pid} | tail -n 1");
        let said = look(cluster, on, &command)?;
        let (state, row) = said.trim().split_once(' ').context("no row")?;
        anyhow::Ok((row.trim().to_owned(), state.to_owned()))
    };
    let (want, _) = row(N1)?;
    for to in [N2, N3, N1] {
        hop(&proc, "spin", Doing::Computing, to)?;
        for on in cluster.nodes() {
            // A node that does not answer within a second is not waited for, and its records may be old.
            eventually(LOOK, || {
                let (said, state) = row(on)?;
                let is_right = said == want && state.starts_with('R');
                let seen = || format!("at {to}, seen from {on}: {state} {said}; before: {want}");
                Ok((!is_right).then(seen))
            })?;
        }
        // Its processor time continues to grow, on whichever node it is read.
        let ticks = || -> Result<u64> {
            let stat = look(cluster, N2, &format!("cat /proc/{pid}/stat"))?;
            let user = stat.rsplit(')').next().and_then(|s| s.split(' ').nth(12));
            user.context("no stat")?.parse().context(stat.clone())
        };
        let before = ticks()?;
        eventually(LOOK, || {
            let now = ticks()?;
            Ok((now < before + 20).then(|| format!("{now} ticks after {before}")))
        })?;
    }
    look(cluster, N1, &format!("kill {pid}"))?;
    proc.must_end(End::Signal(15))
}

/// In a session, users can move programs that they start there, and run programs on other nodes.
fn inside(cluster: &Cluster) -> Result<()> {
    let said = look(
        cluster,
        N1,
        "sleep 1000 & ssictl migrate $! --to n2 >/dev/null && ps -o args= -p $! && kill $! && wait $!; echo $?
        ssictl run --on n2 -- hostname; TMPDIR=/a LD_X=b ssictl shell -c 'echo $TMPDIR $LD_X'",
    )?;
    ensure!(said == "sleep 1000\n143\nn2\n/a b", "{said}");
    // Each terminal belongs to its node. The number is compared, because ps has names only for terminals that also
    // exist here.
    let words = ["script", "-qc", "sleep 1001", "/dev/null"];
    let mut other = Proc::start(cluster, &Start::system(&words).home(N2))?;
    let inside = format!("pgrep -P {}", other.pid());
    let terminal = format!("pid=$({inside}) && cut -d ' ' -f 7 /proc/$pid/stat || echo 0");
    eventually(LOOK, || {
        let (here, there) = (look(cluster, N2, &terminal)?, look(cluster, N1, &terminal)?);
        Ok((here == "0" || here != there).then(|| format!("{here}, from n1 {there}")))
    })?;
    look(cluster, N1, &format!("kill {}", other.pid()))?;
    other.wait_end(LOOK).map(drop)
}

/// Signals reach processes on other nodes. The permission rules of kill(2) apply.
fn kill(cluster: &Cluster) -> Result<()> {
    let mut by_number = named(cluster, "byNumber", N2)?;
    let mut by_name = named(cluster, "byName", N2)?;
    let mut by_pattern = named(cluster, "byPattern", N3)?;
    let mut roots = Proc::start(cluster, &Start::guest("spin").home(N2).root())?;
    roots.ready()?;
    // This works outside of sessions too.
    let tried = cluster.exec_as_user(N1, &["kill", &roots.pid().to_string()], LOOK)?;
    ensure!(
        tried.status == 1 && tried.evidence().contains("not permitted"),
        "a user's kill of a process of root's: {}",
        tried.evidence()
    );
    cluster.sh(N1, &format!("kill -0 {}", roots.pid()))?;
    look(
        cluster,
        N1,
        &format!("kill -0 {0} && kill {0}", by_number.pid()),
    )?;
    by_number.must_end(End::Signal(15))?;
    let others = [(by_name.pid(), "byName"), (by_pattern.pid(), "byPattern")];
    wait_seen(cluster, N1, &others)?;
    look(cluster, N1, "killall -9 byName")?;
    by_name.must_end(End::Signal(9))?;
    look(cluster, N1, "pkill -INT -x byPattern")?;
    by_pattern.must_end(End::Signal(2))?;
    let gone = look(cluster, N1, &format!("kill {} 2>&1; true", by_name.pid()))?;
    ensure!(gone.contains("No such process"), "a second kill: {gone}");

    // For a process that is away, the home node forwards the signal, on whichever node it was sent.
    let mut away = spin_at(cluster, N1)?;
    hop(&away, "spin", Doing::Computing, N2)?;
    look(cluster, N3, &format!("kill -USR1 {}", away.pid()))?;
    away.must_end(End::Signal(10))?;
    roots.must_pass()
}

/// A pidfd of a process on another node reports its end.
fn pidfd(cluster: &Cluster) -> Result<()> {
    let mut proc = named(cluster, "watched", N2)?;
    let script = format!(
        "import os, select, signal\n\
         fd = os.pidfd_open({})\n\
         assert not select.select([fd], [], [], 0.5)[0], 'it lives'\n\
         signal.pidfd_send_signal(fd, signal.SIGTERM)\n\
         assert select.select([fd], [], [], 30)[0], 'it has ended'\n\
         print('seen')",
        proc.pid()
    );
    let output = cluster.exec_as_user(N1, &["python3", "-c", &script], LOOK)?;
    ensure!(output.text().trim() == "seen", "{}", output.evidence());
    proc.must_end(End::Signal(15))
}

/// Priorities and processor affinity are read and set on the node that runs the process.
fn priority(cluster: &Cluster) -> Result<()> {
    let mut proc = spin_at(cluster, N1)?;
    let pid = proc.pid();
    hop(&proc, "spin", Doing::Computing, N2)?;
    for (on, nice) in [(N3, 3), (N1, 5), (N2, 7)] {
        look(cluster, on, &format!("renice -n {nice} {pid}"))?;
        let real = cluster.sh(N2, &format!("ps -o ni= -p {pid}"))?;
        ensure!(
            real.trim() == nice.to_string(),
            "renice {nice} on {on}: {real}"
        );
        for from in cluster.nodes() {
            // A change that was made on the host itself is visible on other nodes within a second.
            let command = format!("ps -o ni= -p {pid}");
            wait_said(cluster, from, &command, &nice.to_string())?;
        }
    }
    let refused = look(cluster, N3, &format!("renice -n 0 {pid} 2>&1; true"))?;
    ensure!(
        refused.contains("Permission denied"),
        "a user raised it: {refused}"
    );
    let mask = look(cluster, N3, &format!("taskset -p {pid}"))?;
    ensure!(mask.ends_with("mask: 3"), "{mask}");
    look(cluster, N3, &format!("taskset -p 2 {pid}"))?;
    let mask = cluster.sh(N2, &format!("taskset -p {pid}"))?;
    ensure!(mask.ends_with("mask: 2"), "set to 2 on n3: {mask}");
    proc.must_pass()
}

/// Unusual names and long arguments arrive completely.
fn names(cluster: &Cluster) -> Result<()> {
    let name = "a\nb) R 1";
    let long = "x".repeat(4096);
    let path = format!("/home/user/{name}");
    cluster.sh(
        N1,
        &format!("cp /bin/sleep '{path}.new' && mv '{path}.new' '{path}'"),
    )?;
    let odd = Proc::start(cluster, &Start::system(&[&path, "1000"]).home(N2))?;
    let words = ["python3", "-c", "import time; time.sleep(1000)", &long];
    let wide = Proc::start(cluster, &Start::system(&words).home(N2))?;
    for file in ["cmdline", "comm", "status"] {
        for proc in [&odd, &wide] {
            let command = format!("head -n 8 /proc/{}/{file} | sha256sum", proc.pid());
            eventually(LOOK, || {
                let (here, there) = (cluster.sh(N2, &command)?, look(cluster, N1, &command)?);
                Ok((here != there).then(|| format!("{file} of {} differs", proc.pid())))
            })?;
        }
    }
    let args = look(cluster, N1, &format!("ps -ww -o args= -p {}", wide.pid()))?;
    ensure!(args.ends_with(&long), "ps shows {} bytes of it", args.len());
    let command = format!("ps -o ppid=,stat= -p {}", odd.pid());
    // The record may be from before the program began to sleep.
    eventually(LOOK, || {
        let (here, there) = (cluster.sh(N2, &command)?, look(cluster, N1, &command)?);
        let is_same = here.split_whitespace().eq(there.split_whitespace());
        let why = || format!("on n2: {here}, from n1: {there}; was its name taken for its state?");
        Ok((!is_same).then(why))
    })?;
    // Its own node shows more than the 16 KiB that the others get.
    let longer = long.repeat(9);
    let words = ["python3", "-c", "import time; time.sleep(1000)", &longer];
    let wider = Proc::start(cluster, &Start::system(&words).home(N2))?;
    let shown = look(
        cluster,
        N2,
        &format!("wc -c </proc/{}/cmdline", wider.pid()),
    )?;
    ensure!(
        shown.parse::<usize>()? > longer.len(),
        "n2 shows {shown} bytes"
    );
    for mut proc in [odd, wide, wider] {
        look(cluster, N1, &format!("kill {}", proc.pid()))?;
        proc.must_end(End::Signal(15))?;
    }
    Ok(())
}

/// The threads of a process on another node can be listed.
fn threads(cluster: &Cluster) -> Result<()> {
    let script = "import threading, time\n\
                  for i in range(3): threading.Thread(target=time.sleep, args=(1000,), daemon=True).start()\n\
                  print('READY', flush=True)\ntime.sleep(1000)";
    let mut proc = Proc::start(cluster, &Start::system(&["python3", "-c", script]).home(N2))?;
    proc.ready()?;
    let pid = proc.pid();
    wait_said(cluster, N1, &format!("ls /proc/{pid}/task | wc -l"), "4")?;
    for tool in [
        format!("ps -L -o lwp= -p {pid}"),
        format!("ls /proc/{pid}/task"),
        format!("top -H -b -n 1 -p {pid} | sed 1,7d"),
    ] {
        let said = look(cluster, N1, &tool)?;
        ensure!(
            said.lines().count() == 4,
            "`{tool}` shows not 4 threads:\n{said}"
        );
    }
    look(cluster, N1, &format!("kill {pid}"))?;
    proc.must_end(End::Signal(15))
}

/// Tools that report about the machine report sums over all nodes only if the user wants that.
fn sums(cluster: &Cluster) -> Result<()> {
    // Three tools say how much memory there is.
    let tools = "set -e; uptime >&2; free -k | awk '/^Mem:/ { print $2 }'
        vmstat -s | awk '/total memory/ { print $1 }'; top -b -n 1 -E k | awk '/^KiB Mem/ { print $4 }'";
    let total = |words: &[&str]| -> Result<f64> {
        let words = [words, &["-c", tools]].concat();
        let output = cluster.exec_as_user(N1, &words, LOOK)?;
        ensure!(output.status == 0, "{}", output.evidence());
        let text = output.text();
        let totals = text
            .lines()
            .map(str::parse)
            .collect::<Result<Vec<f64>, _>>();
        let totals = totals.with_context(|| output.evidence())?;
        ensure!(
            totals.len() == 3 && totals.iter().all(|total| *total == totals[0]),
            "free, vmstat and top disagree: {}",
            output.evidence()
        );
        Ok(totals[0])
    };
    let one = total(&["sh"])?;
    let plain = total(&["ssictl", "shell"])?;
    // The sum lacks a node until its first answer has come.
    let free = "free -k | awk '/^Mem:/ { print $2 }'";
    eventually(LOOK, || {
        let output = cluster.exec_as_user(N1, &["ssictl", "shell", "--sums", "-c", free], LOOK)?;
        let sum: f64 = output.text().trim().parse().unwrap_or(0.0);
        Ok((sum <= one * 2.5).then(|| format!("{one} kB; of all nodes: {}", output.evidence())))
    })?;
    let all = total(&["ssictl", "shell", "--sums"])?;
    ensure!(
        one == plain && all > one * 2.5,
        "{one} kB; in a session {plain}; of all nodes {all}"
    );
    let threads = [
        "ssictl",
        "shell",
        "--kernel-threads",
        "-c",
        "pgrep -cx kthreadd",
    ];
    eventually(LOOK, || {
        let output = cluster.exec_as_user(N1, &threads, LOOK)?;
        Ok((output.text().trim() != "3").then(|| output.evidence()))
    })
}

/// Private information about other users' processes is private on other nodes too. Users can read that of their own.
fn users(cluster: &Cluster) -> Result<()> {
    let mut own = spin_at(cluster, N2)?;
    let mut roots = Proc::start(cluster, &Start::guest("spin").home(N2).root())?;
    roots.ready()?;
    for file in ["cat /proc/PID/io", "readlink -v /proc/PID/exe"] {
        let read = |pid: u32| {
            let command = file.replace("PID", &pid.to_string());
            look(cluster, N1, &format!("{command} 2>&1 >/dev/null; echo $?"))
        };
        // Other nodes may learn of a new process a second late.
        for (pid, wanted) in [(own.pid(), "0"), (roots.pid(), "Permission denied\n1")] {
            eventually(LOOK, || {
                let said = read(pid)?;
                Ok((!said.ends_with(wanted)).then(|| format!("{file} of {pid}: {said}")))
            })?;
        }
    }
    own.must_pass()?;
    roots.must_pass()
}

/// Processes start and end while they are listed. One that stays is listed once each time.
fn churn(cluster: &Cluster) -> Result<()> {
    let script = "while :; do /bin/true; done";
    let mut proc = Proc::start(cluster, &Start::system(&["sh", "-c", script]).home(N2))?;
    wait_seen(cluster, N1, &[(proc.pid(), "sh")])?;
    let pid = proc.pid().to_string();
    for _ in 0..5 {
        // Some of the files are gone when they are read: then the status is 1.
        let said = look(
            cluster,
            N1,
            "ps -eo pid= && ps -eLf >/dev/null && { cat /proc/[0-9]*/stat >/dev/null 2>&1; [ $? -le 1 ]; }",
        )?;
        let times = said.lines().filter(|line| line.trim() == pid).count();
        ensure!(times == 1, "{pid} is listed {times} times: {said}");
    }
    look(cluster, N1, &format!("kill -9 {}", proc.pid()))?;
    proc.must_end(End::Signal(9))
}

/// Logins are cluster sessions: at a terminal, with su and with ssh.
fn login(cluster: &Cluster) -> Result<()> {
    let mut proc = named(cluster, "seenAtLogin", N2)?;
    let pid = proc.pid();
    // login(1) hangs up its terminal, and discards input that arrives before it is ready.
    let words = ["script", "-qc", "login -f user", "/dev/null"];
    let start = Start::system(&words).io(Io::Terminal).root();
    let mut shell = Proc::start(cluster, &start)?;
    eventually(LOOK, || {
        shell.input(b"echo found: $(pgrep -x seenAtLogin) by $(id -un)\n")?;
        let found = shell.wait_line(&format!("found: {pid} by user"), Duration::from_secs(5));
        Ok(found.err().map(|e| format!("{e:#}")))
    })?;
    shell.input(b"exit\n")?;
    shell.must_end(End::Exit(0))?;
    wait_seen(cluster, N3, &[(pid, "seenAtLogin")])?;
    for by in ["su - user -c", "ssh n3"] {
        let said = cluster.sh(N1, &format!("{by} 'pgrep -x seenAtLogin'"))?;
        ensure!(said.trim() == pid.to_string(), "by `{by}`: {said}");
    }
    look(cluster, N1, &format!("kill {pid}"))?;
    proc.must_end(End::Signal(15))
}

/// Ten thousand processes on one node. They have ended, and their parent does not wait for them, so they need no
/// memory.
fn many(cluster: &Cluster) -> Result<()> {
    const COUNT: usize = 10_000;
    // By default such a small machine does not permit as many threads.
    cluster.sh(N2, "sysctl -q kernel.threads-max=20000")?;
    let line = format!("many {COUNT}");
    let mut proc = Proc::start(cluster, &Start::guest(&line).home(N2).root())?;
    proc.wait_line("READY", LOOK * 2)?;
    // So many records may need more time than a reader waits.
    eventually(LOOK * 2, || {
        let count: usize = look(cluster, N1, "ps -e | grep -c many || true")?.parse()?;
        ensure!(count <= COUNT + 1, "on n1: {count}");
        Ok((count <= COUNT).then(|| format!("on n1: {count}")))
    })?;
    proc.must_pass()?;
    wait_said(cluster, N1, "ps -e | grep -c many", "0")
}

/// If `/proc` hides the processes of other users, sessions do too.
fn hidden(cluster: &Cluster) -> Result<()> {
    let mut own = spin_at(cluster, N2)?;
    wait_seen(cluster, N1, &[(own.pid(), "spin")])?;
    look(cluster, N1, "ls -d /proc/1 /proc/262145")?;
    cluster.sh(N1, "mount -o remount,hidepid=invisible /proc")?;
    let seen = look(
        cluster,
        N1,
        "ps -eo user= | sort -u; ls -d /proc/1 /proc/262145 2>&1 | grep -c 'No such'",
    );
    cluster.sh(N1, "mount -o remount,hidepid=off /proc")?;
    let seen = seen?;
    ensure!(seen == "user\n2", "with hidepid he sees {seen}");
    // What another node hides is hidden here too.
    cluster.sh(N2, "mount -o remount,hidepid=invisible /proc")?;
    let seen = wait_said(
        cluster,
        N1,
        "ps -e >/dev/null; ls -d /proc/1 /proc/262145 /proc/393217 2>&1 | sed s/.*cannot/cannot/; pgrep -c spin",
        "cannot access '/proc/262145': No such file or directory\n/proc/1\n/proc/393217\n1",
    );
    cluster.sh(N2, "mount -o remount,hidepid=off /proc")?;
    seen.context("with hidepid on n2")?;
    own.must_pass()
}

/// A frozen node does not block any command. It is declared dead after 10 s.
fn frozen(cluster: &Cluster) -> Result<()> {
    let mut proc = spin_at(cluster, N2)?;
    // Old records may lack this program, or have one of an earlier test.
    wait_said(cluster, N1, "pgrep spin", &proc.pid().to_string())?;
    cluster.freeze(N3)?;
    let seen = look(
        cluster,
        N1,
        "sleep 1; for i in 1 2 3; do timeout 4 pgrep -c spin; done",
    );
    cluster.thaw(N3)?;
    ensure!(seen? == "1\n1\n1", "with n3 frozen");
    // On a slow host it was frozen for long enough to be declared dead.
    cluster.wait_linked(&cluster.nodes())?;
    let mut back = named(cluster, "afterwards", N3)?;
    wait_said(cluster, N1, "pgrep -x afterwards", &back.pid().to_string())?;
    look(cluster, N1, &format!("kill {}", back.pid()))?;
    back.must_end(End::Signal(15))?;
    proc.must_pass()
}

/// A session continues while the module of its node is replaced.
fn module(cluster: &Cluster) -> Result<()> {
    let mut proc = named(cluster, "acrossModules", N2)?;
    let pid = proc.pid();
    let words = ["ssictl", "shell", "-c", "sh"];
    let mut shell = Proc::start(cluster, &Start::system(&words).home(N3))?;
    // Each answer has a number, so that no earlier one is taken for it. Returns an answer that is wrong.
    let mut number = 0;
    let mut asks = |want: &str| -> Result<Option<String>> {
        number += 1;
        let ask = format!("echo answer {number} sees $(pgrep -x acrossModules) of $(pgrep -c .)\n");
        shell.input(ask.as_bytes())?;
        let said = shell.wait_line(&format!("answer {number} sees"), LOOK)?;
        Ok((!said.contains(want)).then_some(said))
    };
    let sees_it = format!("sees {pid} of");
    eventually(LOOK, || asks(&sees_it))?;
    cluster.stop_daemon(N3)?;
    cluster.unload(N3)?;
    let wrong = asks("sees of")?;
    ensure!(wrong.is_none(), "without the module: {wrong:?}");
    cluster.sh(N3, "insmod /opt/unum/ssi.ko")?;
    cluster.start_daemon(N3)?;
    cluster.wait_linked(&cluster.nodes())?;
    eventually(LOOK, || asks(&sees_it))?;
    shell.close_input()?;
    shell.must_end(End::Exit(0))?;
    look(cluster, N1, &format!("kill {pid}"))?;
    proc.must_end(End::Signal(15))
}

/// A guest finds itself in `/proc` at once, although its host has just listed it as a process of its home.
fn arrived(cluster: &Cluster) -> Result<()> {
    let script = "ssictl run --on n2 -- top -b -d 0.2 >/dev/null & trap 'kill $!' EXIT
        for _ in 1 2 3 4 5; do sh -c 'sleep 2; exec ssictl run --on n2 -- readlink -v /proc/self/exe' || exit; done";
    let output = cluster.exec_as_user(
        N1,
        &["ssictl", "shell", "-c", script],
        Duration::from_secs(120),
    )?;
    ensure!(output.status == 0, "{}", output.evidence());
    Ok(())
}
