// SPDX-License-Identifier: MIT OR Apache-2.0

//! Programs talk by name, through message servers that the daemons start. These tests need root and `nats-server`.

mod manual;
mod odd;
mod outcasts;

use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use unum_api::port::{Port, PortsReply};
use unum_ports::{Call, Error, Ports, Service};

use super::*;

/// The Python module for programs.
const MODULE: &str = include_str!("../../../../ports/python/unum_ports.py");
/// Two users without rights.
const ANNA: u32 = 61_001;
const BOB: u32 = 61_002;

/// Machines whose message servers end with the test.
struct Talking(Machines);

impl std::ops::Deref for Talking {
    type Target = Machines;

    fn deref(&self) -> &Machines {
        &self.0
    }
}

impl Talking {
    fn new(count: usize) -> Self {
        let machines = Machines::new(count);
        // Other users have to reach the sockets of the daemons.
        let open = |dir: &Path| fs::set_permissions(dir, Permissions::from_mode(0o755)).unwrap();
        open(machines.dir.path());
        fs::write(machines.dir.path().join("unum_ports.py"), MODULE).unwrap();
        for machine in 1..=count {
            let dir = machines.dir.path().join(machine.to_string());
            fs::create_dir(&dir).unwrap();
            open(&dir);
        }
        Self(machines)
    }

    /// The PID of the message server of a machine.
    fn server(&self, machine: usize) -> Option<Pid> {
        let path = self.dir.path().join(format!("{machine}/ports/process"));
        let text = fs::read_to_string(path).ok()?;
        Some(Pid::from_raw(text.split(' ').next()?.parse().unwrap()))
    }
}

impl Drop for Talking {
    fn drop(&mut self) {
        for machine in 1..=self.ports.len() {
            if let Some(server) = self.server(machine) {
                let _ = kill(server, Signal::SIGKILL);
            }
            if thread::panicking() {
                let log = self.dir.path().join(format!("{machine}/ports/log"));
                println!("the message server of n{machine} said:");
                println!("{}", fs::read_to_string(log).unwrap_or_default());
            }
        }
    }
}

/// Machines that are nodes of one cluster.
fn talking<const N: usize>() -> (Talking, [Running; N]) {
    let machines = Talking::new(N);
    let nodes: [Running; N] =
        std::array::from_fn(|n| machines.start(u16::try_from(n + 1).unwrap()));
    let invitation = machines.found(&nodes[0], 1);
    for (node, number) in nodes.iter().zip(1..).skip(1) {
        machines.join(node, number, &invitation);
    }
    for node in &nodes {
        wait_for("all are up", || {
            (1..=N)
                .all(|n| ["up", "self"].contains(&node.state(u32::try_from(n).unwrap()).as_str()))
        });
    }
    (machines, nodes)
}

/// A program that uses the daemon with this socket. It ends with the test.
struct Program(Child, BufReader<std::process::ChildStdout>);

impl Program {
    fn start(uid: u32, socket: &Path, text: &str) -> Self {
        Self::start_with(uid, socket, text, Stdio::null())
    }

    fn start_with(uid: u32, socket: &Path, text: &str, input: Stdio) -> Self {
        let text = format!("import sys, os\nimport unum_ports as ports\n{text}");
        Self::run(uid, socket, &["-c", &text], input)
    }

    /// Runs Python with these arguments.
    fn run(uid: u32, socket: &Path, arguments: &[&str], input: Stdio) -> Self {
        let command = [&["/usr/bin/python3", "-u"], arguments].concat();
        Self::execute(uid, socket, &command, input)
    }

    fn execute(uid: u32, socket: &Path, command: &[&str], input: Stdio) -> Self {
        let dir = socket.ancestors().nth(2).unwrap();
        let mut child = Command::new("setpriv")
            .args([
                "--reuid",
                &uid.to_string(),
                "--regid",
                &uid.to_string(),
                "--clear-groups",
            ])
            .args(command)
            .env("PYTHONPATH", dir)
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .env("XDG_CACHE_HOME", dir.join("cache"))
            .env("SSI_SOCKET", socket)
            .stdin(input)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = child.stdout.take().unwrap();
        Self(child, BufReader::new(output))
    }

