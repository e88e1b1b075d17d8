// SPDX-License-Identifier: MIT OR Apache-2.0

//! Jobs that move although nobody has asked, and those that must not.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::tool::get;
use crate::files::nfs;
use crate::harness::cluster::{AS_USER, COMMAND, Cluster, Kind, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::place::{Doing, prove_runs};
use crate::harness::proc::{End, Io, Proc, Start};
use crate::harness::suite::{Leg, Test};

const HOME: &str = "/home/user";

/// The tests.
pub fn tests() -> Vec<Test> {
    let on =
        |name, body: fn(&Cluster) -> Result<()>| Test::new(name, move |c| balanced(c, || body(c)));
    vec![
        Test::new("balance-rights", rights),
        Test::new("balance-stays", stays),
        on("balance-running", running),
        on("balance-starts", |c| case(c, "starts", HOME, 1)),
        on("balance-interrupted", |c| case(c, "interrupted", HOME, 1)),
        on("balance-bomb", |c| case(c, "bomb", HOME, 1)),
        on("balance-pool", |c| case(c, "pool", HOME, 1)),
        on("balance-owner", owner).on(Leg::Systemd),
        on("balance-software", software),
        on("balance-silent-daemon", silent_daemon),
        on("balance-memory", memory),
        on("balance-drain", drain),
        on("balance-build", build).on(Leg::Nfs),
        on("balance-appends", |c| case(c, "appends", nfs::HOME, 1)).on(Leg::Nfs),
        on("balance-talkative", |c| case(c, "talkative", nfs::HOME, 1)).on(Leg::Nfs),
        on("balance-build", build).on(Leg::Nfs3),
    ]
}

/// Has balancing on during `work`.
pub fn balanced<T>(cluster: &Cluster, work: impl FnOnce() -> Result<T>) -> Result<T> {
    cluster.sh(N1, "ssictl balance on")?;
    let result = work();
    let status = cluster.sh(N1, "ssictl balance off; ssictl events | tail -n 20")?;
    result.with_context(|| status)
}

/// Runs a case of the script in a cluster session.
fn case(cluster: &Cluster, name: &str, directory: &str, rounds: u32) -> Result<()> {
    let script = cluster.program(Kind::Script, "balance.py", &[N1])?;
    let line = format!("python3 {script} {name} {directory} {rounds}");
    let output = cluster.exec_as_user(
        N1,
        &["ssictl", "shell", "-c", &line],
        (5 + rounds) * COMMAND,
    )?;
    ensure!(output.status == 0, "{}", output.evidence());
    print!("{}", output.text());
    Ok(())
}

fn build(cluster: &Cluster) -> Result<()> {
    let rounds = std::env::var("ROUNDS").map_or(Ok(2), |text| text.parse())?;
    case(cluster, "build", nfs::HOME, rounds)
}

/// With the variable of the harness, a job would name a local file.
fn start<'c>(cluster: &'c Cluster, words: &[&str], io: Io) -> Result<Proc<'c>> {
    Proc::start(
        cluster,
        &Start::system(&[&["env", "-u", "GO", "-C", HOME], words].concat()).io(io),
    )
}

/// Starts so many jobs on n1 that compute for ever.
pub fn spin(cluster: &Cluster, jobs: usize) -> Result<Vec<Proc<'_>>> {
    (0..jobs)
        .map(|_| start(cluster, &["sh", "-c", "while :; do :; done"], Io::Null))
        .collect()
}

/// Ends them.
pub fn end(jobs: Vec<Proc<'_>>) -> Result<()> {
    jobs.into_iter().try_for_each(|mut job| {
        job.cluster().sh(N1, &format!("kill {}", job.pid()))?;
        job.must_end(End::Signal(15))
    })
}

