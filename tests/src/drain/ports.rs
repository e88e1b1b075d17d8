// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs take their ports and their loopback connections along in a drain, and on the way back.

use anyhow::{Context, Result, ensure};

use super::{as_user, end_jobs, job, job_on, must_say, remove_leftovers, spawn, ties};
use crate::harness::cluster::{Cluster, Kind, N1, N2, N3, Node};
use crate::harness::members::whole;
use crate::moves::fail::bring_back;

const BACK: &str = "node uncordon n1 --bring-back";
const SOCKETS: &str = "from _socket import *
def bound(host, port, kind=SOCK_STREAM):
    s = socket(AF_INET6 if ':' in host else AF_INET, kind)
    s.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1); s.setsockopt(SOL_SOCKET, SO_REUSEPORT, 1); s.bind((host, port))
    if kind == SOCK_STREAM: s.listen()
    return s
";
const ANSWER: &str = "while fd := s._accept()[0]: client.send(b'OK'); os.write(fd, os.read(server, 9)); os.close(fd)";

fn wait_for_port(cluster: &Cluster, port: u16) -> Result<()> {
    let wait = format!("until grep -q ':{port:04X} 0*:0000 0A' /proc/net/tcp; do sleep 0.2; done");
    cluster.sh(N1, &wait).map(drop)
}

/// Runs `check` with n2 as the only target.
fn with_one_target(cluster: &Cluster, check: impl FnOnce() -> Result<()>) -> Result<()> {
    remove_leftovers(cluster, N1)?;
    cluster.sh(N1, "ssictl node cordon n3")?;
    let checked = check().and(end_jobs(cluster));
    checked.and(cluster.sh(N1, "ssictl node uncordon n3").map(drop))
}

/// The program says `OK` at port 7200 of this node, and needs no other node.
fn must_answer(cluster: &Cluster, pid: u32, on: Node) -> Result<()> {
    let said = cluster.sh(on, "bash -c 'cat </dev/tcp/127.0.0.1/7200' 2>&1; true")?;
    let left = ties(cluster, pid)?;
    let has_files = left.iter().any(|tie| tie["kind"] == "file");
    ensure!(
        said == "OK" && !has_files,
        "on {on}: {said}; it needs {left:?}"
    );
    Ok(())
}

fn there_and_back(cluster: &Cluster, pid: u32, port: &str) -> Result<()> {
    must_say(
        cluster,
        "drain n1 --dry-run",
        0,
        &["it listens on n2 at", port],
    )?;
    must_say(
        cluster,
        "drain n1 --strict",
        0,
        &["it listens on n2 at", port],
    )?;
    must_answer(cluster, pid, N2)?;
    must_say(cluster, BACK, 0, &["it listens on n1 at", port])?;
    must_answer(cluster, pid, N1)
}

/// Sockets in all states, of IPv4 and IPv6.
pub(super) fn states(cluster: &Cluster) -> Result<()> {
    let script = cluster.program(Kind::Script, "ports.py", &cluster.nodes())?;
    with_one_target(cluster, || {
        let pid = as_user(cluster, N1, &spawn(&format!("python3 {script} 2")))?.parse()?;
        wait_for_port(cluster, 7200)?;
        there_and_back(cluster, pid, "TCP 0.0.0.0:7200")
    })
}

/// The same on the addresses of the node, which reboots.
pub(super) fn own_address(cluster: &Cluster) -> Result<()> {
    let script = cluster.program(Kind::Script, "ports.py", &cluster.nodes())?;
    let six =
        |on: Node, verb| cluster.sh(on, &format!("ip address {verb} fd77::{}/64 dev lo", on.0));
    cluster.on_all(&[N1, N2], |on| six(on, "add"))?;
    with_one_target(cluster, || {
        let pid = as_user(cluster, N1, &spawn(&format!("python3 {script} 2 own")))?.parse()?;
        wait_for_port(cluster, 7200)?;
        let said = ["use 10.77.0.2 instead of 10.77.0.1", "TCP [fd77::2]:"];
        must_say(cluster, "drain n1 --dry-run", 0, &said)?;
        must_say(cluster, "drain n1 --strict", 0, &said)?;
        cluster.kill(N1)?;
        bring_back(cluster, N1)?;
        whole(cluster, N1, &["n1", "n2", "n3"])?;
        must_answer(cluster, pid, N2)?;
        six(N1, "add")?;
        must_say(cluster, BACK, 0, &["use 10.77.0.1 instead of 10.77.0.2"])?;
        must_answer(cluster, pid, N1)
    })?;
    cluster.on_all(&[N1, N2], |on| six(on, "del")).map(drop)
}

