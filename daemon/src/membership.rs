// SPDX-License-Identifier: MIT OR Apache-2.0

//! Membership in the cluster: joining and leaving, certificates, and what this node does when the replicated state
//! changes.

mod accounts;
mod addresses;
mod apply;
mod ca_key;
mod certificates;
pub mod death;
mod fencing;
mod files;
#[cfg(test)]
mod first_release;
pub mod format;
pub mod join;
pub mod local_state;
mod misbehaviour;
mod own_node;
mod raft_transport;
mod reconcile;
pub mod recovery;
mod serve;
mod services;
pub(crate) mod sites;
mod ssh;
mod ssh_certificate;
pub(crate) mod stored;
mod times;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use prost::Message;
use ssi::proto::id::NodeId;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use unum_api::failure::Failure;
use unum_raft::{Consensus, Status, Timing};
use unum_state::facts::Facts;
use unum_state::node::Node;
use unum_state::reach::Reach;
use unum_state::{Candidate, Command, Outcome, State, Unique, Why};

use crate::base::clock::now_ms;
use crate::base::config::Config;
use crate::base::release::OwnRelease;
use crate::membership::accounts::UserRecords;
use crate::membership::addresses::NewAddress;
use crate::membership::ca_key::OwnSeal;
use crate::membership::certificates::own::OwnCredentials;
use crate::membership::files::Files;
use crate::membership::local_state::{LocalNode, Store};
use crate::membership::misbehaviour::Observations;
use crate::membership::own_node::OwnNode;
use crate::membership::raft_transport::PeerTransport;
use crate::membership::serve::Arriving;
use crate::membership::times::Times;
use crate::module::Lease;
use crate::pki::tls;
use crate::pki::{self, Credentials};
use crate::transport::messages::membership::{Admit, Admitted, Retire, Rotate};
use crate::transport::messages::{Answer, Request};
use crate::transport::network::Net;

/// Longest wait for another node's answer to a request.
const ASK_IN: Duration = Duration::from_secs(20);
/// Pause before a request whose outcome is unknown is repeated.
const ASK_AGAIN_IN: Duration = Duration::from_millis(500);
/// Largest accepted join request: four times what the longest names need.
const MAX_ADMIT_BYTES: usize = 64 << 10;
/// Purpose for which the private key of the CA is encrypted. It can be decrypted for the same purpose only.
const SEALED_FOR: &str = "authority";

