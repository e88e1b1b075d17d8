// SPDX-License-Identifier: MIT OR Apache-2.0

//! A node is drained: the programs of users move away from it, and live on when it goes down.

mod attach;
pub(crate) mod check;
mod convoys;
mod counter;
mod detach;
mod empty;
pub(crate) mod everyday;
pub(crate) mod fates;
mod filters;
mod forecast;
mod host_files;
mod linked;
pub(crate) mod locks;
pub(crate) mod logins;
mod machine;
mod mounts;
mod oom_score;
mod openers;
mod plan;
mod ports;
mod progress;
mod queues;
mod rolling;
mod room;
pub(crate) mod services;
mod shutdown;
mod split;
mod sudo;
mod temporary;
mod trouble;
mod unit_host;
mod units;
mod unmovable;
mod unshare;
pub mod untied;
mod verdict;
mod versions;
pub(crate) mod ways;
pub mod work;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::tool::metric;
use crate::harness::cluster::{COMMAND, Cluster, Kind, N1, N2, N3, Node};
use crate::harness::host::{Output, eventually};
use crate::harness::members::{SOON, ok, whole};
use crate::harness::place::{Doing, task};
use crate::harness::proc::{End, Io, Proc, Start};
use crate::harness::ssictl::migrate;
use crate::harness::suite::{Leg, Test};
use crate::moves::fail::{DEAD_WITHIN, bring_back};
use crate::moves::hop;

pub use self::counter::Counter;

