// SPDX-License-Identifier: MIT OR Apache-2.0

//! A replicated state that survives the loss of a minority of the nodes. It uses the Raft implementation of openraft;
//! see Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", 2014.
//!
//! Changes are entries of a log ([`log`]). A change is acknowledged only after a majority has it on disk. The state
//! ([`state_machine`]) is the result of all entries. The leader decides on their order. A client may send a change to
//! any node, which forwards it to the leader ([`transport`]).
#![deny(unsafe_code)]

pub mod boot_clock;
mod claim;
pub mod disk;
mod followers;
pub mod format1;
#[cfg(test)]
pub mod linearizability;
pub mod lock_client;
pub mod log;
mod members;
pub mod messages;
mod misbehaviour;
mod propose;
pub mod quorum_check;
pub mod recovery;
pub mod rhythm;
mod runtime;
pub mod self_fencing;
mod serve;
pub mod state_machine;
#[cfg(not(test))]
mod sys;
#[cfg(test)]
mod tests;
pub mod transport;
pub mod upstream;
pub mod voters;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::error::{InitializeError, RaftError};
use openraft::{Config, EmptyNode, ServerState, SnapshotPolicy, alias};
use serde::{Deserialize, Serialize};
use ssi::proto::id::NodeId;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use unum_api::failure::Failure;
use unum_state::{Command, Outcome, State};

pub use self::claim::{Claim, claim};
use self::followers::Followers;
use self::log::{Failed, Log};
use self::runtime::Runtime;
use crate::messages::NotServed;
use crate::misbehaviour::LeaderRecord;
use crate::serve::LeaderHeard;
use crate::state_machine::Machine;
use crate::transport::{Links, Transport};

/// A command as the content of a log entry.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Change(pub Command);

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

openraft::declare_raft_types!(
    /// The types that openraft works with.
    pub Types:
        D = Change,
        R = Outcome,
        NodeId = u64,
        Node = EmptyNode,
        // As in the paper, a term has at most one leader.
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = Runtime,
);

type Metrics = openraft::RaftMetrics<Types>;
type Raft = openraft::Raft<Types, Machine>;
type Entry = alias::EntryOf<Types>;
type LogId = alias::LogIdOf<Types>;
type Vote = alias::VoteOf<Types>;
type SnapshotMeta = alias::SnapshotMetaOf<Types>;
type Snapshot = alias::SnapshotOf<Types, Arc<State>>;
type StoredMembership = alias::StoredMembershipOf<Types>;

/// Maximum time for sending a snapshot.
const SNAPSHOT_WITHIN_MS: u64 = 30_000;
/// Pause before the next attempt to find the leader.
const AGAIN_MS: u64 = 50;
/// Maximum time to wait until another node leads.
const HANDED_OVER_IN: Duration = Duration::from_secs(1);
/// Maximum number of changes and reads that this node requests from other nodes at the same time. It is half of what a
/// node serves at the same time.
const MAX_ASKED: usize = 32;

fn raft_id(node: NodeId) -> u64 {
    node.get().into()
}

fn node_of(id: u64) -> Option<NodeId> {
    u16::try_from(id).ok().and_then(NodeId::new)
}

/// Time limits and intervals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Shortest interval of the leader's heartbeats in milliseconds; up to 512 ms are added. A node starts an election
    /// when it has heard nothing for `election_max_ms` plus its own random timeout. With the default values, that is more
    /// than three heartbeats.
    pub heartbeat_ms: u64,
    /// Lower limit of the random election timeout in milliseconds. A vote counts only if it arrives within this time, and
    /// the voter has to write it to its disk first. So this must be longer than a slow disk takes for a write.
    pub election_min_ms: u64,
    /// Upper limit of the random election timeout in milliseconds. A node that has heard the leader within this time
    /// votes for no other node.
    pub election_max_ms: u64,
    /// Time without contact to a majority, in milliseconds, after which the majority counts as lost. An election is
    /// normally over before that, unless the network or the voters are slow.
    pub majority_ms: u64,
    /// Time limit for proposals, reads and changes of the membership, in milliseconds.
    pub answer_ms: u64,
    /// Number of log entries after which a snapshot is made. The entries are then deleted.
    pub snapshot_entries: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat_ms: 900,
            election_min_ms: 2000,
            election_max_ms: 3000,
            majority_ms: 6000,
            answer_ms: 15_000,
            snapshot_entries: 1000,
        }
    }
}