/// Why the node cannot take part in the cluster.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The consensus layer failed.
    #[error(transparent)]
    Raft(#[from] unum_raft::Error),
    /// The files of this node cannot be used.
    #[error(transparent)]
    LocalNode(#[from] local_state::Error),
    /// The key that decrypts the CA's private key cannot be loaded.
    #[error("cannot load the key that decrypts the CA key")]
    Seal(#[from] pki::seal::FileError),
    /// The CA cannot be created, or cannot issue a certificate.
    #[error("cannot create a CA")]
    Authority(#[from] pki::authority::Error),
    /// A certificate cannot be parsed.
    #[error(transparent)]
    Certificate(#[from] pki::certificate::NoCertificate),
    /// The credentials of this node are not valid.
    #[error(transparent)]
    Identity(#[from] tls::Error),
    /// The system provides no random numbers.
    #[error("no random numbers")]
    Random,
    /// The replicated state refused the command.
    #[error(transparent)]
    Refused(#[from] unum_state::Refusal),
}

/// What membership requires of the node it runs in. Membership knows nothing else of that node.
pub trait NodeControl: Send + Sync {
    /// The network of this node, with the peer table.
    fn net(&self) -> &Net;

    /// Adds a node to the peer table and starts to connect to it. Does nothing if the node is there already.
    fn enter(self: Arc<Self>, node: Node);

    /// Changes the address of a node in the peer table, and connects there from now on. Does nothing if the node is not
    /// there.
    fn readdress(&self, node: NodeId, addr: SocketAddr);

    /// Removes a node from the peer table for good. Does nothing if the node is not there.
    fn leave(&self, node: NodeId);

    /// Fences this node off, or ends that. While this node has no contact with a majority, it migrates and hosts
    /// nothing, and everything it shares with other nodes ends as if they were dead.
    fn set_self_fenced(&self, fenced: bool);

    /// Renews the lease without which the module ends everything that this node shares with others.
    fn renew_lease(&self, lease: Lease);

    /// Sets the liveness epoch of each node according to the replicated state; `None` for a node that was declared
    /// dead. Whatever this node shared with a node in an earlier epoch ends.
    fn set_present(&self, present: BTreeMap<NodeId, Option<u64>>);

    /// Sets whether this node refuses processes of other nodes.
    fn set_cordoned(&self, cordoned: bool);
}

/// This node's part in managing the cluster.
pub struct Membership {
    own: NodeId,
    release: OwnRelease,
    times: Times,
    control: Weak<dyn NodeControl>,
    consensus: Consensus,
    reach: Reach,
    /// Stands in for Raft on an edge node.
    pub(crate) mirror: Option<Arc<sites::mirror::Mirror>>,
    /// Takes misbehaviour that this node observed.
    observations: Observations,
    arriving: Arriving,
    own_node: OwnNode,
    files: Files,
    /// The key that decrypts the CA's private key. Only voters have it.
    seal: OwnSeal,
    credentials: OwnCredentials,
    /// Addresses that an administrator has given and that are not committed yet.
    readdressed: watch::Sender<BTreeMap<NodeId, NewAddress>>,
    user_records: UserRecords,
    /// Directory with the configuration of OpenSSH.
    ssh_dir: PathBuf,
}

impl std::fmt::Debug for Membership {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Membership").finish_non_exhaustive()
    }
}

/// Turns a refusal by the replicated state into a failure.
fn accepted(outcome: Outcome) -> Result<Outcome, Failure> {
    match outcome {
        Outcome::Refused(refusal) => Err(refusal.into()),
        other => Ok(other),
    }
}

/// Everything that a new cluster starts with.
#[derive(Debug)]
pub struct Founding {
    command: Command,
    seal: [u8; pki::seal::KEY_BYTES],
    /// Key and certificate of the first node.
    pub credentials: Credentials,
    /// Identity of the first node.
    pub local_node: LocalNode,
}

impl Founding {
    /// Creates a CA for the cluster `name`, and a certificate for the first node, which has this configuration.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn new(
        name: &str,
        local_node: LocalNode,
        facts: Facts,
        config: &Config,
    ) -> Result<Self, Error> {
        let ca_key::Sealed {
            authority,
            ca,
            sealed_key,
            seal,
        } = ca_key::sealed_authority(name)?;
        let (node_key, request) = pki::request()?;
        let validity = pki::Validity::from_now(config.certificate_life);
        let cert = authority.sign(&request, local_node.node, local_node.addr.ip(), validity)?;
        let der = pki::certificate::from_pem(&cert)?;
        let first = Candidate {
            node: local_node.node,
            name: local_node.name.clone(),
            addr: local_node.addr,
            fingerprint: pki::fingerprint(&der),
            ends_ms: pki::expires(&der).ok(),
            facts,
            nonce: Unique(pki::name_of_key(&request)?),
        };
        Ok(Self {
            command: Command::Found {
                name: name.to_owned(),
                id: local_node.cluster,
                ca: ca.clone(),
                sealed_key,
                first,
                format: config.release.format,
                now_ms: now_ms(),
            },
            seal,
            credentials: Credentials {
                ca,
                node: node_key + &cert,
            },
            local_node,
        })
    }
}

impl Membership {
    /// Starts this node as `local_node`. Its background tasks run in `tasks`.
    ///
    /// # Errors
    /// When the replicated state cannot be read.
    pub async fn open(
        control: Weak<dyn NodeControl>,
        config: &Config,
        store: Store,
        local_node: LocalNode,
        credentials: Credentials,
        timing: Timing,
        tasks: &mut JoinSet<()>,
    ) -> Result<Arc<Self>, Error> {
        let (observations, seen) = misbehaviour::observations();
        let transport = Arc::new(PeerTransport::new(
            Weak::clone(&control),
            observations.clone(),
        ));
        let consensus =
            Consensus::open(&store.raft_dir(), local_node.node, transport, timing).await?;
        let (user_records, homeless) = UserRecords::new(&config.user_records);
        let reach = Reach::of(local_node.node, local_node.addr);
        let mirror =
            (reach == Reach::Edge).then(|| sites::mirror::Mirror::new(Weak::clone(&control)));
        if let Some(mirror) = &mirror {
            consensus.rely_on(Arc::clone(mirror) as _);
            tasks.spawn(Arc::clone(mirror).follow());
        }
        let membership = Arc::new(Self {
            own: local_node.node,
            release: config.release,
            times: Times::new(config, timing),
            control,
            consensus,
            reach,
            mirror,
            observations,
            arriving: Arriving::default(),
            seal: OwnSeal::load(&store)?,
            files: Files::new(store, credentials.clone(), &local_node),
            own_node: OwnNode::new(local_node),
            credentials: OwnCredentials::new(credentials),
            readdressed: watch::Sender::default(),
            user_records,
            ssh_dir: config.ssh.clone(),
        });
        tasks.spawn(Arc::clone(&membership).follow());
        tasks.spawn(Arc::clone(&membership).keep_certificate());
        tasks.spawn(Arc::clone(&membership).keep_files());
        tasks.spawn(Arc::clone(&membership).describe());
        tasks.spawn(Arc::clone(&membership).write_accounts());
        tasks.spawn(accounts::make_homes(homeless));
        tasks.spawn(Arc::clone(&membership).keep_ssh());
        tasks.spawn(Arc::clone(&membership).watch_own_end());
        // It shares nothing that would have to be fenced.
        if reach == Reach::Edge {
            return Ok(membership);
        }
        tasks.spawn(Arc::clone(&membership).reconcile());
        tasks.spawn(Arc::clone(&membership).judge_silence());
        tasks.spawn(Arc::clone(&membership).report_misbehaviour(seen));
        tasks.spawn(Arc::clone(&membership).commit_addresses());
        tasks.spawn(Arc::clone(&membership).keep_host_certificate());
        tasks.spawn(Arc::clone(&membership).watch_majority());
        tasks.spawn(unum_raft::lock_client::keep_time(
            membership.consensus.clone(),
        ));
        Ok(membership)
    }

    /// Founds the cluster. This node must not have been in a cluster before.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn found(&self, founding: Founding) -> Result<LocalNode, Error> {
        self.consensus.found().await?;
        match self.consensus.propose(founding.command).await? {
            Outcome::Joined { epoch, .. } => {
                self.keep_seal(&founding.seal).await?;
                let mut local_node = founding.local_node;
                local_node.since = epoch;
                self.own_node.set_founded(local_node.clone());
                Ok(local_node)
            }
            Outcome::Refused(refusal) => Err(refusal.into()),
            _ => Err(unum_state::Refusal::AlreadyFounded.into()),
        }
    }

    fn control(&self) -> Result<Arc<dyn NodeControl>, Failure> {
        let gone = || Failure::Unavailable("this node is leaving the cluster".to_owned());
        self.control.upgrade().ok_or_else(gone)
    }

    /// This node.
    pub fn own(&self) -> NodeId {
        self.own
    }

    /// The replicated state as far as this node knows it. It may be out of date.
    pub fn state(&self) -> Arc<State> {
        Arc::clone(&self.consensus.watch().borrow())
    }

    /// This node's role in Raft, the leader, the voters and the learners.
    pub fn status(&self) -> Status {
        self.consensus.status()
    }

    /// Name of a node's role for users: leader, voter, learner or edge. Empty for a node that is none of them.
    pub fn role(&self, node: NodeId) -> &'static str {
        let status = self.status();
        if status.leader == Some(node) {
            "leader"
        } else if status.voters.contains(&node) {
            "voter"
        } else if status.learners.contains(&node) {
            "learner"
        } else if self.state().reach(node) == Some(Reach::Edge) {
            "edge"
        } else {
            ""
        }
    }

    /// The current replicated state, confirmed by a majority.
    ///
    /// # Errors
    /// [`Failure::Unavailable`] without a majority.
    pub async fn read(&self) -> Result<Arc<State>, Failure> {
        Ok(self.consensus.read().await?)
    }

    /// Commits a command to the replicated state.
    ///
    /// # Errors
    /// Returns the refusal; [`Failure::Unavailable`] without a majority.
    pub async fn propose(&self, command: Command) -> Result<Outcome, Failure> {
        accepted(self.consensus.propose(command).await?)
    }

    /// Commits a command that only the leader may propose. This node must be the leader.
    pub(crate) async fn propose_as_leader(&self, command: Command) -> Result<Outcome, Failure> {
        accepted(self.consensus.propose_as_leader(command).await?)
    }

    /// Sends a request to the leader.
    async fn ask_leader(&self, request: Request) -> Result<Answer, Failure> {
        let none = || Failure::Unavailable("the cluster has no leader at the moment".to_owned());
        let leader = self.status().leader.ok_or_else(none)?;
        if leader == self.own {
            return Err(Failure::Unavailable(format!(
                "no voter can decrypt the CA key any more ({} is lost): see Certificates in cluster.md",
                self.files.seal().display()
            )));
        }
        let peer = self
            .control()?
            .net()
            .peer_table()
            .peer(leader)
            .ok_or_else(none)?;
        peer.ask_once(request, ASK_IN).await
    }

    /// Removes a node from the cluster, whichever node is the leader. Returns when the node no longer votes.
    ///
    /// # Errors
    /// Returns the reason if the node is still a member.
    pub async fn retire(&self, node: NodeId, why: Why) -> Result<(), Failure> {
        let state = self.read().await?;
        let since = state.nodes.get(&node).map(|m| m.epoch);
        let since = since.ok_or_else(|| Failure::NoNode(node.to_string()))?;
        let until = Instant::now() + ASK_IN;
        loop {
            let Err(failure) = self.retire_once(node, since, why).await else {
                return Ok(());
            };
            // The leader may have stopped before it answered, for example because it is the node that was removed.
            let state = self.read().await.map_err(|_| failure.clone())?;
            if state.nodes.get(&node).is_none_or(|m| m.epoch != since) {
                return Ok(());
            }
            if !matches!(failure, Failure::Unavailable(_)) || Instant::now() >= until {
                return Err(failure);
            }
            sleep(ASK_AGAIN_IN).await;
        }
    }

    async fn retire_once(&self, node: NodeId, since: u64, why: Why) -> Result<(), Failure> {
        if self.status().leader == Some(self.own) {
            return self.retire_here(node, since, why).await;
        }
        let retire = Retire {
            node: node.get().into(),
            since,
            leaves: why == Why::Left,
        };
        self.ask_leader(Request::Retire(retire)).await.map(drop)
    }

    /// Replaces the CA of the cluster. A node that can decrypt the current CA key does it. The nodes trust the old CA
    /// until each of them has a certificate of the new one.
    ///
    /// # Errors
    /// When a replacement is under way already, or there is no majority.
    pub async fn rotate(&self) -> Result<(), Failure> {
        if self.has_ca_key() {
            return self.rotate_here().await;
        }
        self.ask_leader(Request::Rotate(Rotate {})).await.map(drop)
    }

    /// Transfers the leadership to another node if this node has it. Called before this node stops.
    pub async fn hand_over(&self) {
        self.consensus.hand_over().await;
    }

    /// Stops taking part in the cluster.
    pub async fn stop(&self) {
        self.consensus.stop().await;
        self.files.close().await;
    }

    /// Admits a machine to the cluster. A node that can decrypt the CA key does it.
    ///
    /// # Errors
    /// Returns the reason if the machine is not admitted.
    pub async fn admit(&self, admit: Admit) -> Result<Admitted, Failure> {
        // The machine has not been authenticated yet, so the size of its request is limited.
        if admit.encoded_len() > MAX_ADMIT_BYTES {
            let text = "the request to join is too long".to_owned();
            return Err(Failure::declined("bad-request", text));
        }
        if self.has_ca_key() {
            return self.admit_here(admit).await;
        }
        match self.ask_leader(Request::Admit(admit)).await? {
            Answer::Admitted(admitted) => Ok(admitted),
            _ => Err(Failure::Unavailable("the leader did not answer".to_owned())),
        }
    }
}
