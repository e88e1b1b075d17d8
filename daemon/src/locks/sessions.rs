// SPDX-License-Identifier: MIT OR Apache-2.0

//! The sessions that hold the locks of this node's clients.
//!
//! A session ends with the last connection that uses it. If a client has tied it to a process, it ends with this process
//! instead, and the daemon renews it when no connection is left. A session that lingers lasts at least for its lease.
//!
//! All connections end when the daemon is restarted. So a file for each session that holds a lock names the process that
//! it is tied to. The next run of the daemon finds there which sessions go on, and ends the others.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};
use unum_api::failure::Failure;
use unum_raft::lock_client::{Error, Session};
use unum_state::Unique;
use unum_state::lock;

use self::records::{Earlier, Record, Records};
use crate::membership::Membership;
use crate::process::proc;
use crate::sys::{self, Pidfd};

pub mod records;

/// Shortest lease of a session that only this daemon renews. Each renewal is written to the disks of all voters.
const ALONE: Duration = Duration::from_secs(60);
/// Time that clients get to continue their sessions after a restart. The leases stay as short as they are until then.
const BACK_IN: Duration = Duration::from_secs(10);
/// How often this daemon renews a session within its lease.
const RENEWALS: u32 = 3;
/// Pause before a failed request is repeated.
const AGAIN: Duration = Duration::from_secs(1);
/// Other requests than those that wait for a lock take less time than this, unless there is no majority.
const SHORT_TURN_IN: Duration = Duration::from_secs(2);
/// Longest wait until the sessions of the earlier run are known.
const KNOWN_IN: Duration = Duration::from_secs(10);

/// A process that a session is tied to.
#[derive(Clone, Debug)]
pub struct Guarded {
    process: Arc<Pidfd>,
    record: Record,
}

impl Guarded {
    /// The process `pid` of this node, if it runs.
    pub fn find(pid: u32) -> Option<Self> {
        let started = proc::started(pid)?;
        let found = Self {
            process: Arc::new(sys::pidfd(pid).ok()?),
            record: Record { pid, started },
        };
        Some(found).filter(Self::has_number)
    }

    /// Whether the process still has its number. After its end, another process may get it.
    pub fn has_number(&self) -> bool {
        proc::started(self.record.pid) == Some(self.record.started)
    }

    /// Finds the process again that an earlier run of this daemon has recorded.
    fn find_again(record: Record) -> Option<Self> {
        Self::find(record.pid).filter(|found| found.record == record)
    }
}

/// A session with its last requests. Its connections take turns.
type Shared = Arc<tokio::sync::Mutex<Session>>;

/// A session while nobody else uses it.
pub type Turn = tokio::sync::OwnedMutexGuard<Session>;

/// A session that a connection uses.
#[derive(Clone, Debug)]
pub struct Used {
    id: Unique,
    session: Shared,
}

impl Used {
    /// ID of the session.
    pub fn id(&self) -> Unique {
        self.id
    }

    /// Whether the other connection uses the same entry of the same table.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.session, &other.session)
    }

    /// The session, when no other connection has a request for it.
    pub async fn turn(&self) -> Turn {
        Arc::clone(&self.session).lock_owned().await
    }

    /// Like [`Used::turn`], but returns `None` if another connection has a request that takes long, because it waits for a
    /// lock.
    pub async fn short_turn(&self) -> Option<Turn> {
        timeout(SHORT_TURN_IN, self.turn()).await.ok()
    }
}

#[derive(Debug)]
struct Entry {
    uid: u32,
    session: Shared,
    guarded: Option<Guarded>,
    /// Whether the holder of its locks may outlive its connections.
    lingers: bool,
    /// Number of connections that use the session.
    connections: usize,
    /// The task that attends to the session while there is no connection.
    keeper: Option<AbortHandle>,
}

/// All sessions of this node.
#[derive(Debug)]
pub struct Sessions {
    records: Records,
    /// What the earlier run has recorded.
    earlier: Earlier,
    all: Mutex<BTreeMap<Unique, Entry>>,
    /// Whether the sessions of the earlier run are among them.
    is_restored: watch::Sender<bool>,
}