/// A port that no node has free is replaced, and so is an address in a subnet that the target lacks. Both return with the program.
pub(super) fn replaced(cluster: &Cluster) -> Result<()> {
    let code = format!(
        "{SOCKETS}s, six, u = bound('127.0.0.1', 7200), bound('::1', 7200), bound('', 7203, SOCK_DGRAM)
inner, client = bound('10.78.0.1', 7205), socket(); client.connect(inner.getsockname()); server = inner._accept()[0]"
    );
    let others = format!("{SOCKETS}s = bound('::', 7200), bound('', 7203, SOCK_DGRAM)");
    let names = |on, pid| {
        cluster.sh(
            on,
            &format!("ss -Hltunp | awk '/pid={pid},/ {{print $5}}' | sort"),
        )
    };
    cluster.sh(N1, "ip address add 10.78.0.1/32 dev lo")?;
    with_one_target(cluster, || {
        let (pid, _) = (
            job(cluster, &code, ANSWER)?,
            job_on(cluster, N2, &others, "")?,
        );
        let before = names(N1, pid)?;
        let lost = ["TCP port 127.0.0.1:7200", "TCP port 10.78.0.1:7205"];
        must_say(
            cluster,
            "drain n1 --dry-run",
            0,
            &[lost[0], "another port instead of UDP"],
        )?;
        must_say(cluster, "drain n1 --strict", 5, &lost)?;
        must_say(
            cluster,
            "drain n1",
            0,
            &[lost[0], lost[1], "instead of [::1]:7200"],
        )?;
        let there = names(N2, pid)?;
        ensure!(
            there.contains("127.0.0.1:7205") && !there.contains(":7203"),
            "{there}"
        );
        let port = there
            .lines()
            .find_map(|name| name.strip_prefix("[::1]:"))
            .context(there.clone())?;
        cluster.sh(N2, &format!("bash -c 'grep OK </dev/tcp/127.0.0.1/{port}'"))?;
        must_say(cluster, BACK, 0, &["TCP 127.0.0.1:7200 instead of"])?;
        let after = names(N1, pid)?;
        ensure!(after == before, "{before} has become {after}");
        must_answer(cluster, pid, N1)
    })?;
    cluster
        .sh(N1, "ip address del 10.78.0.1/32 dev lo")
        .map(drop)
}

/// A port that is only bound stays reserved, and a connection that waits to be accepted stays in the cgroup of its listener.
pub(super) fn rights(cluster: &Cluster) -> Result<()> {
    let code = format!(
        "{SOCKETS}s, client, reserved = bound('127.0.0.1', 7206), socket(), socket()
client.connect(s.getsockname()); reserved.bind(('127.0.0.1', 7207))"
    );
    let share = format!(
        "{SOCKETS}s = socket(); s.setsockopt(SOL_SOCKET, SO_REUSEADDR, 1); s.bind(('127.0.0.1', 7207))"
    );
    with_one_target(cluster, || {
        job(cluster, &code, "")?;
        // Without systemd, programs arrive in the cgroup of ssid.
        let enter = |group| {
            cluster.sh(
                N2,
                &format!(
                    "cd /sys/fs/cgroup; mkdir -p {group}; pgrep -ox ssid >{group}/cgroup.procs"
                ),
            )
        };
        enter("ports")?;
        must_say(cluster, "drain n1 --strict", 0, &["it listens on n2"]).and(enter("."))?;
        let refusal = cluster.exec(N2, &["python3", "-Sc", &share])?.errors();
        let groups = cluster.sh(N2, "ss -Htan --cgroup sport = :7206 | grep -o 'cgroup:.*'")?;
        let is_kept =
            matches!(groups.split_once('\n'), Some((a, b)) if a.trim() == b && b != "cgroup:/");
        ensure!(
            is_kept && refusal.contains("already in use"),
            "{groups}; bind says `{refusal}`"
        );
        Ok(())
    })
}

/// A client keeps its connections to Redis and to a server of ZeroMQ, and never makes new ones.
pub(super) fn servers(cluster: &Cluster) -> Result<()> {
    let code = "import site; site.main()
import socket, subprocess, zmq
subprocess.Popen(['redis-server', '--save', '', '--port', '7201'])
if not os.fork():
    with open('/proc/self/comm', 'w') as name: name.write('job')
    echo = zmq.Context().socket(zmq.REP); echo.bind('tcp://127.0.0.1:7202')
    while True: echo.send(echo.recv())
for port in 7202, 7201:
    while (redis := socket.socket()).connect_ex(('127.0.0.1', port)): time.sleep(0.2)
echo = zmq.Context().socket(zmq.REQ); echo.reconnect_ivl = -1; echo.connect('tcp://127.0.0.1:7202')
control = socket.create_server(('', 7200))";
    let rest = "for count in range(1, 9):
    with control.accept()[0] as asker:
        redis.send(b'INCR n\\r\\n'); echo.send(redis.recv(99))
        asker.send(echo.recv().replace(b':%d\\r\\n' % count, b'OK'))";
    remove_leftovers(cluster, N1)?;
    let pid = job(cluster, code, rest)?;
    let checked =
        must_answer(cluster, pid, N1).and_then(|()| there_and_back(cluster, pid, "TCP [::]:7201"));
    cluster.on_all(&cluster.nodes(), |on| {
        cluster.sh(on, "pkill -KILL -x redis-server; true")
    })?;
    checked.and(end_jobs(cluster))
}

