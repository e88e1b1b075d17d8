// SPDX-License-Identifier: MIT OR Apache-2.0

//! Open files that only the programs use that move, and the state of their processes: all of it goes with them.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::harness::cluster::{Cluster, Kind, N1, N2, N3, Node};
use crate::harness::host::eventually;
use crate::harness::place::{Doing, prove_runs, task};
use crate::harness::proc::{End, PASSED, Proc, Start};
use crate::harness::suite::Test;
use crate::harness::{script, ssictl};
use crate::moves::{hop, travel, trip};

/// An event loop with timers, a queue, a pipe to a child, and children that come and go.
const LOOP: &str = "import asyncio, os
async def talk():
    cat = await asyncio.create_subprocess_exec('cat', stdin=-1, stdout=-1)
    lines = 0
    while not os.path.exists(os.environ['GO'] + '.1'):
        cat.stdin.write(b'%d\\n' % lines)
        assert await cat.stdout.readline() == b'%d\\n' % lines
        lines += 1
        await asyncio.sleep(0.01)
    cat.stdin.close()
    return await cat.wait() + lines
async def start(status):
    while not os.path.exists(os.environ['GO'] + '.1'):
        one = await asyncio.create_subprocess_exec('sh', '-c', f'exit {status}')
        assert await one.wait() == status
async def main():
    print('READY', flush=True)
    lines, *rest = await asyncio.gather(talk(), start(3), start(4))
    assert lines > 0 and rest == [None, None]
asyncio.run(main())
raise SystemExit(33)";

/// A web server, until it is told.
const SERVER: &str = "import http.server, os, threading
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header('Content-Length', '100000')
        self.end_headers()
        self.wfile.write(b'served' * 16666 + b'last')
    def log_message(self, *args):
        pass
