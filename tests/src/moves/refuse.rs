// SPDX-License-Identifier: MIT OR Apache-2.0

//! A process that cannot move is refused with a reason. Nothing is changed before that, and the process continues.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::tool::first_pid;
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::place::{Doing, prove_runs};
use crate::harness::proc::{End, PASSED, Proc, Start};
use crate::harness::ssictl::{must_refuse, try_migrate, try_migrate_with};
use crate::harness::suite::Test;
use crate::moves::hop;
use crate::process::children;

/// Kinds of processes in tests/guest/moves/refuse.c, and the reason with which each must be refused.
const KINDS: [(&str, &str); 31] = [
    ("discipline", "file-kind"),
    ("zerocopy", "file-kind"),
    ("tls", "file-kind"),
    ("packet", "file-kind"),
    ("sctp", "file-kind"),
    ("seccomp", "seccomp"),
    ("dispatch", "seccomp"),
    ("landlock", "confined"),
    ("traced", "traced"),
    ("shared-mapping", "shared-mapping"),
    ("shared-memory", "shared-memory"),
    ("shared-files", "shared-files"),
    ("vfork-child", "vfork-child"),
    ("vfork-parent", "shared-memory"),
    ("io-uring", "async-io"),
    ("aio", "async-io"),
    ("async", "file-lock"),
    ("scheduling", "scheduling"),
    ("sysv-unattached", "sysv-ipc"),
    ("sysv-undo", "sysv-ipc"),
    ("sysv-semaphore", "sysv-ipc"),
    ("sysv-queue", "sysv-ipc"),
    ("sysv-inherited", "sysv-ipc"),
    ("sysv-unused", "sysv-ipc"),
    ("mount-space", "namespace"),
    ("uts-space", "namespace"),
    ("missing-directory", "missing-path"),
    ("missing-opened", "missing-path"),
    ("watches", "file-kind"),
    ("dnotify", "file-kind"),
    ("watched-writer", "file-kind"),
];

/// How the paths begin that only the source has.
const ONLY_HERE: &str = "/tmp/only-here-";

/// The tests.
pub fn tests() -> Vec<Test> {
    let mut tests: Vec<Test> = KINDS
        .into_iter()
        .map(|(kind, reason)| {
            Test::new(format!("refuse-{kind}"), move |cluster| {
                refuse(cluster, kind, reason)
            })
        })
        .collect();
    tests.push(Test::new("refuse-compat", compat));
    tests.push(Test::new("refuse-apparmor", apparmor));
    tests.push(Test::new("refuse-frozen-cgroup", frozen_cgroup));
    tests.push(Test::new("children-at-home", children::child_at_home));
    tests.push(Test::new(
        "children-in-turn",
        children::one_child_after_the_other,
    ));
    tests.push(Test::new("refuse-old", |cluster| {
        let answer = cluster.ssictl(N1, &["migrate", "1", "--to", "n2", "-o", "json"])?;
        must_refuse(&answer, "too-old")
    }));
    tests.push(Test::new("refuse-kernel-thread", kernel_thread));
    tests.push(Test::new("refuse-no-process", |cluster| {
        no_process(cluster)
    }));
    tests.push(Test::new("refuse-already-there", already_there));
    tests.push(Test::new("refuse-shared-name", shared_name));
    tests.push(Test::new("refuse-sysv-left", ids_left));
    let mut tests: Vec<Test> = tests.into_iter().map(Test::calm).collect();
    tests.push(Test::new("refuse-guard-pages", guard_pages));
    tests.push(Test::new("refuse-home-cut-off", home_cut_off));
    tests.push(Test::new("refuse-home-full", home_full));
    tests
}

/// Lets a process leave its home node without its children. Some of the refused programs have a helper as a child.
pub(crate) const ALONE: &str = "--leave-children";

/// Checks that `migrate` and `why` are refused with the same reason.
fn both(cluster: &Cluster, pid: u32, to: Node, reason: &str) -> Result<()> {
    both_with(cluster, pid, to, reason, &[ALONE])
}

fn both_with(cluster: &Cluster, pid: u32, to: Node, reason: &str, words: &[&str]) -> Result<()> {
    let answer = try_migrate_with(cluster, N1, pid, to, words)?;
    must_refuse(&answer, reason).context("migrate")?;
    ensure!(
        reason != "missing-path" || answer.text().contains(ONLY_HERE),
        "no path is named: {}",
        answer.evidence()
    );
    // Without a target, `why` reports only reasons that apply to every target.
    if reason != "missing-path" && reason != "already-there" {
        let pid = pid.to_string();
        let command = [&["why", &pid, "-o", "json"], words].concat();
        must_refuse(&cluster.ssictl(N1, &command)?, reason).context("why")?;
    }
    Ok(())
}