impl Timing {
    fn config(self) -> Config {
        Config {
            cluster_name: "unum".to_owned(),
            heartbeat_interval: self.heartbeat_ms,
            heartbeat_min_interval: Some(0),
            election_timeout_min: self.election_min_ms,
            election_timeout_max: self.election_max_ms,
            install_snapshot_timeout: SNAPSHOT_WITHIN_MS,
            max_payload_entries: messages::MAX_ENTRIES,
            max_append_entries: Some(messages::MAX_ENTRIES),
            replication_lag_threshold: self.snapshot_entries,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_entries),
            max_in_snapshot_log_to_keep: self.snapshot_entries / 10,
            enable_pre_vote: Some(true),
            // After a power failure of the leader, the other nodes may have entries that the leader
            // has lost. So it must not continue to lead in the same term.
            enable_leader_restore: Some(false),
            // The disk of a follower may have been replaced by an older copy.
            allow_log_reversion: Some(true),
            ..Config::default()
        }
    }

    fn majority(self) -> Duration {
        Duration::from_millis(self.majority_ms)
    }

    /// Time without an answer from a majority after which a node fences itself off, if nodes are declared dead after a
    /// silence of `dead_after`. It allows for two elections.
    pub fn fence_after(self, dead_after: Duration) -> Duration {
        dead_after + 2 * self.majority()
    }

    fn answer(self) -> Duration {
        Duration::from_millis(self.answer_ms)
    }
}

/// The reason why a Raft operation failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The log or the snapshot cannot be written or read.
    #[error("cannot store the Raft log")]
    Disk(#[source] disk::Error),
    /// The log and the snapshot of a node do not fit together: entries are missing between them.
    #[error(
        "{path} has no entries before {purged}, and no snapshot has them; this node cannot go on: see \"A node does not start\" in repair.md"
    )]
    Gap {
        /// Path of the log.
        path: std::path::PathBuf,
        /// Index of the last deleted entry.
        purged: u64,
    },
    /// Another process uses the directory.
    #[error("another ssid uses {0}")]
    InUse(std::path::PathBuf),
    /// The values of [`Timing`] are invalid.
    #[error("the Raft timing is invalid: {0}")]
    Timing(String),
    /// The node already belongs to a cluster.
    #[error("this node has a cluster already")]
    Founded,
    /// The command is longer than [`messages::MAX_COMMAND_BYTES`].
    #[error("the command has {0} bytes, which is too long")]
    TooLong(usize),
    /// The change was not made: no majority can be reached.
    #[error("no quorum can be reached: nothing was changed")]
    Unavailable,
    /// The change may have been made, or may still be made.
    #[error("the leader was lost during the request: it may or may not have been executed")]
    Unknown,
    /// This node may not propose the command.
    #[error(transparent)]
    Refused(unum_state::Refusal),
    /// Only the leader can do this.
    #[error("this node is not the leader")]
    NotLeader(Option<NodeId>),
    /// Another change of the membership is in progress.
    #[error("the members are being changed already")]
    Changing,
    /// The new membership has no voter.
    #[error("a cluster needs a voter")]
    NoVoter,
    /// The node no longer takes part in Raft: it is shutting down, or an error occurred that is in the journal.
    #[error(
        "this node no longer takes part in Raft: it is stopping, or its disk failed or is full (see the journal); in that case free some space and restart ssid"
    )]
    Stopped,
}

