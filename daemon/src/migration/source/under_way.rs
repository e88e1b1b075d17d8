// SPDX-License-Identifier: MIT OR Apache-2.0

//! The migrations that leave this node, and their limits.

use std::collections::HashMap;
use std::num::NonZero;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::available_parallelism;
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::time::timeout;
use unum_api::failure::Failure;

use crate::base::random;
use crate::migration::steps::Input;

/// Migrations that one user may have under way from this node at the same time.
const MAX_OF_USER: usize = 32;
/// Migrations under way from this node at the same time, per processor. More would only slow each other down while
/// their processes are stopped.
const MAX_MOVING: usize = 2;
/// Longest wait for a free place among those. Then the migration starts anyway, because the earlier ones may be waiting
/// for a lost message.
const TURN_IN: Duration = Duration::from_secs(20);
/// Events that can be queued for one migration.
const MAX_INPUTS: usize = 16;

type Followed = HashMap<u32, Option<(u64, NodeId)>>;

/// The migrations that are under way.
#[derive(Debug)]
pub(crate) struct UnderWay {
    all: Mutex<HashMap<u64, Entry>>,
    /// For users, and for administrators: a user can make his migrations take long.
    turns: [Semaphore; 2],
    /// For each process that is followed, its last migration and the target of that.
    followed: Mutex<Followed>,
}

/// A migration that is under way.
#[derive(Debug)]
struct Entry {
    /// The user whose limit it counts for, if any.
    limited: Option<u32>,
    inputs: mpsc::Sender<Input>,
}

/// A migration's place in the table. Dropping it removes the entry.
pub(super) struct Departure<'a> {
    under_way: &'a UnderWay,
    pub(super) token: u64,
    /// The events of the migration.
    pub(super) inputs: mpsc::Receiver<Input>,
}

impl Drop for Departure<'_> {
    fn drop(&mut self) {
        self.under_way.lock().remove(&self.token);
    }
}

impl Default for UnderWay {
    fn default() -> Self {
        Self {
            all: Mutex::default(),
            followed: Mutex::default(),
            turns: [(); 2].map(|()| {
                Semaphore::new(MAX_MOVING * available_parallelism().map_or(1, NonZero::get))
            }),
        }
    }
}

impl UnderWay {
    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Entry>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn followed(&self) -> MutexGuard<'_, Followed> {
        self.followed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the processes whose targets are remembered. The module forgets a guest as soon as it has moved on.
    pub(crate) fn follow(&self, pids: impl Iterator<Item = u32>) {
        let mut all = self.followed();
        *all = pids
            .map(|pid| (pid, all.get(&pid).copied().flatten()))
            .collect();
    }

    pub(super) fn note_target(&self, token: u64, pids: &[u32], to: NodeId) {
        let mut all = self.followed();
        for pid in pids {
            all.entry(*pid).and_modify(|last| *last = Some((token, to)));
        }
    }

    /// Where a followed process was sent last, and whether that migration is over.
    pub(crate) fn target_of(&self, pid: u32) -> Option<(NodeId, bool)> {
        let (token, to) = (*self.followed().get(&pid)?)?;
        Some((to, !self.lock().contains_key(&token)))
    }

    /// The process has stayed, unless a new migration has begun.
    pub(crate) fn forget_target(&self, pid: u32) {
        if let Some(last) = self.followed().get_mut(&pid) {
            last.take_if(|(token, _)| !self.lock().contains_key(token));
        }
    }

    /// Passes an event to a migration.
    pub(super) fn tell(&self, token: u64, input: Input) {
        if let Some(one) = self.lock().get(&token) {
            let _ = one.inputs.try_send(input);
        }
    }

    /// Passes an event to all migrations.
    pub(super) fn tell_all(&self, input: &Input) {
        for one in self.lock().values() {
            let _ = one.inputs.try_send(input.clone());
        }
    }

    /// Adds a migration, which counts for the limit of the user `limited`.
    ///
    /// # Errors
    /// When this user has too many migrations under way.
    pub(super) fn begin(&self, limited: Option<u32>) -> Result<Departure<'_>, Failure> {
        let token =
            random::number().ok_or_else(|| Failure::Unavailable("no random numbers".to_owned()))?;
        let (sender, inputs) = mpsc::channel(MAX_INPUTS);
        let mut all = self.lock();
        let as_many = |uid| all.values().filter(|one| one.limited == Some(uid)).count();
        if limited.is_some_and(|uid| as_many(uid) >= MAX_OF_USER) {
            let text = format!(
                "{MAX_OF_USER} of your processes are moving already: wait until one has moved"
            );
            return Err(Failure::declined("too-many-moves", text));
        }
        let entry = Entry {
            limited,
            inputs: sender,
        };
        all.insert(token, entry);
        drop(all);
        Ok(Departure {
            under_way: self,
            token,
            inputs,
        })
    }

    /// Waits until fewer processes are stopped for their migrations. `None` after [`TURN_IN`]. `limited` is the user, or
    /// `None` for an administrator.
    pub(super) async fn turn(&self, limited: Option<u32>) -> Option<SemaphorePermit<'_>> {
        let turns = &self.turns[usize::from(limited.is_none())];
        timeout(TURN_IN, turns.acquire()).await.ok()?.ok()
    }
}
