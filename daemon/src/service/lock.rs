// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for locks.
//!
//! Each connection has one session, which holds its locks. The session ends with the connection or, after a call of
//! `Guard`, with the process that the client named. The session of the holder of a token belongs to its issuer.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use unum_api::failure::Failure;
use unum_api::lock::Mode;
use unum_api::lock::{
    AcquireParameters, AcquireReply, EndHoldersParameters, GuardParameters, Lock, LocksReply,
    Party, ReleaseParameters, ResumeParameters,
};
use unum_raft::lock_client;
use unum_state::Unique;
use unum_state::lock::{self, Hold, Owner, Waiter};

use super::Caller;
use crate::locks::sessions::{Guarded, Turn, Used};
use crate::process::proc;

/// Lifetime of a session without renewal, in milliseconds, if the client names none.
const TTL_MS: u64 = 15_000;
/// A revoked token keeps a lock for at most this time.
const MAX_TOKEN_TTL_MS: u64 = 60_000;
/// Longest wait for a lock.
const MAX_WAIT: Duration = Duration::from_secs(24 * 3600);
/// Pause before the next attempt to release a lock.
const AGAIN: Duration = Duration::from_secs(1);

fn busy() -> Failure {
    let text = "another connection waits for a lock of this session";
    Failure::Unavailable(text.to_owned())
}

/// Releases a lock when something can be decided again. Until then, the client cannot ask for it once more.
async fn release_surely(mut session: Turn, name: String) {
    while let Err(lock_client::Error::Raft(e)) = session.release(&name).await {
        if matches!(e, unum_raft::Error::Stopped) {
            return;
        }
        sleep(AGAIN).await;
    }
}

/// The session that holds the locks of a client.
#[derive(Default)]
pub(super) struct LockSession {
    /// The session, once the client has one.
    used: Option<Used>,
    /// The process that the session is tied to.
    guarded: Option<Guarded>,
}

impl LockSession {
    pub(super) fn is_open(&self) -> bool {
        self.used.is_some() || self.guarded.is_some()
    }
}

impl Caller {
    /// Acquires a lock while it is `wanted`. Records the attempt in the audit log if the user may not use the name.
    pub(crate) async fn acquire(
        &mut self,
        p: AcquireParameters,
        wanted: impl Fn() -> bool,
    ) -> Result<AcquireReply, Failure> {
        lock::check_name(&p.name)?;
        let uid = match self.permit(&["lock"], &format!("lock:{}", p.name)).await {
            Ok(judged) => judged.user.uid,
            Err(refused) => return self.done("Acquire", &p.name, Err(refused)),
        };
        let longest_ms = if self.presented.is_some() {
            MAX_TOKEN_TTL_MS
        } else {
            u64::MAX
        };
        let parent = p.parent.map(|text| text.parse::<Unique>()).transpose();
        let parent = parent.map_err(|e| Failure::declined("session-unknown", e))?;
        let cluster = self.lifecycle.cluster()?;
        let sessions = &cluster.locks;
        let used = match &self.lock_session.used {
            Some(used) => used,
            None => {
                let ttl = Duration::from_millis(p.ttl_ms.unwrap_or(TTL_MS).min(longest_ms));
                let membership = cluster.node.membership()?;
                let opened = membership.session(uid, parent, ttl)?;
                &*self.lock_session.used.insert(sessions.open(opened, uid))
            }
        };
        let wait = p.wait_ms.map(|ms| Duration::from_millis(ms).min(MAX_WAIT));
        let mut session = match wait {
            Some(_) => used.turn().await,
            None => used.short_turn().await.ok_or_else(busy)?,
        };
        // The wait renews the other locks, and does not look at the token.
        let wait = wait.map(|wait| {
            if session.holds_any() {
                wait.min(Duration::from_millis(longest_ms / 2))
            } else {
                wait
            }
        });
        let got = session.acquire(&p.name, p.mode, wait, wanted).await;
        if session.holds_any()
            && let Err(lock_client::Error::Raft(e)) = got
        {
            // The other locks stay. The session may have got this one, too, but its fencing token is unknown.
            if !session.holds(&p.name) {
                tokio::spawn(release_surely(session, p.name));
            }
            return Err(e.into());
        }
        let (id, ttl) = (session.id(), session.ttl());
        drop(session);
        let got = match got {
            // The session may hold the lock, but its fencing token is unknown.
            Err(lock_client::Error::Raft(e)) => Err(e.into()),
            Err(e) => return Err(e.into()),
            Ok(token) => sessions
                .record(used, self.lock_session.guarded.as_ref())
                .map(|()| token),
        };
        let got = match got {
            Ok(token) if wait.is_some() => self.keeper(id).await.map(|_| token),
            got => got,
        };
        if got.is_err()
            && let Some(used) = self.lock_session.used.take()
        {
            let sessions = Arc::clone(sessions);
            tokio::spawn(async move { sessions.end(&used).await });
        }
        Ok(AcquireReply {
            token: got?,
            session: id.to_string(),
            ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
        })
    }

