// SPDX-License-Identifier: MIT OR Apache-2.0

//! The users whose files are being copied from or to this node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::RwLockReadGuard;
use tokio::time::{Instant, sleep};

use super::journal::Journal;
use super::places::Places;
use super::receive::{Created, Receiver};
use super::store::Store;
use crate::worker::{Remote, Worker};

/// Has the journal of each user, until the next boot.
const JOURNALS: &str = "/run/ssid/files";
/// After this time without a step, a pass counts as given up, and a user's entry is dropped.
pub(super) const IDLE: Duration = Duration::from_secs(60);

static ALL: Mutex<BTreeMap<u32, (Instant, Arc<UserFiles>)>> = Mutex::new(BTreeMap::new());

pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The files that come to this node.
#[derive(Debug, Default)]
pub(super) struct Arriving {
    /// The move that has taken the last step.
    pub(super) token: u64,
    /// Its pass, if that is under way, and the time of that step.
    pub(super) pass: Option<(Remote<(Receiver, Store)>, Instant)>,
    /// Its worker, which waits for the second pass so that the pause need not start one.
    pub(super) worker: Option<Worker>,
    /// The token of the last real move, and what that has created. A later move may rely on these files.
    pub(super) created: (u64, Created),
    /// Keeps `/run/user/UID` until the program is here.
    pub(super) login: Option<RwLockReadGuard<'static, ()>>,
    /// The last real move whose first pass has ended. In its second one, its stub is here.
    pub(super) packed: u64,
}

#[derive(Debug, Default)]
pub(super) struct UserFiles {
    store: Mutex<Option<Store>>,
    /// One move at a time reads the files. The module would take this daemon for another user of them.
    pub(super) leaving: Arc<tokio::sync::Mutex<()>>,
    pub(super) arriving: Arc<tokio::sync::Mutex<Arriving>>,
}

pub(super) fn journal_of(uid: u32) -> PathBuf {
    Path::new(JOURNALS).join(uid.to_string())
}

pub(super) fn places_of(uid: u32) -> Places {
    Places::open(Path::new("/"), uid)
}

impl UserFiles {
    pub(super) fn of(uid: u32) -> Arc<Self> {
        let mut all = locked(&ALL);
        let (used, files) = all.entry(uid).or_insert_with(|| {
            tokio::spawn(drop_when_idle(uid));
            (Instant::now(), Arc::default())
        });
        *used = Instant::now();
        Arc::clone(files)
    }

    /// Calls `work`, and then writes the journal of the user if it `saves`. Blocks.
    pub(super) fn with_store<R>(
        &self,
        uid: u32,
        saves: bool,
        work: impl FnOnce(&mut Store) -> R,
    ) -> R {
        let (file, mut store) = (journal_of(uid), locked(&self.store));
        let store = store.get_or_insert_with(|| Store {
            journal: Journal::load(&file),
            ..Store::default()
        });
        let done = work(store);
        if saves && let Err(e) = store.journal.save(&file) {
            tracing::warn!("cannot write {}: {e}", file.display());
        }
        done
    }
}

async fn drop_when_idle(uid: u32) {
    loop {
        sleep(IDLE / 4).await;
        let mut all = locked(&ALL);
        if all
            .get(&uid)
            .is_none_or(|(used, files)| used.elapsed() >= IDLE && Arc::strong_count(files) == 1)
        {
            // Many entries take long to free.
            let entry = all.remove(&uid);
            tokio::task::spawn_blocking(move || drop(entry));
            return;
        }
    }
}
