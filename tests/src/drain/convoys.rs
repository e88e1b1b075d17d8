// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs that belong together move together.

use anyhow::{Result, ensure};

use super::{end_jobs, job, must_say, remove_leftovers, ties};
use crate::cluster::tool::metric;
use crate::harness::cluster::{Cluster, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::members::SOON;
use crate::harness::ssictl::migrate;

/// `partner` starts a program of its own, which has only these descriptors and a child, and echoes what it reads.
const PARTNER: &str = "import _socket, fcntl, mmap
talks = []
def partner(read, write, mine=None):
    if os.fork():
        os.wait(); talks.extend([mine] if mine else [])
        for fd in {read, write}: os.close(fd)
        return
    with open('/proc/self/comm', 'w') as name: name.write('job')
    os.dup2(read, 0); os.dup2(write, 1); os.closerange(3, 99)
    if os.fork(): os._exit(0)
    if not mine or not os.fork(): time.sleep(3000)
    while os.write(1, os.read(0, 99)): pass
    os._exit(1)
def connected(a, b): partner(a, a, (b, b))";
/// Counts with all partners. The nice value rises when a whole round has succeeded after SIGUSR1.
const TALK: &str = "import _signal
_signal.pthread_sigmask(_signal.SIG_BLOCK, [10])
os.nice(1)
for n in range(99999):
    asked = _signal.sigtimedwait([10], 0)
    for read, write in talks: os.write(write, b'%d' % n)
    time.sleep(0.2)
    for read, write in talks: assert os.read(read, 99) == b'%d' % n
    if asked: os.nice(1)";

fn must_talk(cluster: &Cluster, on: Node, pid: u32) -> Result<()> {
    let nice = || cluster.sh(on, &format!("cut -d' ' -f19 /proc/{pid}/stat"));
    let before = nice()?;
    cluster.sh(on, &format!("kill -USR1 {pid}"))?;
    eventually(SOON, || {
        Ok((nice()? == before).then(|| format!("{pid} gets no answers on {on}")))
    })
}

/// Starts a program with partners. Returns the PIDs of all, its own first.
fn start(cluster: &Cluster, code: &str) -> Result<Vec<u32>> {
    remove_leftovers(cluster, N1)?;
    let first = job(cluster, &format!("{PARTNER}\n{code}"), TALK)?;
    let list = format!("pgrep -x job -P $(ps -o ppid= {first})");
    Ok(cluster
        .sh(N1, &list)?
        .lines()
        .map(str::parse)
        .collect::<Result<_, _>>()?)
}

/// They leave in one move and return in one, and need the other node for nothing.
fn there_and_back(cluster: &Cluster, code: &str, partners: usize) -> Result<()> {
    let all = start(cluster, code)?;
    ensure!(all.len() == 1 + partners, "{all:?}");
    let others = Vec::from_iter(all[1..].iter().map(u32::to_string)).join(", ");
    let must_be_whole = |on| {
        for pid in &all {
            let left = ties(cluster, *pid)?;
            ensure!(left.is_empty(), "{pid} on {on} still needs {left:?}");
        }
        must_talk(cluster, on, all[0])
    };
    let moves = || -> Result<_> {
        let count = |way| metric(cluster, N1, &format!("unum_migrations_{way}_total"));
        Ok(count("out")? + count("in")?)
    };
    let before = moves()?;
    must_say(
        cluster,
        "drain n1 --dry-run --strict",
        0,
        &[&format!("together with {others}")],
    )?;
    must_say(cluster, "drain n1", 0, &["n1 is empty: safe to reboot"])?;
    let is_on_n2 = cluster.sh(N2, "pgrep -x job").is_ok();
    must_be_whole(if is_on_n2 { N2 } else { N3 })?;
    let came = format!("{} came back", all.len());
    must_say(cluster, "node uncordon n1 --bring-back", 0, &[&came])?;
    must_be_whole(N1)?;
    let moves = moves()? - before;
    ensure!(moves == 2, "they have taken {moves} moves");
    end_jobs(cluster)
}

/// Each partner has another bond: pipes, a unix connection, or a written file.
pub(super) fn bonds(cluster: &Cluster) -> Result<()> {
    let code = "a, b = os.pipe(), os.pipe(); partner(a[0], b[1], (b[0], a[1]))
connected(*[end.detach() for end in _socket.socketpair()])
a, b = [os.open('/home/user/convoy', os.O_WRONLY | os.O_CREAT | os.O_APPEND) for _ in 'ab']; partner(a, a)";
    there_and_back(cluster, code, 3)?;
    cluster.sh(N1, "rm /home/user/convoy").map(drop)
}

/// Programs are strangers although they read a file that a daemon has locked, as with sssd. A lock of their own binds them.
pub(super) fn locked(cluster: &Cluster) -> Result<()> {
    let code = "def both(path):
    a, b = [os.open(path, os.O_RDONLY) for _ in 'ab']; partner(a, a); return b
both('/etc/passwd'); fcntl.flock(both('/etc/group'), fcntl.LOCK_SH)";
    let all = start(cluster, code)?;
    let plan = "flock /etc/passwd ssictl drain n1 --dry-run 2>&1 | grep -o 'together with[0-9, ]*[0-9]' | sort";
    let said = cluster.sh(N1, plan);
    end_jobs(cluster)?;
    let (said, wanted) = (
        said?,
        format!("together with {}\ntogether with {}", all[0], all[2]),
    );
    ensure!(said == wanted, "of {all:?}: {said}");
    Ok(())
}

/// Two programs cannot move, one because of a file. The others still go together, and the connections to those are named as losses.
pub(super) fn one_stays(cluster: &Cluster) -> Result<()> {
    let code = "for _ in 'ab': connected(*[end.detach() for end in _socket.socketpair()])
a, b = _socket.socketpair(); locked = os.open('/usr', 0); fcntl.flock(locked, fcntl.LOCK_SH); partner(a.detach(), locked)";
    let all = start(cluster, code)?;
    cluster.sh(N1, &format!("chrt --fifo --pid 1 {}", all[2]))?;
    let parts = [
        &*format!("{} job (user 1000) stays", all[2]),
        &format!("{} job (user 1000) stays", all[3]),
        &format!("{} job loses unix socket", all[0]),
    ];
    must_say(cluster, "drain n1", 1, &parts)?;
    let left = ties(cluster, all[1])?;
    ensure!(left.is_empty(), "{} still needs {left:?}", all[1]);
    end_jobs(cluster)
}

/// A program has left without its listening socket. The drain fetches it, and it returns to its host with the socket.
pub(super) fn fetched(cluster: &Cluster) -> Result<()> {
    let pid = start(
        cluster,
        "s = _socket.socket(1); s.bind('\\0fetched'); s.listen()",
    )?[0];
    migrate(cluster, N1, pid, N3)?;
    must_say(
        cluster,
        "drain n1 --dry-run",
        0,
        &["first comes to n1", "job may lose unix socket @fetched"],
    )?;
    must_say(
        cluster,
        "drain n1",
        0,
        &["moved to n3", "n1 is empty: safe to reboot"],
    )?;
    cluster.sh(N3, "grep @fetched /proc/net/unix")?;
    end_jobs(cluster)
}

/// A client stays with its server while the other nodes have the server's port in use. Then both move.
pub(super) fn tcp(cluster: &Cluster) -> Result<()> {
    let listen = "import _socket; s = _socket.socket(); s.setsockopt(1, 2, 1); s.bind(('127.0.0.1', 7451)); s.listen()";
    let code = format!(
        "{listen}\nc = _socket.socket(); c.connect(s.getsockname()); connected(c.detach(), s._accept()[0])"
    );
    cluster.on_all(&[N2, N3], |on| super::job_on(cluster, on, listen, ""))?;
    let all = start(cluster, &code)?;
    let stays = format!("{} job (user 1000) stays", all[1]);
    must_say(cluster, "drain n1", 1, &[&stays, "is not free"])?;
    must_talk(cluster, N1, all[0])?;
    end_jobs(cluster)?;
    there_and_back(cluster, &code.replace("7451", "7452"), 1)
}

/// Too many programs for a convoy write to one log. The two among them that share a pipe still go together.
pub(super) fn crowd(cluster: &Cluster) -> Result<()> {
    remove_leftovers(cluster, N1)?;
    let start = "cd /; setsid -w sh -c 'for n in $(seq 63); do sleep 7012 & done; sleep 7012 | sleep 7012 &' \
        </dev/null >>/home/user/crowd 2>&1";
    super::as_user(cluster, N1, start)?;
    let pair = "until [ $(pgrep -cxf 'sleep 7012') = 65 ]; do sleep 0.2; done; pgrep -xf 'sleep 7012' | tail -2";
    let pair = cluster.sh(N1, pair)?;
    let said = super::drain(cluster, &["--dry-run"]);
    cluster.sh(
        N1,
        "while pkill -xf 'sleep 7012'; do sleep 0.2; done; rm /home/user/crowd",
    )?;
    let said = said?;
    for (pid, other) in pair.lines().zip(pair.lines().rev()) {
        let program = super::find(&said, pid.parse()?)?;
        let note = program["note"].as_str().unwrap_or_default();
        ensure!(
            note.split(';').next() == Some(&*format!("together with {other}")),
            "{program}"
        );
    }
    Ok(())
}

/// The partners have only asked for the ID of a queue, in which a message waits. The daemon of fakeroot is known by its name.
pub(super) fn sysv(cluster: &Cluster) -> Result<()> {
    let code = "import ctypes
c, message, one = ctypes.CDLL(None), (ctypes.c_long * 2)(1, 7), ctypes.c_long(1)
queue = c.msgget(7453, 0o1600); c.msgsnd(queue, message, one, 0)
os.register_at_fork(after_in_child=lambda: c.msgget(7453, 0))
for _ in 'ab': null = os.open('/dev/null', os.O_RDWR); partner(null, null)
def answer(by, nice=os.nice):
    assert c.msgrcv(queue, message, one, one, 0o4000) == 1
    c.msgsnd(queue, message, one, 0); nice(by)
os.nice = answer";
    there_and_back(cluster, code, 2)?;
    cluster.sh(N1, "ipcrm -Q 7453")?;
    let rename = "with open('/proc/self/comm', 'w') as name: name.write('faked-sysv')
if not os.fork(): time.sleep(3000)";
    let pid = job(cluster, rename, "")?;
    must_say(
        cluster,
        "drain n1 --dry-run",
        0,
        &["may lose the owners and modes"],
    )?;
    cluster.sh(N1, &format!("pkill -P {pid}"))?;
    end_jobs(cluster)
}
