// SPDX-License-Identifier: MIT OR Apache-2.0

//! Sockets of programs that move stay at their home, which may be slow to get rid of data, or be lost.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::harness::cluster::{Cluster, Kind, N1, N2, N3};
use crate::harness::host::eventually;
use crate::harness::members::whole;
use crate::harness::place::Doing;
use crate::harness::proc::{End, PASSED, Proc, Start};
use crate::harness::suite::Test;
use crate::moves::fail::{DEAD_WITHIN, bring_back};
use crate::moves::hop;

/// Longest duration of one step, on a busy host.
pub(crate) const STEP: Duration = Duration::from_secs(120);

/// Sends without end through a TCP and a unix connection whose peers never read, and answers on two others.
const FLOODER: &str = "import os, socket, threading, time
def flood(link):
    while True: link.send(bytes(65536))
def echo(link):
    while data := link.recv(100): link.send(data)
listeners = socket.create_server(('127.0.0.1', 7100)), socket.create_server('\\0slow', family=socket.AF_UNIX)
print('READY', flush=True)
for listener in listeners:
    for work in flood, echo:
        threading.Thread(target=work, args=[listener.accept()[0]]).start()
while not os.path.exists(os.environ['GO'] + '.1'): time.sleep(0.1)
os._exit(33)";

/// The peers of [`FLOODER`]. Asks when the connections that it does not read are full.
const SLOW: &str = "import fcntl, os, socket, termios, time
def connect(family, name):
    link = socket.socket(family)
    link.settimeout(30)
    link.connect(name)
    return link
names = (socket.AF_INET, ('127.0.0.1', 7100)), (socket.AF_UNIX, '\\0slow')
links = [connect(*name) for name in names for _ in range(2)]
def waiting():
    return [fcntl.ioctl(link, termios.FIONREAD, bytes(4)) for link in links[::2]]
before = None
while before != waiting() or bytes(4) in before:
    before = waiting()
    time.sleep(1)
for k in range(50):
    for link in links[1::2]:
        link.send(b'%d' % k)
        assert link.recv(100) == b'%d' % k
print('ANSWERED', flush=True)
while not os.path.exists(os.environ['GO'] + '.1'): time.sleep(0.1)
os._exit(33)";

/// The tests.
pub fn tests() -> Vec<Test> {
    vec![
        Test::new("socket-slow-peer", slow_peer).calm(),
        Test::new("socket-ahead", ahead).calm(),
        Test::new("socket-kinds", kinds).calm(),
        Test::new("socket-clients", clients).calm(),
        Test::new("socket-home-dies", |cluster| {
            stranded(cluster, || cluster.kill(N1), || bring_back(cluster, N1))
        }),
        Test::new("socket-home-freezes", |cluster| {
            stranded(cluster, || cluster.freeze(N1), || cluster.thaw(N1))
        }),
        Test::new("socket-home-cut-off", |cluster| {
            let wires = [(N1, N2), (N1, N3)];
            let (cut, heal) = (|| cluster.cut_all(&wires), || cluster.heal_all(&wires));
            stranded(cluster, cut, heal)
        }),
    ]
}

/// What ties a process to other nodes, as its user is told.
pub(super) fn left(cluster: &Cluster, pid: u32) -> Result<String> {
    let output = cluster.exec_as_user(N1, &["ssictl", "why", "--left", &pid.to_string()], STEP)?;
    ensure!(output.status == 0, "{}", output.evidence());
    Ok(output.text())
}

/// Peers that do not read hold up no other connection of a program that is away. Its user is told which connections it has.
fn slow_peer(cluster: &Cluster) -> Result<()> {
    let mut server = Proc::start(cluster, &Start::system(&["python3", "-c", FLOODER]))?;
    server.ready()?;
    hop(&server, "python3", Doing::Sleeping, N2)?;
    let mut peers = Proc::start(cluster, &Start::system(&["python3", "-c", SLOW]))?;
    peers.wait_line("ANSWERED", STEP * 2)?;
    let left = left(cluster, server.pid())?;
    for socket in [
        "TCP socket 127.0.0.1:7100 open",
        "TCP socket 127.0.0.1:7100 to 127.0.0.1:",
        "unix socket @slow open",
    ] {
        let names_it = |line: &str| line.starts_with("n1: ") && line.contains(socket);
        ensure!(left.lines().any(names_it), "no {socket} in\n{left}");
    }
    server.must_pass()?;
    peers.must_pass()
}

/// A reader cannot tell that its home sends pieces of a stream ahead, whatever happens to the socket meanwhile.
fn ahead(cluster: &Cluster) -> Result<()> {
    let script = cluster.program(Kind::Script, "ahead.py", &cluster.nodes())?;
    let start = |role| Proc::start(cluster, &Start::system(&["python3", &script, role]));
    let mut reader = start("read")?;
    reader.ready()?;
    let mut peer = start("serve")?;
    hop(&reader, "python3", Doing::Sleeping, N2)?;
    reader.tell()?;
    reader.wait_line("HOLDS", STEP)?;
    // The reader does not wait for the pieces that are sent ahead.
    eventually(STEP, || {
        let state = cluster.sh(N1, "cat /dev/ssi")?;
        Ok((!state.contains("104336 bytes sent ahead to n2")).then_some(state))
    })?;
    hop(&reader, "python3", Doing::Sleeping, N3)?;
    reader.tell()?;
    let done = reader.wait_line("DONE", STEP * 2);
    done.with_context(|| peer.evidence())?;
    reader.must_end(End::Exit(PASSED))?;
    peer.must_end(End::Exit(PASSED))
}