/// Longest duration of a shutdown, or of the return of programs after a boot, on a busy host.
const SHUT_DOWN: Duration = Duration::from_secs(240);
/// The name of the process that has the PID of a detached one at its home.
pub(crate) const KEEPER: &str = "ssi-keeper";
/// The unit that drains a machine which shuts down.
const UNIT: &str = include_str!("../../daemon/ssid-drain.service");

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("drain-reboot", reboot),
        Test::new("forecast-drain", forecast::drain),
        Test::new("forecast-park", forecast::park).on(Leg::Single),
        Test::new("drain-attach", attach::login),
        Test::new("drain-attach-sudo", attach::sudo),
        Test::new("drain-attach-moves", attach::moves),
        Test::new("drain-attach-dev-tty", attach::dev_tty),
        Test::new("drain-attach-reboot", attach::reboot),
        Test::new("attach-screen", attach::screen).on(Leg::Everyday),
        Test::new("check-kernel", check::kernel),
        Test::new("check-setup", check::setup),
        Test::new("check-signature", check::signature),
        Test::new("drain-dry-run", dry_run),
        Test::new("drain-losses", losses),
        Test::new("drain-sockets", sockets),
        Test::new("drain-sockets-linked", linked::sockets),
        Test::new("drain-jobs", jobs),
        Test::new("drain-unmovable", unmovable::in_tmux),
        Test::new("drain-unmovable-fuse", unmovable::on_fuse),
        Test::new("drain-progress", progress::bars),
        Test::new("drain-progress-deadline", progress::deadline),
        Test::new("drain-progress-second-move", progress::second_move),
        Test::new("drain-progress", progress::in_the_unit).on(Leg::Systemd),
        Test::new("drain-queues", queues::named),
        Test::new("drain-versions", versions::preferred),
        Test::new("openers-su", openers::su),
        Test::new("openers-pinned", openers::pinned),
        Test::new("openers-sudo", openers::sudo),
        Test::new("openers-drain-su", openers::drain_su),
        Test::new("openers-drain-sudo", openers::drain_sudo),
        Test::new("sudo-tmux", sudo::tmux),
        Test::new("sudo-guards", sudo::guards),
        Test::new("sudo-background", sudo::background),
        Test::new("sudo-openers", sudo::openers),
        Test::new("sudo-deputy", sudo::deputy),
        Test::new("sudo-signals", sudo::signals).calm(),
        Test::new("sudo-sudoers", sudo::sudoers),
        Test::new("drain-split", split::temporary),
        Test::new("drain-split-convoy", split::convoy).on(Leg::Nfs),
        Test::new("drain-split-away", split::away).on(Leg::Nfs),
        Test::new("drain-split-stays", split::stays).on(Leg::Nfs),
        Test::new("drain-temporary", temporary::files),
        Test::new("drain-temporary-fork-server", temporary::fork_server),
        Test::new("drain-temporary-locked", temporary::locked_directory),
        Test::new("drain-temporary-counters", temporary::counters),
        Test::new("drain-temporary-walk", temporary::walk),
        Test::new("drain-temporary-sockets", temporary::sockets),
        Test::new("drain-temporary-guest-sockets", temporary::guest_sockets),
        Test::new("drain-temporary-obstacles", temporary::obstacles),
        Test::new("drain-temporary-inconspicuous", temporary::inconspicuous),
        Test::new("drain-temporary-way-back", temporary::way_back),
        Test::new("drain-temporary-two-homes", temporary::two_homes),
        Test::new("drain-temporary-of-host", host_files::stay),
        Test::new("drain-temporary-notes", temporary::notes),
        Test::new("drain-temporary-many", temporary::many),
        Test::new("drain-temporary-too-many", temporary::too_many),
        Test::new("drain-temporary-target-dies", temporary::target_dies),
        Test::new("unshare-kept", unshare::kept),
        Test::new("unshare-mounts", unshare::mounts),
        Test::new("unshare-bubblewrap", unshare::bubblewrap),
        Test::new("unshare-bubblewrap-bare", unshare::bubblewrap_bare),
        Test::new("unshare-local-directory", unshare::local_directory),
        Test::new("unshare-refused", unshare::refused),
        Test::new("unshare-confined", unshare::confined::confined),
        Test::new("drain-stop", stop),
        Test::new("drain-empty", empty::nothing_is_left),
        Test::new("drain-empty-host", empty::host_after_return),
        Test::new("drain-scattered", scattered),
        Test::new("drain-convoy", convoys::bonds),
        Test::new("drain-convoy-stays", convoys::one_stays),
        Test::new("drain-convoy-crowd", convoys::crowd),
        Test::new("drain-convoy-locked", convoys::locked),
        Test::new("drain-convoy-logins", attach::convoy),
        Test::new("drain-convoy-sysv", convoys::sysv),
        Test::new("drain-convoy-tcp", convoys::tcp),
        Test::new("drain-fetch", convoys::fetched),
        Test::new("drain-no-room", no_room),
        Test::new("drain-verdict", verdict::losses),
        Test::new("drain-directory", verdict::open_directory),
        Test::new("drain-machine-files", machine::files),
        Test::new("drain-machine-top", machine::top),
        Test::new("drain-ended", verdict::ended),
        Test::new("drain-people", verdict::people_in_services).on(Leg::Systemd),
        Test::new("drain-room", room::on_the_machine),
        Test::new("drain-room-forked", room::forked),
        Test::new("drain-room-pool", room::for_a_pool),
        Test::new("drain-room-small-file", room::small_file),
        Test::new("drain-plan-tmpfs", plan::tmpfs),
        Test::new("drain-plan-stack", plan::stack),
        Test::new("drain-plan-cpus", plan::cpus),
        Test::new("drain-plan-bound-daemon", plan::bound_daemon),
        Test::new("drain-plan-policies", plan::policies),
        Test::new("drain-plan-thread-id", plan::thread_id),
        Test::new("drain-plan-objects", plan::objects),
        Test::new("drain-ports", ports::states),
        Test::new("drain-ports-taken", ports::taken),
        Test::new("drain-ports-own-address", ports::own_address),
        Test::new("drain-ports-replaced", ports::replaced),
        Test::new("drain-ports-rights", ports::rights),
        Test::new("drain-ports-staying", ports::staying),
        Test::new("drain-ports", ports::servers).on(Leg::Apps),
        Test::new("drain-reserved", room::reserved).on(Leg::Lazy),
        Test::new("drain-slice", room::in_the_slice).on(Leg::Systemd),
        Test::new("drain-room", room::for_segments).on(Leg::Shm),
        Test::new("oom-score", oom_score::oom_score).calm(),
        Test::new("drain-mounts", mounts::missing).on(Leg::Nfs),
        Test::new("drain-mounts-unused", mounts::unused).on(Leg::Nfs),
        Test::new("drain-mounts-private", mounts::private).on(Leg::Nfs),
        Test::new("drain-files", mounts::files).on(Leg::Nfs),
        Test::new("locks-hdf5", locks::hdf5).on(Leg::Everyday),
        // The last of its leg: the nodes that it reboots no longer mount /nfs.
        Test::new("reboot", everyday::reboot).on(Leg::Everyday),
        Test::new("drain-stale-mount", mounts::stale),
        Test::new("drain-left", left).calm(),
        Test::new("drain-detach", detach::by_command),
        Test::new("drain-detach-thread-ids", detach::thread_ids),
        Test::new("detach", detach::by_shutdown).on(Leg::Systemd),
        Test::new("shutdown", shutdown::shutdown).on(Leg::Systemd),
        Test::new("drain-services", |cluster| {
            services::services(cluster, || Ok(()))
        })
        .on(Leg::Systemd),
        Test::new("drain-journal", services::journal).on(Leg::Systemd),
        Test::new("drain-filters", filters::kept_or_refused).on(Leg::Systemd),
        Test::new("drain-units", units::stay_units).on(Leg::Systemd),
        Test::new("rolling-reboot", rolling::reboot).on(Leg::Systemd),
        Test::new("rolling-park", rolling::park).on(Leg::Systemd),
        Test::new("drain-logins", logins::stay).on(Leg::Systemd),
        Test::new("drain-trouble", trouble::trouble).on(Leg::Systemd),
        Test::new("drain-unit-host", unit_host::outlived).on(Leg::Systemd),
    ]
}