fn refuse(cluster: &Cluster, kind: &str, reason: &str) -> Result<()> {
    let line = format!("refuse {kind}");
    let mut start = Start::guest(&line);
    // Only root may do these.
    if ["packet", "scheduling", "mount-space", "uts-space"].contains(&kind) {
        start = start.root();
    }
    let mut proc = Proc::start(cluster, &start)?;
    proc.ready()?;
    both(cluster, refused(&proc)?, N2, reason)?;
    if kind == "missing-directory" {
        let why = ["why", &proc.pid().to_string(), "--to", "n2", "-o", "json"];
        let answer = cluster.ssictl(N1, &why)?;
        must_refuse(&answer, reason).context("why --to")?;
        ensure!(answer.text().contains(ONLY_HERE), "{}", answer.evidence());
    }
    proc.must_pass().context("after the refusal")
}

/// The process of such a program that cannot move: the program itself, or a child that it names.
fn refused(proc: &Proc<'_>) -> Result<u32> {
    match proc.output().split_once("CHILD ") {
        Some((_, rest)) => Ok(rest.split_whitespace().next().unwrap_or_default().parse()?),
        None => Ok(proc.pid()),
    }
}

/// Only when a process stands still is it certain that its parent uses the same memory in `/dev/shm`.
fn shared_name(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("refuse shared-name"))?;
    proc.ready()?;
    let answer = try_migrate_with(cluster, N1, refused(&proc)?, N2, &[ALONE])?;
    must_refuse(&answer, "shared-mapping")?;
    proc.must_pass().context("after the refusal")
}

/// A child that stays has the ID of semaphores that its parent has created, and nobody has used.
fn ids_left(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("refuse sysv-unused"))?;
    proc.ready()?;
    let answer = try_migrate_with(cluster, N1, proc.pid(), N2, &[ALONE])?;
    must_refuse(&answer, "sysv-ipc")?;
    proc.must_pass().context("after the refusal")
}

/// A program that has a guard page on every second page of a large reservation is refused before the kernel has used
/// much memory to look at them.
fn guard_pages(cluster: &Cluster) -> Result<()> {
    const MOST_PAGES: u64 = 16_384;
    let mut proc = Proc::start(cluster, &Start::guest("refuse guard-pages"))?;
    proc.ready()?;
    // All pages that the kernel has ever allocated.
    let allocated = || -> Result<u64> {
        let sum = "awk '/^pgalloc_/ { n += $2 } END { printf \"%.0f\", n }' /proc/vmstat";
        Ok(cluster.sh(N1, sum)?.trim().parse()?)
    };
    let before = allocated()?;
    both(cluster, proc.pid(), N2, "too-large")?;
    let pages = allocated()? - before;
    ensure!(pages < MOST_PAGES, "two refusals took {pages} pages");
    proc.must_pass()
}

/// A guest does not move to a node that has lost contact with its home. It continues where it is.
fn home_cut_off(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("spin"))?;
    proc.ready()?;
    hop(&proc, "spin", Doing::Computing, N2)?;
    let ended = || cluster.sh(N3, "dmesg | grep -c 'session with n1 ended'; true");
    let before = ended()?;
    cluster.cut(N1, N3)?;
    let refused = eventually(Duration::from_secs(30), || {
        Ok((ended()? == before).then(|| "n3 still has a session with n1".into()))
    })
    .and_then(|()| must_refuse(&try_migrate(cluster, N2, proc.pid(), N3)?, "target-refused"));
    cluster.heal(N1, N3)?;
    refused?;
    cluster.wait_linked(&cluster.nodes())?;
    prove_runs(cluster, proc.pid(), "spin", N1, N2, Doing::Computing)?;
    hop(&proc, "spin", Doing::Computing, N3)?;
    proc.must_pass()
}

/// A kernel thread that is younger than the module, so that it is not refused for its age.
fn kernel_thread(cluster: &Cluster) -> Result<()> {
    let first = first_pid(N1);
    let find = format!("ps -o pid= --ppid 2 | awk '$1 >= {first} {{ print $1; exit }}'");
    let pid = cluster.sh(N1, &find)?.parse();
    let pid = pid.context("the module is younger than all kernel threads")?;
    cluster.note_root(pid);
    both(cluster, pid, N2, "kernel-thread")
}