/// Waits until n1, n2 and n3 have so many of these jobs. Returns the node of each.
pub fn wait_spread(cluster: &Cluster, jobs: &[Proc<'_>], counts: [usize; 3]) -> Result<Vec<Node>> {
    let mut nodes = Vec::new();
    eventually(2 * COMMAND, || {
        sleep(Duration::from_secs(2));
        let list = cluster.ssictl_json(N1, &["ps"])?;
        let node = |job: &Proc<'_>| {
            let row = list
                .as_array()?
                .iter()
                .find(|row| row["pid"] == job.pid())?;
            Some(Node(row["node"].as_u64()?.try_into().ok()?))
        };
        nodes = jobs.iter().filter_map(node).collect();
        let found = [N1, N2, N3].map(|on| nodes.iter().filter(|node| **node == on).count());
        Ok((found != counts).then(|| format!("the nodes have {found:?} jobs")))
    })?;
    Ok(nodes)
}

/// The running jobs that have moved so far.
pub fn moves(cluster: &Cluster) -> Result<u64> {
    let status = cluster.ssictl_json(N1, &["balance", "status"])?;
    let nodes = status["nodes"].as_array().context("no nodes")?;
    Ok(nodes.iter().filter_map(|node| node["moved"].as_u64()).sum())
}

fn must_say(cluster: &Cluster, on: Node, command: &str, text: &str) -> Result<()> {
    let said = cluster.sh(on, &format!("{command} 2>&1; true"))?;
    ensure!(
        said.contains(text),
        "{command} does not say `{text}`: {said}"
    );
    Ok(())
}

fn running(cluster: &Cluster) -> Result<()> {
    let jobs = spin(cluster, 6)?;
    let nodes = wait_spread(cluster, &jobs, [2, 2, 2])?;
    let pid = jobs[nodes.iter().position(|node| *node == N2).context("none")?].pid();
    prove_runs(cluster, pid, "sh", N1, N2, Doing::Computing)?;
    must_say(
        cluster,
        N3,
        &format!("ssictl why --placed {pid}"),
        "% of a CPU on n",
    )?;
    must_say(
        cluster,
        N1,
        "ssictl events",
        &format!("balance outcome=moved pid={pid} to=2"),
    )?;
    must_say(cluster, N1, "ssictl nproc -o json", "\"cpus\":6")?;
    let metrics = get(cluster, N1, "/metrics")?;
    let counted = metrics
        .lines()
        .find_map(|line| line.strip_prefix("unum_balance_moved_total "));
    ensure!(
        counted.context("no metric")?.parse::<u32>()? >= 4,
        "{counted:?}"
    );
    end(jobs)
}

/// Only an administrator turns it on, and a pin outlives the daemon.
fn rights(cluster: &Cluster) -> Result<()> {
    let job = start(cluster, &["sleep", "999"], Io::Null)?;
    let (pid, owner) = (
        job.pid(),
        "setpriv --reuid 1000 --regid 1000 --clear-groups",
    );
    must_say(
        cluster,
        N1,
        &format!("{owner} ssictl balance on"),
        "only root",
    )?;
    for (on, verb) in [(N1, "pin"), (N2, "unpin"), (N2, "why --placed")] {
        must_say(
            cluster,
            on,
            &format!("{AS_USER} ssictl {verb} {pid}"),
            "another user",
        )?;
    }
    cluster.sh(N2, &format!("ssictl pin {pid}"))?;
    must_say(
        cluster,
        N1,
        &format!("{owner} ssictl unpin {pid}"),
        "only root",
    )?;
    cluster.stop_daemon(N1)?;
    cluster.start_daemon(N1)?;
    cluster.wait_linked(&cluster.nodes())?;
    must_say(
        cluster,
        N1,
        &format!("{owner} ssictl why --placed {pid}"),
        "is pinned",
    )?;
    case(cluster, "home", HOME, 1)?;
    end(vec![job])
}

fn stays(cluster: &Cluster) -> Result<()> {
    let script = cluster.program(Kind::Script, "balance.py", &[N1])?;
    let mut user = start(cluster, &["python3", &script, "stays", HOME], Io::Pipe)?;
    user.wait_line("READY", 5 * COMMAND)?;
    let end = balanced(cluster, || user.wait_end(5 * COMMAND))?;
    ensure!(end == End::Exit(0), "{}", user.evidence());
    Ok(())
}