/// Netlink, ICMP, IPv6, MPTCP, `EPOLLONESHOT`, `EPOLLEXCLUSIVE`, `sendfile` and `splice` work with the network of the home.
fn kinds(cluster: &Cluster) -> Result<()> {
    let script = cluster.program(Kind::Script, "kinds.py", &cluster.nodes())?;
    let line = ["python3", &script, "10.77.0.1"];
    let mut proc = Proc::start(cluster, &Start::system(&line).root())?;
    proc.ready()?;
    hop(&proc, "python3", Doing::Sleeping, N2)?;
    proc.must_pass()
}

/// Starts a client of `clients.py`, moves it, and has it go on.
fn moved_client(cluster: &Cluster, role: &str, path: &str) -> Result<()> {
    let script = cluster.program(Kind::Script, "clients.py", &cluster.nodes())?;
    let mut client = Proc::start(cluster, &Start::system(&["python3", &script, role, path]))?;
    client.ready()?;
    hop(&client, "python3", Doing::Sleeping, N2)?;
    client.must_pass()
}

/// A user's program reaches the ssh-agent and the log of its home, and sends pings if its home allows that.
fn clients(cluster: &Cluster) -> Result<()> {
    const DIRECTORY: &str = "/tmp/clients";
    const PING_GROUPS: &str = "/proc/sys/net/ipv4/ping_group_range";
    let script = cluster.program(Kind::Script, "clients.py", &cluster.nodes())?;
    cluster.sh(N1, &format!("rm -rf {DIRECTORY}"))?;
    let line = ["python3", &script, "serve", DIRECTORY];
    let mut services = Proc::start(cluster, &Start::system(&line))?;
    services.ready()?;
    let before = cluster.sh(N1, &format!("cat {PING_GROUPS}"))?;
    cluster.sh(N1, &format!("echo 0 65535 >{PING_GROUPS}"))?;
    let used = moved_client(cluster, "use", DIRECTORY);
    let served = services.must_pass();
    cluster.sh(N1, &format!("echo '{before}' >{PING_GROUPS}"))?;
    used.and(served)
}

/// The system bus of its home knows a moved program and its children. Needs machines with systemd.
pub fn bus(cluster: &Cluster) -> Result<()> {
    moved_client(cluster, "bus", "/run/dbus/system_bus_socket")
}

/// A program lives on without its home, where its sockets are. When that node is lost, all calls on them fail.
fn stranded(
    cluster: &Cluster,
    lose: impl Fn() -> Result<()>,
    repair: impl Fn() -> Result<()>,
) -> Result<()> {
    const NOTES: &str = "/home/user/stranded";
    let script = cluster.program(Kind::Script, "stranded.py", &[N1])?;
    let line = format!(
        "rm -f {NOTES}*; setsid python3 {script} {NOTES} </dev/null >/dev/null 2>&1 & sleep 0.5"
    );
    cluster.sh(N1, &format!("su - user -c '{line}'"))?;
    let notes = || Ok::<_, anyhow::Error>(cluster.read(N2, NOTES)?.unwrap_or_default());
    let has_noted =
        |word: &str, limit| eventually(limit, || Ok(Some(notes()?).filter(|n| !n.contains(word))));
    has_noted("READY", STEP)?;
    let drained = cluster.ssictl_within(N2, &["drain", "n1"], STEP * 2)?;
    ensure!(drained.text().contains("moved"), "{}", drained.evidence());
    ensure!(notes()? == "READY\n", "the move ends calls: {}", notes()?);

    lose()?;
    let lost = cluster.write(N2, &format!("{NOTES}.lost"), 0o644, b"");
    let ended = lost.and_then(|()| has_noted("END", DEAD_WITHIN));
    repair()?;
    cluster.wait_linked(&cluster.nodes())?;
    whole(cluster, N2, &["n1", "n2", "n3"])?;
    cluster.sh(N2, "ssictl node uncordon n1")?;
    ended?;
    let notes = notes()?;
    let failures = [
        ("accept", "EIO"),
        ("recvfrom", "EIO"),
        ("recv", "ECONNRESET"),
        ("send", "ECONNRESET"),
        ("late send", "ECONNRESET"),
    ]
    .map(|(call, error)| format!("{call} fails with {error}"));
    let others = ["epoll returns True", "close returns None"].map(str::to_owned);
    for want in failures.iter().chain(&others) {
        ensure!(notes.lines().any(|l| l == want), "no `{want}` in\n{notes}");
    }
    Ok(())
}
