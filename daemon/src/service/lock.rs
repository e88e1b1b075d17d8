// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods for locks.
//!
//! Each connection has one session, which holds its locks. The session ends with the connection or, after a call of
//! `Guard`, with the process that the client named. Users may use only names that begin with `u`, their user ID and
//! `/`. Administrators may use all names.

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

impl Caller {
    /// Acquires a lock while it is `wanted`. Records the attempt in the audit log if the user may not use the name.
    pub(crate) async fn acquire(
        &mut self,
        p: AcquireParameters,
        wanted: impl Fn() -> bool,
    ) -> Result<AcquireReply, Failure> {
        let is_anothers = lock::check_name(&p.name).is_ok() && !self.may_lock(&p.name);
        let name = p.name.clone();
        let result = self.try_acquire(p, wanted).await;
        match is_anothers {
            true => self.done("Acquire", &name, result),
            false => result,
        }
    }

    /// Whether the user may use a name.
    fn may_lock(&self, name: &str) -> bool {
        self.user.is_admin || name.starts_with(&format!("u{}/", self.user.uid))
    }

    async fn try_acquire(
        &mut self,
        p: AcquireParameters,
        wanted: impl Fn() -> bool,
    ) -> Result<AcquireReply, Failure> {
        lock::check_name(&p.name)?;
        if !self.may_lock(&p.name) {
            let own = format!("u{}/", self.user.uid);
            let text = format!("your locks have names that begin with {own}");
            return Err(Failure::declined("not-your-lock", text));
        }
        let parent = p.parent.map(|text| text.parse::<Unique>()).transpose();
        let parent = parent.map_err(|e| Failure::declined("session-unknown", e))?;
        let cluster = self.lifecycle.cluster()?;
        let sessions = &cluster.locks;
        let used = match &self.lock_session.used {
            Some(used) => used,
            None => {
                let ttl = Duration::from_millis(p.ttl_ms.unwrap_or(TTL_MS));
                let membership = cluster.node.membership()?;
                let opened = membership.session(self.user.uid, parent, ttl)?;
                &*self
                    .lock_session
                    .used
                    .insert(sessions.open(opened, self.user.uid))
            }
        };
        let wait = p.wait_ms.map(|ms| Duration::from_millis(ms).min(MAX_WAIT));
        let mut session = match wait {
            Some(_) => used.turn().await,
            None => used.short_turn().await.ok_or_else(busy)?,
        };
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
        let (id, ttl) = (session.id().to_string(), session.ttl());
        drop(session);
        let got = match got {
            // The session may hold the lock, but its fencing token is unknown.
            Err(lock_client::Error::Raft(e)) => Err(e.into()),
            Err(e) => return Err(e.into()),
            Ok(token) => sessions
                .record(used, self.lock_session.guarded.as_ref())
                .map(|()| token),
        };
        if got.is_err()
            && let Some(used) = self.lock_session.used.take()
        {
            let sessions = Arc::clone(sessions);
            tokio::spawn(async move { sessions.end(&used).await });
        }
        Ok(AcquireReply {
            token: got?,
            session: id,
            ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX),
        })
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
        self.lock_session.used = Some(cluster.locks.resume(id, self.user.uid).await?);
        Ok(())
    }

    pub(crate) async fn renew(&mut self) -> Result<(), Failure> {
        let used = self.lock_session.used.as_ref();
        let used = used.ok_or(lock::Refusal::SessionEnded)?;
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
        let present = cluster.locks.resume(used.id(), self.user.uid).await?;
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
        let all = state.locks.locks().iter();
        let visible = all.filter(|(name, _)| self.may_lock(name));
        let locks = visible.map(|(name, lock)| {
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
