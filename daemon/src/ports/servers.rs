// SPDX-License-Identifier: MIT OR Apache-2.0

//! Starts the message server of this node when somebody needs it, and connects it to those of the other nodes.
//!
//! A node that starts its server tells all others, and each one answers whether it has a server, too. So the servers know
//! the certificates of each other, and trust no other ones.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use unum_api::failure::{Failure, in_full};
use unum_api::port::{Port, PortAccessReply, PortsReply};
use unum_ports::name::Owner;

use crate::base::clock::now_ms;
use crate::base::config;
use crate::base::user::User;
use crate::pki::certificate;
use crate::ports::config::{Server, Settings};
use crate::ports::engine::{Engine, Error, Process, is_installed};
use crate::ports::other::Other;
use crate::ports::signer::Signer;
use crate::ports::survey::{Survey, address};
use crate::ports::trust;
use crate::sys;
use crate::this_node::{ThisNode, blocking};
use crate::transport::liveness::State;
use crate::transport::messages::{Answer, PortServer, Request};
use crate::transport::peer::Peer;

/// Code for a node on which the message server is not installed.
pub const NO_MESSAGE_SERVER: &str = "no-message-server";
/// Longest wait for the answer of a node about its message server.
const MEET_IN: Duration = Duration::from_secs(2);
/// Longest wait until the server of this node accepts programs.
const OPEN_IN: Duration = Duration::from_secs(30);
/// Longest wait until it has ended.
const END_IN: Duration = Duration::from_secs(10);
/// Longest wait until it is connected to the others.
const CONNECTED_IN: Duration = Duration::from_secs(3);
/// Longest wait for what the servers say about themselves.
const SURVEY_IN: Duration = Duration::from_secs(2);
/// Pause before nodes are asked again that have not answered.
const MEET_EVERY: Duration = Duration::from_secs(5);
/// Pause before a server is started again that has ended.
const AGAIN: Duration = Duration::from_secs(1);
/// Longest certificate.
const MAX_CERTIFICATE_BYTES: usize = 2048;

/// The message server of this node while it is needed.
#[derive(Clone, Debug)]
struct Own {
    server: Server,
    signer: Arc<Signer>,
}

