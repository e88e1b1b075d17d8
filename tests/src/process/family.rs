// SPDX-License-Identifier: MIT OR Apache-2.0

//! Processes that move with their descendants.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::harness::cluster::{Cluster, N1, N2, N3, Node, REFUSED};
use crate::harness::place::{Doing, prove_runs};
use crate::harness::proc::{End, Proc, Start};
use crate::harness::ssictl::{migrate_whole, must_refuse, try_migrate, try_migrate_with};
use crate::harness::suite::Test;
use crate::moves::{hop, travel};

/// Keeps a pool of workers, shared memory and locks busy until told.
pub(crate) const POOL: &str = "import multiprocessing as m, os, time
def nap(): time.sleep(int(os.environ.get('NAP_MS', 0)) / 1000)
def square(x): return x * x
def add(sum, go):
    while not os.path.exists(go):
        with sum.get_lock(): sum.value += 1
        nap()
if __name__ == '__main__':
    m.set_start_method('fork')
    go, sum = os.environ['GO'] + '.1', m.Value('L', 0)
    adders = [m.Process(target=add, args=(sum, go)) for _ in range(2)]
    for a in adders: a.start()
    with m.Pool(2) as pool:
        print('READY', flush=True)
        rounds = 0
        while not os.path.exists(go) or not rounds:
            assert pool.map(square, range(50)) == [x * x for x in range(50)]
            rounds += 1
            nap()
    for a in adders: a.join()
    assert [a.exitcode for a in adders] == [0, 0] and sum.value > 0
    raise SystemExit(33)";

