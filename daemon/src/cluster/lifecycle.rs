// SPDX-License-Identifier: MIT OR Apache-2.0

//! Founds, joins and leaves a cluster while the daemon runs, and keeps track of whether this machine is a node.

mod accounts;
mod alone;
mod joining;
mod start;

use std::collections::BTreeSet;
use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use nix::ifaddrs::getifaddrs;
use ssi::proto::id::NodeId;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};
use unum_api::failure::{Failure, in_full};
use unum_raft::Timing;
use unum_state::facts::Facts;
use unum_state::{Refusal, Unique, Why};

use crate::base::audit::Audit;
use crate::base::config::{Config, address};
use crate::base::guest_policy::Policy;
use crate::base::sockets::{self, Sockets};
use crate::base::ssh;
use crate::cluster::{Cluster, Parts};
use crate::drain::detached::DetachedProcesses;
use crate::locks::sessions::Sessions;
use crate::membership::local_state::{self, Content, LocalNode, Store};
use crate::membership::{self, Founding, NodeControl, recovery};
use crate::migration::stub::Stubs;
use crate::module::{self, Event, Kmod};
use crate::pki::Credentials;

pub use start::Error;
use start::{Place, start_on};

/// The module, and the events that it sends.
pub type Opened = Result<(Kmod, mpsc::Receiver<Event>), module::Error>;
/// Opens the module and assigns it the number of this node.
pub type OpenModule =
    Box<dyn Fn(NodeId) -> Pin<Box<dyn Future<Output = Opened> + Send>> + Send + Sync>;

/// Reads the properties of this machine, including those of the module.
pub type ReadFacts = Box<
    dyn Fn() -> Pin<Box<dyn Future<Output = Result<Facts, module::Error>> + Send>> + Send + Sync,
>;

/// What stays the same when this machine joins or leaves a cluster.
pub struct Environment {
    /// Runs the tasks of the node, heartbeats among them. Requests of this machine's users run elsewhere. `None`
    /// stands for the runtime of the request that makes this machine a node.
    pub runtime: Option<Handle>,
    /// The stubs in which processes arrive.
    pub stubs: Arc<Stubs>,
    /// The audit log.
    pub audit: Arc<Audit>,
    /// Reads the properties of this machine.
    pub facts: ReadFacts,
    /// Opens the module.
    pub open_module: OpenModule,
    /// Timeouts of Raft.
    pub timing: Timing,
    /// Listening sockets that the service manager has kept from an earlier run.
    pub sockets: Mutex<Sockets>,
}

impl std::fmt::Debug for Environment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Environment").finish_non_exhaustive()
    }
}

/// A node that is running.
#[derive(Debug)]
struct RunningNode {
    cluster: Arc<Cluster>,
    /// The tasks of the node. They end when this value is dropped.
    tasks: JoinSet<()>,
}

/// Whether this machine is a node of a cluster, and the operations that change that.
#[derive(Debug)]
pub struct Lifecycle {
    config: Arc<Config>,
    store: Store,
    environment: Environment,
    policy: RwLock<Policy>,
    running: RwLock<Option<RunningNode>>,
    alone: tokio::sync::Mutex<Option<alone::Alone>>,
    /// Why the state of a node that this machine has cannot be used.
    unusable: RwLock<Option<String>>,
    /// Where such a state was moved to, until a user is told.
    set_aside: Mutex<Option<PathBuf>>,
    /// Held while this machine founds, joins or leaves a cluster.
    changing: tokio::sync::Mutex<()>,
}

