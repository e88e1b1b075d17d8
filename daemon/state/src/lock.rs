// SPDX-License-Identifier: MIT OR Apache-2.0

//! Locks in the replicated state: their holders, and the queues of sessions that wait for them.
//!
//! A client that wants locks opens a session, which ends if it is not renewed for its lease time. Time is measured by a
//! clock in the state, which [`Command::Tick`] advances. That clock never runs faster than real time, and stands still
//! while nothing can be committed. A session never ends before its lease time is over, and by the state's clock at most
//! [`MAX_TICK_MS`] later. Its locks are free then.
//!
//! Every grant has a number, the fencing token, which is higher than that of every earlier grant. Leases are described
//! in Gray and Cheriton, "Leases", 1989; the tokens are the sequencers of Burrows, "The Chubby lock service for
//! loosely-coupled distributed systems", 2006.
//!
//! A lock is granted in the order of the requests. Readers share it as long as no writer is ahead of them in the queue.
//! A request that would close a cycle of waiting sessions is refused. All other sessions of the cycle began to wait
//! earlier, so the refused one is the youngest.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};
use ssi::proto::id::NodeId;

use crate::Unique;

mod command;
#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
mod wait;

pub use unum_api::lock::Mode;

pub use command::{Command, Opening, Outcome, Owner, Refusal};

/// Maximum length of a lock's name.
pub const MAX_NAME_BYTES: usize = 256;
/// Maximum number of sessions in the cluster.
pub const MAX_SESSIONS: usize = 1024;
/// Maximum number of sessions of one user.
pub const MAX_SESSIONS_OF_USER: usize = 256;
/// Maximum number of locks that a session holds.
pub const MAX_HELD: usize = 64;
/// Maximum number of sessions that wait for one lock.
pub const MAX_WAITERS: usize = 128;
/// Maximum number of grants and waiting requests, summed over all locks.
pub const MAX_ENTRIES: usize = 4096;
/// Maximum number of grants and waiting requests of one user other than root.
pub const MAX_ENTRIES_OF_USER: usize = 1024;
/// Number of ended sessions that are remembered, so that a late request does not open one of them again.
const MAX_ENDED: usize = 1024;
/// Shortest lease of a session.
pub const MIN_TTL_MS: u64 = 1000;
/// Longest lease of a session.
pub const MAX_TTL_MS: u64 = 3600 * 1000;
/// Maximum step of the state's clock. When a session is opened or renewed, the clock is late by at most this time.
pub const MAX_TICK_MS: u64 = 1000;

/// A session, which may hold locks as long as it is renewed in time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Session {
    /// Parameters of the session: owner, parent and lease time. The parent is, for example, the session of a command
    /// that started the command with this session.
    pub opening: Opening,
    /// Time at which the session ends, by the state's clock.
    pub ends_ms: u64,
    /// Names of the locks that it holds.
    pub held: BTreeSet<String>,
    /// Name of the lock that it waits for.
    pub waits: Option<String>,
    /// Number of its last request.
    serial: u64,
    /// Outcome of the last request, for the case that the answer was lost and the request is repeated.
    answer: Outcome,
}

impl Session {
    /// Number of the last request.
    pub fn serial(&self) -> u64 {
        self.serial
    }
}

/// A grant of a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hold {
    /// Mode in which the lock is held.
    pub mode: Mode,
    /// Fencing token of the grant.
    pub token: u64,
}

/// A session that waits for a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Waiter {
    /// The session.
    pub session: Unique,
    /// Mode that it requested.
    pub mode: Mode,
}

/// A lock that is held. Locks that nobody holds are not stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Lock {
    /// The holders: one writer, or any number of readers.
    pub holds: BTreeMap<Unique, Hold>,
    /// The waiting sessions in the order of their requests.
    pub queue: Vec<Waiter>,
}

impl Lock {
    /// Whether the current holders allow another one with `mode`.
    fn admits(&self, mode: Mode) -> bool {
        self.holds.values().all(|hold| !hold.mode.excludes(mode))
    }
}