/// A program that AppArmor confines cannot move. The same program in another directory can.
fn apparmor(cluster: &Cluster) -> Result<()> {
    const PLACE: &str = "/tests/confined";
    let profile = format!("profile unum-test {PLACE}/dynamic/spin {{\n  file,\n  signal,\n}}\n");
    cluster.write(N1, "/run/unum-test", 0o644, profile.as_bytes())?;
    cluster.sh(N1, "apparmor_parser --replace --skip-cache /run/unum-test")?;
    let mut proc = Proc::start(cluster, &Start::guest("spin").place(PLACE))?;
    proc.ready()?;
    let confined = cluster.read(N1, &format!("/proc/{}/attr/current", proc.pid()))?;
    ensure!(
        confined.as_deref().map(str::trim) == Some("unum-test (enforce)"),
        "it is confined as {confined:?}"
    );
    both(cluster, proc.pid(), N2, "confined")?;
    prove_runs(cluster, proc.pid(), "spin", N1, N1, Doing::Computing)?;
    proc.must_pass()?;
    let mut free = Proc::start(cluster, &Start::guest("spin"))?;
    free.ready()?;
    hop(&free, "spin", Doing::Computing, N2)?;
    free.must_pass()
}

fn compat(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("compat").fixed())?;
    proc.ready()?;
    both(cluster, proc.pid(), N2, "compat")?;
    prove_runs(cluster, proc.pid(), "compat", N1, N1, Doing::Computing)?;
    proc.must_pass()
}

fn frozen_cgroup(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("spin"))?;
    proc.ready()?;
    let group = "/sys/fs/cgroup/frozen";
    cluster.sh(
        N1,
        &format!(
            "mkdir -p {group}; echo {} > {group}/cgroup.procs; echo 1 > {group}/cgroup.freeze
            until grep -q 'frozen 1' {group}/cgroup.events; do sleep 0.1; done",
            proc.pid()
        ),
    )?;
    let refused = both(cluster, proc.pid(), N2, "frozen");
    cluster.sh(N1, &format!("echo 0 > {group}/cgroup.freeze"))?;
    refused?;
    prove_runs(cluster, proc.pid(), "spin", N1, N1, Doing::Computing)?;
    // It can move when it is no longer frozen.
    hop(&proc, "spin", Doing::Computing, N2)?;
    proc.must_pass()?;
    cluster.sh(N1, &format!("rmdir {group}")).map(drop)
}

/// Starts a thread for each line of input.
const THREADS: &str = "import sys, threading, time
for line in sys.stdin:
    threading.Thread(target=time.sleep, args=(1000,), daemon=True).start()
    print(line.strip(), flush=True)";

/// Its home has no room for a thread that it has started elsewhere. It can return when there is room, however often it
/// was refused before.
fn home_full(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::system(&["python3", "-c", THREADS]))?;
    hop(&proc, "python3", Doing::Sleeping, N2)?;
    proc.input(b"one more\n")?;
    proc.wait_line("one more", Duration::from_secs(20))?;
    let group = "/sys/fs/cgroup/full";
    cluster.sh(
        N1,
        &format!(
            "echo +pids > /sys/fs/cgroup/cgroup.subtree_control; mkdir -p {group}
            echo {} > {group}/cgroup.procs; echo 1 > {group}/pids.max",
            proc.pid()
        ),
    )?;
    for _ in 0..3 {
        let answer = try_migrate(cluster, N1, proc.pid(), N1)?;
        must_refuse(&answer, "target-refused")?;
        ensure!(
            answer.text().contains("it could not create the threads"),
            "{}",
            answer.evidence()
        );
    }
    cluster.sh(N1, &format!("echo max > {group}/pids.max"))?;
    hop(&proc, "python3", Doing::Sleeping, N1)?;
    proc.close_input()?;
    proc.must_end(End::Exit(0))?;
    cluster.sh(N1, &format!("rmdir {group}")).map(drop)
}

/// Process numbers of several kinds that no process has.
fn no_process(cluster: &Cluster) -> Result<()> {
    const NOT_FOUND: i32 = 4;
    for pid in ["262000", "393000", "4190000"] {
        let answer = cluster.ssictl(N1, &["migrate", pid, "--to", "n2", "-o", "json"])?;
        ensure!(
            answer.status == NOT_FOUND,
            "a process {pid} that does not exist: {}",
            answer.evidence()
        );
    }
    Ok(())
}

fn already_there(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("spin"))?;
    proc.ready()?;
    both(cluster, proc.pid(), N1, "already-there")?;
    hop(&proc, "spin", Doing::Computing, N2)?;
    must_refuse(&try_migrate(cluster, N1, proc.pid(), N2)?, "already-there")?;
    prove_runs(cluster, proc.pid(), "spin", N1, N2, Doing::Computing)?;
    proc.tell()?;
    proc.must_end(End::Exit(PASSED))
}