impl Sessions {
    /// Creates the table. `dir` has the files of the earlier run, and gets those of this run.
    pub fn new(dir: &Path) -> Arc<Self> {
        let (records, earlier) = Records::open(dir);
        Arc::new(Self {
            records,
            earlier,
            all: Mutex::default(),
            is_restored: watch::Sender::new(false),
        })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Unique, Entry>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Enters a new session for a connection.
    pub fn open(&self, session: Session, uid: u32) -> Used {
        self.enter(session, uid, None, 1)
    }

    fn enter(
        &self,
        session: Session,
        uid: u32,
        guarded: Option<Guarded>,
        connections: usize,
    ) -> Used {
        let used = Used {
            id: session.id(),
            session: Arc::new(tokio::sync::Mutex::new(session)),
        };
        let entry = Entry {
            uid,
            session: Arc::clone(&used.session),
            guarded,
            lingers: false,
            connections,
            keeper: None,
        };
        self.lock().insert(used.id, entry);
        used
    }

    /// Lets another connection of the same user use a session, also one of the earlier run.
    ///
    /// # Errors
    /// [`lock::Refusal::SessionEnded`], also when the session belongs to somebody else. [`Failure::Unavailable`] as long as the
    /// sessions of the earlier run are unknown.
    pub async fn resume(&self, id: Unique, uid: u32) -> Result<Used, Failure> {
        let mut restored = self.is_restored.subscribe();
        let known = timeout(KNOWN_IN, restored.wait_for(|is_restored| *is_restored)).await;
        if !matches!(known, Ok(Ok(_))) {
            let text = "ssid has just been started, and has no contact with a quorum yet";
            return Err(Failure::Unavailable(text.to_owned()));
        }
        let mut all = self.lock();
        let entry = all.get_mut(&id).filter(|entry| entry.uid == uid);
        let entry = entry.ok_or(lock::Refusal::SessionEnded)?;
        entry.connections += 1;
        if let Some(keeper) = entry.keeper.take() {
            keeper.abort();
        }
        Ok(Used {
            id,
            session: Arc::clone(&entry.session),
        })
    }

    /// Records that a client knows of a lock that the session holds, and ties the session to a process if one is given.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn record(&self, used: &Used, guarded: Option<&Guarded>) -> Result<(), Failure> {
        let mut all = self.lock();
        let Some(entry) = all.get_mut(&used.id) else {
            return Ok(());
        };
        if guarded.is_some() {
            entry.guarded = guarded.cloned();
        }
        let record = entry.guarded.as_ref().map(|guarded| guarded.record);
        let written = self.records.write(used.id, record);
        written.map_err(|e| Failure::Unavailable(format!("cannot record the lock: {e}")))
    }

    /// From now on, the locks of a session outlast its last connection by their lease.
    pub fn set_lingering(&self, used: &Used) {
        if let Some(entry) = self.lock().get_mut(&used.id) {
            entry.lingers = true;
        }
    }

    /// Called when a connection no longer uses a session.
    pub async fn leave(self: &Arc<Self>, used: Used) {
        {
            let mut all = self.lock();
            let Some(entry) = all.get_mut(&used.id) else {
                return;
            };
            // After a recovery of the cluster, the table is new, and has no connections of the time before.
            let Some(left) = entry.connections.checked_sub(1) else {
                return;
            };
            entry.connections = left;
            if left > 0 {
                return;
            }
            if entry.lingers {
                let keep = Arc::clone(self).linger(used, entry.guarded.clone());
                entry.keeper = Some(tokio::spawn(keep).abort_handle());
                return;
            }
            if let Some(guarded) = entry.guarded.clone() {
                let keep = Arc::clone(self).outlast(used, guarded, Instant::now());
                entry.keeper = Some(tokio::spawn(keep).abort_handle());
                return;
            }
        }
        self.end_unused(&used).await;
    }

    /// Ends a session, unless a connection uses it.
    async fn end_unused(&self, used: &Used) {
        let is_unused = {
            let mut all = self.lock();
            let entry = all.get(&used.id);
            // From here on, no connection can continue it.
            entry.is_some_and(|e| e.connections == 0) && all.remove(&used.id).is_some()
        };
        if is_unused {
            self.close(used).await;
        }
    }

    /// Ends a session, whoever uses it.
    pub async fn end(&self, used: &Used) {
        let entry = self.lock().remove(&used.id);
        if entry.is_some() {
            self.close(used).await;
        }
    }

    async fn close(&self, used: &Used) {
        self.records.remove(used.id);
        if let Err(e) = used.turn().await.close().await {
            tracing::info!("the locks of a client stay until their lease ends: {e}");
        }
    }