server = http.server.ThreadingHTTPServer(('127.0.0.1', 8080), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
print('READY', flush=True)
while not os.path.exists(os.environ['GO'] + '.1'):
    sum(range(10000))
server.shutdown()
os._exit(33)";

/// A client that makes requests until it is told. None may fail.
const CLIENT: &str = "import os, urllib.request
def ask():
    with urllib.request.urlopen('http://127.0.0.1:8080/', timeout=60) as answer:
        assert answer.read() == b'served' * 16666 + b'last'
ask()
print('READY', flush=True)
while not os.path.exists(os.environ['GO'] + '.1'):
    ask()
os._exit(33)";

/// Opens its output, and files that only its home has, by the names of their descriptors, as shells do.
const NAMES: &str = "import os, subprocess, tempfile
own = tempfile.TemporaryFile('w+')
own.write('first second')
own.flush()
own.seek(6)
closed = tempfile.TemporaryFile()
os.fchmod(closed.fileno(), 0o444)
def named(file):
    return f'/proc/self/fd/{file.fileno()}'
print('READY', flush=True)
while not os.path.exists(os.environ['GO'] + '.1'):
    sum(range(10000))
assert open(named(own)).read() == 'first second'
assert own.read() == 'second'
with open(named(own), 'a') as more:
    more.write(' third')
assert own.read() == ' third'
numbers = [closed.fileno()]
refused = subprocess.run(f'echo > /dev/fd/{numbers[0]}', shell=True, pass_fds=numbers, user=65534)
assert refused.returncode != 0, 'another user can write to it'
subprocess.run('echo by name > /dev/stdout; echo by name >> /dev/fd/2', shell=True, check=True)
with open('/dev/stdout', 'w') as out:
    out.write('and by python\\n')
os.fstat(1)
print('and as before', flush=True)
os._exit(33)";

/// The tests.
pub fn tests() -> Vec<Test> {
    let tests = vec![
        Test::new("held-event", |cluster| held(cluster, "held event")),
        Test::new("held-timers-due", |cluster| held(cluster, "held due")),
        Test::new("held-timer", |cluster| held(cluster, "held timer")),
        Test::new("held-signals", |cluster| held(cluster, "held signals")),
        Test::new("held-epoll", |cluster| held(cluster, "held epoll")),
        Test::new("held-socket", |cluster| held(cluster, "held socket")),
        Test::new("held-in-flight", |cluster| held(cluster, "held in-flight")),
        Test::new("held-in-flight-at-home", |cluster| {
            held(cluster, "held in-flight-at-home")
        }),
        Test::new("held-in-flight-refused", in_flight_refused),
        Test::new("held-process", |cluster| held(cluster, "held process")),
        Test::new("held-asyncio", asyncio),
        Test::new("held-stopped", |cluster| held(cluster, "held stopped")),
        Test::new("held-stopped-alone", stopped),
        Test::new("held-clocks", |cluster| held(cluster, "held clocks")),
        Test::new("held-processor-time", |cluster| {
            held(cluster, "held processor-time")
        }),
        Test::new("held-choices", |cluster| held(cluster, "held choices")),
        Test::new("held-relatives", |cluster| held(cluster, "held relatives")),
        Test::new("held-locks", locks),
        Test::new("held-terminal-modes", |cluster| {
            held(cluster, "held terminal-modes")
        }),
        Test::new("held-proc", |cluster| held(cluster, "held proc")),
        Test::new("held-proc-of-old-program", proc_of_old_program),
        Test::new("held-memfd", |cluster| held(cluster, "held memfd")),
        Test::new("held-shared-names", |cluster| {
            held(cluster, "held shared-names")
        }),
        Test::new("held-segments", |cluster| held(cluster, "held segments")),
        Test::new("held-files", |cluster| held(cluster, "held files")),
        Test::new("held-memory", |cluster| held(cluster, "held memory")),
        Test::new("held-watches", |cluster| held(cluster, "held watches")),
        Test::new("held-home-watches", |cluster| {
            held(cluster, "held home-watches")
        }),
        Test::new("held-fifos", |cluster| held(cluster, "held fifos")),
        Test::new("held-fifo-awaited", fifo_awaited),
        Test::new("held-hidden-terminal", |cluster| {
            held(cluster, "held hidden-terminal")
        }),
        Test::new("held-common", |cluster| {
            held(cluster, "held common /home/user")
        }),
        Test::new("held-tables", |cluster| held(cluster, "held tables")),
        Test::new("held-large", |cluster| held(cluster, "held large")),
        Test::new("held-leaders", leaders),
        Test::new("held-async", |cluster| held(cluster, "held async")),
        Test::new("held-async-away", async_away),
        Test::new("held-lease", lease),
        Test::new("held-sendfile", |cluster| held(cluster, "held sendfile")),
        Test::new("held-directories", |cluster| {
            held(cluster, "held directories")
        }),
        Test::new("held-network", network),
        Test::new("held-server", server),
        Test::new("held-rights", rights),
        Test::new("held-names", names),
    ];
    let mut tests: Vec<Test> = tests.into_iter().map(Test::calm).collect();
    // The IDs of other tests would be in their way.
    tests.push(Test::new("held-semaphores", |cluster| {
        system_v(cluster, "held semaphores", "sem")
    }));
    tests.push(Test::new("held-queue", |cluster| {
        system_v(cluster, "held queue", "msg")
    }));
    tests.push(Test::new("held-namesakes", |cluster| {
        let start = Start::guest("held namesakes").root();
        trip(cluster, &start, Doing::Computing, &[N2, N1])
    }));
    tests.push(Test::new("held-queue-limits", queue_limits));
    tests.push(Test::new("held-unused-ids", unused_ids));
    tests.push(Test::new("held-orphan-ids", orphan_ids));
    tests.push(Test::new("held-arrived-ids", arrived_ids));
    tests
}

fn held(cluster: &Cluster, line: &str) -> Result<()> {
    trip(
        cluster,
        &Start::guest(line),
        Doing::Computing,
        &[N2, N1, N2, N3],
    )
}

/// Locks on files at home, and on files of a host: on its disk, and in its memory.
fn locks(cluster: &Cluster) -> Result<()> {
    held(cluster, "held locks")?;
    for (dir, route) in [
        ("/var/tmp/kept-locks", &[N3, N1, N2, N3][..]),
        ("/run/kept-locks", &[N1][..]),
    ] {
        let make = |node| cluster.sh(node, &format!("mkdir -p -m 777 {dir}"));
        make(N2)?;
        // The other nodes lack its directory at first, so that a move fails.
        let fail = |proc: &Proc<'_>| -> Result<()> {
            let answer = ssictl::try_migrate(cluster, N1, proc.pid(), N3)?;
            ssictl::must_refuse(&answer, "missing-path")?;
            make(N1).and_then(|_| make(N3)).map(drop)
        };
        let moved = locks_on_host(cluster, dir, N2, route, fail);
        let remove = format!("rm -rf {dir}");
        cluster.on_all(&[N1, N2, N3], |node| cluster.sh(node, &remove))?;
        moved.with_context(|| format!("in {dir}"))?;
    }
    Ok(())
}