    /// The user whose session the caller may continue. A token must still give all its locks.
    async fn keeper(&self, session: Unique) -> Result<u32, Failure> {
        if self.presented.is_none() {
            return Ok(self.user.uid);
        }
        let state = self.read_state().await?;
        let held = state
            .locks
            .locks()
            .iter()
            .filter(|one| one.1.holds.contains_key(&session));
        let wishes = held
            .map(|one| ("lock".to_owned(), format!("lock:{}", one.0)))
            .collect();
        let judged = self.judge(wishes).await?;
        judged.verdicts.into_iter().collect::<Result<(), _>>()?;
        Ok(judged.user.uid)
    }

    pub(crate) async fn release(&mut self, p: ReleaseParameters) -> Result<(), Failure> {
        let used = self.lock_session.used.as_ref();
        let used = used.ok_or(lock::Refusal::NotHeld)?;
        let mut session = used.short_turn().await.ok_or_else(busy)?;
        session.release(&p.name).await?;
        Ok(())
    }

    pub(crate) async fn resume(&mut self, p: ResumeParameters) -> Result<(), Failure> {
        if self.lock_session.used.is_some() {
            let text = "this connection has a session already";
            return Err(Failure::declined("bad-request", text));
        }
        let id = p.session.parse::<Unique>();
        let id = id.map_err(|e| Failure::declined("session-unknown", e))?;
        let cluster = self.lifecycle.cluster()?;
        self.lock_session.used = Some(cluster.locks.resume(id, self.keeper(id).await?).await?);
        Ok(())
    }

    pub(crate) async fn renew(&mut self) -> Result<(), Failure> {
        let used = self.lock_session.used.as_ref();
        let used = used.ok_or(lock::Refusal::SessionEnded)?;
        self.keeper(used.id()).await?;
        let renewed = match used.short_turn().await {
            Some(mut session) => session.renew().await,
            None => {
                let cluster = self.lifecycle.cluster()?;
                cluster.node.membership()?.renew_session(used.id()).await?;
                return Ok(());
            }
        };
        match renewed {
            Err(lock_client::Error::Raft(unum_raft::Error::Stopped)) => self.move_on().await?,
            renewed => renewed?,
        }
        Ok(())
    }

    /// Continues the session with the daemon's present cluster. After `cluster recover` the session of this connection
    /// belongs to one that has stopped.
    async fn move_on(&mut self) -> Result<(), Failure> {
        let used = self.lock_session.used.as_ref();
        let used = used.ok_or(lock::Refusal::SessionEnded)?;
        let cluster = self.lifecycle.cluster()?;
        let present = cluster
            .locks
            .resume(used.id(), self.keeper(used.id()).await?)
            .await?;
        if present.is_same(used) {
            cluster.locks.leave(present).await;
            return Err(unum_raft::Error::Stopped.into());
        }
        let renewed = present.turn().await.renew().await;
        self.lock_session.used = Some(present);
        Ok(renewed?)
    }

