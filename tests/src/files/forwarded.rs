// SPDX-License-Identifier: MIT OR Apache-2.0

//! Files and sockets that stay at home give a moved program the same answers, and cost others nothing.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::cluster::tool::metric;
use crate::harness::cluster::{Cluster, N1, N2, N3};
use crate::harness::host::eventually;
use crate::harness::place::Doing;
use crate::harness::proc::{Proc, Start};
use crate::harness::suite::Test;
use crate::moves::{hop, trip};

/// Longest duration of one step, on a busy host.
const STEP: Duration = Duration::from_secs(60);

/// Asks how long the list of the groups of a netlink socket is.
const MEMBERSHIPS: [&str; 2] = [
    "import ctypes, socket
s = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW)
s.bind((0, 1))",
    "length = ctypes.c_int()
assert ctypes.CDLL(None).getsockopt(s.fileno(), 270, 9, None, ctypes.byref(length)) == 0
assert length.value >= 8 and s.getsockopt(270, 9) == 1",
];

/// A blocking `sendto` waits for the connection that it begins.
const FASTOPEN: [&str; 2] = [
    "import socket
listener = socket.create_server(('127.0.0.1', 0))",
    "s = socket.socket()
assert s.sendto(b'first', socket.MSG_FASTOPEN, listener.getsockname()) == 5
assert listener.accept()[0].recv(9) == b'first'",
];

/// `RWF_NOAPPEND` writes at the position, unless the file is append-only.
const NOAPPEND: [&str; 2] = [
    "import fcntl, tempfile
plain, guarded = (os.open(tempfile.mkstemp(dir='/run')[1], os.O_RDWR | os.O_APPEND) for _ in range(2))
SETFLAGS, APPEND_ONLY, NOAPPEND = 0x40086602, 0x20, 0x20
fcntl.ioctl(guarded, SETFLAGS, APPEND_ONLY.to_bytes(8, 'little'))",
    "os.write(plain, b'old')
os.pwritev(plain, [b'n'], 0, NOAPPEND)
assert os.pread(plain, 9, 0) == b'nld'
try: os.pwritev(guarded, [b'n'], 0, NOAPPEND)
except PermissionError: pass
assert os.pread(guarded, 9, 0) == b''",
];

/// A peek waits for as many bytes as a read, and may be longer than one request.
const PEEK: [&str; 2] = [
    "import socket, threading
listener = socket.create_server(('127.0.0.1', 0))
SO_RCVBUFFORCE = 33
listener.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 20)",
    "a = socket.create_connection(listener.getsockname())
b = listener.accept()[0]
data, ALL = os.urandom(200000), socket.MSG_PEEK | socket.MSG_WAITALL
a.sendall(data[:5])
threading.Timer(1, a.sendall, [data[5:10]]).start()
assert b.recv(10, ALL) == data[:10]
b.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 15)
threading.Timer(1, a.sendall, [data[10:20]]).start()
assert b.recv(99, socket.MSG_PEEK) == data[:20]
a.sendall(data[20:])
a.shutdown(socket.SHUT_WR)
for flags in ALL, socket.MSG_PEEK, socket.MSG_WAITALL: assert b.recv(300000, flags) == data",
];

/// `MSG_WAITALL` stops at urgent data.
const URGENT: [&str; 2] = [
    "import socket",
    "for family, name in (socket.AF_INET, ('127.0.0.1', 0)), (socket.AF_UNIX, ''):
    listener, a = socket.create_server(name, family=family), socket.socket(family)
    a.connect(listener.getsockname())
    b = listener.accept()[0]
    a.send(b'abc', socket.MSG_OOB)
    a.send(b'defg')
    for peek in socket.MSG_PEEK, 0: assert b.recv(5, socket.MSG_WAITALL | peek) == b'ab'
    assert b.recv(1, socket.MSG_OOB) == b'c'",
];

/// A connection that was reset has no peer.
const PEER_NAME: [&str; 2] = [
    "import errno, select, socket
listener = socket.create_server(('127.0.0.1', 0))",
    "a = socket.create_connection(listener.getsockname())
b = listener.accept()[0]
assert b.getpeername() == a.getsockname()
b.send(b'x')
select.select([a], [], [])
a.close()
select.select([b], [], [])
try: assert not b.getpeername()
except OSError as e: assert e.errno == errno.ENOTCONN",
];