/// A process locks a file in `dir` on n2, and `first` is called. While the process goes along the route, no process of the node
/// `rival` gets the lock. It ends with close(2), and with the process.
pub(crate) fn locks_on_host(
    cluster: &Cluster,
    dir: &str,
    rival: Node,
    route: &[Node],
    first: impl FnOnce(&Proc<'_>) -> Result<()>,
) -> Result<()> {
    let limit = Duration::from_secs(60);
    let start = |line: &str| Proc::start(cluster, &Start::guest(line).home(rival));
    let mut proc = Proc::start(cluster, &Start::guest(&format!("held holds {dir}")))?;
    proc.ready()?;
    hop(&proc, "held", Doing::Computing, N2)?;
    proc.tell()?;
    proc.wait_line("LOCKED", limit)?;
    // NFS does not tell other clients which process has a lock.
    let mut probe = match rival == N2 {
        true => start(&format!("held probes {dir} {}", proc.pid()))?,
        false => start(&format!("held probes {dir}"))?,
    };
    probe.ready()?;
    first(&proc)?;
    for &to in route {
        hop(&proc, "held", Doing::Computing, to)?;
    }
    probe.must_pass()?;
    proc.tell()?;
    proc.wait_line("CLOSED", limit)?;
    let takes = format!("held takes {dir}");
    start(&takes)?.must_pass().context("after close")?;
    proc.tell()?;
    proc.wait_line("AGAIN", limit)?;
    proc.must_pass()?;
    start(&takes)?.must_pass().context("after the end")
}

/// A process of the target waits to open the named pipe. The move fails, and that process still gets what is meant for it.
fn fifo_awaited(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("held fifos"))?;
    proc.ready()?;
    let place = cluster.sh(N1, &format!("readlink /proc/{}/cwd", proc.pid()))?;
    let pipe = format!("{}/named", place.trim());
    let reads = r#"[ "$(cat "$0")" = word ] && exit 33"#;
    let words = ["sh", "-c", reads, &pipe];
    let mut start = Start::system(&words);
    start.home = N2;
    let mut reader = Proc::start(cluster, &start)?;
    let waits =
        format!("for p in $(pgrep -f '^cat {pipe}'); do cat /proc/$p/wchan; done 2>&1 || true");
    eventually(Duration::from_secs(60), || {
        let at = cluster.sh(N2, &waits)?;
        let is_waiting = at.contains("wait_for_partner") || at.contains("fifo_open");
        Ok((!is_waiting).then(|| format!("the reader is at {at:?}")))
    })?;
    let answer = ssictl::try_migrate(cluster, N1, proc.pid(), N2)?;
    ssictl::must_refuse(&answer, "target-refused")?;
    cluster.sh(N2, &format!("timeout 30 sh -c 'echo word > {pipe}'"))?;
    reader.must_pass()?;
    proc.must_pass()
}

/// A socket that has to stay holds an eventfd, which could not be received elsewhere. The program moves once it has received it.
fn in_flight_refused(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("held in-flight-refused"))?;
    proc.ready()?;
    let answer = ssictl::try_migrate(cluster, N1, proc.pid(), N2)?;
    ssictl::must_refuse(&answer, "file-kind")?;
    proc.tell()?;
    proc.wait_line("RECEIVED", Duration::from_secs(60))?;
    travel(&proc, "held", Doing::Computing, &[N2, N1])?;
    proc.must_pass()
}

/// Semaphores and queues go with their processes, and none is left where these have been. `table` is their file in `/proc/sysvipc`.
fn system_v(cluster: &Cluster, line: &str, table: &str) -> Result<()> {
    let look = format!("tail -n +2 /proc/sysvipc/{table}");
    let all = || cluster.on_all(&cluster.nodes(), |node| cluster.sh(node, &look));
    let before = all()?;
    held(cluster, line)?;
    let after = all()?;
    ensure!(after == before, "{before:?} has become {after:?}");
    Ok(())
}

/// Objects move that nobody has used yet, even if another user has asked for very many IDs.
fn unused_ids(cluster: &Cluster) -> Result<()> {
    let mut other = Proc::start(cluster, &Start::guest("held greedy").root())?;
    other.ready()?;
    let moved = system_v(cluster, "held unused-ids", "sem");
    other.must_pass()?;
    moved
}

