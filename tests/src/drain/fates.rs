// SPDX-License-Identifier: MIT OR Apache-2.0

//! The plan that dry runs print as JSON, and that all ways of moving share.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{as_user, drain, end_jobs, find, job, must_say, remove_leftovers};
use crate::harness::cluster::{Cluster, N1};
use crate::harness::members::boot;
use crate::harness::suite::{Leg, Test};

pub(crate) fn tests() -> Vec<Test> {
    vec![
        Test::new("fates-no-target", no_target),
        Test::new("fates-known-faults", known_faults),
        Test::new("fates-live", live).on(Leg::Nfs),
        Test::new("fates-parked", parked).on(Leg::Single),
    ]
}

/// Checks that the plan in an answer has these kinds, objects and fates.
fn must_plan(answer: &Value, items: &[[&str; 3]]) -> Result<()> {
    let plan = answer["plan"]
        .as_array()
        .with_context(|| format!("no plan in {answer}"))?;
    for [kind, object, fate] in items {
        let is_it = |item: &Value| {
            item["kind"] == *kind && item["object"] == *object && item["fate"] == *fate
        };
        ensure!(plan.iter().any(is_it), "{object} is not {fate}: {answer}");
    }
    Ok(())
}

/// What `migrate` forwards, a drain loses. A move says what its dry run has said.
fn live(cluster: &Cluster) -> Result<()> {
    remove_leftovers(cluster, N1)?;
    let on_all = |line| cluster.on_all(&cluster.nodes(), |on| cluster.sh(on, line));
    on_all("install -d -o user /opt/fate")?;
    cluster.sh(
        N1,
        "install -m 666 /dev/null /run/fate; echo data >/run/fate-mapped",
    )?;
    let code = "import mmap; local = open('/run/fate', 'w'); log = open('/nfs/user/fate', 'a')
import ctypes; c = ctypes.CDLL(None); c.inotify_add_watch(c.inotify_init(), b'/nfs/user', 2); os.open('/opt/fate', 0)
with open('/run/fate-mapped') as f: mapped = mmap.mmap(f.fileno(), 0, mmap.MAP_PRIVATE)";
    let pid = job(cluster, code, "")?;
    let why = |how| -> Result<Value> {
        Ok(serde_json::from_str(&as_user(
            cluster,
            N1,
            &format!("ssictl why {pid} {how} -o json"),
        )?)?)
    };
    let copy = ["mapped_files", "/run/fate-mapped", "changed"];
    must_plan(
        &why("--to n2")?,
        &[copy, ["descriptors", "/run/fate", "forwarded"]],
    )?;
    let in_drain = [
        copy,
        ["descriptors", "/run/fate", "lost"],
        ["directories", "its open directory /opt/fate", "lost"],
        ["shared_files", "/nfs/user/fate", "changed"],
    ];
    must_plan(&why("--reboot")?["programs"][0], &in_drain)?;
    must_plan(find(&drain(cluster, &["--dry-run"])?, pid)?, &in_drain)?;
    let said = [
        "loses /run/fate, its open directory /opt/fate",
        "see only what programs on n2 change",
        "gets a copy of /run/fate-mapped",
        "on n2 can safely append to /nfs/user/fate",
    ];
    must_say(cluster, "drain n1", 0, &said)?;
    end_jobs(cluster)?;
    on_all("rmdir /opt/fate")?;
    as_user(cluster, N1, "rm /nfs/user/fate")?;
    cluster.sh(N1, "rm /run/fate /run/fate-mapped").map(drop)
}

/// The plan names what may cost a signal, a wake-up or a message: a group that is parted, a stopped `pause`, and a queue.
fn known_faults(cluster: &Cluster) -> Result<()> {
    let code = "import ctypes, signal
def fork(work):
    child = os.fork()
    if child == 0: work(); os._exit(0)
    return child
def wait():
    with open('/proc/self/comm', 'w') as name: name.write('job')
    signal.pause()
ctypes.CDLL(None).msgget(7455, 0o1600)
os.waitpid(fork(lambda: fork(wait)), 0)
child = fork(wait)
while not open(f'/proc/{child}/syscall').read().startswith('34 '): time.sleep(0.1)
os.kill(child, signal.SIGSTOP); os.waitpid(child, os.WUNTRACED)";
    let pid = job(cluster, code, "")?;
    let child = cluster.sh(N1, &format!("pgrep -P {pid}"))?;
    let why = as_user(cluster, N1, &format!("ssictl why {pid} --reboot -o json"));
    cluster.sh(N1, "ipcrm -Q 7455")?;
    end_jobs(cluster)?;
    must_plan(
        &serde_json::from_str::<Value>(&why?)?["programs"][0],
        &[
            ["groups", &format!("process group {pid}"), "changed"],
            ["waits", &format!("the wait of process {child}"), "changed"],
            ["ipc", "the other System V objects of its user", "left"],
        ],
    )
}

/// A node that has to park a program saves its temporary files, so `--strict` finds no loss.
fn no_target(cluster: &Cluster) -> Result<()> {
    remove_leftovers(cluster, N1)?;
    job(cluster, "open('/tmp/fate', 'w').close()", "")?;
    cluster.sh(N1, "ssictl node cordon n2 && ssictl node cordon n3")?;
    must_say(
        cluster,
        "drain n1 --park --strict --dry-run",
        0,
        &["would be parked"],
    )?;
    cluster.sh(
        N1,
        "ssictl node uncordon n2 && ssictl node uncordon n3 && rm /tmp/fate",
    )?;
    end_jobs(cluster)
}

/// Two programs that share nothing but a System V queue are parked together, and each finds a message there after the boot.
fn parked(cluster: &Cluster) -> Result<()> {
    let code = "import ctypes, signal, socket
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
c, message, one = ctypes.CDLL(None), (ctypes.c_long * 2)(1, 7), ctypes.c_long(1)
queue = c.msgget(7454, 0o1600); c.msgsnd(queue, message, one, 0)";
    let rest = "signal.sigwait([signal.SIGUSR1])
with open('/tmp/received', 'a') as f: print(c.msgrcv(queue, message, one, one, 0o4000), file=f)
os._exit(0)";
    let first = job(
        cluster,
        &format!("{code}\nport = socket.create_server(('127.0.0.1', 7454))"),
        rest,
    )?;
    let second = job(cluster, code, rest)?;
    let why: Value = serde_json::from_str(&as_user(
        cluster,
        N1,
        &format!("ssictl why {second} --reboot -o json"),
    )?)?;
    must_plan(
        &why["programs"][0],
        &[["ports", "TCP socket 127.0.0.1:7454", "kept"]],
    )?;
    cluster.sh(N1, "ssictl drain --self --park --strict")?;
    boot(cluster, N1)?;
    cluster.sh(
        N1,
        &format!(
            "until grep -qE 'Restart: done.*({first}|{second})' /var/log/ssid.log; do sleep 1; done"
        ),
    )?;
    let ask = format!("for p in {first} {second}; do kill -USR1 $p; while test -e /proc/$p/exe; do sleep 0.2; done; done
        cat /tmp/received; rm /tmp/received; ipcrm -Q 7454");
    let received = as_user(cluster, N1, &ask)?;
    ensure!(received == "1\n1", "msgrcv has returned {received}");
    Ok(())
}