impl From<Error> for Failure {
    fn from(e: Error) -> Self {
        match e {
            Error::Refused(refusal) => refusal.into(),
            e => Failure::Unavailable(unum_api::failure::in_full(&e)),
        }
    }
}

/// The role of a node in Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It decides on the order of the entries.
    Leader,
    /// It tries to become the leader.
    Candidate,
    /// It votes, and follows the leader.
    Follower,
    /// It receives all entries, but has no vote.
    Learner,
    /// It does not take part.
    Stopped,
}

/// The status of a node in Raft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Role of the node.
    pub role: Role,
    /// The current leader, if the node knows it.
    pub leader: Option<NodeId>,
    /// Number of the current term.
    pub term: u64,
    /// Index of the last log entry that this node has applied.
    pub last_applied: Option<u64>,
    /// The nodes that vote.
    pub voters: BTreeSet<NodeId>,
    /// The nodes that receive all entries but have no vote.
    pub learners: BTreeSet<NodeId>,
    /// Time since the last contact to a majority. A leader measures it itself; other nodes get it through a leader that
    /// has contact.
    pub silent_for: Option<Duration>,
    /// Whether that contact is recent enough.
    pub has_majority: bool,
}

struct Inner {
    own: NodeId,
    raft: Raft,
    log: Log,
    transport: Arc<dyn Transport>,
    followers: Followers,
    timing: Timing,
    state: watch::Receiver<Arc<State>>,
    leader_heard: LeaderHeard,
    leader_record: LeaderRecord,
    upstream: OnceLock<Arc<dyn upstream::Upstream>>,
    /// Limits concurrent requests to other nodes, so that they do not use up all that a node serves.
    asking: Semaphore,
    /// Locked while this node uses the directory.
    lock: Mutex<Option<Claim>>,
}

/// This node's replica of the state, and its part in Raft.
#[derive(Clone)]
pub struct Consensus(Arc<Inner>);

impl fmt::Debug for Consensus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Consensus({})", self.0.own)
    }
}

/// Creates the files in `dir` for `own`, which has never been a node before. They must not get lost from then on: a
/// node that has forgotten its vote could vote twice in one term.
///
/// # Errors
/// When the files exist already, or cannot be written.
pub fn begin(dir: &Path, own: NodeId) -> Result<(), Error> {
    let _lock = claim(dir)?;
    log::LogFile::begin(&dir.join(log::NAME), own).map_err(Error::Disk)
}

/// Locks the directory and loads its files.
fn load(dir: &Path, own: NodeId) -> Result<(Claim, Log, Failed, Machine), Error> {
    let lock = claim(dir)?;
    let machine = Machine::open(dir).map_err(Error::Disk)?;
    let (log, failed) = Log::open(dir, own).map_err(Error::Disk)?;
    gap(dir, log.purged(), machine.applied())?;
    Ok((lock, log, failed, machine))
}

/// Checks that the snapshot contains all entries that were deleted from the log.
fn gap(dir: &Path, purged: Option<LogId>, applied: Option<LogId>) -> Result<(), Error> {
    match purged.filter(|p| applied < Some(*p)) {
        Some(purged) => Err(Error::Gap {
            path: dir.join(log::NAME),
            purged: purged.index,
        }),
        None => Ok(()),
    }
}