fn failed(e: &(dyn std::error::Error + 'static)) -> Failure {
    Failure::Unavailable(in_full(e))
}

/// Settings for a new cluster.
#[derive(Clone, Debug, Default)]
pub struct ClusterSettings {
    /// Name of the cluster.
    pub name: Option<String>,
    /// Name of the node.
    pub node_name: Option<String>,
    /// Address of the node, with or without a port.
    pub addr: Option<String>,
}

impl Lifecycle {
    /// Creates the life cycle of a machine with this configuration. `store` holds its state.
    pub fn new(config: Arc<Config>, store: Store, environment: Environment) -> Arc<Self> {
        Arc::new(Self {
            policy: RwLock::new(config.guests.clone()),
            config,
            store,
            environment,
            running: RwLock::new(None),
            alone: tokio::sync::Mutex::default(),
            unusable: RwLock::new(None),
            set_aside: Mutex::new(None),
            changing: tokio::sync::Mutex::new(()),
        })
    }

    /// The cluster of this machine.
    ///
    /// # Errors
    /// When this machine is in no cluster.
    pub fn cluster(&self) -> Result<Arc<Cluster>, Failure> {
        let running = self.running.read().unwrap_or_else(PoisonError::into_inner);
        let cluster = running.as_ref().map(|f| Arc::clone(&f.cluster));
        cluster.ok_or_else(|| match self.unusable() {
            Some(why) => Failure::declined("unusable-state", why),
            None => no_cluster(),
        })
    }

    fn unusable(&self) -> Option<String> {
        let unusable = self.unusable.read();
        unusable.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The configuration.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The audit log.
    pub fn audit(&self) -> &Audit {
        &self.environment.audit
    }

    /// Sets the policy that decides which processes this node hosts.
    pub fn set_policy(&self, policy: Policy) {
        // The order matters: a node that is starting at this moment takes the stored policy.
        *self.policy.write().unwrap_or_else(PoisonError::into_inner) = policy.clone();
        if let Ok(cluster) = self.cluster() {
            cluster.placement.incoming.set_policy(policy);
        }
    }

    /// Starts this machine as the node that it was, if it was one.
    ///
    /// # Errors
    /// When the machine is a node but cannot start as one.
    pub async fn resume(&self) -> Result<(), Error> {
        let _alone = self.changing.lock().await;
        match self.store.open_state()? {
            Content::Nothing => {}
            Content::Node(local_node, credentials) => {
                self.start_node(local_node, credentials).await?;
            }
            Content::Unusable(why) => {
                tracing::error!(
                    "this machine is in no cluster, because its state cannot be used: {why}"
                );
                let unusable = self.unusable.write();
                *unusable.unwrap_or_else(PoisonError::into_inner) = Some(why);
            }
        }
        Ok(())
    }

    /// Sets state aside that this machine cannot use, or that an interrupted attempt to become a node has left.
    fn set_aside(&self) -> Result<(), Failure> {
        let path = self.store.set_aside().map_err(|e| match e {
            local_state::Error::TooManySetAside(_) => {
                Failure::declined("too-much-set-aside", e.to_string())
            }
            e => failed(&e),
        })?;
        if let Some(path) = path {
            tracing::warn!(
                "the state that this machine had is now in {}",
                path.display()
            );
            let told = self.set_aside.lock();
            *told.unwrap_or_else(PoisonError::into_inner) = Some(path);
        }
        let unusable = self.unusable.write();
        *unusable.unwrap_or_else(PoisonError::into_inner) = None;
        Ok(())
    }

    /// Where state was moved to since the last call.
    pub fn take_set_aside(&self) -> Option<String> {
        let path = self.set_aside.lock();
        let path = path.unwrap_or_else(PoisonError::into_inner).take();
        path.map(|path| path.display().to_string())
    }

    /// Starts this machine as the node `local_node`.
    async fn start_node(
        &self,
        local_node: LocalNode,
        credentials: Credentials,
    ) -> Result<Arc<Cluster>, Error> {
        let e = &self.environment;
        *self.alone.lock().await = None;
        if self.config.owns_machine {
            crate::checkpoint::reserve_at_start(&self.config, local_node.node).await;
        }
        let detached = DetachedProcesses::open(self.store.clone(), Arc::clone(&e.stubs)).await;
        let (module, events) = (e.open_module)(local_node.node).await?;
        e.audit.set_node(local_node.node.get());
        let parts = Parts {
            module,
            stubs: Arc::clone(&e.stubs),
            audit: Arc::clone(&e.audit),
            sessions: Sessions::new(&self.config.socket.with_file_name("locks")),
            detached,
            facts: (e.facts)().await?,
        };
        let place = Place {
            store: self.store.clone(),
            local_node,
            credentials,
            timing: e.timing,
            sockets: std::mem::take(&mut *e.sockets.lock().unwrap_or_else(PoisonError::into_inner)),
        };
        let runtime = e.runtime.clone().unwrap_or_else(Handle::current);
        let config = Arc::clone(&self.config);
        let (cluster, tasks) = start_on(&runtime, config, place, parts, events).await?;
        let policy = self.policy.read().unwrap_or_else(PoisonError::into_inner);
        cluster.placement.incoming.set_policy(policy.clone());
        let running = RunningNode {
            cluster: Arc::clone(&cluster),
            tasks,
        };
        *self.running.write().unwrap_or_else(PoisonError::into_inner) = Some(running);
        Ok(cluster)
    }

    /// Checks that this machine may become a node.
    fn free(&self) -> Result<(), Failure> {
        if self.cluster().is_ok() {
            let text = "this machine is in a cluster already: `ssictl node leave` removes it";
            return Err(Failure::declined("already-in-a-cluster", text));
        }
        match self.unusable().is_none() && self.is_node() {
            true => Err(Failure::Unavailable(
                "this machine is a node, but could not start as one: restart ssid, and see its log for the reason".to_owned(),
            )),
            false => Ok(()),
        }
    }

    /// Whether this machine is a node, even if it could not start as one.
    pub fn is_node(&self) -> bool {
        // State that cannot be used may be that of a node.
        self.unusable().is_some() || !matches!(self.store.load(), Ok(None))
    }

    /// Founds a cluster with this machine as its first node.
    ///
    /// # Errors
    /// Returns the reason if no cluster was founded. Nothing has changed then.
    pub async fn init(&self, settings: ClusterSettings) -> Result<Arc<Cluster>, Failure> {
        let _alone = self.changing.lock().await;
        self.free()?;
        let node = NodeId::new(1).ok_or_else(|| Failure::from(Refusal::ClusterFull))?;
        let addr = match &settings.addr {
            Some(text) => self.address(text)?,
            None => SocketAddr::new(own_address()?, self.config.port),
        };
        let local_node = LocalNode {
            cluster: self.unique()?,
            node,
            since: 1,
            name: settings.node_name.unwrap_or_else(|| node.to_string()),
            addr,
            others: Vec::new(),
        };
        let name = settings.name.unwrap_or_else(|| "unum".to_owned());
        let facts = (self.environment.facts)().await.map_err(|e| failed(&e))?;
        let founding =
            Founding::new(&name, local_node, facts, &self.config).map_err(|e| failed(&e))?;
        self.set_aside()?;
        self.keep_accounts()?;
        let found = async {
            self.store.save_machine().map_err(|e| failed(&e))?;
            let credentials = founding.credentials.clone();
            self.store
                .save_credentials(&credentials)
                .map_err(|e| failed(&e))?;
            unum_raft::begin(&self.store.raft_dir(), node).map_err(|e| failed(&e))?;
            let local_node = founding.local_node.clone();
            let cluster = self.start_node(local_node, credentials).await;
            let cluster = cluster.map_err(|e| failed(&e))?;
            let local_node = cluster.node.membership()?.found(founding).await;
            let local_node = local_node.map_err(membership_failed)?;
            self.store.save(&local_node).map_err(|e| failed(&e))?;
            Ok(cluster)
        };
        let result = found.await;
        if result.is_err() {
            self.dissolve().await;
        }
        result
    }

    /// Leaves the cluster. With `force` it also leaves if the other nodes cannot be told, for example because they have
    /// removed this node and no longer accept its connections.
    ///
    /// # Errors
    /// Returns the reason if this machine is still in the cluster.
    pub async fn leave(&self, force: bool) -> Result<(), Failure> {
        let _alone = self.changing.lock().await;
        let cluster = self.cluster()?;
        let membership = cluster.node.membership()?;
        cluster.images.must_protect_none(force).await?;
        match membership.retire(cluster.node.own(), Why::Left).await {
            Err(f) if !force => return Err(f),
            Err(f) => {
                tracing::warn!("the other nodes were not told that this node leaves: {f}");
                // Perhaps no other node has this state.
                self.store.may_set_aside().map_err(|e| failed(&e))?;
                self.close().await;
                self.environment.audit.set_node(0);
                self.set_aside()?;
            }
            Ok(()) => self.dissolve().await,
        }
        cluster.drainer.drop_holds().await;
        cluster.images.disarm().await;
        if self.config.owns_machine {
            crate::volumes::views::leave().await;
            cluster.pods.clear().await;
            crate::sites::interface::remove().await;
            crate::access::exports::write(String::new())
                .await
                .unwrap_or_else(|f| tracing::error!("{f}"));
        }
        // The other nodes vouch for nobody here any more.
        if let Err(e) = ssh::clear(&self.config.ssh) {
            tracing::warn!("the settings of ssh still name nodes of the cluster: {e}");
        }
        Ok(())
    }

    /// Continues without the nodes `lost`, when the cluster has lost its majority. This node becomes the only voter.
    ///
    /// # Errors
    /// Returns the reason if that failed. Either nothing has changed, or the daemon has to be restarted.
    pub async fn recover(&self, lost: &BTreeSet<NodeId>) -> Result<(), Failure> {
        let _alone = self.changing.lock().await;
        let membership = Arc::clone(self.cluster()?.node.membership()?);
        membership.may_go_on_without(lost).await?;
        let kept = self.store.load().map_err(|e| failed(&e))?;
        let (local_node, credentials) = kept.ok_or_else(no_cluster)?;
        drop(membership);
        self.close().await;
        let (store, own, without) = (self.store.clone(), local_node.clone(), lost.clone());
        let done = spawn_blocking(move || recovery::go_on_without(&store, &own, &without)).await;
        let cluster = self
            .start_node(local_node, credentials)
            .await
            .map_err(|e| failed(&e))?;
        done.map_err(|e| failed(&e))?.map_err(membership_failed)?;
        cluster.node.membership()?.read().await.map(drop)
    }

    /// Transfers the leadership to another node before this daemon stops, so that the others can continue without a
    /// pause.
    pub async fn hand_over(&self) {
        if let Ok(cluster) = self.cluster()
            && let Ok(membership) = cluster.node.membership()
        {
            membership.hand_over().await;
        }
    }

    /// Stops the node.
    async fn close(&self) {
        let running = self.running.write();
        let running = running.unwrap_or_else(PoisonError::into_inner).take();
        if let Some(mut running) = running {
            running.tasks.shutdown().await;
            running.cluster.ports.stop().await;
            for peer in running.cluster.node.peer_table().all_peers() {
                running.cluster.leave(peer.node);
                peer.ended().await;
            }
            if let Ok(membership) = running.cluster.node.membership() {
                membership.stop().await;
            }
        }
        // Otherwise a node that connects would wait for an answer that never comes.
        sockets::drop_peers();
    }

    /// Stops the node, and deletes all that makes this machine a node. Nobody may need it any more.
    async fn dissolve(&self) {
        self.close().await;
        self.delete_state();
        self.environment.audit.set_node(0);
    }

    fn delete_state(&self) {
        if let Err(e) = self.store.clear() {
            tracing::error!("{}", in_full(&e));
        }
    }

    fn unique(&self) -> Result<Unique, Failure> {
        crate::base::random::unique()
            .ok_or_else(|| Failure::Unavailable("no random numbers".to_owned()))
    }

    fn address(&self, text: &str) -> Result<SocketAddr, Failure> {
        address(text, self.config.port).ok_or_else(|| {
            Failure::declined("bad-request", format!("{text:?} is not an IP address"))
        })
    }
}

/// The failure of operations that need a cluster.
fn no_cluster() -> Failure {
    Failure::declined("no-cluster", "this machine is in no cluster")
}

fn membership_failed(e: membership::Error) -> Failure {
    match e {
        membership::Error::Refused(refusal) => refusal.into(),
        other => failed(&other),
    }
}

/// The address of this machine, if it has exactly one that other nodes can use.
fn own_address() -> Result<IpAddr, Failure> {
    let unclear =
        |what: &str| Failure::declined("bad-request", format!("{what}: choose one with --addr"));
    let all = getifaddrs().map_err(|e| failed(&e))?;
    let ips = all.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|a| IpAddr::V4(a.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|a| IpAddr::V6(a.ip())))
    });
    let usable = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    };
    let mut ips: Vec<IpAddr> = ips.filter(usable).collect();
    if ips.iter().any(IpAddr::is_ipv4) {
        ips.retain(IpAddr::is_ipv4);
    }
    match ips[..] {
        [ip] => Ok(ip),
        [] => Err(unclear("this machine has no address but its own loopback")),
        _ => Err(unclear("this machine has several addresses")),
    }
}
