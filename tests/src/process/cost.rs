// SPDX-License-Identifier: MIT OR Apache-2.0

//! What the module costs the other programs of a machine. The kernel's tracer counts its calls.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::number_after;
use super::sleep::while_they_wait;
use crate::harness::cluster::{Cluster, N1, N2, Node};
use crate::harness::host::eventually;
use crate::harness::proc::{End, PASSED, Proc, Start};
use crate::harness::ssictl::migrate;
use crate::harness::suite::{Leg, Test};

pub(super) fn tests() -> Vec<Test> {
    vec![
        Test::new("cost-probes", probes),
        Test::new("cost-alone", alone).on(Leg::Single),
        Test::new("cost-far-owner", far_owner),
        Test::new("cost-exit", exit),
        Test::new("cost-setsid", setsid),
        Test::new("cost-deadlines", deadlines),
        Test::new("cost-stopped-wait", stopped_wait),
    ]
}

/// A line for each entry into a function of n2's kernel during `work`, and for each return, in tasks whose names begin with `cost`.
fn traced(cluster: &Cluster, function: &str, work: impl FnOnce() -> Result<()>) -> Result<String> {
    let begin = format!(
        "set -e; cd /sys/kernel/tracing; echo mono >trace_clock
        echo 'p:cost/entry {function} name=$comm' >>kprobe_events; echo 'r:cost/return {function}' >>kprobe_events
        for event in events/cost/*/; do echo 'comm ~ \"cost*\"' >$event/filter; echo 1 >$event/enable; done"
    );
    let done = cluster.sh(N2, &begin).and_then(|_| work());
    let end = "cd /sys/kernel/tracing; echo 0 >events/cost/enable; grep -v '^#' trace
        echo local >trace_clock; echo -:cost/ >>kprobe_events";
    done.and(cluster.sh(N2, end))
}

/// The functions that are probed on every node. System calls lack their prefix.
const ALWAYS: &str = "alloc_pid ipcget ipc_rmid f_setown posix_cpu_nsleep kill tkill tgkill rt_sigqueueinfo rt_tgsigqueueinfo
    pidfd_open pidfd_send_signal pidfd_getfd getpriority setpriority ioprio_get ioprio_set getpgid getsid prlimit64 prctl ptrace
    sched_getaffinity sched_setaffinity sched_getscheduler sched_setscheduler sched_getparam sched_setparam sched_getattr
    sched_setattr sched_rr_get_interval process_vm_readv process_vm_writev process_madvise process_mrelease kcmp move_pages
    migrate_pages get_robust_list capget perf_event_open clock_getres timer_create handle_userfault get_dump_page";
const WITH_GUESTS: &str = "getppid getpgrp setpgid setsid socket newuname inotify_add_watch inotify_rm_watch wait4 waitid";
const FOR_FILES: &str = "splice tee vmsplice do_sendfile do_splice_direct do_vfs_ioctl fcntl_getlease fcntl_getlk fcntl_setlk memfd_fcntl pipe_fcntl
    security_file_fcntl sk_getsockopt vfs_copy_file_range";
const WITH_SEGMENTS: &str = "futex_hash futex_wake_op shmat shmdt shmctl";

/// Waits until exactly these functions are probed beside the usual ones, and each only once. [`watches_exits`] asks for one more.
fn wait_probed(cluster: &Cluster, node: Node, more: &str) -> Result<()> {
    const LIST: &str = r"sed -En '/^taskstats_exit /d; s/^(__(x64|ia32|do)_sys_)?(\w+ \([0-9]+\)).*/\3/p' /sys/kernel/tracing/enabled_functions";
    let has_segments = cluster.sh(node, "cat /proc/mounts")?.contains(" ssi_shm ");
    let lists = [ALWAYS, more, if has_segments { WITH_SEGMENTS } else { "" }];
    let names = lists.into_iter().flat_map(str::split_whitespace);
    let wanted: BTreeSet<_> = names.map(|name| format!("{name} (1)")).collect();
    eventually(Duration::from_secs(30), || {
        let found = cluster.sh(node, LIST)?.lines().map(str::to_owned).collect();
        Ok((wanted != found).then(|| {
            format!(
                "{node} probes {:?}, and not {:?}",
                &found - &wanted,
                &wanted - &found
            )
        }))
    })
}

/// A machine in no cluster probes no system call, before a suspend and after it.
fn alone(cluster: &Cluster) -> Result<()> {
    let none = || {
        eventually(Duration::from_secs(30), || {
            let probed = cluster.sh(N1, "cat /sys/kernel/tracing/enabled_functions")?;
            ensure!(probed.contains("ipcget"), "{probed}");
            Ok(probed.contains("_sys_").then_some(probed))
        })
    };
    none()?;
    let script = "set -e; setsid -f sh -c 'echo $$; exec sleep 999 </dev/null >/dev/null 2>&1' | cat >/run/cost; pid=$(cat /run/cost)
        until grep -qx sleep /proc/$pid/comm; do sleep 0.1; done
        ssictl suspend $pid; ssictl resume $pid; ssictl checkpoint rm $pid; kill $pid";
    cluster.sh(N1, script)?;
    none()
}

/// Whether the module of n2 is told of exits.
fn watches_exits(cluster: &Cluster) -> Result<bool> {
    let probed = cluster.sh(N2, "cat /sys/kernel/tracing/enabled_functions")?;
    Ok(probed.contains("taskstats_exit"))
}

/// A guest on n2.
fn guest(cluster: &Cluster) -> Result<Proc<'_>> {
    let proc = Proc::start(cluster, &Start::system(&["sleep", "600"]))?;
    migrate(cluster, N1, proc.pid(), N2)?;
    Ok(proc)
}