impl Consensus {
    /// Starts with the files in `dir`, which [`begin`] has created. A new node waits until it founds a cluster or
    /// becomes a member of one.
    ///
    /// # Errors
    /// When the files are missing, cannot be read or written, are damaged or in use.
    pub async fn open(
        dir: &Path,
        own: NodeId,
        transport: Arc<dyn Transport>,
        timing: Timing,
    ) -> Result<Self, Error> {
        let config = timing.config().validate();
        let config = Arc::new(config.map_err(|e| Error::Timing(e.to_string()))?);
        let path = dir.to_owned();
        let loaded = runtime::on_disk(move || load(&path, own)).await;
        let (lock, log, failed, machine) = loaded.map_err(|_| Error::Stopped)??;
        let state = machine.watch();
        let majority = transport::Majority::default();
        let followers = Followers::default();
        let links = Links {
            transport: Arc::clone(&transport),
            majority: Arc::clone(&majority),
            followers: followers.clone(),
        };
        let raft = Raft::new(raft_id(own), config, links, log.clone(), machine)
            .await
            .map_err(|e| {
                tracing::error!("raft: {e}");
                Error::Stopped
            })?;
        let metrics = raft.metrics();
        if votes_alone(&metrics.borrow_watched(), own) {
            // The only voter need not wait whether there is another leader.
            raft.trigger()
                .elect(false)
                .await
                .map_err(|_| Error::Stopped)?;
        }
        let tell = move || {
            let silent_for = led_in_silence(&metrics.borrow_watched(), own);
            silent_for.is_some_and(|silent| silent < timing.majority())
        };
        drop(majority.set(Box::new(tell)));
        let inner = Arc::new(Inner {
            own,
            raft,
            log,
            transport,
            followers,
            timing,
            state,
            leader_heard: LeaderHeard::default(),
            leader_record: LeaderRecord::default(),
            upstream: OnceLock::new(),
            asking: Semaphore::new(MAX_ASKED),
            lock: Mutex::new(Some(lock)),
        });
        tokio::spawn(stop_when(failed, Arc::downgrade(&inner)));
        Ok(Self(inner))
    }

    /// Founds a cluster that consists of this node.
    ///
    /// # Errors
    /// When the node already belongs to a cluster.
    pub async fn found(&self) -> Result<(), Error> {
        let members = BTreeMap::from([(raft_id(self.0.own), EmptyNode {})]);
        match self.0.raft.initialize(members).await {
            Ok(()) => {}
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => return Err(Error::Founded),
            Err(_) => return Err(Error::Stopped),
        }
        let wait = self.0.raft.wait(Some(self.0.timing.answer()));
        let led = wait.state(ServerState::Leader, "found").await;
        led.map(drop).map_err(|_| Error::Unavailable)
    }

    /// The replicated state on this node, which changes with each applied entry.
    pub fn watch(&self) -> watch::Receiver<Arc<State>> {
        self.0
            .upstream
            .get()
            .map_or_else(|| self.0.state.clone(), |upstream| upstream.watch())
    }

    /// From now on, this node has no log of its own.
    pub fn rely_on(&self, upstream: Arc<dyn upstream::Upstream>) {
        drop(self.0.upstream.set(upstream));
    }

    /// Status of this node in Raft.
    pub fn status(&self) -> Status {
        if let Some(upstream) = self.0.upstream.get() {
            return upstream.status();
        }
        let metrics = self.0.raft.metrics().borrow_watched().clone();
        let nodes = |ids: &mut dyn Iterator<Item = u64>| ids.filter_map(node_of).collect();
        let members = &metrics.membership_config;
        let role = match metrics.state {
            _ if metrics.running_state.is_err() => Role::Stopped,
            ServerState::Leader => Role::Leader,
            ServerState::Candidate => Role::Candidate,
            ServerState::Follower => Role::Follower,
            ServerState::Learner => Role::Learner,
            ServerState::Shutdown => Role::Stopped,
        };
        let voters: BTreeSet<NodeId> = nodes(&mut members.voter_ids());
        let silent_for = match role {
            Role::Leader => led_in_silence(&metrics, self.0.own),
            Role::Stopped => None,
            _ => self.0.leader_heard.silent_for(),
        };
        Status {
            role,
            leader: metrics.current_leader.and_then(node_of),
            term: metrics.current_term,
            last_applied: metrics.last_applied.map(|at| at.index),
            voters,
            learners: nodes(&mut members.membership().learner_ids()),
            silent_for,
            has_majority: silent_for.is_some_and(|silent| silent < self.0.timing.majority()),
        }
    }