/// Runs a line of the shell as the ordinary user. It must succeed.
fn as_user(cluster: &Cluster, on: Node, line: &str) -> Result<String> {
    ok(cluster.exec_as_user(on, &["sh", "-ec", line], COMMAND)?)
}

/// A line of the shell that starts a command for which nobody waits, and prints its PID.
fn spawn(command: &str) -> String {
    format!("cd /; setsid {command} </dev/null >/dev/null 2>&1 & echo $!")
}

/// Starts Python on n1 as the ordinary user. It runs `code`, takes the name `job`, and then runs `rest` and sleeps.
fn job(cluster: &Cluster, code: &str, rest: &str) -> Result<u32> {
    job_on(cluster, N1, code, rest)
}

fn job_on(cluster: &Cluster, on: Node, code: &str, rest: &str) -> Result<u32> {
    let script = format!(
        "import os, time\n{code}\nwith open('/proc/self/comm', 'w') as name: name.write('job')\n{rest}\ntime.sleep(3000)"
    );
    let start =
        spawn("python3 -Sc \"$0\"") + "; until grep -qx job /proc/$!/comm; do sleep 0.2; done";
    Ok(ok(cluster.exec_as_user(on, &["sh", "-c", &start, &script], COMMAND)?)?.parse()?)
}

/// Kills these programs wherever they are, and uncordons n1.
fn end_jobs(cluster: &Cluster) -> Result<()> {
    let kill = "while pkill -KILL -x job; do sleep 0.2; done";
    cluster.on_all(&cluster.nodes(), |on| cluster.sh(on, kill))?;
    cluster.sh(N1, "ssictl node uncordon n1").map(drop)
}

/// Runs `ssictl` on n2. It must exit with `status`, and print each of `parts`. Returns the last line of both its streams.
fn must_say(cluster: &Cluster, words: &str, status: i32, parts: &[&str]) -> Result<String> {
    let line = format!("ssictl {words} 2>&1");
    let output = cluster.exec_with(N2, &["sh", "-c", &line], b"", SHUT_DOWN)?;
    let said = output.text();
    let is_right = output.status == status && parts.iter().all(|part| said.contains(part));
    ensure!(
        is_right,
        "`{words}` should give {status} and {parts:?}: {}",
        output.evidence()
    );
    Ok(said.lines().last().unwrap_or_default().to_owned())
}

