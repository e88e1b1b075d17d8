// SPDX-License-Identifier: MIT OR Apache-2.0

//! Runs `ssictl port` with a message server, as `ssid` starts it. Needs root and `nats-server`.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::json;
use ssid::base::clock::now_ms;
use ssid::base::config::Ports;
use ssid::ports::config::{Server, Settings};
use ssid::ports::engine::{Engine, Process};
use ssid::ports::signer::Signer;
use ssid::ports::survey::address;
use tempfile::TempDir;
use unum_api::port::PortAccessReply;
use unum_api::varlink::{Call, Frames, MAX_CALL_BYTES, Reply, encode};

/// A node with a message server, and a daemon that only gives access to it.
struct Node {
    dir: TempDir,
    process: Process,
}

fn converse(mut stream: UnixStream, signer: &Signer, programs: u16) {
    let mut frames = Frames::new(MAX_CALL_BYTES);
    let mut chunk = [0; 4096];
    while let Ok(n @ 1..) = stream.read(&mut chunk) {
        frames.push(&chunk[..n]);
        while let Some(call) = frames.take::<Call>().unwrap() {
            assert!(call.method.ends_with(".PortAccess"), "{call:?}");
            let token = signer.token(0, true, now_ms());
            let access = PortAccessReply {
                address: address(programs),
                token: token.text,
                expires_ms: token.expires_ms,
                uid: 0,
                shared: true,
            };
            let reply = Reply {
                parameters: Some(json!(access)),
                ..Reply::default()
            };
            stream.write_all(&encode(&reply).unwrap()).unwrap();
        }
    }
}

impl Node {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
        let free = |()| SocketAddr::from(([127, 0, 0, 1], unum_api::testing::reserve_port()));
        let [nodes, programs] = [(); 2].map(free);
        let ports = Ports {
            nodes: nodes.port(),
            programs: programs.port(),
        };
        let engine = Engine::new(dir.path().join("ports"), ports);
        engine.prepare().unwrap();
        let signer = engine.signer().unwrap();
        let own = Server {
            addr: nodes,
            certificate: engine.certificate(nodes.ip()).unwrap(),
        };
        let settings = Settings {
            node: ssi::proto::id::NodeId::new(1).unwrap(),
            own: &own,
            programs: programs.port(),
            others: &BTreeMap::new(),
            signer: &signer,
            identity: &engine.identity(nodes.ip()),
            trusted: &engine.identity(nodes.ip()),
        };
        engine.configure(&settings.text(), "").unwrap();
        let process = engine.start().unwrap();
        let signer = Arc::new(signer);
        let listener = UnixListener::bind(dir.path().join("socket")).unwrap();
        thread::spawn(move || {
            for stream in listener.incoming() {
                let signer = Arc::clone(&signer);
                thread::spawn(move || converse(stream.unwrap(), &signer, programs.port()));
            }
        });
        let until = Instant::now() + Duration::from_secs(20);
        while std::net::TcpStream::connect(programs).is_err() {
            assert!(Instant::now() < until, "{}", engine.last_words());
            thread::sleep(Duration::from_millis(10));
        }
        Self { dir, process }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ssictl"));
        command
            .env("SSI_SOCKET", self.dir.path().join("socket"))
            .env("XDG_CACHE_HOME", self.dir.path().join("cache"))
            .args(["port"])
            .args(arguments);
        command
    }

    fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Serves a name with a shell command.
    fn serve(&self, name: &str, command: &str) -> Serving {
        let arguments = ["serve", name, "--jobs", "2", "--", "sh", "-c", command];
        let serving = Serving(self.command(&arguments).spawn().unwrap());
        let until = Instant::now() + Duration::from_secs(20);
        while self.run(&["call", name]).status.code() == Some(4) {
            assert!(Instant::now() < until, "{name} is not served");
        }
        serving
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.process.stop();
    }
}

/// A server that ends with the test.
struct Serving(Child);

impl Drop for Serving {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

#[test]
fn a_command_answers_and_its_last_answer_remains() {
    let node = Node::start();
    let nobody = node.run(&["call", "x", "--stale", "-o", "json"]);
    assert_eq!(nobody.status.code(), Some(4), "{nobody:?}");
    assert!(text(&nobody.stdout).contains("\"reason\":\"no-server\""));

    let script =
        "cat; printf ' of %s %s %s' $SSI_PORT_USER $SSI_PORT_UID ${SSI_PORT_REQUEST:+number}";
    let serving = node.serve("x", script);
    let answer = node.run(&["call", "x", "a  b", "--stale"]);
    assert_eq!(
        (text(&answer.stdout), answer.status.code()),
        ("a  b of root 0 number".to_owned(), Some(0))
    );
    // Every byte stays as it is.
    let all: Vec<u8> = (0..=255).cycle().take(200_000).collect();
    let mut call = node.command(&["call", "x", "-"]);
    let mut call = call
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    call.stdin.take().unwrap().write_all(&all).unwrap();
    let answer = call.wait_with_output().unwrap().stdout;
    assert!(answer.starts_with(&all) && answer.ends_with(b" of root 0 number"));
    // The shell makes this of ~/x.
    let path = node.run(&["call", "/root/x"]);
    assert!(
        text(&path.stderr).contains("nobody serves ~root/x for you"),
        "{path:?}"
    );

    drop(serving);
    let gone = node.run(&["call", "x", "a  b"]);
    assert_eq!(gone.status.code(), Some(4), "{gone:?}");
    let stale = node.run(&["call", "x", "a  b", "--stale"]);
    assert_eq!(text(&stale.stdout), "a  b of root 0 number");
    assert!(
        text(&stale.stderr).starts_with("warning: stale: "),
        "{stale:?}"
    );
    let stale = node.run(&["call", "x", "a  b", "--stale", "-o", "json"]);
    assert!(text(&stale.stdout).contains("\"stale\":true"), "{stale:?}");
}

/// It may have the output of the command for ever.
#[test]
fn a_process_in_the_background_does_not_hold_the_answer_up() {
    let node = Node::start();
    let _serving = node.serve("x", "sleep 15 & echo now");
    let begun = Instant::now();
    let answer = node.run(&["call", "x"]);
    assert_eq!(text(&answer.stdout), "now\n");
    assert!(
        begun.elapsed() < Duration::from_secs(10),
        "{:?}",
        begun.elapsed()
    );
}

#[test]
fn each_failure_has_its_status() {
    let node = Node::start();
    let _serving = node.serve("x", "read line || exit; sleep $line; exit $line");
    let status = |arguments: &[&str]| node.run(arguments).status.code();
    assert_eq!(status(&["send", "x", "0\n"]), Some(0));
    let failed = node.run(&["send", "x", "1\n"]);
    assert_eq!(failed.status.code(), Some(1));
    assert_eq!(text(&failed.stderr), "error: sh exited with status 1\n");
    let late = Instant::now();
    assert_eq!(status(&["call", "x", "9\n", "--timeout", "1"]), Some(124));
    assert!(
        late.elapsed() < Duration::from_secs(4),
        "{:?}",
        late.elapsed()
    );
    assert_eq!(status(&["send", "a.b"]), Some(5));
    assert_eq!(status(&["serve", "~1/x", "--", "true"]), Some(4));
    // It ends while it has the message.
    let ended = node.serve("y", "read line && kill $PPID; sleep 1");
    assert_eq!(status(&["send", "y", "now\n"]), Some(1));
    drop(ended);
}