    /// The next line that the program prints.
    fn line(&mut self) -> String {
        let mut line = String::new();
        self.1.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn connect(node: &Running) -> Ports {
    Ports::connect_through(&node.socket).unwrap()
}

fn soon() -> Call {
    let timeout = Duration::from_secs(20);
    let stale = false;
    Call { timeout, stale }
}

#[test]
fn a_request_goes_to_who_serves_its_name_and_binary_data_stays_as_it_is() {
    let (_machines, [one, two]) = talking();
    let caller = connect(&two);
    let begun = Instant::now();
    let nobody = caller.call("~/turn", b"", &soon());
    assert!(matches!(nobody, Err(Error::Nobody(_))), "{nobody:?}");
    assert!(
        begun.elapsed() < Duration::from_secs(2),
        "{:?}",
        begun.elapsed()
    );
    let server = connect(&one);
    thread::spawn(move || {
        server.serve("~/turn", &Service::default(), |request| {
            match request.data.is_empty() {
                true => Err("nothing to turn".to_owned()),
                false => Ok(request.data.iter().rev().copied().collect()),
            }
        })
    });
    let all: Vec<u8> = (0..=255).cycle().take(unum_ports::MAX_BYTES).collect();
    wait_for("the server is there", || {
        caller.call("~/turn", b"x", &soon()).is_ok()
    });
    let answer = caller.call("~/turn", &all, &soon()).unwrap();
    assert!(answer.data.iter().rev().eq(&all), "the data has changed");
    caller.send("~/turn", b"x", soon().timeout).unwrap();
    let failed = caller.call("~/turn", b"", &soon()).unwrap_err();
    assert_eq!(failed.to_string(), "nothing to turn");
    let long = caller.call("~/turn", &[&all[..], b"x"].concat(), &soon());
    assert!(matches!(long, Err(Error::TooLong(_))), "{long:?}");
    let reply: PortsReply = two.call("Ports", json!({})).unwrap();
    let port = Port {
        name: "turn".to_owned(),
        uid: Some(0),
        node: 1,
        all_users: false,
        servers: 1,
    };
    assert_eq!(
        (reply.ports, reply.missing, reply.older),
        (vec![port], vec![], vec![])
    );
}

/// Serves a name with a program that squares numbers. It prints the first requests before it answers them.
fn squares(on: &Running) -> Program {
    let text = "
left = [500]
def square(request):
    left[0] -= 1
    if left[0] >= 0: sys.stdout.write(f'{request.number}\\n')
    return str(int(request.data) ** 2)
ports.serve('squares', square, workers=4)";
    Program::start(0, &on.socket, text)
}

fn servers(node: &Running) -> u32 {
    let reply: PortsReply = node.call("Ports", json!({})).unwrap();
    reply.ports.iter().map(|port| port.servers).sum()
}

#[test]
fn each_of_ten_thousand_calls_has_one_right_answer_though_servers_are_killed() {
    const CALLS: u64 = 10_000;
    const CALLERS: u64 = 8;
    let (machines, [one, two, three]) = talking();
    let mut first = squares(&one);
    let mut second = squares(&two);
    let last = squares(&three);
    wait_for("all serve", || servers(&three) == 3);
    let ports = connect(&three);
    let late = thread::scope(|scope| {
        let callers = (0..CALLERS).map(|caller| {
            let ports = &ports;
            scope.spawn(move || {
                let mine = (0..CALLS).filter(|n| n % CALLERS == caller);
                let late = mine.filter(|n| {
                    let answer = ports.call("squares", n.to_string().as_bytes(), &soon());
                    match answer {
                        Ok(answer) => {
                            let right = (n * n).to_string().into_bytes();
                            assert_eq!((answer.data, answer.stale), (right, None), "{n}");
                            false
                        }
                        Err(Error::Late) => true,
                        Err(e) => panic!("{n}: {e}"),
                    }
                });
                late.count()
            })
        });
        let callers: Vec<_> = callers.collect();
        // They are killed while they work: each has printed the number of a request and not answered it yet.
        for server in [&mut first, &mut second] {
            for _ in 0..500 {
                assert_ne!(server.line(), "");
            }
            server.0.kill().unwrap();
        }
        // The node of the first one loses its power.
        drop(one);
        kill(machines.server(1).unwrap(), Signal::SIGKILL).unwrap();
        callers
            .into_iter()
            .map(|c| c.join().unwrap())
            .sum::<usize>()
    });
    assert_eq!(late, 0, "calls without an answer in time");
    drop(last);
    wait_for("nobody serves it", || {
        matches!(ports.call("squares", b"7", &soon()), Err(Error::Nobody(_)))
    });
}

#[test]
fn a_user_can_neither_read_nor_answer_what_belongs_to_another() {
    let (_machines, [one, two]) = talking();
    let serve = |name: &str, more: &str| {
        let text =
            format!("ports.serve('{name}', lambda r: f'{{r.uid}} {{r.data.decode()}}'{more})");
        Program::start(ANNA, &one.socket, &text)
    };
    let _private = serve("~/private", "");
    let _public = serve("~/public", ", all_users=True");
    let shared = "
try: ports.serve('shared', print)
except ports.Error as e: print(e)";
    let refused = Program::start(ANNA, &one.socket, shared).line();
    assert_eq!(refused, "only administrators serve shared: use ~/shared");
    let listed = "
import time
while len(names := ports._ask('Ports')['ports']) < NAMES: time.sleep(0.05)
print(*(p['name'] for p in names))";
    let listed = |uid, names: u32| {
        let text = listed.replace("NAMES", &names.to_string());
        Program::start(uid, &two.socket, &text).line()
    };
    assert_eq!(listed(ANNA, 2), "private public");
    assert_eq!(listed(BOB, 1), "public");

    // He listens to everything, answers everything, and claims to be her.
    let attack = format!(
        "
link, heard = ports._link(), []
for subject in ('>', '*.>', 'port.>', 'port.{ANNA}.>', 'port.{ANNA}.private.*', 'port.*.*.{BOB}', 'port.all.>',
                'work.{ANNA}.>', 'work.>', 'answer.>', 'answer.{ANNA}.>', '$SYS.>'):
    link.subscribe(subject, 'servers', lambda m: (heard.append(m), link.reply(m.reply + '.here.x')))
for name in ('~{ANNA}/public', '~{ANNA}/private'):
    try: print(ports.call(name, 'x', 5).decode())
    except ports.Nobody: print('nobody')
with ports._Question(link) as question:
    question.send('port.{ANNA}.private.{ANNA}', b'', ports.time.monotonic() + 5)
    print(question.reply(ports.time.monotonic() + 1)[0][0])
sys.stdin.readline()
print(len(heard))"
    );
    let (input, told) = io::pipe().unwrap();
    let mut bob = Program::start_with(BOB, &two.socket, &attack, input.into());
    assert_eq!(bob.line(), format!("{BOB} x"));
    assert_eq!(bob.line(), "nobody");
    assert_eq!(bob.line(), "silence");
    let calls = "
for n in range(200): assert ports.call('~/private', str(n)) == f'{os.getuid()} {n}'.encode()
print('right')";
    assert_eq!(Program::start(ANNA, &two.socket, calls).line(), "right");
    drop(told);
    assert_eq!(bob.line(), "0");
}

#[test]
fn programs_go_on_when_a_daemon_or_a_message_server_is_started_again() {
    let (machines, [one, two]) = talking();
    let _server = squares(&one);
    wait_for("it serves", || servers(&two) == 1);
    let ports = connect(&two);
    let works = || ports.call("squares", b"3", &soon()).unwrap().data == b"9";
    assert!(works());
    let process = machines.server(1).unwrap();
    drop(one);
    assert!(works(), "without the daemon");
    let one = machines.start(1);
    wait_for("it is found again", || servers(&one) == 1);
    assert_eq!(machines.server(1), Some(process), "another one was started");
    assert!(works());
    kill(process, Signal::SIGKILL).unwrap();
    wait_for("it is started again", || {
        machines.server(1) != Some(process)
    });
    wait_for("the program is there again", || servers(&two) == 1);
    assert!(works());
}

#[test]
#[ignore = "a figure: alone"]
fn figure_of_an_idle_message_server() {
    const FOR: Duration = Duration::from_secs(30);
    let (machines, [one, two, three]) = talking();
    let _servers = [&one, &two, &three].map(squares);
    wait_for("all serve", || servers(&three) == 3);
    thread::sleep(Duration::from_secs(5));
    let pid = machines.server(1).unwrap();
    let field = |file: &str, name: &str| -> u64 {
        let text = fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(name))
            .unwrap();
        line.split_whitespace().next().unwrap().parse().unwrap()
    };
    // Nanoseconds on a processor, summed over the threads.
    let ran = || -> u64 {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
        let times = threads.map(|thread| {
            let text = fs::read_to_string(thread.unwrap().path().join("schedstat")).unwrap();
            text.split(' ').next().unwrap().parse::<u64>().unwrap()
        });
        times.sum()
    };
    let before = ran();
    thread::sleep(FOR);
    let us = (ran() - before) / 1000 / FOR.as_secs();
    let kib = field("status", "VmRSS:");
    println!("an idle message server: {us} us of a processor in a second, {kib} KiB");
}