/// Removes the temporary files and queues that earlier tests have left for the ordinary user. A drain would name them as losses.
pub(crate) fn remove_leftovers(cluster: &Cluster, on: Node) -> Result<()> {
    let remove = "find /tmp /var/tmp /dev/shm /run/lock -xdev -mindepth 1 -user user -prune -exec rm -rf {} +
        unshare -m sh -c 'mount -t mqueue none /mnt && find /mnt -user user -delete'; true";
    cluster.sh(on, remove).map(drop)
}

/// The programs that `ssictl drain` has reported.
fn drain(cluster: &Cluster, words: &[&str]) -> Result<Vec<Value>> {
    let words = [&["drain", "n1", "-o", "json"], words].concat();
    let output = cluster.ssictl_within(N2, &words, SHUT_DOWN)?;
    ensure!(output.status == 0, "{}", output.evidence());
    let text = output.text();
    let lines = text.lines().map(serde_json::from_str);
    lines.collect::<Result<_, _>>().context(text.clone())
}

fn find(programs: &[Value], pid: u32) -> Result<&Value> {
    let found = programs.iter().find(|p| p["pid"] == pid);
    found.with_context(|| format!("no program {pid}: {programs:?}"))
}

/// Starts a process that writes to `/run/pidfd-NAME` when a pidfd reports the end of another one.
fn await_end(cluster: &Cluster, on: Node, pid: u32, name: &str) -> Result<String> {
    let start = spawn(&format!(
        r#"python3 -Sc 'import os, select
fd = os.pidfd_open({pid})
with open("/run/pidfd-{name}", "w") as file: select.select([fd], [], []); file.write("ended")'"#
    ));
    cluster.sh(
        on,
        &format!("{start}; until test -e /run/pidfd-{name}; do sleep 0.2; done"),
    )
}

/// Programs outlive the node on which they were started. When it is back, it gives their numbers to nobody, and they come home.
fn reboot(cluster: &Cluster) -> Result<()> {
    let counter = Counter::start(cluster, N1, "outlives")?;
    let others = [N2, N3];
    cluster.on_all(&others, |on| await_end(cluster, on, counter.pid, "early"))?;
    let programs = drain(cluster, &[])?;
    let moved = find(&programs, counter.pid)?;
    let host = moved["to"].as_u64().and_then(|n| u16::try_from(n).ok());
    let host = Node(host.with_context(|| format!("it stays: {moved}"))?);
    counter.must_count(cluster, host)?;
    let left = ties(cluster, counter.pid)?;
    ensure!(left.is_empty(), "it still needs {left:?}");
    let third = if host == N2 { N3 } else { N2 };
    await_end(cluster, third, counter.pid, "late")?;

    cluster.kill(N1)?;
    eventually(DEAD_WITHIN, || {
        let list = cluster.sh(host, "ssictl node ls")?;
        Ok((!list.contains("dead")).then_some(list))
    })?;
    counter
        .must_count(cluster, host)
        .context("after its home went down")?;
    let known = cluster.sh(host, &format!("ssictl ps | grep '^ *{} '", counter.pid))?;
    ensure!(!known.is_empty(), "ps does not know it");

    bring_back(cluster, N1)?;
    let keeper = task(cluster, N1, counter.pid)?.map(|task| task.comm);
    ensure!(
        keeper.as_deref() == Some(KEEPER),
        "its number belongs to {keeper:?}"
    );
    counter.must_count(cluster, N1)?;
    whole(cluster, N1, &["n1", "n2", "n3"])?;
    let back = ["node", "uncordon", "n1", "--bring-back"];
    let back = cluster.ssictl_within(N2, &back, Duration::from_secs(120))?;
    let is_named = back
        .text()
        .contains(&format!("{} python3 (user 1000) moved to n1", counter.pid));
    ensure!(back.status == 0 && is_named, "{}", back.evidence());
    counter.must_count(cluster, N1).context("at home")?;
    let home = task(cluster, N1, counter.pid)?.map(|task| task.comm);
    ensure!(home.as_deref() == Some("python3"), "at home is {home:?}");
    let waiters = |on| cluster.sh(on, "cat /run/pidfd-*");
    let woken = cluster.on_all(&others, waiters)?.concat();
    ensure!(woken.is_empty(), "a pidfd says that it has {woken}");
    counter.end(cluster, N1)?;
    let all_wake = "for f in /run/pidfd-*; do until test -s $f; do sleep 0.5; done; rm $f; done";
    cluster.on_all(&others, |on| cluster.sh(on, all_wake))?;
    eventually(Duration::from_secs(30), || {
        let left = task(cluster, N1, counter.pid)?;
        Ok(left.filter(|t| !t.is_dead()).map(|t| format!("{t:?}")))
    })?;
    // A daemon that starts now keeps no number for them.
    cluster.stop_daemon(N1)?;
    cluster.start_daemon(N1)?;
    whole(cluster, N1, &["n1", "n2", "n3"])?;
    let keepers = cluster.sh(N1, "pgrep -x ssi-keeper || true")?;
    ensure!(keepers.is_empty(), "still kept are {keepers}");
    Ok(())
}