/// Which probes are on before, during and after the stay of a guest.
fn probes(cluster: &Cluster) -> Result<()> {
    wait_probed(cluster, N1, "")?;
    wait_probed(cluster, N2, "")?;
    let guest = guest(cluster)?;
    wait_probed(cluster, N2, &format!("{WITH_GUESTS} {FOR_FILES}"))?;
    wait_probed(cluster, N1, "")?;
    ensure!(watches_exits(cluster)?, "a host misses exits");
    drop(guest);
    wait_probed(cluster, N2, "")?;
    eventually(Duration::from_secs(30), || {
        Ok(watches_exits(cluster)?.then(|| "exits are still watched".to_owned()))
    })
}

/// A program that has come home still sees an owner on n2, when nothing else needs a probe.
fn far_owner(cluster: &Cluster) -> Result<()> {
    const PROGRAM: &str = "import fcntl, os, socket, sys, time
def wait(word):
    while not os.path.exists(os.environ['GO'] + word): time.sleep(0.1)
owner, file = int(sys.argv[1]), socket.create_server(('127.0.0.1', 0))
print('READY', flush=True)
wait('.1')
fcntl.fcntl(file, fcntl.F_SETOWN, owner)
print('SET', flush=True)
wait('.2')
assert fcntl.fcntl(file, fcntl.F_GETOWN) == owner
sys.exit(33)";
    let owner = Proc::start(cluster, &Start::system(&["sleep", "600"]).home(N2))?;
    let words = ["python3", "-c", PROGRAM, &owner.pid().to_string()];
    let mut proc = Proc::start(cluster, &Start::system(&words))?;
    proc.ready()?;
    migrate(cluster, N1, proc.pid(), N2)?;
    proc.tell()?;
    proc.wait_line("SET", Duration::from_secs(30))?;
    migrate(cluster, N1, proc.pid(), N1)?;
    wait_probed(cluster, N1, FOR_FILES)?;
    proc.must_pass()?;
    wait_probed(cluster, N1, "")
}

/// Waits that began while no probe was on keep their deadlines.
fn deadlines(cluster: &Cluster) -> Result<()> {
    wait_probed(cluster, N1, "")?;
    let lines = [
        "sleepers epoll",
        "sleepers sigtimedwait",
        "sleepers semtimedop",
    ];
    while_they_wait(cluster, &lines, 20, &[N2])
}

/// A wait that a stop signal has ended before the move does not begin anew.
fn stopped_wait(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("sleepers epoll-stopped"))?;
    proc.ready()?;
    let pid = proc.pid();
    let stop = format!(
        "until grep -q '^232 ' /proc/{pid}/syscall; do sleep 0.1; done; kill -STOP {pid}
        until grep -q ') T ' /proc/{pid}/stat; do sleep 0.1; done"
    );
    cluster.sh(N1, &stop)?;
    migrate(cluster, N1, pid, N2)?;
    cluster.sh(N1, &format!("kill -CONT {pid}"))?;
    proc.must_end(End::Exit(PASSED))
}

/// No PID is looked up when a process ends that has nothing to do with the cluster. `kill` shows that a lookup would be seen.
fn exit(cluster: &Cluster) -> Result<()> {
    let _guest = guest(cluster)?;
    let line = "(printf cost-exit >/proc/self/comm); (printf cost-kill >/proc/self/comm; kill -KILL $BASHPID); true";
    let run = || cluster.exec(N2, &["bash", "-c", line]).map(drop);
    let trace = traced(cluster, "find_pid_ns", run)?;
    ensure!(
        trace.contains("cost-kill") && !trace.contains("cost-exit"),
        "{trace}"
    );
    Ok(())
}

/// Guests leave their children behind at the same moment. The machine runs for 50 ms between two stops, or longer if it is slow.
fn setsid(cluster: &Cluster) -> Result<()> {
    const GUESTS: usize = 4;
    let mut procs = Vec::new();
    for _ in 0..GUESTS {
        let proc = Proc::start(cluster, &Start::guest("cost"))?;
        migrate(cluster, N1, number_after(&proc, "MOVE")?, N2)?;
        procs.push(proc);
    }
    let trace = traced(cluster, "stop_machine", || {
        cluster.sh(N2, "pkill -USR1 -x cost")?;
        procs.iter_mut().try_for_each(Proc::must_pass)
    })?;
    let events = trace.lines().map(|line| {
        let (before, event) = line.split_once(": ")?;
        let seconds: f64 = before.rsplit(' ').next()?.parse().ok()?;
        Some((seconds, event.starts_with("entry")))
    });
    let events: Vec<_> = events.collect::<Option<_>>().context(trace.clone())?;
    let is_early = |pair: &[(f64, bool)]| pair[1].1 && (pair[0].1 || pair[1].0 - pair[0].0 < 0.05);
    ensure!(
        events.len() == 2 * GUESTS && !events.windows(2).any(is_early),
        "{trace}"
    );
    Ok(())
}