    /// Whether `node` answers that it no longer takes part in Raft, for example because its disk is full. Only the leader
    /// knows this.
    pub fn has_stopped(&self, node: NodeId) -> bool {
        self.0.followers.has_stopped(node)
    }

    /// If this node leads, hands the lead over to the voter with the most complete log. This is called before the node
    /// stops, so that the others need not wait for an election timeout. It waits for at most about a second.
    pub async fn hand_over(&self) {
        let metrics = self.0.raft.metrics().borrow_watched().clone();
        let own = raft_id(self.0.own);
        // Only the leader has this information.
        let Some(known) = metrics.replication else {
            return;
        };
        let voters = metrics.membership_config.voter_ids();
        let next = voters.filter(|id| *id != own);
        let next = next.max_by_key(|id| known.get(id).cloned().flatten());
        if let Some(next) = next.and_then(node_of) {
            self.hand_over_to(next).await;
        }
    }

    /// If this node leads, hands the lead over to the voter `next`. Waits for at most about a second.
    pub async fn hand_over_to(&self, next: NodeId) {
        tracing::info!(%next, "handing the lead over to another node");
        let told = self.0.raft.trigger().transfer_leader(raft_id(next)).await;
        let own = raft_id(self.0.own);
        if told.is_err() || !self.led_by_another(own, HANDED_OVER_IN).await {
            tracing::info!("no other node leads yet");
        }
    }

    /// Waits until this node learns that another node than `this` leads, for at most `within`.
    async fn led_by_another(&self, this: u64, within: Duration) -> bool {
        let is_another = |m: &Metrics| m.current_leader.is_some_and(|leader| leader != this);
        let wait = self.0.raft.wait(Some(within));
        wait.metrics(is_another, "another leads").await.is_ok()
    }

    /// Stops taking part in Raft. All later calls on this handle fail.
    pub async fn stop(&self) {
        if let Err(e) = self.0.raft.shutdown().await {
            tracing::error!("raft: {e}");
        }
        // A failed write was already logged.
        let _ = self.0.log.settle().await;
        let mut lock = self.0.lock.lock().unwrap_or_else(PoisonError::into_inner);
        lock.take();
    }
}

/// Stops Raft on this node when its disk fails, even if there is nothing to write.
async fn stop_when(failed: Failed, inner: Weak<Inner>) {
    if failed.await.is_ok()
        && let Some(inner) = inner.upgrade()
    {
        tracing::error!(
            "the replicated state cannot be written: this node takes no part in Raft until there is room on its disk and ssid is restarted"
        );
        if let Err(e) = inner.raft.shutdown().await {
            tracing::error!("raft: {e}");
        }
    }
}

fn votes_alone(metrics: &Metrics, own: NodeId) -> bool {
    let mut voters = metrics.membership_config.voter_ids();
    voters.next() == Some(raft_id(own)) && voters.next().is_none()
}

/// If `own` leads, the time since its last contact to a majority.
fn led_in_silence(metrics: &Metrics, own: NodeId) -> Option<Duration> {
    if votes_alone(metrics, own) {
        return Some(Duration::ZERO);
    }
    metrics.last_quorum_acked.map(|at| at.elapsed())
}

impl From<NotServed> for Error {
    fn from(refusal: NotServed) -> Self {
        match refusal {
            NotServed::NotLeader(leader) => Error::NotLeader(leader.and_then(NodeId::new)),
            NotServed::Unavailable | NotServed::Bad => Error::Unavailable,
            NotServed::Unknown => Error::Unknown,
            NotServed::Stopped => Error::Stopped,
        }
    }
}

fn node_number(id: u64) -> Option<u16> {
    u16::try_from(id).ok()
}

fn left(until: Instant) -> Duration {
    until.saturating_duration_since(Instant::now())
}