/// Only n1 has this compiler.
fn software(cluster: &Cluster) -> Result<()> {
    cluster.sh(N1, "ln -s /usr/bin/true /usr/local/bin/cc")?;
    case(cluster, "home", HOME, 1)?;
    must_say(
        cluster,
        N3,
        "ssictl balance status",
        "n2 differs from n1 in /usr/local/bin",
    )?;
    cluster.sh(N1, "rm /usr/local/bin/cc").map(drop)
}

fn silent_daemon(cluster: &Cluster) -> Result<()> {
    sleep(Duration::from_secs(3));
    let script = format!(
        "pkill -STOP -x ssid; a=$SECONDS; seq 6 | timeout 15 {AS_USER} xargs -P2 -I@ sleep 0.2; echo $? $((SECONDS - a >= 8)); pkill -CONT -x ssid"
    );
    must_say(cluster, N1, &script, "0 1")?;
    cluster.wait_linked(&cluster.nodes())
}

/// A job grows beyond what n1 has left.
fn memory(cluster: &Cluster) -> Result<()> {
    const GROW: &str = "import time
all = []
for n in range(150): all.append(bytes([n]) * 2**20); time.sleep(0.25)
assert sum(one.count(n) for n, one in enumerate(all)) == 150 << 20";
    let fill = "mkdir -p /ballast; mount -t tmpfs -o size=100% none /ballast
        fallocate -l $(($(sed -n 's/^MemAvailable: *\\([0-9]*\\).*/\\1/p' /proc/meminfo) - 110000))K /ballast/all";
    cluster.sh(N1, fill)?;
    let mut job = start(cluster, &["python3", "-c", GROW], Io::Pipe)?;
    ensure!(
        job.wait_end(3 * COMMAND)? == End::Exit(0),
        "{}",
        job.evidence()
    );
    must_say(
        cluster,
        N1,
        "umount /ballast; ssictl events",
        "MiB of memory left",
    )
}

/// A host can be drained, and gets no jobs then.
fn drain(cluster: &Cluster) -> Result<()> {
    let jobs = spin(cluster, 6)?;
    wait_spread(cluster, &jobs, [2, 2, 2])?;
    must_say(cluster, N1, "ssictl drain n2", "n2 is empty")?;
    sleep(Duration::from_secs(10));
    must_say(
        cluster,
        N2,
        "echo guests: $(pgrep -cu user -x sh)",
        "guests: 0",
    )?;
    cluster.sh(N1, "ssictl node uncordon n2")?;
    wait_spread(cluster, &jobs, [2, 2, 2])?;
    end(jobs)
}

/// Somebody logs in at the console of n2.
fn owner(cluster: &Cluster) -> Result<()> {
    const LOGIN: &str = "systemd-run -u console --uid user -p PAMName=login -p TTYPath=/dev/tty2 -p StandardInput=tty sleep 999";
    cluster.sh(N1, "systemd-run -u jobs --uid user -p PAMName=login --working-directory /home/user -p StandardOutput=null \
        sh -c 'for n in 1 2 3 4 5 6; do sha1sum /dev/zero & done; wait'")?;
    let must_get = |count: &str| {
        eventually(4 * COMMAND, || {
            sleep(Duration::from_secs(3));
            let found = cluster.sh(N2, "touch /dev/tty2; pgrep -cx sha1sum; true")?;
            Ok((found.trim() != count).then(|| format!("n2 has {found} jobs")))
        })
    };
    must_get("2")?;
    cluster.sh(N2, LOGIN)?;
    must_get("0")?;
    must_say(
        cluster,
        N2,
        "systemctl stop console; ssictl events",
        "keyboard of n2",
    )?;
    cluster.sh(N1, "pkill -x sha1sum").map(drop)
}
