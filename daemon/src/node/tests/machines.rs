// SPDX-License-Identifier: MIT OR Apache-2.0

//! Simulated machines, their daemons and their kernel modules.

use unum_state::hlc::Stamp;

use super::*;
use crate::frontend;
use unum_api::testing::reserve_port;

thread_local! {
    /// Whether nodes lie in this test. If not, no node may accuse another.
    pub(super) static THERE_ARE_LIARS: Cell<bool> = const { Cell::new(false) };
}

/// Longest wait for any condition.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

/// A simulated kernel module that records its calls.
#[derive(Debug, Default)]
pub(super) struct Notes {
    pub(super) links: Mutex<[Vec<TcpStream>; Class::COUNT]>,
    pub(super) deaths: Mutex<u32>,
    pub(super) cancels: Mutex<u32>,
    /// The ends of the leases that the daemon has renewed.
    pub(super) leases: Mutex<Vec<u64>>,
    /// Number of moves that the module still refuses because there is no link.
    pub(super) unlinked: Mutex<u32>,
    pub(super) records: Mutex<Vec<ProcRecord>>,
    /// The errno with which the module answers requests to detach a family.
    pub(super) untied: Mutex<i32>,
    /// Commands that the module leaves unanswered.
    pub(super) hangs: Mutex<Vec<Cmd>>,
    /// How often the module was asked for its processes.
    pub(super) lists: Mutex<u32>,
    pub(super) events: Mutex<Option<mpsc::Sender<Event>>>,
}