/// A daemon takes along the unused semaphores that its ended parent has created well before the fork, also into an image. It leaves
/// those of another program of its user, and those of another user whose stack is at the same address.
fn orphan_ids(cluster: &Cluster) -> Result<()> {
    const START: &str = r#"cd /
daemon() { "${@:2}" env -i setarch -R python3 -c 'import ctypes, os, sys, time
assert ctypes.CDLL(None).semget(int(sys.argv[1], 16), 1, 0o1666) >= 0
time.sleep(4)
if child := os.fork():
    print(child)
else:
    os.setsid()
    os.closerange(0, 3)
    time.sleep(5000)' "$1"; }
stranger=$(daemon 6f720003 setpriv --reuid 1001 --regid 1001 --clear-groups)
own=$(daemon 6f720001 user)
test "$(cut -d ' ' -f 28 /proc/{$stranger,$own}/stat | uniq | wc -l)" = 1
# The next process that asks makes the module forget those that have ended.
user python3 -c 'import ctypes
for key in 0x6f720001, 0x6f720002:
    assert ctypes.CDLL(None).semget(key, 1, 0o1600) >= 0'
ssictl suspend $own >&2
lacks 0x6f720001 ipcs -s
ssictl resume $own >&2
ssictl checkpoint rm $own >&2
echo $own $stranger"#;
    let pids = script::sh(cluster, N1, START)?;
    let (own, _) = pids.split_once(' ').context("no PIDs")?;
    for to in [N3, N2] {
        ssictl::migrate(cluster, N1, own.parse()?, to)?;
    }
    let keys = |on| cluster.sh(on, "ipcs -s | grep -o '^0x6f72....' | sort | xargs");
    let found = [keys(N1)?, keys(N2)?];
    let end = format!("kill {pids}; ipcrm -S 0x6f720002 -S 0x6f720003");
    cluster.sh(N1, &end)?;
    ensure!(
        found == ["0x6f720002 0x6f720003", "0x6f720001"],
        "{found:?}"
    );
    cluster.sh(N2, "ipcrm -S 0x6f720001").map(drop)
}

/// A family moves with a queue that its first process has never heard of. The child that outlives the others takes that along.
fn arrived_ids(cluster: &Cluster) -> Result<()> {
    const STEPS: &str = r#"
read -r parent child < <(user setsid sh -c 'python3 -c "$0"; exec sleep 5000 >/dev/null' 'import ctypes, os, time
assert ctypes.CDLL(None).msgget(0x6f720004, 0o1600) >= 0
if child := os.fork():
    print(os.getpid(), child, flush=True)
os.closerange(0, 3)
time.sleep(5000)' </dev/null 2>/dev/null)
shell=$(ps -o ppid= $parent)
ssictl migrate $shell --to n2
kill $shell $parent
for _ in {1..100}; do test -e /proc/$parent || break; sleep 0.2; done
ssictl migrate $child --to n1
ipcrm -Q 0x6f720004
kill $child"#;
    script::sh(cluster, N1, STEPS).map(drop)
}

/// Queues move whose limits were changed. A target that does not allow messages of their size refuses them.
fn queue_limits(cluster: &Cluster) -> Result<()> {
    let allow = |nodes: &[Node], bytes: u32| {
        let set = format!("sysctl -qw kernel.msgmax={bytes}");
        cluster.on_all(nodes, |node| cluster.sh(node, &set))
    };
    allow(&[N1, N2], 65536)?;
    let moves = || {
        let mut proc = Proc::start(cluster, &Start::guest("held queue-limits").root())?;
        proc.ready()?;
        let answer = ssictl::try_migrate(cluster, N1, proc.pid(), N3)?;
        ssictl::must_refuse(&answer, "target-refused")?;
        travel(&proc, "held", Doing::Computing, &[N2, N1])?;
        proc.must_pass()
    };
    let moved = moves();
    allow(&[N1, N2], 8192)?;
    moved
}

/// The main thread of a child has ended at home, and that of its parent ends on a host.
fn leaders(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("held leaders"))?;
    proc.ready()?;
    hop(&proc, "held", Doing::Computing, N2)?;
    proc.tell()?;
    proc.wait_line("ENDED", Duration::from_secs(60))?;
    travel(&proc, "held", Doing::Computing, &[N3, N1, N2, N1])?;
    proc.must_pass()
}

/// Files at home send signals to a process that sets `O_ASYNC` on its host. It moves again only without that flag.
fn async_away(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("held async-away"))?;
    proc.ready()?;
    hop(&proc, "held", Doing::Computing, N2)?;
    proc.tell()?;
    proc.wait_line("SIGNALLED", Duration::from_secs(120))?;
    let answer = ssictl::try_migrate(cluster, N1, proc.pid(), N1)?;
    ssictl::must_refuse(&answer, "file-lock")?;
    proc.tell()?;
    proc.wait_line("CLEARED", Duration::from_secs(120))?;
    hop(&proc, "held", Doing::Computing, N1)?;
    proc.must_pass()
}

