// SPDX-License-Identifier: MIT OR Apache-2.0

//! Serves requests about any process and any node of the cluster. This node answers them itself, or forwards them to
//! the node that can.

mod accounts;
mod addresses;
mod after_boot;
mod bring_back;
mod choose;
mod control;
mod cordon;
mod detach_rest;
pub mod detached;
mod drain;
mod gather;
pub mod health;
mod leftovers;
pub mod lifecycle;
mod load;
mod losses;
mod move_away;
mod moves;
mod moves_of_drain;
mod new_accounts;
mod ports;
mod processes;
mod reports;
mod serve;
mod services;
pub mod sessions;
mod ties;
mod turns;
mod untied;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::sync::{Notify, Semaphore};
use unum_api::failure::Failure;
use unum_state::facts::Facts;
use unum_state::misbehaviour::Offence;

use self::choose::Chosen;
use self::detached::DetachedProcesses;
pub use self::drain::Plan;
pub use self::load::Note;
pub use self::moves::About;
pub use self::new_accounts::Added;
use self::ports::Ports;
pub use self::reports::Reports;
use self::sessions::Sessions;
use self::turns::Turns;
use crate::base::audit::Audit;
use crate::base::config;
use crate::base::guest_policy::Policy;
use crate::base::quota::Quota;
use crate::base::single_flight::SingleFlight;
use crate::membership::Membership;
use crate::migration::file_hashes::FileHashes;
use crate::migration::source::OutgoingMigrations;
use crate::migration::stub::Stubs;
use crate::migration::target::IncomingMigrations;
use crate::module::{self, Event, Kmod};
use crate::transport::messages::{Processes, Usages};
use crate::transport::network::Net;
use crate::transport::peer::Input;
use crate::transport::peer_table::PeerTable;

/// Longest wait for another node's list of processes, or its answer to whether a process may move.
const ASK_IN: Duration = Duration::from_secs(10);
/// Open questions of one user whether a process can move.
const QUESTIONS_OF_USER: usize = 2;
/// Longest wait for another node's view of its peers.
const LOOK_IN: Duration = Duration::from_secs(3);

/// What the parts of a daemon share.
#[derive(Debug)]
pub struct Parts {
    /// The kernel module.
    pub module: Kmod,
    /// The stubs in which processes arrive.
    pub stubs: Arc<Stubs>,
    /// The audit log.
    pub audit: Arc<Audit>,
    /// The sessions that hold the locks of this node's clients.
    pub sessions: Arc<Sessions>,
    /// Processes of this node that do without it.
    pub detached: DetachedProcesses,
    /// Properties of this node.
    pub facts: Facts,
}

/// Settings of a node's part in the cluster.
#[derive(Debug)]
pub struct Settings<'a> {
    /// A peer that is silent for this time is given up.
    pub dead_after: Duration,
    /// TCP ports of the message server.
    pub ports: config::Ports,
    /// Directory for the files of the message server.
    pub ports_dir: &'a Path,
    /// Directory with the units of systemd.
    pub units: &'a Path,
}

/// The cluster, as this node sees it.
#[derive(Debug)]
pub struct Cluster {
    net: Arc<Net>,
    dead_after: Duration,
    module: Kmod,
    outgoing: OutgoingMigrations,
    incoming: Arc<IncomingMigrations>,
    audit: Arc<Audit>,
    listed: SingleFlight<Result<Processes, Failure>>,
    used: SingleFlight<Usages>,
    /// Questions whether a process can move, by user.
    questions: Quota<u32>,
    /// Addresses that this node is about to give to programs.
    claimed: Quota<Ipv4Addr>,
    chosen: Chosen,
    turns: Turns,
    /// Taken while the module renews the lease.
    renewing: Arc<Semaphore>,
    accounts: accounts::Compared,
    sessions: Arc<Sessions>,
    detached: DetachedProcesses,
    /// Directory with the units of systemd.
    units: PathBuf,
    /// Notified when a service has left in a drain.
    service_held: Notify,
    /// Notified when a process may have left this node.
    departed: Notify,
    ports: Ports,
    membership: OnceLock<Arc<Membership>>,
}

