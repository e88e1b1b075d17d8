// SPDX-License-Identifier: MIT OR Apache-2.0

//! The pins and the last moves of the jobs whose home this node is.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use tokio::sync::Notify;
use unum_api::failure::{Failure, in_full};

use super::{float, lock};
use crate::base::clock::now_ms;
use crate::base::user::User;
use crate::membership::local_state::{LastMove, Store, StoredJobs};
use crate::migration::harmless::{call_off, stays};
use crate::process::proc;
use crate::process::stat::Stat;
use crate::this_node::blocking;

/// Pins of one user on one node.
const MAX_PINS: usize = 4096;
/// Most new jobs end sooner, and are never stored.
const STORED_AFTER_S: f64 = 10.0;

#[derive(Debug)]
pub(super) struct Ledger {
    jobs: Mutex<StoredJobs>,
    /// The disk, and what is on it.
    stored: tokio::sync::Mutex<(Store, StoredJobs)>,
    pub(super) pinned: Notify,
}

pub(super) fn seconds_since(last: &LastMove) -> f64 {
    float(now_ms().abs_diff(last.at_ms)) / 1000.0
}

pub(super) fn is_resting(last: &LastMove) -> bool {
    seconds_since(last) < last.rest_s
}

impl Ledger {
    pub(super) fn open(store: Store) -> Self {
        let jobs = store
            .jobs()
            .inspect_err(|e| tracing::warn!("the pins of jobs are lost: {}", in_full(e)));
        let jobs = jobs.unwrap_or_default();
        Self {
            jobs: Mutex::new(jobs.clone()),
            stored: (store, jobs).into(),
            pinned: Notify::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        *lock(&self.jobs) == StoredJobs::default()
    }

    pub(super) fn last_move(&self, pid: u32) -> Option<LastMove> {
        lock(&self.jobs).moves.get(&pid).cloned()
    }

    pub(super) fn note(&self, pid: u32, last: LastMove) {
        lock(&self.jobs).moves.insert(pid, last);
    }

    /// Checks that no ancestor or descendant of a process is pinned, nor the leader of its session.
    pub(super) async fn must_be_free(&self, pid: u32) -> Result<(), Failure> {
        if lock(&self.jobs).pins.is_empty() {
            return Ok(());
        }
        let relatives = blocking(move || {
            let mut all = proc::family(pid);
            all.extend(proc::ancestors(pid));
            all.extend(Stat::of(pid).map(|stat| stat.session));
            all
        });
        match relatives
            .await?
            .iter()
            .find(|one| lock(&self.jobs).pins.contains_key(one))
        {
            Some(one) => Err(stays(format!("process {one} is pinned"))),
            None => Ok(()),
        }
    }

    pub(super) async fn pin(&self, pid: u32, user: User, is_pinned: bool) -> Result<(), Failure> {
        {
            let pins = &mut lock(&self.jobs).pins;
            if !user.is_admin && pins.get(&pid).is_some_and(|by| *by != user.uid) {
                return is_pinned.then_some(()).ok_or(Failure::NotAdministrator);
            }
            if !is_pinned {
                pins.remove(&pid);
            } else if pins.values().filter(|by| **by == user.uid).count() < MAX_PINS {
                pins.insert(pid, user.uid);
                call_off(pid);
            } else {
                let text = format!(
                    "you have pinned {MAX_PINS} processes of this node: pin their shell instead"
                );
                return Err(Failure::declined("too-many-pins", text));
            }
        }
        self.pinned.notify_one();
        self.save().await
    }

    /// Forgets the processes that have ended. The pin of a login passes to the jobs that outlive it.
    pub(super) async fn sweep(&self) -> Result<(), Failure> {
        if !self.is_empty() {
            let before = lock(&self.jobs).clone();
            let look = move || {
                let all = before.pins.keys().chain(before.moves.keys()).copied();
                let ended = BTreeSet::from_iter(all.filter(|pid| !proc::exists(*pid)));
                let mut heirs = BTreeMap::new();
                if ended.iter().any(|pid| before.pins.contains_key(pid)) {
                    heirs.extend(proc::all().filter_map(|pid| {
                        let leader = ended.get(&Stat::of(pid)?.session)?;
                        Some((pid, *before.pins.get(leader)?))
                    }));
                }
                (ended, heirs)
            };
            let (ended, heirs) = blocking(look).await?;
            let mut jobs = lock(&self.jobs);
            jobs.moves.retain(|pid, _| !ended.contains(pid));
            jobs.pins.retain(|pid, _| !ended.contains(pid));
            jobs.pins.extend(heirs);
        }
        self.save().await
    }

    async fn save(&self) -> Result<(), Failure> {
        let mut stored = self.stored.lock().await;
        let mut jobs = lock(&self.jobs).clone();
        jobs.moves
            .retain(|_, last| last.rest_s > 0.0 || seconds_since(last) >= STORED_AFTER_S);
        if jobs != stored.1 {
            let store = stored.0.clone();
            let saved = blocking(move || store.save_jobs(&jobs).map(|()| jobs)).await?;
            stored.1 = saved.map_err(|e| Failure::Unavailable(in_full(&e)))?;
        }
        Ok(())
    }
}