/// Jobs and pipelines of a shell, each of which must have the right result.
pub(crate) const SHELL: &str = "echo READY
until [ -e $GO.1 ]; do
    [ $(seq 200 | sort -rn | tail -n 1) = 1 ] || exit 1
    (exit 7) & wait $!; [ $? = 7 ] || exit 2
    [ \"$(seq 12 | xargs -P 3 -n 4 | tr ' ' '\\n' | wc -l)\" = 12 ] || exit 3
    [ -z \"$NAP_MS\" ] || sleep $((NAP_MS * 3))e-3
done
exit 33";

/// The tests.
pub fn tests() -> Vec<Test> {
    let tests = vec![
        Test::new("family-places", places),
        Test::new("family-pipes", |cluster| {
            family(cluster, &Start::guest("family pipes"), "family")
        }),
        Test::new("family-storm", storm),
        Test::new("family-zombie", |cluster| {
            family(cluster, &Start::guest("family zombie thread"), "family")
        }),
        Test::new("family-pool", |cluster| {
            family(cluster, &Start::system(&["python3", "-c", POOL]), "python3")
        }),
        Test::new("family-shell", shell),
        Test::new("family-parent", parent),
        Test::new("family-users", users),
        Test::new("family-itself", itself),
        Test::new("family-full-pipes", |cluster| {
            family(cluster, &Start::guest("family full"), "family")
        }),
        Test::new("family-left-reaper", left_reaper),
        Test::new("family-left-wait", left_wait),
    ];
    let mut tests: Vec<Test> = tests.into_iter().map(Test::calm).collect();
    // It would take the processors from the tests beside it.
    tests.push(Test::new("family-endless", endless));
    tests.push(Test::new("family-slow-zombie", slow_zombie));
    tests.push(Test::new("family-exit-signal", exit_signal));
    tests.push(Test::new("family-failed-return", failed_return));
    tests
}

/// Where a family goes: out, home, out again, and on to a third node.
const ROUTE: [Node; 4] = [N2, N1, N2, N3];

fn family(cluster: &Cluster, start: &Start<'_>, comm: &str) -> Result<()> {
    let mut proc = Proc::start(cluster, start)?;
    proc.ready()?;
    travel(&proc, comm, Doing::Computing, &ROUTE)?;
    proc.must_pass()
}

/// Parents, sessions and groups of all members stay as they are, and so does what has ended.
fn places(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("family"))?;
    proc.ready()?;
    travel(&proc, "family", Doing::Computing, &ROUTE)?;
    proc.tell()?;
    proc.must_pass()
}

/// The kernel shows a zombie before it signals the parent. Probes stretch that moment, as the host of a VM may.
fn slow_zombie(cluster: &Cluster) -> Result<()> {
    const BEGIN: &str = "set -e; cd /sys/kernel/tracing; echo 1 >options/stacktrace
        seq -f 'p:slow/p%g do_notify_parent' 100 >>kprobe_events; echo 1 >events/slow/enable";
    const END: &str =
        "cd /sys/kernel/tracing; echo 0 >events/slow/enable; echo 0 >options/stacktrace
        echo -:slow/ >>kprobe_events; echo >trace";
    let mut proc = Proc::start(cluster, &Start::guest("family zombie"))?;
    proc.ready()?;
    let moved = cluster
        .sh(N2, BEGIN)
        .and_then(|_| travel(&proc, "family", Doing::Computing, &[N2, N1].repeat(4)));
    moved.and(cluster.sh(N2, END))?;
    proc.must_pass()
}

/// The home has room for only one of two zombies. Their parent hears nothing of that, and each thread still gets its signals.
fn failed_return(cluster: &Cluster) -> Result<()> {
    const PARENT: &str = "import os, signal as s, threading
for _ in range(2): os.waitid(os.P_PID, os.fork() or os._exit(0), os.WEXITED | os.WNOWAIT)
s.pthread_sigmask(s.SIG_BLOCK, [s.SIGCHLD, s.SIGUSR1])
thread = threading.Thread(target=s.sigwait, args=[[s.SIGUSR1]])
thread.start()
print('READY', thread.native_id, flush=True)
thread.join()
news = s.sigtimedwait([s.SIGCHLD], 1)
assert not news, news
os._exit(33)";
    let mut proc = Proc::start(cluster, &Start::system(&["python3", "-c", PARENT]))?;
    let ready = proc.wait_line("READY", Duration::from_secs(60))?;
    let (pid, tid) = (proc.pid(), ready.trim_start_matches("READY"));
    hop(&proc, "python3", Doing::Sleeping, N2)?;
    let limit = format!(
        "cd /sys/fs/cgroup && echo +pids >cgroup.subtree_control && mkdir few &&
        echo {pid} >few/cgroup.procs && echo 3 >few/pids.max"
    );
    cluster.sh(N1, &limit)?;
    let answer = try_migrate(cluster, N1, pid, N1);
    let free = format!(
        "cd /sys/fs/cgroup && echo {pid} >cgroup.procs && head -n 1 few/pids.events &&
        for i in $(seq 50); do rmdir few && break; sleep 0.2; done"
    );
    ensure!(
        cluster.sh(N1, &free)? != "max 0",
        "the limit was not reached"
    );
    must_refuse(&answer?, "target-refused")?;
    cluster.sh(
        N1,
        &format!("python3 -c 'import ctypes; exit(ctypes.CDLL(None).tgkill({pid}, {tid}, 10))'"),
    )?;
    proc.must_pass()
}

/// Zombies have a real-time exit signal, which an outsider sends to their parent, too. It gets just those of the outsider.
fn exit_signal(cluster: &Cluster) -> Result<()> {
    const OUTSIDER: &str = "import ctypes, os, signal as s, time
SIGNAL, LAST, CLONE, WCLONE = 40, 41, 56, -1 << 31
s.pthread_sigmask(s.SIG_BLOCK, [SIGNAL, LAST])
parent, count = os.fork(), 0
if parent == 0:
    for _ in range(6): ctypes.CDLL(None).syscall(CLONE, SIGNAL, None) or os._exit(0)
    for _ in range(6): s.sigwait([SIGNAL])
    print('READY', os.getpid(), flush=True)
    os.kill(os.getppid(), LAST)
    while (one := s.sigwaitinfo([SIGNAL, LAST])).si_signo == SIGNAL:
        assert one.si_code == 0, one
        count += 1
    for _ in range(6): os.waitpid(-1, WCLONE)
    os._exit(2 + count % 200)
s.sigwait([LAST])
while not os.path.exists(os.environ['GO'] + '.1'):
    os.kill(parent, SIGNAL)
    count += 1
    time.sleep(0.005)
os.kill(parent, LAST)
assert os.wait()[1] >> 8 == 2 + count % 200
os._exit(33)";
    let mut proc = Proc::start(cluster, &Start::system(&["python3", "-c", OUTSIDER]))?;
    let ready = proc.wait_line("READY", Duration::from_secs(60))?;
    let parent = ready.trim_start_matches("READY ").parse()?;
    for to in [N2, N1].repeat(3) {
        migrate_whole(cluster, N1, parent, to).with_context(|| proc.evidence())?;
    }
    proc.must_pass()
}

/// Moves a program that starts others all the time. A move may come too late for one that is ending, and is repeated.
fn restless(proc: &Proc<'_>, rounds: usize) -> Result<()> {
    let mut moved = 0;
    for to in ROUTE.into_iter().cycle().take(rounds) {
        let answer = try_migrate(proc.cluster(), N1, proc.pid(), to)?;
        if answer.status == 0 {
            moved += 1;
        } else {
            must_refuse(&answer, "already-there").with_context(|| proc.evidence())?;
        }
    }
    ensure!(moved > rounds / 2, "only {moved} of {rounds} moves");
    Ok(())
}

fn storm(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("family storm"))?;
    proc.ready()?;
    restless(&proc, 8)?;
    proc.must_pass()
}