pub(super) fn attributes(fill: impl FnOnce(&mut Writer<'_>)) -> Vec<u8> {
    let mut buffer = vec![0; 8192];
    let mut w = Writer::new(&mut buffer);
    fill(&mut w);
    w.finish().to_vec()
}

impl Notes {
    /// Reports an event, as the module would.
    pub(super) fn report(&self, event: Event) {
        let events = self.events.lock().unwrap().clone();
        events.unwrap().blocking_send(event).unwrap();
    }
}

impl Channel for Notes {
    fn request(&self, cmd: Cmd, attributes_in: Vec<u8>) -> Result<Vec<u8>, netlink::Error> {
        let attrs = Attrs::parse(&attributes_in).unwrap();
        while self.hangs.lock().unwrap().contains(&cmd) {
            std::thread::sleep(Duration::from_millis(50));
        }
        match cmd {
            Cmd::Link => {
                let class = Class::from_u32(attrs.u32(Attr::Class).unwrap()).unwrap();
                let socket = crate::sys::duplicate(attrs.u32(Attr::Fd).unwrap()).unwrap();
                self.links.lock().unwrap()[class as usize].push(socket.into());
            }
            Cmd::PeerDead => *self.deaths.lock().unwrap() += 1,
            Cmd::Cancel => *self.cancels.lock().unwrap() += 1,
            Cmd::Lease => {
                let end_ns = attrs.u64(Attr::LeaseEnd).unwrap();
                self.leases.lock().unwrap().push(end_ns);
            }
            Cmd::Ps => {
                let above = attrs.u32(Attr::Pid).unwrap();
                *self.lists.lock().unwrap() += u32::from(above == 0);
                let records = self.records.lock().unwrap();
                let found: Vec<_> = records
                    .iter()
                    .filter(|r| r.pid.get() > above)
                    .copied()
                    .collect();
                return Ok(attributes(|w| {
                    w.bytes(Attr::Procs, found.as_bytes()).unwrap()
                }));
            }
            Cmd::Migrate => {
                let mut unlinked = self.unlinked.lock().unwrap();
                if *unlinked > 0 {
                    *unlinked -= 1;
                    return Ok(attributes(|w| {
                        w.u32(Attr::Reason, Reason::NoLink as u32).unwrap();
                        w.u64(Attr::Detail, 0).unwrap();
                        w.bytes(Attr::Text, b"").unwrap();
                    }));
                }
                let token = attrs.u64(Attr::Token).unwrap();
                assert!(
                    !attrs.bytes(Attr::Files).unwrap().is_empty(),
                    "the files on one machine are equal"
                );
                self.records.lock().unwrap().clear();
                let report = Report {
                    committed_us: 1234.into(),
                    ..Report::default()
                };
                self.report(Event::Migrated {
                    token,
                    outcome: Ok(report),
                });
            }
            Cmd::DetachUntied => {
                let errno = std::io::Error::from_raw_os_error(*self.untied.lock().unwrap());
                return Err(netlink::Error::Errno(errno));
            }
            Cmd::Expect
            | Cmd::Why
            | Cmd::Strangers
            | Cmd::Terminal
            | Cmd::Unkeep
            | Cmd::Fetch
            | Cmd::Stat => {}
            other => panic!("{other:?}"),
        }
        Ok(Vec::new())
    }
}

/// A running daemon.
pub(super) struct Running {
    /// The daemon ends when this is dropped.
    pub(super) _runtime: Runtime,
    pub(super) lifecycle: Arc<Lifecycle>,
    pub(super) notes: Arc<Notes>,
    pub(super) socket: PathBuf,
    pub(super) audit: Arc<Audit>,
}

/// No honest node may accuse another, whatever happened in the test.
impl Drop for Running {
    fn drop(&mut self) {
        if std::thread::panicking() || THERE_ARE_LIARS.get() {
            return;
        }
        let records = self.written();
        for event in ["offence", "accused", "quarantined"] {
            assert!(
                !records.contains(&format!("\"event\":\"{event}\"")),
                "{records}"
            );
        }
    }
}

/// Machines that are in no cluster at first.
pub(super) struct Machines {
    pub(super) dir: TempDir,
    pub(super) ports: Vec<u16>,
    /// TCP ports of the message servers.
    pub(super) message_ports: Vec<config::Ports>,
    pub(super) timing: Timing,
}

impl Machines {
    pub(super) fn new(count: usize) -> Self {
        let mut ports: Vec<u16> = (0..3 * count).map(|_| reserve_port()).collect();
        let others = ports.split_off(count);
        let message_ports = others.chunks(2).map(|pair| config::Ports {
            nodes: pair[0],
            programs: pair[1],
        });
        Self {
            dir: tempfile::tempdir().unwrap(),
            ports,
            message_ports: message_ports.collect(),
            timing: Timing {
                heartbeat_ms: 100,
                election_min_ms: 400,
                election_max_ms: 1200,
                majority_ms: 1200,
                ..Timing::default()
            },
        }
    }

    pub(super) fn addr(&self, machine: u16) -> SocketAddr {
        ([127, 0, 0, 1], self.ports[usize::from(machine) - 1]).into()
    }

    pub(super) fn config(&self, machine: u16) -> Config {
        let text = format!(
            "port = {}\nstate = \"{d}/state\"\npeer_dead_after_s = 5\nmetrics = \"off\"\nsocket = \"{d}/socket\"\naudit = \"{d}/audit\"\n",
            self.addr(machine).port(),
            d = self.dir.path().join(machine.to_string()).display()
        );
        Config {
            plain_links: true,
            ports: self.message_ports[usize::from(machine) - 1],
            user_records: self.records(machine),
            ssh: self.ssh(machine),
            units: self.ssh(machine).with_extension("systemd"),
            ..Config::parse(std::path::Path::new("test"), &text).unwrap()
        }
    }

    /// The directory for the records of accounts.
    pub(super) fn records(&self, machine: u16) -> PathBuf {
        self.dir.path().join(machine.to_string()).join("userdb")
    }

    /// The directory for the settings of ssh.
    pub(super) fn ssh(&self, machine: u16) -> PathBuf {
        self.dir.path().join(machine.to_string()).join("ssh")
    }

    /// The identity of the node that runs on a machine.
    pub(super) fn identity(&self, machine: u16) -> Identity {
        let store = Store::open(&self.config(machine).state).unwrap();
        let (local_node, credentials) = store.load().unwrap().unwrap();
        Identity::of(local_node.node, &credentials, Known::default()).unwrap()
    }

    pub(super) fn start(&self, machine: u16) -> Running {
        self.start_as(machine, machine::read().unwrap())
    }

    pub(super) fn start_as(&self, machine: u16, facts: Facts) -> Running {
        self.start_with(self.config(machine), facts)
    }

    pub(super) fn start_with(&self, config: Config, facts: Facts) -> Running {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        let notes = Arc::new(Notes::default());
        let socket = config.socket.clone();
        let of_module = Arc::clone(&notes);
        let store = Store::open(&config.state).unwrap();
        let audit = Arc::new(Audit::open(&config.audit, 0).unwrap());
        let lifecycle = runtime.block_on(async {
            let listener =
                frontend::varlink::listen(&config.socket, &mut Sockets::default()).unwrap();
            let environment = Environment {
                runtime: None,
                stubs: Arc::new(Stubs::new("/dev/null").unwrap()),
                audit: Arc::clone(&audit),
                facts: Box::new(move || Box::pin(std::future::ready(Ok(facts.clone())))),
                open_module: Box::new(move |_| {
                    let (sender, events) = mpsc::channel(16);
                    *of_module.events.lock().unwrap() = Some(sender);
                    let module = Kmod::with(Arc::clone(&of_module) as _);
                    Box::pin(async { Ok((module, events)) })
                }),
                timing: self.timing,
                sockets: Mutex::default(),
            };
            let lifecycle = Lifecycle::new(Arc::new(config), store, environment);
            lifecycle.resume().await.unwrap();
            tokio::spawn(frontend::varlink::serve(
                listener,
                Arc::clone(&lifecycle),
                tokio::runtime::Handle::current(),
            ));
            lifecycle
        });
        Running {
            _runtime: runtime,
            lifecycle,
            notes,
            socket,
            audit,
        }
    }

    /// Creates a cluster on a machine. Returns what other machines need to join.
    pub(super) fn found(&self, machine: &Running, number: u16) -> InvitationReply {
        let addr = self.addr(number).to_string();
        machine.call("Init", json!({ "addr": addr })).unwrap()
    }

    /// Makes a machine join. Returns its node number.
    pub(super) fn join(&self, machine: &Running, number: u16, by: &InvitationReply) -> u32 {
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

/// Two machines that are nodes of one cluster.
pub(super) struct Pair(pub(super) Machines);

impl Pair {
    pub(super) fn new() -> Self {
        let machines = Machines::new(2);
        let (one, two) = (machines.start(1), machines.start(2));
        let invitation = machines.found(&one, 1);
        assert_eq!(machines.join(&two, 2, &invitation), 2);
        wait_for("the replicated state comes to the second", || {
            two.membership().state().nodes.len() == 2
                && two.membership().state() == one.membership().state()
        });
        Self(machines)
    }
}

impl std::ops::Deref for Pair {
    type Target = Machines;

    fn deref(&self) -> &Machines {
        &self.0
    }
}

/// The code with which a call was refused.
#[track_caller]
pub(super) fn reason<T: std::fmt::Debug>(result: Result<T, varlink::Error>) -> String {
    match result {
        Err(varlink::Error::Reply { parameters, .. }) => {
            let reason = parameters["reason"].as_str().map(str::to_owned);
            reason.unwrap_or_else(|| panic!("{parameters}"))
        }
        other => panic!("{other:?}"),
    }
}

#[track_caller]
pub(super) fn wait_for(what: &str, mut done: impl FnMut() -> bool) {
    let start = Instant::now();
    while !done() {
        assert!(start.elapsed() < PATIENCE, "never: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

impl Running {
    pub(super) fn cluster(&self) -> Arc<Cluster> {
        self.lifecycle.cluster().unwrap()
    }

    pub(super) fn membership(&self) -> Arc<Membership> {
        Arc::clone(self.cluster().node.membership().unwrap())
    }

    /// The whole audit log, with all that was recorded before this call. A thread of its own writes it.
    pub(super) fn records(&self) -> String {
        if let Some((last, _)) = self.audit.recent(Stamp::default()).pop() {
            let stamp = format!("\"{last}\"");
            wait_for("the log is written", || self.written().contains(&stamp));
        }
        self.written()
    }

    fn written(&self) -> String {
        let dir = self.socket.with_file_name("audit");
        let files = std::fs::read_dir(dir).unwrap();
        let read =
            |f: io::Result<std::fs::DirEntry>| std::fs::read_to_string(f.unwrap().path()).unwrap();
        files.map(read).collect()
    }

    pub(super) fn links(&self, class: Class) -> usize {
        self.notes.links.lock().unwrap()[class as usize].len()
    }

    pub(super) fn call<T: serde::de::DeserializeOwned>(
        &self,
        method: &str,
        parameters: serde_json::Value,
    ) -> Result<T, varlink::Error> {
        Client::connect(&self.socket, Some(PATIENCE))?.call(
            &format!("{}.{method}", unum_api::INTERFACE),
            &parameters,
            drop,
        )
    }

    pub(super) fn call_once<T: serde::de::DeserializeOwned>(
        &self,
        method: &str,
    ) -> Result<T, varlink::Error> {
        let method = format!("{}.{method}", unum_api::INTERFACE);
        Client::connect(&self.socket, Some(PATIENCE))?.ask(&method, &json!({}))
    }

    pub(super) fn state(&self, node: u32) -> String {
        let nodes: NodesReply = self.call("Nodes", json!({})).unwrap();
        nodes
            .nodes
            .into_iter()
            .find(|n| n.id == node)
            .unwrap()
            .state
    }

    /// The link of `class` that the module received last.
    pub(super) fn link(&self, class: Class) -> TcpStream {
        self.notes.links.lock().unwrap()[class as usize]
            .last()
            .unwrap()
            .try_clone()
            .unwrap()
    }

    pub(super) fn add(&self, pid: u32, home: u16, node: u16, state: u16) {
        let mut r = ProcRecord::read_from_bytes(&[0; size_of::<ProcRecord>()]).unwrap();
        r.pid.set(pid);
        r.home.set(home);
        r.node.set(node);
        r.state.set(state);
        r.comm[..5].copy_from_slice(b"sleep");
        self.notes.records.lock().unwrap().push(r);
    }
}

pub(super) fn id(node: u16) -> NodeId {
    NodeId::new(node).unwrap()
}

/// Starts `N` linked nodes of one cluster. Three of them are voters.
pub(super) fn formed<const N: usize>() -> (Machines, [Running; N]) {
    formed_of(Machines::new(N))
}

/// Like [`formed`], with these machines.
pub(super) fn formed_of<const N: usize>(machines: Machines) -> (Machines, [Running; N]) {
    let numbers = || (1..).take(N);
    let mut start = numbers().map(|n| machines.start(n));
    let all: [Running; N] = std::array::from_fn(|_| start.next().unwrap());
    let invitation = machines.found(&all[0], 1);
    for (node, number) in all.iter().zip(numbers()).skip(1) {
        assert_eq!(machines.join(node, number, &invitation), u32::from(number));
    }
    for node in &all {
        wait_for("all are up", || {
            let is_up = |n: u16| ["up", "self"].contains(&node.state(n.into()).as_str());
            node.membership().state().nodes.len() == N
                && node.membership().status().has_majority
                && numbers().all(is_up)
        });
    }
    wait_for("three vote", || {
        all[0].membership().status().voters.len() == 3
    });
    (machines, all)
}

/// The handle with which one node sends requests to another.
pub(super) fn way(from: &Running, to: u16) -> Peer {
    from.cluster().node.peer_table().peer(id(to)).unwrap()
}

#[track_caller]
pub(super) fn linked(a: &Running, b: &Running, count: usize) {
    for class in Class::BASIC {
        wait_for("links on both sides", || {
            a.links(class) >= count && b.links(class) >= count
        });
    }
}

pub(super) fn liveness_epoch(of: &Running, node: u16) -> LivenessEpoch {
    of.membership().state().nodes[&NodeId::new(node).unwrap()].liveness_epoch
}
