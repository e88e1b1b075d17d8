// SPDX-License-Identifier: MIT OR Apache-2.0

//! An edge node takes no part in Raft, because the log has all secrets. It asks servers for its part of the state.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::timeout;
use unum_api::failure::Failure;
use unum_api::hash::Hash;
use unum_raft::upstream::{Coming, Upstream};
use unum_raft::{Error, Role, Status, boot_clock};
use unum_state::{Command, Outcome, Refusal, State};

use super::Users;
use super::question::{Excerpt, Question, decoded};
use crate::base::standing;
use crate::membership::NodeControl;
use crate::transport::liveness;
use crate::transport::peer::Peer;

const ASK_IN: Duration = Duration::from_secs(15);
/// Between two questions, and the same while a program waits for a lock.
const EVERY: Duration = Duration::from_secs(4);
const SOON: Duration = Duration::from_millis(300);

pub(crate) struct Mirror {
    control: Weak<dyn NodeControl>,
    state: watch::Sender<Arc<State>>,
    /// The latest one, and when it was asked for.
    told: watch::Sender<(Excerpt, Option<Duration>)>,
    /// Its hash. One question at a time, so that the state never goes back.
    known: Mutex<Option<Hash>>,
    proposed: Notify,
}

impl Mirror {
    pub(crate) fn new(control: Weak<dyn NodeControl>) -> Arc<Self> {
        Arc::new(Self {
            control,
            state: watch::Sender::default(),
            told: watch::Sender::default(),
            known: Mutex::default(),
            proposed: Notify::new(),
        })
    }

    pub(crate) fn users(&self) -> Users {
        self.told.borrow().0.users.clone()
    }

    /// The name of one of them. This machine may have given that UID to somebody else. Blocks.
    pub(crate) fn user(&self, uid: u32) -> Option<String> {
        self.users()
            .into_iter()
            .find(|one| one.1 == uid && standing::user_id(&one.0).ok() == Some(uid))
            .map(|one| one.0)
    }

    pub(crate) fn loans(&self) -> Vec<super::loans::Loan> {
        self.told.borrow().0.loans.clone()
    }

    /// Those that answer, the leader first.
    pub(crate) fn servers(&self) -> Vec<Peer> {
        let mut all = self
            .control
            .upgrade()
            .map(|control| control.net().peer_table().all_peers())
            .unwrap_or_default();
        let leader = self.told.borrow().0.leader;
        all.retain(|peer| peer.state() == liveness::State::Up);
        all.sort_by_key(|peer| Some(peer.node.get()) != leader);
        all
    }

    async fn fetch(&self) -> Result<(), Error> {
        let called = boot_clock::now();
        let mut known = timeout(ASK_IN, self.known.lock())
            .await
            .map_err(|_| Error::Unavailable)?;
        if self.told.borrow().1 > Some(called) {
            return Ok(());
        }
        for peer in self.servers() {
            let asked = boot_clock::now();
            let Ok(json) = Question::Excerpt(*known)
                .ask(&peer, Vec::new(), ASK_IN)
                .await
            else {
                continue;
            };
            if !json.is_empty() {
                let new: Excerpt = decoded(&json)
                    .inspect_err(|f| tracing::error!("{f}"))
                    .map_err(|_| Error::Unavailable)?;
                let state = Arc::clone(&new.state);
                self.told.send_replace((new, Some(asked)));
                self.state.send_modify(|old| {
                    // The same accounts are not written again.
                    let accounts = Arc::clone(if old.accounts == state.accounts {
                        &old.accounts
                    } else {
                        &state.accounts
                    });
                    *old = Arc::new(State {
                        accounts,
                        ..State::clone(&state)
                    });
                });
                *known = Some(Hash::of(&json));
            }
            self.told.send_modify(|told| told.1 = Some(asked));
            return Ok(());
        }
        Err(Error::Unavailable)
    }

    pub(crate) async fn follow(self: Arc<Self>) {
        loop {
            let is_current = self.fetch().await.is_ok();
            let waits = self
                .state
                .borrow()
                .locks
                .sessions()
                .values()
                .any(|session| session.waits.is_some());
            let pause = if !is_current {
                EVERY / 4
            } else if waits {
                SOON
            } else {
                EVERY
            };
            let _ = timeout(pause, self.proposed.notified()).await;
        }
    }
}

impl Upstream for Mirror {
    fn watch(&self) -> watch::Receiver<Arc<State>> {
        self.state.subscribe()
    }

    fn status(&self) -> Status {
        let (told, asked) = &*self.told.borrow();
        let voters = BTreeSet::from_iter(told.voters.iter().copied().filter_map(NodeId::new));
        let silent_for = asked.map(|asked| boot_clock::now().saturating_sub(asked));
        Status {
            role: Role::Learner,
            leader: told.leader.and_then(NodeId::new),
            term: told.term,
            last_applied: None,
            learners: told
                .state
                .servers()
                .map(|one| *one.0)
                .filter(|node| !voters.contains(node))
                .collect(),
            voters,
            silent_for,
            has_majority: silent_for.is_some_and(|time| time < 3 * EVERY),
        }
    }

    fn read(&self) -> Coming<'_, ()> {
        Box::pin(self.fetch())
    }

    fn propose(&self, command: Command) -> Coming<'_, Outcome> {
        Box::pin(async move {
            let leader = self
                .servers()
                .into_iter()
                .next()
                .ok_or(Error::Unavailable)?;
            let answer = Question::Propose(Box::new(command))
                .ask(&leader, Vec::new(), ASK_IN)
                .await;
            self.proposed.notify_one();
            match answer {
                Ok(json) => decoded(&json).map_err(|_| Error::Unknown),
                Err(Failure::Declined { .. }) => Err(Error::Refused(Refusal::NotYours)),
                Err(_) => Err(Error::Unknown),
            }
        })
    }
}