/// Times whose milliseconds do not fit into 32 bits, on a socket that stays and on one that moves.
const TIMEOUTS: [&str; 2] = [
    "import socket, struct
sockets = socket.socket(), *socket.socketpair()
long = struct.pack('ll', 99999999, 0)
for s in sockets: s.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, long)",
    "for s in sockets:
    assert s.getsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, 16) == long
    assert s.getsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, 16) == bytes(16)",
];

/// `SO_PEERGROUPS`, with and without enough room.
const PEER_GROUPS: [&str; 2] = [
    "import ctypes, socket, struct
os.setgroups([7, 8])",
    "listener = socket.socket(socket.AF_UNIX)
listener.bind('')
listener.listen()
a = socket.socket(socket.AF_UNIX)
a.connect(listener.getsockname())
b = listener.accept()[0]
assert b.getsockopt(socket.SOL_SOCKET, 59, 64) == struct.pack('II', 7, 8)
length = ctypes.c_int()
assert ctypes.CDLL(None).getsockopt(b.fileno(), 1, 59, None, ctypes.byref(length)) == -1
assert length.value == 8",
];

/// The interfaces are those of the home, and so is the time of the last datagram.
const INTERFACES: [&str; 2] = [
    "import ctypes, fcntl, socket, struct
s = socket.socket(type=socket.SOCK_DGRAM)
s.bind(('127.0.0.1', 0))
s.sendto(b'x', s.getsockname())
s.recv(1)
CONF, TXQLEN, MAP, STAMP, STAMPNS = 0x8912, 0x8942, 0x8970, 0x8906, 0x8907
def answers():
    to = ctypes.create_string_buffer(8192)
    for room, at in (0, 0), (50, ctypes.addressof(to)), (8192, ctypes.addressof(to)):
        yield fcntl.ioctl(s, CONF, struct.pack('iP', room, at))[:4], to.raw
    for command in TXQLEN, MAP, STAMP, STAMPNS: yield fcntl.ioctl(s, command, b'lo' + bytes(38))
before = list(answers())",
    "assert list(answers()) == before",
];

/// The length that comes with an option may be far more than that of its value.
const LONG_OPTIONS: [&str; 2] = [
    "import ctypes, mmap, socket
s, libc = socket.socket(), ctypes.CDLL(None)",
    "s.setsockopt(socket.SOL_TCP, socket.TCP_NODELAY, bytes([1]) * 8192)
pages = mmap.mmap(-1, 8192, mmap.MAP_PRIVATE)
value, length = ctypes.c_int.from_buffer(pages, 4092), ctypes.c_int(100)
assert libc.mprotect(ctypes.byref(value, 4), 4096, 0) == 0
assert libc.getsockopt(s.fileno(), 6, 1, ctypes.byref(value), ctypes.byref(length)) == 0
assert (value.value, length.value) == (1, 4)",
];

/// `TIOCGLCKTRMIOS` on a terminal whose master an orphan keeps at home.
const LOCKED_MODES: [&str; 2] = [
    "import fcntl
master, slave = os.openpty()
locked = bytes([1]) + bytes(35)
fcntl.ioctl(slave, 0x5457, locked)
if os.fork() == 0:
    os.close(slave)
    os.closerange(0, 3)
    os.setsid()
    try: os.fork() or os.read(master, 1)
    finally: os._exit(0)
os.wait()
os.close(master)",
    "assert fcntl.ioctl(slave, 0x5456, bytes(36)) == locked",
];

/// A memfd passes through a socket at home. An eventfd cannot: the call says so, and sends nothing.
const MEMFD: [&str; 2] = [
    "import errno, socket",
    "listener = socket.socket(socket.AF_UNIX)
listener.bind('')
listener.listen()
a = socket.socket(socket.AF_UNIX)
a.connect(listener.getsockname())
b = listener.accept()[0]
sent = os.memfd_create('sent')
socket.send_fds(a, [b'x'], [sent])
got, = socket.recv_fds(b, 1, 1)[1]
os.write(got, b'text')
assert os.pread(sent, 9, 0) == b'text' and os.lseek(sent, 0, os.SEEK_CUR) == 4
try: assert not socket.send_fds(a, [b'x'], [os.eventfd(0)])
except OSError as e: assert e.errno == errno.EOPNOTSUPP
a.send(b'y')
assert b.recv(9) == b'y'",
];