    /// `client` is the PID of the caller, if the front end knows it.
    pub(crate) fn guard(&mut self, p: GuardParameters, client: Option<u32>) -> Result<(), Failure> {
        if self.presented.is_some() {
            return Err(Failure::declined(
                "bad-request",
                "a lock that lasts as long as a process would outlive its token",
            ));
        }
        let guarded = Guarded::find(p.pid).ok_or(Failure::NoProcess(p.pid))?;
        let is_own = self.user.is_admin || self.has_started(p.pid, client);
        // Otherwise this was said of another process.
        if !guarded.has_number() {
            return Err(Failure::NoProcess(p.pid));
        }
        if !is_own {
            return Err(Failure::NotPermitted(p.pid));
        }
        if let Some(used) = &self.lock_session.used {
            let cluster = self.lifecycle.cluster()?;
            cluster.locks.record(used, Some(&guarded))?;
        }
        self.lock_session.guarded = Some(guarded);
        Ok(())
    }

    pub(crate) fn linger(&self) -> Result<(), Failure> {
        let used = self.lock_session.used.as_ref();
        let used = used.ok_or(lock::Refusal::SessionEnded)?;
        self.lifecycle.cluster()?.locks.set_lingering(used);
        Ok(())
    }

    /// Whether the user has started a process. If it runs a program like `sudo`, it has the user IDs of root by now, but
    /// the client is still its parent.
    fn has_started(&self, pid: u32, client: Option<u32>) -> bool {
        let is_users = |pid| proc::uids(pid).first() == Some(&self.user.uid);
        is_users(pid) || client.is_some_and(|c| proc::parent(pid) == Some(c) && is_users(c))
    }

    pub(crate) async fn end_holders(&self, p: EndHoldersParameters) -> Result<(), Failure> {
        self.govern("EndHolders", &p.name, self.end(&p.name)).await
    }

    /// Ends the sessions that hold a lock. A node may end only its own.
    async fn end(&self, name: &str) -> Result<(), Failure> {
        let state = self.read_state().await?;
        let lock = state.locks.locks().get(name);
        let lock = lock.ok_or_else(|| Failure::declined("not-held", "nobody holds that lock"))?;
        let cluster = self.lifecycle.cluster()?;
        let owner = |session: &Unique| Some(state.locks.session(*session)?.opening.owner.node);
        let mut owners = lock.holds.keys().filter_map(owner);
        if let Some(other) = owners.find(|node| *node != cluster.node.own()) {
            let text = format!("the holder is on {other}: run this command there");
            return Err(Failure::declined("other-node", text));
        }
        for &session in lock.holds.keys() {
            cluster.node.membership()?.end_session(session).await?;
        }
        Ok(())
    }

    pub(crate) async fn locks(&self) -> Result<LocksReply, Failure> {
        let state = self.read_state().await?;
        let all = state.locks.locks().iter().collect();
        let visible = self
            .visible(all, |one: &(&String, _)| format!("lock:{}", one.0))
            .await?;
        let locks = visible.into_iter().map(|(name, lock)| {
            let holder = |session: &Unique, hold: &Hold| {
                let owner = state.locks.session(*session)?.opening.owner;
                Some(party(owner, hold.mode, hold.token))
            };
            let waiter = |waiter: &Waiter| {
                let owner = state.locks.session(waiter.session)?.opening.owner;
                Some(party(owner, waiter.mode, 0))
            };
            Lock {
                name: name.clone(),
                holders: lock
                    .holds
                    .iter()
                    .filter_map(|(s, h)| holder(s, h))
                    .collect(),
                waiting: lock.queue.iter().filter_map(waiter).collect(),
            }
        });
        Ok(LocksReply {
            locks: locks.collect(),
        })
    }

    /// Called when the connection has ended.
    pub(crate) async fn end_session(&mut self) {
        if let Some(used) = self.lock_session.used.take()
            && let Ok(cluster) = self.lifecycle.cluster()
        {
            cluster.locks.leave(used).await;
        }
    }
}

fn party(owner: Owner, mode: Mode, token: u64) -> Party {
    Party {
        node: owner.node.get().into(),
        uid: owner.uid,
        mode,
        token,
        kept: false,
    }
}