/// All locks and sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Locks {
    /// Time of the state's clock.
    now_ms: u64,
    /// Fencing token of the last grant.
    tokens: u64,
    sessions: BTreeMap<Unique, Session>,
    /// The last sessions that ended, in that order.
    ended: VecDeque<Unique>,
    locks: BTreeMap<String, Lock>,
}

type Answer = Result<Outcome, Refusal>;

/// Checks whether `name` is a valid name of a lock.
///
/// # Errors
/// [`Refusal::NameInvalid`].
pub fn check_name(name: &str) -> Result<(), Refusal> {
    let good = |b: u8| b.is_ascii_graphic() && !matches!(b, b'"' | b'\\');
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(good) {
        return Ok(());
    }
    Err(Refusal::NameInvalid)
}

/// Whether `ttl_ms` is a valid lease time.
pub fn is_good_ttl(ttl_ms: u64) -> bool {
    (MIN_TTL_MS..=MAX_TTL_MS).contains(&ttl_ms)
}

impl Locks {
    /// The sessions of one node, and the locks that they hold.
    pub(crate) fn only_of(&self, node: NodeId) -> Self {
        let mut part = Self {
            sessions: self.sessions.clone(),
            locks: self.locks.clone(),
            ..Self::default()
        };
        part.sessions
            .retain(|_, session| session.opening.owner.node == node);
        part.locks
            .retain(|_, lock| lock.holds.keys().any(|id| part.sessions.contains_key(id)));
        part
    }

    /// Applies `command`.
    pub fn apply(&mut self, command: &Command) -> Outcome {
        let answer = match command {
            Command::Renew { session } => self.renew(*session),
            Command::Lengthen { session, ttl_ms } => self.lengthen(*session, *ttl_ms),
            Command::Close { session } => {
                self.end(|id, _| id == *session);
                self.remember(&[*session].into());
                Ok(Outcome::Done)
            }
            Command::Acquire {
                session,
                opening: Some(opening),
                serial,
                ..
            } if self.session(*session).map(|s| s.opening) != Some(*opening) => {
                self.open_with(*session, *opening, *serial, command)
            }
            Command::Acquire {
                session, serial, ..
            }
            | Command::Release {
                session, serial, ..
            } => self.request(*session, *serial, command),
            Command::Tick { from_ms, to_ms } => {
                self.tick(*from_ms, *to_ms);
                Ok(Outcome::Done)
            }
        };
        answer.unwrap_or_else(Outcome::Refused)
    }

    /// Ends the sessions of a node that left or was quarantined. `since` is the epoch in which the node joined.
    pub fn end_of_node(&mut self, node: NodeId, since: u64) {
        self.end(|_, s| s.opening.owner.node == node && s.opening.owner.since == since);
    }

    /// Time of the state's clock.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// A session by ID; none if it has ended.
    pub fn session(&self, session: Unique) -> Option<&Session> {
        self.sessions.get(&session)
    }

    /// All sessions.
    pub fn sessions(&self) -> &BTreeMap<Unique, Session> {
        &self.sessions
    }

    /// All locks that are held, by name.
    pub fn locks(&self) -> &BTreeMap<String, Lock> {
        &self.locks
    }

    /// Fencing token with which `session` holds the lock `name`.
    pub fn token(&self, session: Unique, name: &str) -> Option<u64> {
        let hold = self.locks.get(name)?.holds.get(&session);
        hold.map(|h| h.token)
    }

    /// Opens a session for its first request. If the request is refused, the session is dropped again.
    fn open_with(
        &mut self,
        session: Unique,
        opening: Opening,
        serial: u64,
        command: &Command,
    ) -> Answer {
        if self.sessions.contains_key(&session) {
            return Err(Refusal::SessionExists);
        }
        if self.ended.contains(&session) {
            return Err(Refusal::SessionEnded);
        }
        self.open(session, opening)?;
        let outcome = self.request(session, serial, command)?;
        if matches!(outcome, Outcome::Refused(_)) {
            self.sessions.remove(&session);
        }
        Ok(outcome)
    }