/// What a process needs on other nodes, as `ssictl why --left` says.
fn ties(cluster: &Cluster, pid: u32) -> Result<Vec<Value>> {
    let output = cluster.ssictl(N2, &["why", &pid.to_string(), "--left", "-o", "json"])?;
    ensure!(output.status == 0, "{}", output.evidence());
    let reply: Value = serde_json::from_str(&output.text())?;
    let ties = reply["ties"].as_array();
    ties.cloned().with_context(|| output.evidence())
}

/// A process that is away needs its home, where its parent waits and its output is read.
fn left(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("count 20"))?;
    proc.ready()?;
    let at_home = ties(cluster, proc.pid())?;
    ensure!(at_home.is_empty(), "at home: {at_home:?}");
    hop(&proc, "count", Doing::Sleeping, N2)?;
    eventually(Duration::from_secs(30), || {
        let ties = ties(cluster, proc.pid())?;
        let kinds: Vec<_> = ties.iter().map(|tie| tie["kind"].as_str()).collect();
        let mut expected = vec![Some("home"), Some("parent")];
        expected.extend(kinds.iter().filter(|kind| **kind == Some("file")));
        let output = ties.iter().any(|tie| {
            let numbers = tie["descriptors"].as_array();
            numbers.is_some_and(|all| all.contains(&1.into()))
        });
        let right = kinds == expected && output && ties.iter().all(|tie| tie["node"] == 1);
        Ok((!right).then(|| format!("{ties:?}")))
    })?;
    proc.must_pass()
}

/// Nothing moves, and the node takes programs as before.
fn dry_run(cluster: &Cluster) -> Result<()> {
    let counter = Counter::start(cluster, N1, "stays")?;
    let programs = drain(cluster, &["--dry-run"])?;
    let would = find(&programs, counter.pid)?;
    let bytes = would["memory_bytes"].as_u64();
    ensure!(would["to"].is_u64() && bytes > Some(1 << 20), "{would}");
    let here = task(cluster, N1, counter.pid)?.map(|task| task.comm);
    ensure!(here.as_deref() == Some("python3"), "on n1 is {here:?}");
    let list = cluster.sh(N1, "ssictl node ls")?;
    ensure!(!list.contains("cordoned"), "{list}");
    cluster.sh(N1, "pkill -f stays").map(drop)
}