fn shell(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::system(&["bash", "-c", SHELL]))?;
    proc.ready()?;
    restless(&proc, 8)?;
    proc.tell_on(&cluster.nodes())?;
    proc.must_end(End::Exit(33))
}

/// A member that came with its parent moves on only with it. A child that was born elsewhere comes home with its parent.
fn parent(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("children"))?;
    proc.ready()?;
    hop(&proc, "children", Doing::Computing, N2)?;
    proc.tell()?;
    let child = proc.wait_report("CHILD ", Duration::from_secs(60))?;
    let child: u32 = child.trim().parse()?;
    // It sleeps until its child has ended.
    hop(&proc, "children", Doing::Sleeping, N3)?;
    must_refuse(&try_migrate(cluster, N3, child, N1)?, "parent")?;
    hop(&proc, "children", Doing::Sleeping, N1)?;
    proc.tell()?;
    proc.wait_line("REAPED", Duration::from_secs(60))?;
    proc.must_pass()
}

/// A script moves itself, and learns that it has moved.
fn itself(cluster: &Cluster) -> Result<()> {
    let script = "echo READY; ssictl migrate $$ --to n2 || exit 1
        echo MOVED; until [ -e $GO.1 ]; do :; done; exit 33";
    let mut proc = Proc::start(cluster, &Start::system(&["bash", "-c", script]))?;
    proc.wait_line("MOVED", Duration::from_secs(60))?;
    prove_runs(cluster, proc.pid(), "bash", N1, N2, Doing::Computing)?;
    hop(&proc, "bash", Doing::Computing, N1)?;
    proc.must_pass()
}

/// A child that belongs to another user moves with its family, and stays that user's.
fn users(cluster: &Cluster) -> Result<()> {
    let script = "setpriv --reuid 65534 --clear-groups sleep 1000 &
        until grep -q sleep /proc/$!/comm; do :; done
        echo READY
        wait";
    let mut proc = Proc::start(cluster, &Start::system(&["bash", "-c", script]).root())?;
    proc.ready()?;
    let ids = format!("ps -o ruid=,euid=,suid= --ppid {} | xargs", proc.pid());
    for to in [N2, N1] {
        hop(&proc, "bash", Doing::Sleeping, to)?;
        let ids = cluster.sh(to, &ids)?;
        ensure!(ids == "65534 65534 65534", "on {to}, the child has {ids}");
    }
    cluster.sh(N1, &format!("pkill -P {}", proc.pid()))?;
    proc.must_end(End::Exit(0))
}

/// A subreaper that has left its children at home adopts their orphans and gets SIGCHLD. It reaps them when it is back.
fn left_reaper(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("family reaper"))?;
    proc.ready()?;
    let answer = try_migrate_with(cluster, N1, proc.pid(), N2, &["--leave-children"])?;
    ensure!(answer.status == 0, "{}", answer.evidence());
    prove_runs(cluster, proc.pid(), "family", N1, N2, Doing::Computing)?;
    proc.tell()?;
    proc.wait_line("ADOPTED", Duration::from_secs(60))?;
    proc.wait_line("HEARD", Duration::from_secs(60))?;
    hop(&proc, "family", Doing::Computing, N1)?;
    proc.must_pass()
}

/// A process waits for children that it has left at home, and for one on its host. It moves on while it waits.
fn left_wait(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("family left"))?;
    proc.ready()?;
    let answer = try_migrate_with(cluster, N1, proc.pid(), N2, &["--leave-children"])?;
    ensure!(answer.status == 0, "{}", answer.evidence());
    proc.tell()?;
    proc.wait_line("WAITS", Duration::from_secs(60))?;
    hop(&proc, "family", Doing::Sleeping, N3)?;
    cluster.sh(N1, &format!("pkill -USR1 -P {}", proc.pid()))?;
    proc.must_pass()
}

/// A family that forks without end is moved or refused before the command runs into its time limit, and goes on.
fn endless(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("family endless"))?;
    proc.ready()?;
    let mut place = N1;
    for _ in 0..3 {
        let to = if place == N1 { N2 } else { N1 };
        let answer = try_migrate(cluster, N1, proc.pid(), to).with_context(|| proc.evidence())?;
        ensure!(
            [0, REFUSED].contains(&answer.status),
            "{}",
            answer.evidence()
        );
        if answer.status == 0 {
            place = to;
        }
        prove_runs(cluster, proc.pid(), "family", N1, place, Doing::Sleeping)?;
        proc.wait_lines(proc.lines().len(), Duration::from_secs(60))?;
    }
    proc.must_pass()
}