/// The tests that also pass without a move.
pub fn answers() -> Vec<Test> {
    let all = [
        ("set-ids", Start::guest("forwarded set-ids")),
        ("set-ids-root", Start::guest("forwarded set-ids").root()),
        (
            "set-ids-other",
            Start::guest("forwarded set-ids-of-other").root(),
        ),
        ("copies", Start::guest("forwarded copies")),
        ("locks", Start::guest("forwarded locks")),
        ("signals", Start::guest("forwarded signals")),
        ("properties", Start::guest("forwarded properties").root()),
        ("splices", Start::guest("forwarded splices")),
        ("shares", Start::guest("forwarded shares")),
        ("direct", Start::guest("forwarded direct")),
    ];
    let test = |(name, start): (&str, Start<'static>)| {
        let body = move |cluster: &Cluster| trip(cluster, &start, Doing::Sleeping, &[N2]);
        Test::new(format!("forwarded-{name}"), body).calm()
    };
    all.map(test).into()
}

/// The other tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("forwarded-reset", |c| and_back(c, "forwarded reset")).calm(),
        Test::new("forwarded-heirs", |c| and_back(c, "forwarded heirs")).calm(),
        Test::new("forwarded-memberships", |c| script(c, MEMBERSHIPS)).calm(),
        Test::new("forwarded-fastopen", |c| script(c, FASTOPEN)).calm(),
        Test::new("forwarded-noappend", |c| script(c, NOAPPEND)).calm(),
        Test::new("forwarded-peek", |c| script(c, PEEK)).calm(),
        Test::new("forwarded-urgent", |c| script(c, URGENT)).calm(),
        Test::new("forwarded-peer-name", |c| script(c, PEER_NAME)).calm(),
        Test::new("forwarded-timeouts", |c| script(c, TIMEOUTS)).calm(),
        Test::new("forwarded-peer-groups", |c| script(c, PEER_GROUPS)).calm(),
        Test::new("forwarded-interfaces", |c| script(c, INTERFACES)).calm(),
        Test::new("forwarded-long-options", |c| script(c, LONG_OPTIONS)).calm(),
        Test::new("forwarded-locked-modes", |c| script(c, LOCKED_MODES)).calm(),
        Test::new("forwarded-memfd", |c| script(c, MEMFD)).calm(),
        Test::new("forwarded-stopped", stopped),
        Test::new("forwarded-rebinds", rebinds),
        Test::new("forwarded-cgroup", cgroup),
        Test::new("forwarded-polls", polls),
        Test::new("forwarded-nice", nice),
        Test::new("forwarded-freeze", freeze),
    ]
}

fn moved<'c>(cluster: &'c Cluster, line: &str) -> Result<Proc<'c>> {
    let proc = Proc::start(cluster, &Start::guest(line))?;
    proc.ready()?;
    hop(&proc, "forwarded", Doing::Sleeping, N2)?;
    Ok(proc)
}

/// By how much a counter grows while a moved program does its work.
fn growth(cluster: &Cluster, line: &str, count: impl Fn() -> Result<u64>) -> Result<u64> {
    let mut proc = moved(cluster, line)?;
    let before = count()?;
    proc.must_pass()?;
    Ok(count()? - before)
}

fn and_back(cluster: &Cluster, line: &str) -> Result<()> {
    let mut proc = moved(cluster, line)?;
    proc.tell()?;
    proc.wait_line("DONE", STEP)?;
    hop(&proc, "forwarded", Doing::Sleeping, N1)?;
    proc.must_pass()
}

fn rebinds(cluster: &Cluster) -> Result<()> {
    let start = Start::guest("forwarded rebinds");
    trip(cluster, &start, Doing::Computing, &[N2, N3, N1, N3, N2, N1])
}