    /// Renews a session until a process has ended, and then ends the session. The lease is not made longer before
    /// `alone`.
    async fn outlast(self: Arc<Self>, used: Used, guarded: Guarded, alone: Instant) {
        // The last renewal may have been long ago.
        let mut pause = Duration::ZERO;
        while timeout(pause, guarded.process.readable()).await.is_err() {
            let mut session = used.turn().await;
            if !session.holds_any() {
                break;
            }
            let renewed = match Instant::now() < alone {
                true => session.renew().await,
                false => session.lengthen(ALONE).await,
            };
            pause = match renewed {
                Ok(()) => session.ttl() / RENEWALS,
                Err(Error::Refused(lock::Refusal::SessionEnded)) => {
                    tracing::warn!("a process goes on without the lock that protects it");
                    break;
                }
                Err(Error::Raft(unum_raft::Error::Stopped)) => return,
                // Either nothing can be committed, so that no session can expire, or the next attempt succeeds.
                Err(_) => AGAIN,
            };
        }
        self.end_unused(&used).await;
    }

    /// Keeps the locks of a session for one lease, and beyond that until a process has ended.
    async fn linger(self: Arc<Self>, used: Used, guarded: Option<Guarded>) {
        if !used.turn().await.holds_any() {
            return self.end_unused(&used).await;
        }
        let Some(guarded) = guarded else {
            return self.lapse(used).await;
        };
        // The children of the process may rely on the lease even if it has ended.
        let pause = used.turn().await.ttl() / RENEWALS;
        for _ in 0..RENEWALS {
            drop(used.turn().await.renew().await);
            sleep(pause).await;
        }
        self.outlast(used, guarded, Instant::now()).await;
    }

    /// Waits until the lease of a session has ended that nobody renews.
    async fn lapse(self: Arc<Self>, used: Used) {
        let ended = used.turn().await.ended();
        // If the node has stopped, the next run must find the record: the client still relies on the lease.
        if ended.await {
            self.end_unused(&used).await;
        }
    }

    /// Continues the sessions of the earlier run that are still wanted, and ends the others.
    pub async fn restore(self: Arc<Self>, membership: Arc<Membership>) {
        while let Err(e) = self.try_restore(&membership).await {
            tracing::info!("the locks of earlier clients are not known yet: {e}");
            sleep(AGAIN).await;
        }
        self.records.complete();
        self.is_restored.send_replace(true);
    }

    async fn try_restore(self: &Arc<Self>, membership: &Membership) -> Result<(), Error> {
        let known = membership.earlier_sessions().await?;
        let recorded = self.earlier.records.keys();
        for id in recorded.filter(|id| !known.contains_key(id)) {
            self.records.remove(*id);
        }
        let mut each = Vec::new();
        for (id, session) in &known {
            // Sessions of this run are in the table.
            if !self.lock().contains_key(id) {
                each.push(self.restore_one(membership, *id, session));
            }
        }
        for restored in join_all(each).await {
            match restored {
                Ok(()) | Err(Error::Refused(lock::Refusal::SessionEnded)) => {}
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }

    async fn restore_one(
        self: &Arc<Self>,
        membership: &Membership,
        id: Unique,
        known: &lock::Session,
    ) -> Result<(), Error> {
        let record = self.earlier.records.get(&id);
        let guarded = record.copied().flatten().map(Guarded::find_again);
        // Without a file, nobody was told of a lock. Otherwise the client relies on the lease, even if the process has
        // ended, and may continue the session.
        let is_wanted = record.is_some() || !self.earlier.is_complete;
        let session = membership.continue_session(id, known).await?;
        if !is_wanted || !session.holds_any() {
            self.records.remove(id);
            return session.close().await;
        }
        if record.is_none() {
            // The next run must find it, too.
            if let Err(e) = self.records.write(id, None) {
                tracing::warn!("the next restart may end a lock early: cannot record it: {e}");
            }
        }
        let guarded = guarded.flatten();
        let used = self.enter(session, known.opening.owner.uid, guarded.clone(), 0);
        let mut all = self.lock();
        if let Some(entry) = all.get_mut(&id) {
            let sessions = Arc::clone(self);
            let keeper = match guarded {
                Some(guarded) => {
                    tokio::spawn(sessions.outlast(used, guarded, Instant::now() + BACK_IN))
                }
                None => tokio::spawn(sessions.lapse(used)),
            };
            entry.keeper = Some(keeper.abort_handle());
        }
        Ok(())
    }
}