    fn open(&mut self, session: Unique, opening: Opening) -> Result<(), Refusal> {
        let Opening { owner, ttl_ms, .. } = opening;
        if !is_good_ttl(ttl_ms) {
            return Err(Refusal::TtlInvalid);
        }
        let of_user = self.sessions_of(owner.uid).count();
        if self.sessions.len() >= MAX_SESSIONS || of_user >= MAX_SESSIONS_OF_USER {
            return Err(Refusal::TooManySessions);
        }
        let open = Session {
            opening,
            ends_ms: self.end_of_lease(ttl_ms),
            held: BTreeSet::new(),
            waits: None,
            serial: 0,
            answer: Outcome::Done,
        };
        self.sessions.insert(session, open);
        Ok(())
    }

    /// The time at which a lease of `ttl_ms` ends that begins now. [`MAX_TICK_MS`] is added because the clock may be
    /// late.
    fn end_of_lease(&self, ttl_ms: u64) -> u64 {
        let late = self.now_ms.saturating_add(MAX_TICK_MS);
        late.saturating_add(ttl_ms)
    }

    fn renew(&mut self, session: Unique) -> Answer {
        let ttl_ms = self.open_session(session)?.opening.ttl_ms;
        self.open_session(session)?.ends_ms = self.end_of_lease(ttl_ms);
        Ok(Outcome::Done)
    }

    fn lengthen(&mut self, session: Unique, ttl_ms: u64) -> Answer {
        if !is_good_ttl(ttl_ms) {
            return Err(Refusal::TtlInvalid);
        }
        let opening = &mut self.open_session(session)?.opening;
        opening.ttl_ms = opening.ttl_ms.max(ttl_ms);
        self.renew(session)
    }

    fn open_session(&mut self, session: Unique) -> Result<&mut Session, Refusal> {
        let open = self.sessions.get_mut(&session);
        open.ok_or(Refusal::SessionEnded)
    }

    /// Carries out a numbered request. A repeated request gets the outcome of the first one.
    fn request(&mut self, session: Unique, serial: u64, command: &Command) -> Answer {
        let open = self.open_session(session)?;
        if serial == open.serial {
            return Ok(open.answer.clone());
        }
        if serial < open.serial {
            return Err(Refusal::Stale);
        }
        open.serial = serial;
        let outcome = match command {
            Command::Acquire {
                name, mode, wait, ..
            } => self.acquire(session, name, *mode, *wait),
            Command::Release { name, .. } => self.release(session, name),
            _ => Ok(Outcome::Done),
        };
        let outcome = outcome.unwrap_or_else(Outcome::Refused);
        self.open_session(session)?.answer = outcome.clone();
        Ok(outcome)
    }

    fn acquire(&mut self, session: Unique, name: &str, mode: Mode, wait: bool) -> Answer {
        check_name(name)?;
        let open = self.open_session(session)?;
        if open.held.contains(name) {
            return Err(Refusal::AlreadyHeld);
        }
        if open.waits.is_some() {
            return Err(Refusal::Waiting);
        }
        if open.held.len() >= MAX_HELD {
            return Err(Refusal::TooManyLocks);
        }
        let uid = open.opening.owner.uid;
        let entries = self.locks.values().map(|l| l.holds.len() + l.queue.len());
        if entries.sum::<usize>() >= MAX_ENTRIES
            || (uid != 0 && self.entries_of(uid) >= MAX_ENTRIES_OF_USER)
        {
            return Err(Refusal::TooManyLocks);
        }
        let lock = self.locks.get(name);
        let is_free = lock.is_none_or(|l| l.queue.is_empty() && l.admits(mode));
        if !is_free {
            if !wait {
                return Err(Refusal::Held);
            }
            if self.would_deadlock(session, name, mode) {
                return Err(Refusal::Deadlock);
            }
            if lock.is_some_and(|l| l.queue.len() >= MAX_WAITERS) {
                return Err(Refusal::TooManyWaiters);
            }
        }
        self.open_session(session)?.waits = Some(name.to_owned());
        let lock = self.locks.entry(name.to_owned()).or_default();
        lock.queue.push(Waiter { session, mode });
        self.hand_on(name);
        Ok(match self.token(session, name) {
            Some(token) => Outcome::Granted { token },
            None => Outcome::Waiting,
        })
    }