/// A dry run names what a program would lose, and what one loses that is away already.
fn losses(cluster: &Cluster) -> Result<()> {
    let mut away = Proc::start(cluster, &Start::guest("count 20"))?;
    away.ready()?;
    hop(&away, "count", Doing::Sleeping, N2)?;
    cluster.write(N1, "/run/stays", 0o666, b"")?;
    let start = Start::system(&["sh", "-c", "exec sleep 1000 3>/run/stays"]).io(Io::Terminal);
    let mut here = Proc::start(cluster, &start)?;
    let output = cluster.ssictl_within(N2, &["drain", "n1", "--dry-run"], SHUT_DOWN)?;
    let warnings = [
        format!("when n1 goes down, {} count loses ", away.pid()),
        // The program is the leader of the session, which has started `sleep`. It keeps the terminal itself.
        "agent may lose /run/stays".to_owned(),
    ];
    let are_named = warnings.iter().all(|w| output.errors().contains(w));
    ensure!(output.status == 0 && are_named, "{}", output.evidence());
    here.input(b"\x03")?;
    here.must_end(End::Signal(2))?;
    away.must_pass()
}

/// Programs take their listening unix sockets along, also on their way back. One whose name is in use on all other nodes moves without
/// its socket, and the administrator is told.
fn sockets(cluster: &Cluster) -> Result<()> {
    const NAMES: &str = "/tmp/listens/socket @listens";
    const TAKEN: &str = "/tmp/listens-taken";
    let script = cluster.program(Kind::Script, "listens.py", &cluster.nodes())?;
    let answers = |on, names: &str, pid: &str| {
        eventually(SOON, || {
            let ask =
                format!("for name in {names}; do python3 {script} --ask $name 2>&1 || true; done");
            let said = as_user(cluster, on, &ask)?;
            Ok(said
                .split('\n')
                .any(|line| line != pid)
                .then(|| format!("{names} on {on}: {said}")))
        })
    };
    let start = |on, names: &str| {
        let line = format!(
            "umask 027; cd /; setsid python3 {script} {names} </dev/null >/dev/null 2>&1 & echo $!"
        );
        let pid = as_user(cluster, on, &line)?;
        answers(on, names, &pid).map(|()| pid)
    };
    remove_leftovers(cluster, N1)?;
    as_user(cluster, N1, "mkdir -m 700 /tmp/listens")?;
    let moves = start(N1, NAMES)?;
    let others = cluster.on_all(&cluster.nodes(), |on| start(on, TAKEN))?;

    let lost = format!("{} python3 may lose unix socket {TAKEN}\n", others[0]);
    must_say(cluster, "drain n1 --dry-run", 0, &[&lost])?;
    let output = cluster.ssictl_within(N1, &["drain", "--self"], SHUT_DOWN)?;
    let warning = format!(
        "when n1 goes down, {} python3 loses unix socket {TAKEN}",
        others[0]
    );
    let warned = output.errors();
    ensure!(
        output.status == 0 && warned.contains(&warning) && !warned.contains(&format!(" {moves} ")),
        "{}",
        output.evidence()
    );
    let said = output.text();
    ensure!(
        said.trim_end().ends_with(&format!(
            "n1 is empty, but {} python3 loses unix socket {TAKEN}",
            others[0]
        )),
        "{said}"
    );
    let is_on_n2 = said.contains(&format!("{moves} python3 (user 1000) moved to n2"));
    let host = if is_on_n2 { N2 } else { N3 };
    answers(host, NAMES, &moves)?;
    let modes = cluster.sh(host, "stat -c '%U %a' /tmp/listens /tmp/listens/socket")?;
    ensure!(modes == "user 700\nuser 750", "{modes}");
    for (on, pid) in cluster.nodes().into_iter().zip(&others) {
        answers(on, TAKEN, pid)?;
    }

    // The file of the first socket is still there.
    ok(cluster.ssictl_within(N1, &["node", "uncordon", "n1", "--bring-back"], SHUT_DOWN)?)?;
    answers(N1, NAMES, &moves)?;
    answers(N1, TAKEN, &others[0])?;
    cluster.on_all(&cluster.nodes(), |on| {
        cluster.sh(on, "pkill -f '[l]istens.py'; rm -r /tmp/listens*")
    })?;
    Ok(())
}