impl Cluster {
    /// Creates a cluster in which this node is the only one.
    pub fn new(net: Arc<Net>, settings: &Settings<'_>, parts: Parts) -> Arc<Self> {
        let Parts {
            module,
            stubs,
            audit,
            sessions,
            detached,
            facts: _,
        } = parts;
        let file_hashes = Arc::<FileHashes>::default();
        Arc::new(Self {
            outgoing: OutgoingMigrations::new(module.clone(), Arc::clone(&file_hashes)),
            incoming: IncomingMigrations::new(
                net.peer_table().own(),
                module.clone(),
                file_hashes,
                stubs,
            ),
            net,
            dead_after: settings.dead_after,
            module,
            audit,
            ports: Ports::new(settings.ports, settings.ports_dir),
            listed: SingleFlight::default(),
            used: SingleFlight::default(),
            questions: Quota::new(QUESTIONS_OF_USER, usize::MAX),
            claimed: Quota::new(1, usize::MAX),
            chosen: Chosen::default(),
            turns: Turns::default(),
            renewing: Arc::new(Semaphore::new(1)),
            accounts: accounts::Compared::default(),
            sessions,
            detached,
            units: settings.units.to_owned(),
            service_held: Notify::new(),
            departed: Notify::new(),
            membership: OnceLock::new(),
        })
    }

    /// Sets the membership. Called once, while the node starts.
    pub fn set_membership(&self, membership: Arc<Membership>) {
        drop(self.membership.set(membership));
    }

    /// Membership of this node.
    ///
    /// # Errors
    /// [`Failure::Unavailable`] while the node is starting.
    pub fn membership(&self) -> Result<&Arc<Membership>, Failure> {
        let begins = || Failure::Unavailable(format!("{} is still starting", self.own()));
        self.membership.get().ok_or_else(begins)
    }

    /// The sessions that hold the locks of this node's clients.
    pub fn sessions(&self) -> &Arc<Sessions> {
        &self.sessions
    }

    /// The audit log of this node.
    pub fn audit(&self) -> &Audit {
        &self.audit
    }

    /// The kernel module.
    pub(crate) fn module(&self) -> &Kmod {
        &self.module
    }

    /// The connections of this node to the others.
    pub fn net(&self) -> &Net {
        &self.net
    }

    /// The nodes of the cluster.
    pub fn peer_table(&self) -> &PeerTable {
        self.net.peer_table()
    }

    /// Sets the policy that decides which processes this node hosts.
    pub fn set_policy(&self, policy: Policy) {
        self.incoming.set_policy(policy);
    }

    /// Finds a node by its name or number.
    ///
    /// # Errors
    /// [`Failure::NoNode`].
    pub fn find(&self, text: &str) -> Result<NodeId, Failure> {
        self.peer_table()
            .find(text)
            .ok_or_else(|| Failure::NoNode(text.to_owned()))
    }

    /// This node.
    pub fn own(&self) -> NodeId {
        self.peer_table().own()
    }

    /// The counters of this node's kernel module, by name.
    ///
    /// # Errors
    /// When the module cannot be asked.
    pub async fn stats(&self) -> Result<Vec<(&'static str, u64)>, module::Error> {
        self.module.stats().await
    }

    /// Reports that another node, whose identity is proven, committed an offence: something that no correct node does.
    pub fn offended(&self, node: NodeId, offence: Offence) {
        if let Ok(membership) = self.membership() {
            membership.offended(node, offence);
        }
    }

    /// Handles an event of the module.
    pub fn event(&self, event: Event) {
        match event {
            Event::LinkDown { peer, class, errno } => {
                tracing::debug!(%peer, ?class, errno, "link down");
                self.tell(peer, Input::LinkLost(class));
            }
            Event::Renew { peer, class } => {
                tracing::info!(%peer, ?class, "replacing the link: its TLS keys are nearly used up");
                self.tell(peer, Input::LinkWorn(class));
            }
            Event::Migrated { token, outcome } => {
                self.outgoing.moved(token, outcome);
                self.departed.notify_one();
            }
            Event::Filled { token, report } => self.outgoing.filled(token, report),
            Event::Arrived { token } => {
                if self.incoming.arrived(token) {
                    self.detached.look_again();
                }
            }
            Event::Lost => {
                tracing::warn!("events of the module were lost");
                self.outgoing.doubt();
                self.departed.notify_one();
                for peer in self.peer_table().peers() {
                    // If the link still works, it is merely replaced.
                    for class in ssi::proto::wire::Class::ALL {
                        peer.tell(Input::LinkWorn(class));
                    }
                }
            }
        }
    }

    fn tell(&self, peer: NodeId, input: Input) {
        if let Some(peer) = self.peer_table().peer(peer) {
            peer.tell(input);
        }
    }
}

/// Has a thread for that carry out work which blocks.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|e| Failure::Unavailable(e.to_string()))
}

/// Describes a result in the words of the audit log.
fn outcome<T>(result: &Result<T, Failure>, done: &str) -> String {
    match result {
        Ok(_) => done.to_owned(),
        Err(f) => f.to_string(),
    }
}