/// The message servers of the cluster, as this node knows them.
#[derive(Debug)]
pub struct Ports {
    node: Arc<ThisNode>,
    numbers: config::Ports,
    engine: Engine,
    own: Mutex<Option<Own>>,
    others: Mutex<BTreeMap<NodeId, Other>>,
    /// Held while the server is started or its configuration is changed.
    process: tokio::sync::Mutex<Option<Process>>,
    /// Whether all nodes were asked since this daemon started. Until then, the configuration of a server that runs since
    /// an earlier run knows more than this daemon.
    has_asked_all: AtomicBool,
    /// Told when a node has another message server, and when this node has started its own.
    changed: Notify,
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Ports {
    /// `dir` is the directory for the files of the server.
    pub(crate) fn new(node: &Arc<ThisNode>, numbers: config::Ports, dir: &Path) -> Self {
        Self {
            node: Arc::clone(node),
            numbers,
            engine: Engine::new(dir.to_owned(), numbers),
            own: Mutex::default(),
            others: Mutex::default(),
            process: tokio::sync::Mutex::default(),
            has_asked_all: AtomicBool::new(false),
            changed: Notify::new(),
        }
    }

    fn own(&self) -> Option<Own> {
        lock(&self.own).clone()
    }

    /// If the server is installed: its TCP port for other nodes, and whether it runs.
    pub(crate) fn installed(&self) -> Option<(u16, bool)> {
        is_installed().then(|| (self.numbers.nodes, self.own().is_some()))
    }

    /// The message servers of other nodes.
    fn servers(&self) -> BTreeMap<NodeId, Server> {
        let others = lock(&self.others);
        let servers = others
            .iter()
            .filter_map(|(node, o)| Some((*node, o.server.clone()?)));
        servers.collect()
    }

    /// Writes the configuration for the servers that are known. Returns whether it has changed.
    async fn configure(&self, node: NodeId, own: Own) -> Result<bool, Failure> {
        let (engine, numbers, others) = (self.engine.clone(), self.numbers, self.servers());
        let written = blocking(move || {
            let settings = Settings {
                node,
                own: &own.server,
                programs: numbers.programs,
                others: &others,
                signer: &own.signer,
                identity: &engine.identity(own.server.addr.ip()),
                trusted: &engine.trusted(),
            };
            let trusted = [(&node, &own.server)].into_iter().chain(&others);
            let trusted = trusted.map(|(node, server)| (*node, &server.certificate[..]));
            engine.configure(&settings.text(), &trust::text(&trusted.collect()))
        });
        written.await?.map_err(|e| unusable(&e.into()))
    }

    /// Ends the server of this node, which leaves the cluster.
    pub(crate) async fn stop(&self) {
        let mut process = self.process.lock().await;
        *lock(&self.own) = None;
        let running = process.take().or_else(|| self.engine.find());
        if let Some(process) = running {
            process.stop();
        }
    }
}

/// A member of the cluster: its address, and whether it is quarantined.
type Member = (NodeId, SocketAddr, bool);

fn members(state: &unum_state::State) -> Vec<Member> {
    let nodes = state.nodes.iter();
    let all = nodes.map(|(node, m)| (*node, m.addr, m.misbehaviour.quarantined));
    all.collect()
}

/// Whether the cluster has removed or quarantined a node. Its message server must not be connected to those of the others.
fn is_shut_out(state: &unum_state::State, node: NodeId) -> bool {
    state.gone.contains_key(&node) || state.is_quarantined(node)
}

/// Ends a message server, and waits until it has ended.
async fn end(running: Process) -> Result<(), Failure> {
    running.stop();
    let until = Instant::now() + END_IN;
    while running.is_alive() {
        if Instant::now() > until {
            let text = format!("the NATS broker (PID {}) does not end", running.pid);
            return Err(Failure::Unavailable(text));
        }
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

fn unusable(e: &Error) -> Failure {
    match e {
        Error::Missing => Failure::declined(NO_MESSAGE_SERVER, e.to_string()),
        Error::Start(_) => Failure::Unavailable(in_full(e)),
    }
}

impl Ports {
    /// Creates the directory of the message server. It must exist before a server is started, and for its keys.
    async fn prepare_message_server(&self) -> Result<(), Failure> {
        let engine = self.engine.clone();
        let prepared = blocking(move || engine.prepare()).await?;
        prepared.map_err(|e| unusable(&e))
    }

    /// The certificate and the key of this node's message server, for its present address.
    async fn own_message_server(&self) -> Result<Own, Failure> {
        let own = self.node.own();
        let addr = self.node.peer_table().node(own).map(|node| node.addr);
        let ip = addr.ok_or_else(|| Failure::NoNode(own.to_string()))?.ip();
        let engine = self.engine.clone();
        let made = blocking(move || Ok::<_, Error>((engine.certificate(ip)?, engine.signer()?)));
        let (certificate, signer) = made.await?.map_err(|e| unusable(&e))?;
        Ok(Own {
            server: Server {
                addr: SocketAddr::new(ip, self.numbers.nodes),
                certificate,
            },
            signer: Arc::new(signer),
        })
    }

    /// The message server of this node. It is started if it does not run.
    async fn message_server(&self) -> Result<Own, Failure> {
        let mut process = self.process.lock().await;
        if process.is_some_and(|p| p.is_alive())
            && let Some(own) = self.own()
        {
            return Ok(own);
        }
        self.prepare_message_server().await?;
        if let Some(outdated) = self.engine.find().filter(Process::is_outdated) {
            tracing::info!("the NATS broker is started again, because it was updated");
            end(outdated).await?;
        }
        let own = self.own_message_server().await?;
        *lock(&self.own) = Some(own.clone());
        self.meet_ports(&own).await;
        let found = self.engine.find();
        if found.is_none() {
            self.review_ports()?;
            self.configure(self.node.own(), own.clone()).await?;
        }
        let started = self.start_message_server(&own, found).await;
        if started.is_err() {
            *lock(&self.own) = None;
        }
        *process = Some(started?);
        self.changed.notify_one();
        Ok(own)
    }

    /// Starts the server, unless it was `found` running since an earlier run of this daemon. Waits until it is connected
    /// to the others.
    async fn start_message_server(
        &self,
        own: &Own,
        found: Option<Process>,
    ) -> Result<Process, Failure> {
        let (engine, programs) = (self.engine.clone(), self.numbers.programs);
        let signer = Arc::clone(&own.signer);
        let up = |node: &NodeId| self.node.is_up(*node);
        let others: BTreeSet<NodeId> = self.servers().into_keys().filter(up).collect();
        let started = blocking(move || {
            let start = || engine.start().map_err(|e| unusable(&e.into()));
            let process = found.map_or_else(start, Ok)?;
            let begun = std::time::Instant::now();
            let survey = loop {
                match Survey::open(programs, &signer, now_ms()) {
                    Ok(survey) => break survey,
                    Err(e) if !process.is_alive() || begun.elapsed() > OPEN_IN => {
                        process.stop();
                        let text = format!("{}: {}", in_full(&e), engine.last_words());
                        return Err(Failure::Unavailable(text));
                    }
                    // Each attempt signs a token. On a busy node, that takes the CPU from the server.
                    Err(_) => std::thread::sleep(Duration::from_millis(10) + begun.elapsed() / 16),
                }
            };
            let until = std::time::Instant::now() + CONNECTED_IN;
            while std::time::Instant::now() < until {
                let connected = survey.connected(&others, Duration::from_millis(50));
                if connected.is_ok_and(|connected| connected == others) {
                    break;
                }
            }
            Ok(process)
        });
        started.await?
    }

    /// Tells those nodes about the message server of this one that do not know of it, and learns of theirs.
    async fn meet_ports(&self, own: &Own) {
        let request = Request::MeetPorts(PortServer {
            port: own.server.addr.port().into(),
            certificate: own.server.certificate.clone(),
        });
        let before = self.servers();
        let mut asked = JoinSet::new();
        for peer in self.strangers() {
            let request = request.clone();
            asked.spawn(async move { (peer.node, peer.ask_once(request, MEET_IN).await) });
        }
        while let Some(Ok((node, answer))) = asked.join_next().await {
            let Ok(Answer::PortServer(theirs)) = answer else {
                continue;
            };
            self.note_ports(node, &theirs, |now, answered| {
                Other::after_answer(before.get(&node), now, answered)
            });
        }
    }

    /// The nodes that may not know of this node's message server, and can be asked.
    fn strangers(&self) -> Vec<Peer> {
        let mut peers = self.node.peers();
        peers.retain(|peer| peer.state() != State::Dead && !self.is_shut_out(peer.node));
        let others = lock(&self.others);
        peers.retain(|peer| others.get(&peer.node).is_none_or(|o| !o.has_met));
        peers
    }

    fn is_shut_out(&self, node: NodeId) -> bool {
        let membership = self.node.membership();
        membership.is_ok_and(|m| is_shut_out(&m.state(), node))
    }

    /// Notes what a node says about its message server. `merge` gets the server that is known, and the one that it names.
    fn note_ports(
        &self,
        node: NodeId,
        theirs: &PortServer,
        merge: impl FnOnce(Option<Server>, Option<Server>) -> Other,
    ) {
        if self.is_shut_out(node) {
            return;
        }
        let addr = self.node.peer_table().node(node).map(|node| node.addr.ip());
        let port = u16::try_from(theirs.port).ok().filter(|port| *port != 0);
        let is_valid = theirs.certificate.len() <= MAX_CERTIFICATE_BYTES
            && certificate::expires(&theirs.certificate).is_ok();
        let server = addr.zip(port).filter(|_| is_valid).map(|addr| Server {
            addr: addr.into(),
            certificate: theirs.certificate.clone(),
        });
        let mut others = lock(&self.others);
        let known = others.remove(&node).and_then(|other| other.server);
        others.insert(node, merge(known, server));
    }

    /// Answers a node that starts its message server.
    pub(crate) fn met_ports(&self, from: NodeId, theirs: &PortServer) -> PortServer {
        let own = self.own();
        let has_met = own.is_some();
        self.note_ports(from, theirs, |_, server| Other { server, has_met });
        self.changed.notify_one();
        own.map_or_else(PortServer::default, |own| PortServer {
            port: own.server.addr.port().into(),
            certificate: own.server.certificate,
        })
    }

    /// What this node knows about the message server of a node may be wrong when the node is there again.
    pub(crate) fn doubt_ports(&self, node: NodeId) {
        if let Some(other) = lock(&self.others).get_mut(&node) {
            other.has_met = false;
        }
        self.changed.notify_one();
    }

    /// Keeps the message server running from its first use on, and connected to those of the other nodes.
    pub(crate) async fn tend_ports(self: Arc<Self>) {
        if self.engine.find().is_some()
            && let Err(e) = self.message_server().await
        {
            tracing::warn!("the NATS broker of the last run cannot be used: {e}");
        }
        let mut complaint = String::new();
        loop {
            let Some(own) = self.own() else {
                self.changed.notified().await;
                continue;
            };
            let state = self.node.membership().map(|m| m.state());
            let known = state.map(|state| members(&state)).unwrap_or_default();
            let said = match self.adjust_ports(own).await {
                Ok(()) => String::new(),
                Err(e) => e.to_string(),
            };
            let has_failed = !said.is_empty();
            if has_failed && said != complaint {
                tracing::warn!("the NATS broker is not as it should be: {said}");
            }
            complaint = said;
            match has_failed {
                true => sleep(MEET_EVERY).await,
                false => self.until_ports_change(&known).await,
            }
        }
    }

    /// Waits until there may be something to do for the message server. The members were `known` when it was looked after.
    async fn until_ports_change(&self, known: &[Member]) {
        let process = *self.process.lock().await;
        let ended = async {
            match process.map(|p| sys::pidfd(p.pid)) {
                Some(Ok(process)) => drop(process.readable().await),
                _ => sleep(AGAIN).await,
            }
        };
        let Ok(membership) = self.node.membership() else {
            return;
        };
        let mut state = membership.watch();
        let is_alone = self.strangers().is_empty();
        tokio::select! {
            () = ended => {}
            () = self.changed.notified() => {}
            _ = state.wait_for(|state| members(state) != known) => {}
            () = sleep(MEET_EVERY), if !is_alone => {}
        }
    }

    /// Starts the message server again if it has ended, and changes its configuration if the cluster has changed.
    async fn adjust_ports(&self, own: Own) -> Result<(), Failure> {
        let process = *self.process.lock().await;
        if !process.is_some_and(|p| p.is_alive()) {
            self.prepare_message_server().await?;
        }
        let present = self.own_message_server().await?;
        if present.server != own.server {
            // The others do not know the certificate for the new address yet.
            for other in lock(&self.others).values_mut() {
                other.has_met = false;
            }
            *lock(&self.own) = Some(present.clone());
        }
        self.meet_ports(&present).await;
        let mut process = self.process.lock().await;
        let has_asked_all =
            self.has_asked_all.load(Ordering::Relaxed) || self.strangers().is_empty();
        self.has_asked_all.store(has_asked_all, Ordering::Relaxed);
        // What follows uses one state of the cluster, which is not older than what `strangers` has seen.
        let state = self.review_ports()?;
        let engine = self.engine.clone();
        let trusted = blocking(move || engine.trusted_nodes()).await?;
        let mut others = trusted.into_iter().filter(|node| *node != self.node.own());
        let trusts_too_many = others.any(|node| is_shut_out(&state, node));
        if let Some(running) = process.filter(Process::is_alive) {
            if trusts_too_many {
                // A node that was removed may keep its connection, whatever the configuration says. The server ends
                // before that is written: if the daemon ends meanwhile, the next one still knows that it has to do this.
                end(running).await?;
            } else if !has_asked_all {
                return Ok(());
            }
        }
        let has_changed = self.configure(self.node.own(), present.clone()).await?;
        match process.filter(Process::is_alive) {
            Some(running) if has_changed => running.reload(),
            Some(_) => {}
            None => {
                *process = Some(self.start_message_server(&present, None).await?);
                tracing::info!("the NATS broker was started again");
            }
        }
        Ok(())
    }

    /// Forgets the message servers of nodes that are shut out, and notes the addresses of the others. Returns the state of
    /// the cluster that says this.
    fn review_ports(&self) -> Result<Arc<unum_state::State>, Failure> {
        let state = self.node.membership()?.state();
        let mut others = lock(&self.others);
        others.retain(|node, _| !is_shut_out(&state, *node));
        for (node, other) in others.iter_mut() {
            if let (Some(server), Some(member)) = (&mut other.server, state.nodes.get(node)) {
                server.addr.set_ip(
                    self.node
                        .peer_table()
                        .reach()
                        .finds(*node, member.addr)
                        .ip(),
                );
            }
        }
        drop(others);
        Ok(state)
    }

    /// How a user of this node reaches its message server.
    ///
    /// # Errors
    /// When the message server cannot be started.
    pub async fn port_access(&self, user: User) -> Result<PortAccessReply, Failure> {
        let own = self.message_server().await?;
        let token = own.signer.token(user.uid, user.is_admin, now_ms());
        Ok(PortAccessReply {
            address: address(self.numbers.programs),
            token: token.text,
            expires_ms: token.expires_ms,
            uid: user.uid,
            shared: user.is_admin,
        })
    }

    /// The names to which a user can send messages.
    ///
    /// # Errors
    /// When the message server of this node does not run or answer.
    pub async fn ports(&self, user: User) -> Result<PortsReply, Failure> {
        let own = self.message_server().await?;
        let others = self.servers().into_keys();
        let wanted: BTreeSet<NodeId> = others.chain([self.node.own()]).collect();
        let (nodes, programs) = (wanted.clone(), self.numbers.programs);
        let served = blocking(move || {
            let survey = Survey::open(programs, &own.signer, now_ms())?;
            survey.served(&nodes, SURVEY_IN)
        });
        let served = served
            .await?
            .map_err(|e| Failure::Unavailable(in_full(&e)))?;
        let mut ports = BTreeMap::<Port, u32>::new();
        for (node, served) in &served {
            for served in served
                .iter()
                .filter(|s| s.only.is_none_or(|uid| uid == user.uid))
            {
                let port = Port {
                    name: served.name.name.clone(),
                    uid: match served.name.owner {
                        Owner::Administrators => None,
                        Owner::User(uid) => Some(uid),
                    },
                    node: node.get().into(),
                    all_users: served.only.is_none(),
                    servers: 0,
                };
                *ports.entry(port).or_default() += 1;
            }
        }
        Ok(PortsReply {
            ports: ports
                .into_iter()
                .map(|(port, servers)| Port { servers, ..port })
                .collect(),
            missing: wanted
                .iter()
                .filter(|node| !served.contains_key(node))
                .map(|n| n.get().into())
                .collect(),
            older: Vec::new(),
        })
    }
}