/// A shell has a job that is stopped, and two jobs that write to a common file which it reads. None of them needs the drained node.
fn jobs(cluster: &Cluster) -> Result<()> {
    const LOG: &str = "/home/user/jobs.log";
    let shell = format!(
        "set -m; sleep 2001 >>{LOG} & sleep 2002 >>{LOG} & sleep 2003 &
        until [ $(ps -o comm= $!) = sleep ]; do :; done; kill -STOP $!; exec 3<{LOG}; while :; do wait -f %1; done"
    );
    let start = "cd /; touch $1; setsid bash -c \"$0\" </dev/null >/dev/null 2>&1 & echo $!";
    let pid = ok(cluster.exec_as_user(N1, &["sh", "-c", start, &shell, LOG], COMMAND)?)?;
    let has_jobs = |on| {
        eventually(SOON, || {
            let jobs = cluster.sh(on, &format!("ps -o s=,args= --ppid {pid} | sort"))?;
            Ok((jobs != "S sleep 2001\nS sleep 2002\nT sleep 2003")
                .then(|| format!("{on} has {jobs}")))
        })
    };
    has_jobs(N1)?;
    let pid: u32 = pid.parse()?;
    let programs = drain(cluster, &[])?;
    let host = if find(&programs, pid)?["to"] == 2 {
        N2
    } else {
        N3
    };
    let left = ties(cluster, pid)?;
    ensure!(left.is_empty(), "it still needs {left:?}");
    has_jobs(host)?;
    ok(cluster.ssictl_within(N1, &["node", "uncordon", "n1", "--bring-back"], SHUT_DOWN)?)?;
    has_jobs(N1)?;
    cluster
        .sh(N1, &format!("pkill -KILL -s {pid}; rm {LOG}"))
        .map(drop)
}

/// A shell has a job on another node. The job comes home and moves with the shell, or goes back if that cannot move.
fn scattered(cluster: &Cluster) -> Result<()> {
    const STATUS: &str = "/home/user/scattered";
    let shell = format!(
        "bash -c 'sleep 3004 & job=$!; sleep 3005 & wait $job; echo $? >{STATUS}; kill $!'"
    );
    let shell: u32 = as_user(cluster, N1, &spawn(&shell))?.parse()?;
    let child = |seconds| -> Result<u32> {
        let find = format!("until pgrep -fx 'sleep {seconds}'; do sleep 0.1; done");
        Ok(cluster.sh(N1, &find)?.parse()?)
    };
    let (job, other) = (child(3004)?, child(3005)?);
    migrate(cluster, N1, job, N2)?;
    let programs = drain(cluster, &["--dry-run"])?;
    ensure!(find(&programs, shell)?["to"].is_u64(), "{programs:?}");

    cluster.sh(N1, &format!("chrt --fifo --pid 1 {other}"))?;
    let arrivals = || metric(cluster, N1, "unum_migrations_in_total");
    let before = arrivals()?;
    let output = cluster.ssictl_within(N2, &["drain", "n1"], SHUT_DOWN)?;
    let is_named = output
        .text()
        .contains(&format!("{shell} bash (user 1000) stays"));
    ensure!(output.status == 1 && is_named, "{}", output.evidence());
    let (came, there) = (arrivals()? - before, task(cluster, N2, job)?);
    ensure!(
        came == 1 && there.is_some(),
        "{came} came home, and n2 has {there:?}"
    );

    cluster.sh(N1, &format!("chrt --other --pid 0 {other}"))?;
    let programs = drain(cluster, &[])?;
    ensure!(find(&programs, shell)?["to"].is_u64(), "{programs:?}");
    let left = ties(cluster, shell)?;
    ensure!(left.is_empty(), "it still needs {left:?}");
    cluster.sh(N3, &format!("kill {job}"))?;
    eventually(SOON, || {
        let status = cluster.read(N3, STATUS)?;
        Ok((status.as_deref() != Some("143\n")).then(|| format!("the shell saw {status:?}")))
    })?;
    cluster
        .sh(N1, &format!("rm {STATUS}; ssictl node uncordon n1"))
        .map(drop)
}