/// New sockets belong to the cgroup that the program has at home, and their buffers count for its memory.
fn cgroup(cluster: &Cluster) -> Result<()> {
    let mut proc = moved(cluster, "forwarded connects")?;
    let (pid, top) = (proc.pid(), "/sys/fs/cgroup");
    let enter = format!(
        "cd {top} && echo +memory >cgroup.subtree_control && mkdir sockets &&
        echo 100M >sockets/memory.max && echo {pid} >sockets/cgroup.procs"
    );
    cluster.sh(N1, &enter)?;
    proc.tell()?;
    proc.wait_line("DONE", STEP)?;
    let sockets = cluster.sh(N1, "ss -Htn --cgroup")?;
    ensure!(sockets.matches("cgroup:/sockets").count() == 2, "{sockets}");
    eventually(STEP, || {
        let bytes = cluster.sh(
            N1,
            &format!("sed -n 's/^sock //p' {top}/sockets/memory.stat"),
        )?;
        Ok((bytes.trim().parse::<u64>()? < 30_000).then_some(bytes))
    })?;
    proc.must_pass()?;
    cluster.sh(N1, &format!("rmdir {top}/sockets")).map(drop)
}

/// A socket that is created while the deputy is stopped has its user and its cgroup.
fn stopped(cluster: &Cluster) -> Result<()> {
    let mut proc = moved(cluster, "forwarded stopped")?;
    let (pid, group) = (proc.pid(), "/sys/fs/cgroup/stopped");
    proc.tell()?;
    proc.wait_line("BORN", STEP)?;
    let stop = format!("mkdir {group} && echo {pid} >{group}/cgroup.procs && kill -STOP {pid}");
    cluster.sh(N1, &stop)?;
    proc.wait_line("DONE", STEP)?;
    let sockets = cluster.sh(N1, &format!("ss -Hltne --cgroup; kill -CONT {pid}"))?;
    let is_ours = |line: &str| line.contains("cgroup:/stopped") && line.contains("uid:");
    ensure!(sockets.lines().any(is_ours), "{sockets}");
    proc.must_pass()?;
    cluster.sh(N1, &format!("rmdir {group}")).map(drop)
}

fn polls(cluster: &Cluster) -> Result<()> {
    let operations = || metric(cluster, N1, "unum_forwarded_operations_total");
    let asked = growth(cluster, "forwarded polls", operations)?;
    ensure!(asked < 120, "{asked} requests for 11 polls of 100 sockets");
    Ok(())
}

/// A task that may lose its CPU for long does not write to the socket of the link: the thread wakes up for each of its calls.
fn nice(cluster: &Cluster) -> Result<()> {
    let script = "sed -n 's/^voluntary_ctxt_switches://p' /proc/$(pgrep -x ssi-txc/2-1)/status";
    let sleeps = || Ok(cluster.sh(N2, script)?.trim().parse()?);
    let woken = growth(cluster, "forwarded humble", sleeps)?;
    ensure!(woken >= 70, "the thread woke up {woken} times in 100 calls");
    Ok(())
}

/// A file system freezes while a program waits to write to a named pipe in it.
fn freeze(cluster: &Cluster) -> Result<()> {
    let mut proc = moved(cluster, "forwarded full-fifo")?;
    proc.tell()?;
    proc.wait_line("DONE", STEP)?;
    // Reading from the pipe lets a freeze that waits go on.
    let script = format!(
        "exec 3</var/tmp/forwarded.{0}.0
        until grep -q 'Write of process {0} .*thread' /dev/ssi; do sleep 0.1; done
        fsfreeze -f / && fsfreeze -u / && touch /tmp/thawed.{0} &
        for i in $(seq 100); do [ -e /tmp/thawed.{0} ] && echo thawed && break; sleep 0.2; done
        head -c 65537 <&3 >/dev/null; wait",
        proc.pid()
    );
    let said = cluster.sh(N1, &script)?;
    ensure!(said.contains("thawed"), "the freeze waited for the writer");
    proc.must_pass()
}

/// Runs Python as root, before and after a move.
fn script(cluster: &Cluster, [before, after]: [&str; 2]) -> Result<()> {
    let text = format!(
        "import os, time
{before}
print('READY', flush=True)
while not os.path.exists(os.environ['GO'] + '.1'): time.sleep(0.1)
{after}
os._exit(33)"
    );
    let mut proc = Proc::start(cluster, &Start::system(&["python3", "-c", &text]).root())?;
    proc.ready()?;
    hop(&proc, "python3", Doing::Sleeping, N2)?;
    proc.must_pass()
}
