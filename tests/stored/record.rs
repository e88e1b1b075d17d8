// SPDX-License-Identifier: MIT OR Apache-2.0

//! Records what the daemons of a release store. `tests/make-stored` compiles this program in the tree of that release,
//! with the names that it has for its parts (`release`). Whole daemons run in one process, on a module that does nothing.

use serde_json::json;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;

mod release;

use release::*;

/// Longest wait for anything.
const PATIENCE: Duration = Duration::from_secs(120);
/// A module that accepts every request.
#[derive(Debug, Default)]
struct Notes {
    events: Mutex<Option<mpsc::Sender<Event>>>,
}
impl Channel for Notes {
    fn request(&self, _: Cmd, _: Vec<u8>) -> Result<Vec<u8>, netlink::Error> {
        Ok(Vec::new())
    }
}
/// The properties of this machine, with a kernel of Debian.
fn facts() -> Facts {
    Facts {
        kernel: "7.3.4+deb13-amd64 #1 SMP PREEMPT_DYNAMIC".to_owned(),
        ..machine::read().unwrap()
    }
}

/// A running daemon. It ends with its runtime, like in a power cut.
struct Running {
    _runtime: Runtime,
    socket: PathBuf,
    _notes: Arc<Notes>,
}
struct Dir(PathBuf);
impl Dir {
    fn path(&self) -> &std::path::Path {
        &self.0
    }
}
struct Machines {
    dir: Dir,
    ports: Vec<u16>,
}
impl Machines {
    fn new(_: usize) -> Self {
        let d = PathBuf::from(std::env::var_os("WORK").unwrap());
        std::fs::create_dir_all(&d).unwrap();
        Self {
            dir: Dir(d),
            ports: vec![],
        }
    }
    fn addr(&self, machine: u16) -> SocketAddr {
        ([127, 0, 0, 1], self.ports[usize::from(machine) - 1]).into()
    }
    fn config(&self, machine: u16) -> Config {
        let text = format!(
            "port = {}\nstate = \"{d}/state\"\npeer_dead_after_s = 20\nmetrics = \"off\"\nsocket = \"{d}/socket\"\naudit = \"{d}/audit\"\n",
            self.addr(machine).port(),
            d = self.dir.path().join(machine.to_string()).display()
        );
        let path = self.dir.path().join(format!("{machine}.toml"));
        std::fs::write(&path, text).unwrap();
        let mut c = Config::load(&path).unwrap();
        c.plain_links = true;
        c.store.directory = c.state.with_file_name("store");
        c.user_records = c.state.with_file_name("userdb");
        c.ssh = c.state.with_file_name("ssh");
        c.units = c.state.with_file_name("systemd");
        std::fs::create_dir_all(&c.ssh).unwrap();
        let key = format!("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI{machine:A>43}\n");
        std::fs::write(c.ssh.join("ssh_host_ed25519_key.pub"), key).unwrap();
        c
    }
    fn start(&self, machine: u16) -> Running {
        self.start_as(machine, facts())
    }
    fn start_as(&self, machine: u16, facts: Facts) -> Running {
        let config = self.config(machine);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let notes = Arc::new(Notes::default());
        let of_module = Arc::clone(&notes);
        let socket = config.socket.clone();
        runtime.block_on(async {
            let store = Store::open(&config.state).unwrap();
            let listener = listen(&config.socket, &mut Sockets::default()).unwrap();
            let environment = Environment {
                runtime: None,
                stubs: Arc::new(Stubs::new("/dev/null").unwrap()),
                audit: Arc::new(Audit::open(&config.audit, 0).unwrap()),
                facts: Box::new(move || Box::pin(std::future::ready(Ok(facts.clone())))),
                open_module: Box::new(move |_| {
                    let (sender, events) = mpsc::channel(16);
                    *of_module.events.lock().unwrap() = Some(sender);
                    let module = Kmod::with(Arc::clone(&of_module) as _);
                    Box::pin(async { Ok((module, events)) })
                }),
                timing: Timing::default(),
                sockets: Mutex::default(),
            };
            let l = Lifecycle::new(Arc::new(config), store, environment);
            l.resume().await.unwrap();
            tokio::spawn(serve(listener, l, tokio::runtime::Handle::current()));
        });
        Running {
            _runtime: runtime,
            socket,
            _notes: notes,
        }
    }
    fn found(&self, machine: &Running, number: u16) -> InvitationReply {
        machine
            .call("Init", json!({ "addr": self.addr(number).to_string() }))
            .unwrap()
    }
    fn join(&self, machine: &Running, number: u16, by: &InvitationReply) -> u32 {
        let addr = self.addr(number).to_string();
        let reply: JoinReply = machine
            .call(
                "Join",
                json!({ "door": by.addr, "token": by.token, "ca_hash": by.ca_hash, "addr": addr }),
            )
            .unwrap();
        reply.node
    }
}
fn reason<T: std::fmt::Debug>(result: Result<T, varlink::Error>) -> String {
    match result {
        Err(varlink::Error::Reply { parameters, .. }) => {
            parameters["reason"].as_str().unwrap().to_owned()
        }
        other => panic!("{other:?}"),
    }
}
fn wait_for(what: &str, mut done: impl FnMut() -> bool) {
    let start = Instant::now();
    while !done() {
        assert!(start.elapsed() < PATIENCE, "never: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}
impl Running {
    fn call<T: serde::de::DeserializeOwned>(
        &self,
        method: &str,
        parameters: serde_json::Value,
    ) -> Result<T, varlink::Error> {
        let mut client = Client::connect(&self.socket, Some(PATIENCE))?;
        call(&mut client, method, &parameters)
    }
}
/// Calls a method, and repeats that as long as no majority can be reached.
fn call<T: serde::de::DeserializeOwned>(
    client: &mut Client,
    method: &str,
    parameters: &serde_json::Value,
) -> Result<T, varlink::Error> {
    let start = Instant::now();
    loop {
        match client.call(&format!("io.unum.Cluster.{method}"), parameters, drop) {
            Err(varlink::Error::Reply { name, .. })
                if name.ends_with(".Unavailable") && start.elapsed() < PATIENCE =>
            {
                std::thread::sleep(Duration::from_millis(200));
            }
            result => return result,
        }
    }
}
fn main() {
    record();
}

const VALUES: usize = 400;

fn set(client: &mut Client, name: &str, value: &str) {
    let value = json!({ "name": name, "value": value });
    let _: serde_json::Value = call(client, "SetValue", &value).unwrap();
}

fn connect(to: &Running) -> Client {
    Client::connect(&to.socket, Some(PATIENCE)).unwrap()
}

fn lock(client: &mut Client, name: &str, mode: &str) {
    let lock = json!({ "name": name, "mode": mode, "ttl_ms": 3_600_000, "wait_ms": 60_000 });
    let _: serde_json::Value = call(client, "Acquire", &lock).unwrap();
}

fn load(on: &Running, node: usize, range: std::ops::Range<usize>) {
    let mut client = connect(on);
    for i in range {
        let value = ["eA==", "eWVz", "MTIz", ""][i % 4];
        set(&mut client, &format!("load/{node}/{}", i % 20), value);
    }
}

fn record() {
    let result = PathBuf::from(std::env::var_os("RESULT").unwrap());
    let port: u16 = std::env::var("PORT").unwrap().parse().unwrap();
    let mut machines = Machines::new(5);
    machines.ports = (port + 1..port + 6).collect();
    let [one, two, three, four] = [1, 2, 3, 4].map(|n| machines.start(n));
    let line = machines.found(&one, 1);
    for (machine, n) in [(&two, 2), (&three, 3), (&four, 4)] {
        assert_eq!(machines.join(machine, n, &line), u32::from(n));
    }
    let _: serde_json::Value = four.call("Leave", json!({})).unwrap();
    drop(four);
    let nodes = [&one, &two, &three];
    let all_load = |range: std::ops::Range<usize>| {
        std::thread::scope(|scope| {
            for (node, on) in (1..).zip(nodes) {
                let range = range.clone();
                scope.spawn(move || load(on, node, range));
            }
        });
    };
    let order = |method: &str, parameters: serde_json::Value| {
        let _: serde_json::Value = one.call(method, parameters).unwrap();
    };
    // Their home exists, so none is made on this machine.
    let user = |name: &str| json!({ "name": name, "real_name": "Ä. B", "home": "/tmp", "groups": ["lab"] });
    order("AddGroup", json!({ "name": "lab" }));
    order("AddUser", user("anna"));
    order("AddUser", user("ben"));
    order("SetSshLogins", json!({ "on": true }));
    all_load(0..VALUES);
    for machine in 1..=3 {
        let snapshot = machines.config(machine).state.join("agreed/snapshot");
        wait_for("a snapshot", || snapshot.exists());
    }
    all_load(VALUES..VALUES + 8);
    order(
        "SetPassword",
        json!({ "name": "anna", "password": "$y$j9T$salt$hash" }),
    );
    order("RemoveUser", json!({ "name": "ben" }));
    order("AddUser", user("carl"));

    // The first release decided whether a machine fits when it applied the log, and refused this one.
    let mut other = facts();
    assert!(other.features.remove("cx16"));
    let five = machines.start_as(5, other);
    let addr = machines.addr(5).to_string();
    let join =
        json!({ "door": line.addr, "token": line.token, "ca_hash": line.ca_hash, "addr": addr });
    match five.call::<JoinReply>("Join", join) {
        Ok(_) => drop(five.call::<serde_json::Value>("Leave", json!({})).unwrap()),
        refused => assert_eq!(reason(refused), "facts-differ"),
    }
    drop(five);

    let mut client = connect(&one);
    set(&mut client, "kept/text", "R3LDvMOfZQ==");
    set(&mut client, "kept/empty", "");
    set(&mut client, "kept/long", &"eHh4".repeat(1000));
    set(&mut client, "kept/gone", "eA==");
    let _: serde_json::Value = one
        .call("DeleteValue", json!({ "name": "kept/gone" }))
        .unwrap();
    for node in nodes {
        for (name, mode) in [("used", "write"), ("u1000/read", "read")] {
            let mut client = connect(node);
            lock(&mut client, name, mode);
            let _: serde_json::Value =
                call(&mut client, "Release", &json!({ "name": name })).unwrap();
        }
    }
    let mut holder = connect(&two);
    lock(&mut holder, "held", "write");
    let _: serde_json::Value = one
        .call("Cordon", json!({ "node": "n3", "cordoned": true }))
        .unwrap();
    let token = json!({ "ttl_s": 30 * 24 * 3600, "uses": 5 });
    let _: serde_json::Value = three.call("CreateToken", token).unwrap();

    let mut expected = serde_json::Map::new();
    for (method, parameters) in [
        ("Version", json!({})),
        ("Nodes", json!({})),
        ("ListValues", json!({ "prefix": "" })),
        ("Locks", json!({})),
        ("Tokens", json!({})),
        ("Accounts", json!({})),
        ("SshAuthority", json!({})),
    ] {
        expected.insert(method.to_owned(), one.call(method, parameters).unwrap());
    }
    let show = |n: u16| -> serde_json::Value {
        one.call("ShowNode", json!({ "node": n.to_string() }))
            .unwrap()
    };
    expected.insert("ShowNode".to_owned(), json!([show(1), show(2), show(3)]));
    // Like a power cut: nobody releases the lock.
    drop((one, two, three));
    // What `drain --until-boot` stores. A real drain would look at the processes of this machine.
    let store = Store::open(&machines.config(2).state).unwrap();
    store.save_drained("an earlier boot").unwrap();
    std::fs::create_dir_all(&result).unwrap();
    for machine in 1..=3 {
        let from = machines.dir.path().join(machine.to_string());
        let to = result.join(format!("n{machine}"));
        for part in ["state", "audit", "userdb", "ssh"] {
            let copied = std::process::Command::new("cp")
                .arg("-a")
                .args([&from.join(part), &to])
                .status();
            assert!(copied.unwrap().success());
        }
    }
    let text = serde_json::to_string_pretty(&expected).unwrap();
    std::fs::write(result.join("expected.json"), text + "\n").unwrap();
    drop(holder);
}