/// A program stays if no other node has room for its memory.
fn no_room(cluster: &Cluster) -> Result<()> {
    let fill = "mkdir -p /run/full && mount -t tmpfs -o size=100% full /run/full &&
        fallocate -l $(awk '/MemAvailable/ { print $2 - 60000 }' /proc/meminfo)K /run/full/file";
    let large = "python3 -c 'import signal; data = b\"x\" * (120 << 20); signal.pause()'";
    let pid = as_user(cluster, N1, &spawn(large))?;
    cluster.on_all(&[N2, N3], |on| cluster.sh(on, fill))?;
    let is_named = |output: &Output| {
        let is_it = |line: &str| {
            line.starts_with(&format!("{pid} ")) && line.contains("has no room for its 12")
        };
        output.text().lines().any(is_it)
    };
    // The other nodes report their memory a moment later.
    eventually(SOON, || {
        let output = cluster.ssictl_within(N1, &["drain", "n1", "--dry-run"], SHUT_DOWN)?;
        Ok((!is_named(&output)).then(|| output.evidence()))
    })?;
    let output = cluster.ssictl_within(N1, &["drain", "n1"], SHUT_DOWN)?;
    ensure!(
        output.status == 1 && is_named(&output),
        "{}",
        output.evidence()
    );
    cluster.on_all(&[N2, N3], |on| cluster.sh(on, "umount /run/full"))?;
    cluster
        .sh(N1, &format!("kill {pid}; ssictl node uncordon n1"))
        .map(drop)
}

/// No other move begins after a deadline, nor after the node was uncordoned. Ctrl-C ends only the command.
fn stop(cluster: &Cluster) -> Result<()> {
    const PROGRAMS: usize = 60;
    let start = format!(
        "cd /; for i in $(seq {PROGRAMS}); do setsid sleep 3000 </dev/null >/dev/null 2>&1 & done"
    );
    ok(cluster.exec_as_user(N1, &["sh", "-c", &start], COMMAND)?)?;
    let output = cluster.ssictl_within(N2, &["drain", "n1", "--deadline", "1"], SHUT_DOWN)?;
    let is_late = output.text().contains("stays: no time was left for it");
    ensure!(output.status == 1 && is_late, "{}", output.evidence());

    let start = Start::system(&["ssictl", "drain", "--self"])
        .root()
        .io(Io::Terminal);
    let mut command = Proc::start(cluster, &start)?;
    command.wait_line("moved to", SHUT_DOWN)?;
    cluster.sh(N1, "ssictl node uncordon n1")?;
    command.wait_line("stays: n1 was uncordoned meanwhile", SHUT_DOWN)?;
    let end = command.wait_end(SHUT_DOWN)?;
    ensure!(end != End::Exit(0), "{}", command.evidence());

    let audited = || {
        cluster.sh(
            N1,
            "cat /var/lib/ssid/audit/*.jsonl | grep -c '\"Drain\"' || true",
        )
    };
    let mut command = Proc::start(cluster, &start)?;
    command.wait_line("moved to", SHUT_DOWN)?;
    let before = audited()?;
    command.input(b"\x03")?;
    command.wait_line(
        "the drain goes on; `ssictl node uncordon n1` stops it",
        SOON,
    )?;
    command.must_end(End::Signal(2))?;
    eventually(SHUT_DOWN, || {
        let here = cluster.sh(N1, "pgrep -fx 'sleep 3000' || true")?;
        Ok((!here.is_empty()).then(|| format!("n1 still has {here}")))
    })?;
    eventually(SOON, || {
        Ok((audited()? == before).then(|| "the audit log lacks this drain".to_owned()))
    })?;
    let back = ["node", "uncordon", "n1", "--bring-back"];
    let said = ok(cluster.ssictl_within(N1, &back, SHUT_DOWN)?)?;
    ensure!(
        said.ends_with(&format!("{PROGRAMS} came back to n1")),
        "{said}"
    );
    cluster.sh(N1, "pkill -fx 'sleep 3000'").map(drop)
}