/// A process on another node hears when somebody wants the file on which it has a lease, and takes a new lease there.
fn lease(cluster: &Cluster) -> Result<()> {
    const PATH: &str = "/var/tmp/leased";
    let line = format!("held lease {PATH}");
    let mut proc = Proc::start(cluster, &Start::guest(&line))?;
    proc.ready()?;
    travel(&proc, "held", Doing::Computing, &[N2, N1, N2, N3])?;
    proc.tell()?;
    proc.wait_line("WAITING", Duration::from_secs(60))?;
    // Without an answer of the process, the kernel would let each of them wait for 45 s.
    let open = format!("timeout 30 cat {PATH} && timeout 30 dd of={PATH} conv=nocreat count=0");
    cluster.sh(N1, &open).with_context(|| proc.evidence())?;
    proc.tell()?;
    proc.wait_line("TAKEN", Duration::from_secs(60))?;
    hop(&proc, "held", Doing::Computing, N1)?;
    proc.must_pass()?;
    cluster.sh(N1, &format!("rm {PATH}")).map(drop)
}

/// A process that the user has stopped moves, stays stopped, and goes on when he continues it at home.
fn stopped(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::guest("spin").watched())?;
    proc.ready()?;
    let pid = proc.pid();
    cluster.sh(N1, &format!("kill -STOP {pid}"))?;
    proc.wait_report("@launch stopped", Duration::from_secs(60))?;
    for to in [N2, N1, N2] {
        ssictl::migrate(cluster, N1, pid, to)?;
        // The reply to `migrate` may come before its threads have reached the point where they stop again.
        eventually(Duration::from_secs(60), || {
            let state = task(cluster, to, pid)?.map(|task| task.state);
            Ok((state != Some('T')).then(|| format!("on {to} its state is {state:?}")))
        })?;
    }
    cluster.sh(N1, &format!("kill -CONT {pid}"))?;
    prove_runs(cluster, pid, "spin", N1, N2, Doing::Computing)?;
    hop(&proc, "spin", Doing::Computing, N1)?;
    proc.must_pass()
}

/// Sockets, and new ones, have the addresses of the home of their process wherever it runs.
fn network(cluster: &Cluster) -> Result<()> {
    let script = cluster.program(Kind::Script, "network.py", &[N1])?;
    let mut proc = Proc::start(cluster, &Start::system(&["python3", &script]))?;
    proc.ready()?;
    travel(&proc, "python3", Doing::Computing, &[N2, N1, N2, N3])?;
    proc.must_pass()
}

/// A process that has given up its rights elsewhere has no more of them at its home.
fn rights(cluster: &Cluster) -> Result<()> {
    let script = cluster.program(Kind::Script, "rights.py", &[N1])?;
    let mut proc = Proc::start(cluster, &Start::system(&["python3", &script]).root())?;
    proc.ready()?;
    travel(&proc, "python3", Doing::Sleeping, &[N2])?;
    proc.must_pass()
}

/// `/dev/stdout` and `/proc/self/fd/N` can be opened where the process runs.
fn names(cluster: &Cluster) -> Result<()> {
    // An output that belongs to root can be opened only by root.
    let mut proc = Proc::start(cluster, &Start::system(&["python3", "-c", NAMES]).root())?;
    proc.ready()?;
    travel(&proc, "python3", Doing::Computing, &[N2])?;
    proc.tell()?;
    for line in ["by name", "and by python", "and as before"] {
        proc.wait_report(line, Duration::from_secs(30))?;
    }
    proc.must_end(End::Exit(PASSED))
}

/// A web server moves while it is asked.
fn server(cluster: &Cluster) -> Result<()> {
    let mut server = Proc::start(cluster, &Start::system(&["python3", "-c", SERVER]))?;
    server.ready()?;
    let mut client = Proc::start(cluster, &Start::system(&["python3", "-c", CLIENT]))?;
    client.ready()?;
    travel(&server, "python3", Doing::Computing, &[N2, N1, N2, N3])?;
    client.must_pass()?;
    server.must_pass()
}

fn asyncio(cluster: &Cluster) -> Result<()> {
    let mut proc = Proc::start(cluster, &Start::system(&["python3", "-c", LOOP]))?;
    proc.ready()?;
    for to in [N2, N1, N2, N3] {
        travel(&proc, "python3", Doing::Computing, &[to])?;
    }
    proc.must_pass()
}

/// An `environ` that was opened before an exec must not show the new program.
fn proc_of_old_program(cluster: &Cluster) -> Result<()> {
    let script = "exec 7</proc/self/environ; exec sh -c 'echo READY; read line'";
    let proc = Proc::start(cluster, &Start::system(&["sh", "-c", script]))?;
    proc.ready()?;
    ssictl::must_refuse(
        &ssictl::try_migrate(cluster, N1, proc.pid(), N2)?,
        "file-kind",
    )?;
    Ok(())
}