/// A port is never shared, not even with the same user, and nobody gets one that he could not bind. One that the program is
/// connected to is not replaced.
pub(super) fn taken(cluster: &Cluster) -> Result<()> {
    let [tcp, udp] = ["bound('::', 7200)", "bound('', 7203, SOCK_DGRAM)"];
    let hold = |on, socket| job_on(cluster, on, &format!("{SOCKETS}s = {socket}"), "");
    let end = |on, pid: u32| {
        cluster.sh(
            on,
            &format!("kill {pid}; while [ -e /proc/{pid}/fd/0 ]; do sleep 0.1; done"),
        )
    };
    let first_port = |port| {
        cluster.sh(
            N1,
            &format!("echo {port} >/proc/sys/net/ipv4/ip_unprivileged_port_start"),
        )
    };
    let code = format!(
        "{SOCKETS}s, u, client = bound('127.0.0.1', 7200), {udp}, socket()
client.connect(s.getsockname()); server = s._accept()[0]
sender = socket(AF_INET, SOCK_DGRAM); sender.connect(('127.0.0.1', 7203))"
    );
    let check = || {
        let pid = job(cluster, &code, ANSWER)?;
        let (_, on_n3) = (hold(N2, tcp)?, hold(N3, udp)?);
        let why = [
            "TCP 127.0.0.1:7200 is not free on n2",
            "UDP 0.0.0.0:7203 is not free on n3",
        ];
        must_say(cluster, "drain n1 --dry-run", 0, &why)?;
        must_say(cluster, "drain n1", 1, &why)?;
        end(N3, on_n3)?;
        must_say(
            cluster,
            "drain n1",
            0,
            &["it listens on n3 at TCP 127.0.0.1:7200, UDP 0.0.0.0:7203"],
        )?;
        for (socket, port) in [(tcp, "TCP port 7200"), (udp, "UDP port 7203")] {
            let other = hold(N1, socket)?;
            must_say(cluster, BACK, 1, &["it cannot bind", port])?;
            end(N1, other)?;
        }
        first_port(7201)?;
        must_say(cluster, BACK, 1, &["it cannot bind TCP port 7200"]).and(first_port(1024))?;
        must_answer(cluster, pid, N3)
    };
    check().and(end_jobs(cluster))
}

/// What cannot go along is named, and works while the node is up: a connection to a process that stays, a listener that such a
/// process has too, one for others on the address of the node, one on that of another node, and a socket that sends by an interface.
pub(super) fn staying(cluster: &Cluster) -> Result<()> {
    let code = format!(
        "{SOCKETS}import os
with open('/proc/self/comm', 'w') as name: name.write('job')
shared = bound('127.0.0.1', 7204)
if os.fork():
    os.wait(); link = shared._accept()[0]
    while os.write(link, os.read(link, 9)): pass
    os._exit(0)
if os.fork(): os._exit(0)
os.setsid(); os.setgroups([]); os.setgid(1000); os.setuid(1000)
client = socket(); client.connect(shared.getsockname())
outer, s = bound('10.77.0.1', 7205), bound('127.0.0.1', 7200)
IP_FREEBIND = 15; foreign = socket(); foreign.setsockopt(SOL_IP, IP_FREEBIND, 1); foreign.bind(('10.77.0.3', 7208)); foreign.listen()
cast = bound('', 7209, SOCK_DGRAM); cast.setsockopt(SOL_IP, IP_MULTICAST_IF, inet_aton('10.77.0.1'))
while fd := s._accept()[0]: client.send(b'OK'); os.write(fd, client.recv(9)); os.close(fd)"
    );
    with_one_target(cluster, || {
        cluster.exec(N1, &["sh", "-c", &spawn("python3 -Sc \"$0\""), &code])?;
        wait_for_port(cluster, 7200)?;
        let said = [
            "it listens on n2 at TCP 127.0.0.1:7200\n",
            "TCP socket 127.0.0.1:7204",
            " to 127.0.0.1:7204",
            "TCP socket 10.77.0.1:7205",
            "TCP socket 10.77.0.3:7208",
            "UDP socket 0.0.0.0:7209",
        ];
        must_say(cluster, "drain n1 --dry-run", 0, &said)?;
        must_say(cluster, "drain n1", 0, &said)?;
        cluster
            .sh(N2, "bash -c 'grep OK </dev/tcp/127.0.0.1/7200'")
            .map(drop)
    })
}