    /// Number of grants and waiting requests of a user.
    fn entries_of(&self, uid: u32) -> usize {
        self.sessions_of(uid)
            .map(|s| s.held.len() + usize::from(s.waits.is_some()))
            .sum()
    }

    fn sessions_of(&self, uid: u32) -> impl Iterator<Item = &Session> {
        let all = self.sessions.values();
        all.filter(move |s| s.opening.owner.uid == uid)
    }

    /// Releases a lock, or stops waiting for it.
    fn release(&mut self, session: Unique, name: &str) -> Answer {
        let open = self.open_session(session)?;
        if open.waits.as_deref() == Some(name) {
            open.waits = None;
        } else if !open.held.remove(name) {
            return Err(Refusal::NotHeld);
        }
        self.leave(session, name);
        Ok(Outcome::Done)
    }

    /// Removes a session from the holders and the queue of a lock.
    fn leave(&mut self, session: Unique, name: &str) {
        if let Some(lock) = self.locks.get_mut(name) {
            lock.holds.remove(&session);
            lock.queue.retain(|w| w.session != session);
        }
        self.hand_on(name);
    }

    /// Grants a lock to all sessions at the head of the queue that can have it now.
    fn hand_on(&mut self, name: &str) {
        let Some(lock) = self.locks.get_mut(name) else {
            return;
        };
        while let Some(first) = lock.queue.first() {
            if !lock.admits(first.mode) {
                break;
            }
            let Waiter { session, mode, .. } = lock.queue.remove(0);
            self.tokens = self.tokens.saturating_add(1);
            let token = self.tokens;
            lock.holds.insert(session, Hold { mode, token });
            if let Some(open) = self.sessions.get_mut(&session) {
                open.waits = None;
                open.held.insert(name.to_owned());
                if open.answer == Outcome::Waiting {
                    open.answer = Outcome::Granted { token };
                }
            }
        }
        if lock.holds.is_empty() {
            self.locks.remove(name);
        }
    }

    /// Ends several sessions at once, so that none of them gets a lock that another one released.
    fn end(&mut self, which: impl Fn(Unique, &Session) -> bool) {
        let of_these = self.sessions.iter().filter(|(id, s)| which(**id, s));
        let ended: BTreeSet<Unique> = of_these.map(|(id, _)| *id).collect();
        if ended.is_empty() {
            return;
        }
        self.sessions.retain(|id, _| !ended.contains(id));
        self.remember(&ended);
        let mut left = Vec::new();
        for (name, lock) in &mut self.locks {
            let before = lock.holds.len() + lock.queue.len();
            lock.holds.retain(|id, _| !ended.contains(id));
            lock.queue.retain(|w| !ended.contains(&w.session));
            if lock.holds.len() + lock.queue.len() < before {
                left.push(name.clone());
            }
        }
        for name in left {
            self.hand_on(&name);
        }
    }

    /// Remembers ended sessions, so that no late request opens them again.
    fn remember(&mut self, ended: &BTreeSet<Unique>) {
        let new = ended.iter().filter(|id| !self.ended.contains(id));
        let new: Vec<Unique> = new.copied().collect();
        self.ended.extend(new);
        let too_many = self.ended.len().saturating_sub(MAX_ENDED);
        self.ended.drain(..too_many);
    }

    /// Advances the clock. A repeated tick, or one that starts from another time, changes nothing.
    fn tick(&mut self, from_ms: u64, to_ms: u64) {
        if from_ms != self.now_ms || to_ms <= from_ms {
            return;
        }
        self.now_ms = to_ms.min(from_ms.saturating_add(MAX_TICK_MS));
        let now_ms = self.now_ms;
        self.end(|_, s| s.ends_ms <= now_ms);
    }
}
