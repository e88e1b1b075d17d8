// SPDX-License-Identifier: MIT OR Apache-2.0

//! Spreads load over the nodes although nobody asks: moves running jobs, and starts new ones where there is room.
//!
//! A node that has too much decides by [`crate::placement::rule`], the target grants a slot, and the home of the job keeps the record.

mod explain;
mod jobs;
mod ledger;
mod running;
mod serve;
mod setting;
mod slots;
mod software;
mod starts;
mod targets;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ssi::proto::wire::since;
use tokio::time::timeout;
use unum_api::choice::Policy;
use unum_api::failure::Failure;

use self::ledger::Ledger;
use crate::base::quota::Quota;
use crate::base::single_flight::SingleFlight;
use crate::membership::local_state::Store;
use crate::migration::harmless::stays;
use crate::placement::Placement;
use crate::placement::rule::Costs;
use crate::this_node::{ThisNode, blocking};

/// Pause between two looks at the load, which is measured as often.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Pause between two looks at the ledger while balancing is off.
const SWEEP_EVERY: Duration = Duration::from_secs(30);
/// The module holds new jobs for this time after a look. One that moves jobs may take long.
const HOLD_FOR: Duration = Duration::from_secs(30);
/// Longest wait for a look at the files of a job.
const JUDGE_IN: Duration = Duration::from_secs(8);
/// Such looks of one user, and of all. A file server that does not answer keeps their threads.
const MAX_JUDGES: (usize, usize) = (4, 32);

/// This node's part in balancing.
#[derive(Debug)]
pub struct Balancer {
    node: Arc<ThisNode>,
    placement: Arc<Placement>,
    ledger: Ledger,
    slots: Mutex<slots::Slots>,
    software: tokio::sync::Mutex<Option<Arc<software::Software>>>,
    targets: Mutex<targets::Targets>,
    parents: Mutex<starts::Parents>,
    refused: Mutex<running::Refused>,
    surveyed: SingleFlight<Result<Arc<jobs::Survey>, Failure>>,
    noted: SingleFlight<Vec<String>>,
    judges: Quota<u32>,
    moves_s: Lowest,
    bytes_s: Lowest,
    round_trips_s: Lowest,
    moved: AtomicU64,
    placed: AtomicU64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[expect(clippy::cast_precision_loss, reason = "estimates")]
fn float(number: impl TryInto<u64>) -> f64 {
    number.try_into().unwrap_or(0) as f64
}

/// The lowest of the last measurements of a time. The others include waits for a CPU.
#[derive(Debug, Default)]
struct Lowest(Mutex<VecDeque<(Instant, f64)>>);

impl Lowest {
    const KEPT: usize = 32;
    /// The first moves are slow, because files are compared and probes are turned on.
    const NEEDED: usize = 4;
    /// A high cost prevents the moves that would correct it.
    const VALID: Duration = Duration::from_secs(600);

    fn add(&self, value: f64) {
        let mut all = lock(&self.0);
        all.push_front((Instant::now(), value));
        all.truncate(Self::KEPT);
    }

    fn or(&self, assumed: f64) -> f64 {
        let mut all = lock(&self.0);
        all.retain(|one| one.0.elapsed() < Self::VALID);
        let first = if all.len() < Self::NEEDED {
            assumed
        } else {
            f64::MAX
        };
        all.iter().map(|one| one.1).fold(first, f64::min)
    }
}

impl Balancer {
    pub(crate) fn new(node: &Arc<ThisNode>, placement: &Arc<Placement>, store: Store) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            placement: Arc::clone(placement),
            ledger: Ledger::open(store),
            slots: Mutex::default(),
            software: tokio::sync::Mutex::default(),
            targets: Mutex::default(),
            parents: Mutex::default(),
            refused: Mutex::default(),
            surveyed: SingleFlight::default(),
            noted: SingleFlight::default(),
            judges: Quota::new(MAX_JUDGES.0, MAX_JUDGES.1),
            moves_s: Lowest::default(),
            bytes_s: Lowest::default(),
            round_trips_s: Lowest::default(),
            moved: AtomicU64::default(),
            placed: AtomicU64::default(),
        })
    }

    /// Runs for as long as the node does.
    pub(crate) async fn tend(self: Arc<Self>) {
        let Ok(mut states) = self.node.membership().map(|m| m.watch()) else {
            return;
        };
        let mut mover = running::Mover::default();
        loop {
            let policy = self.policy();
            if let Ok(policy) = self.may_send() {
                self.node.module.hold_jobs(HOLD_FOR).await;
                if let Err(f) = mover.look(&self, policy).await {
                    tracing::debug!("cannot balance: {f}");
                }
            }
            self.sum_up_parents(policy.is_none());
            if let Err(f) = self.ledger.sweep().await {
                tracing::debug!("cannot store the jobs: {f}");
            }
            let pause = match policy {
                Some(_) => LOOK_EVERY,
                None if self.ledger.is_empty() => Duration::MAX,
                None => SWEEP_EVERY,
            };
            let changed = async {
                states
                    .wait_for(|state| setting::of(state) != policy)
                    .await
                    .is_ok()
            };
            tokio::select! {
                woken = timeout(pause, changed) => if woken == Ok(false) { return },
                () = self.ledger.pinned.notified(), if pause == Duration::MAX => {}
            }
        }
    }

    /// The policy, if balancing is on.
    pub(crate) fn policy(&self) -> Option<Policy> {
        setting::of(&self.node.membership().ok()?.state())
    }

    /// The policy, if jobs may leave this node.
    fn may_send(&self) -> Result<Policy, Failure> {
        let policy = self.policy().ok_or_else(|| stays("balancing is off"))?;
        self.takes_part().map(|()| policy)
    }

    fn takes_part(&self) -> Result<(), Failure> {
        let (own, state) = (self.node.own(), self.node.membership()?.state());
        // A drain has to gather the jobs of its node.
        if state.nodes.get(&own).is_none_or(|member| member.cordoned) {
            return Err(stays(format!("{own} is cordoned")));
        }
        Ok(())
    }

    /// Whether the modules of all nodes have the home of a job make its appends on NFS.
    fn forwards_appends(&self) -> bool {
        self.node.membership().is_ok_and(|m| {
            let state = m.state();
            state
                .nodes
                .values()
                .all(|node| node.facts.wire >= since::APPENDS.into())
        })
    }

    /// Whether balancing has moved this process, whose home this node is.
    pub(crate) fn has_moved(&self, pid: u32) -> bool {
        self.ledger.last_move(pid).is_some()
    }

    /// As measured, or else as on a gigabit network.
    fn costs(&self) -> Costs {
        Costs {
            move_s: self.moves_s.or(0.05),
            bytes_per_s: 1.0 / self.bytes_s.or(1e-8),
        }
    }

    /// How many forwarded calls a second take a tenth of a job's time.
    fn max_calls(&self) -> f64 {
        (0.1 / self.round_trips_s.or(0.001)).max(10.0)
    }

    /// Runs a look at the files of a user's job.
    async fn judge<T: Send + 'static>(
        &self,
        uid: u32,
        look: impl FnOnce() -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let late = || stays("its files could not be examined in time");
        let permit = self.judges.enter(uid, false).ok_or_else(late)?;
        let looked = blocking(move || (look(), permit).0);
        timeout(JUDGE_IN, looked).await.map_err(|_| late())??
    }

    /// The running jobs and the new ones that have left this node.
    pub(crate) fn counts(&self) -> (u64, u64) {
        (self.moved.load(Relaxed), self.placed.load(Relaxed))
    }
}
