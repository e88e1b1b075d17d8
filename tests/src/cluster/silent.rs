// SPDX-License-Identifier: MIT OR Apache-2.0

//! A node is silent for some seconds, and is not declared dead. What others wanted from it meanwhile must not pile up, and
//! must be done when it answers again.

use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::cluster::tool::{metric, spin_at};
use crate::harness::cluster::{Cluster, N1, N2};
use crate::harness::host::eventually;
use crate::harness::place::Doing;
use crate::harness::proc::{End, Proc, Start};
use crate::harness::suite::Test;
use crate::moves::hop;

/// Longest duration of one step, on a busy host.
const STEP: Duration = Duration::from_secs(60);
/// While this file exists on the node of the program, it polls.
const POLLS: &str = "/tmp/silent-polls";

/// Waits for input, which never comes, and gets a signal every two milliseconds. Later it waits for a line in the same way.
const POLLER: &str = r#"
import os, select, signal, sys, time
def wait(polls):
    while os.path.exists("/tmp/silent-polls") != polls: time.sleep(0.05)
signal.signal(signal.SIGALRM, lambda *_: None)
print("READY", flush=True)
wait(True)
signal.setitimer(signal.ITIMER_REAL, 0.002, 0.002)
select.select([0], [], [], 4)
signal.setitimer(signal.ITIMER_REAL, 0)
open("/tmp/silent-polled", "w").close()
wait(False)
signal.setitimer(signal.ITIMER_REAL, 0.002, 0.002)
for trigger in 0, select.EPOLLET:
    poll = select.epoll()
    poll.register(0, select.EPOLLIN | trigger)
    print("waits", flush=True)
    poll.poll(60)
    if sys.stdin.readline() != "go\n": sys.exit("another line")
signal.setitimer(signal.ITIMER_REAL, 0)
"#;

/// Makes a system call about a process in many threads at once, and prints the errors.
const CALLERS: &str = r#"
import ctypes, os, sys, threading, time
libc = ctypes.CDLL(None, use_errno=True)
errors = []
begin = threading.Event()
def call():
    begin.wait()
    errors.append(ctypes.get_errno() if libc.kill(int(sys.argv[1]), 0) else 0)
threading.stack_size(65536)
threads = [threading.Thread(target=call) for _ in range(600)]
for t in threads: t.start()
print("READY", flush=True)
while not os.path.exists("/tmp/silent-kills"): time.sleep(0.05)
begin.set()
for t in threads: t.join()
print("errors", sorted(set(errors)), "in", len(errors), flush=True)
"#;

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("silent-polls", polls),
        Test::new("silent-kills", kills),
    ]
}

/// A program that polls a file of its silent home, and gets signals all the time, does not send one request after the
/// other. It misses no event either.
fn polls(cluster: &Cluster) -> Result<()> {
    let operations = || metric(cluster, N1, "unum_forwarded_operations_total");
    let mut proc = Proc::start(cluster, &Start::system(&["python3", "-c", POLLER]))?;
    proc.ready()?;
    hop(&proc, "python3", Doing::Sleeping, N2)?;
    let before = operations()?;
    cluster.freeze(N1)?;
    let polled = cluster.sh(N2, &format!("touch {POLLS}")).and_then(|_| {
        eventually(STEP, || {
            let done = cluster.read(N2, "/tmp/silent-polled")?;
            Ok(done.is_none().then(|| "it still polls".to_owned()))
        })
    });
    cluster.thaw(N1)?;
    polled?;
    // What was sent meanwhile arrives now.
    thread::sleep(Duration::from_secs(1));
    let asked = operations()? - before;
    ensure!(asked < 50, "{asked} requests in four seconds");

    cluster.sh(N2, &format!("rm -f {POLLS} /tmp/silent-polled"))?;
    for times in 1..=2 {
        proc.wait_lines_with("waits", times, STEP)?;
        thread::sleep(Duration::from_secs(1));
        proc.input(b"go\n")?;
    }
    proc.must_end(End::Exit(0))
}

/// However many callers a node had to keep waiting, none of them is told to try again.
fn kills(cluster: &Cluster) -> Result<()> {
    let mut target = spin_at(cluster, N2)?;
    let pid = target.pid().to_string();
    let mut callers = Proc::start(cluster, &Start::system(&["python3", "-c", CALLERS, &pid]))?;
    callers.ready()?;
    cluster.freeze(N2)?;
    let begun = cluster.sh(
        N1,
        "touch /tmp/silent-kills && sleep 3 && rm /tmp/silent-kills",
    );
    cluster.thaw(N2)?;
    begun?;
    let said = callers.wait_line("errors", STEP * 2)?;
    ensure!(said == "errors [0] in 600", "{said}");
    callers.must_end(End::Exit(0))?;
    target.must_pass()
}
