// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps each file on two nodes, and limits the room for other copies.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch::Receiver;
use tokio::time::{Instant, sleep};
use unum_api::failure::Failure;
use unum_api::hash::Hash;
use unum_state::State;

use super::entries::{self, Entry, PREFIX};
use super::{Result, Store, Work, disk};
use crate::this_node::blocking;
use crate::transport::messages;

/// A node that is dead for longer is not just rebooting.
const LOST_AFTER: Duration = Duration::from_mins(15);
/// The shortest time between two passes.
const PAUSE: Duration = Duration::from_secs(2);
/// The first and the longest time after which a failed repair is tried again.
const AGAIN: [Duration; 2] = [Duration::from_mins(1), Duration::from_mins(16)];

/// Nothing if it is no member.
fn is_alive(state: &State, node: u32) -> Option<bool> {
    let member = state.nodes.get(&messages::node(node)?)?;
    Some(member.liveness_epoch.ended.is_none())
}

/// Differs after each change of an entry, and after each death or return of a node.
type News = (Vec<u64>, Vec<Option<u64>>);

fn news(state: &State) -> News {
    let revisions = Vec::from_iter(state.kv.list(PREFIX).map(|one| one.1.revision));
    let epochs = state
        .nodes
        .values()
        .map(|member| member.liveness_epoch.current());
    (revisions, Vec::from_iter(epochs))
}

/// Returns when there are other news than those seen, or `more` has come.
async fn await_news(
    states: &mut Receiver<Arc<State>>,
    seen: &News,
    more: impl Future<Output = ()>,
) {
    sleep(PAUSE).await;
    tokio::select! {
        true = async { states.wait_for(|state| news(state) != *seen).await.is_ok() } => {}
        () = more => {}
    }
}

impl Store {
    /// Deletes the files that were removed, and the oldest of those that this node has only read.
    async fn sweep(self: &Arc<Self>) -> Result<()> {
        let (this, membership) = (Arc::clone(self), Arc::clone(self.node.membership()?));
        self.on_disk(move |directory| {
            let mut room = this.settings.cache_mib.saturating_mul(1 << 20);
            for (hash, bytes) in disk::list(directory) {
                let path = directory.join(hash.to_string());
                // Its blocks are freed when it is closed, which is after the lock.
                let _open = fs::File::open(&path);
                let _deleting = this.deleting.blocking_lock();
                let state = membership.state();
                let owners = Vec::from_iter(entries::all(&state, Some(hash)));
                // While its nodes are gone, the copy of a reader may be the last one.
                let needs_it = |entry: &Entry| {
                    entry.nodes.contains(&this.own())
                        || entry
                            .nodes
                            .iter()
                            .all(|node| is_alive(&state, *node) != Some(true))
                };
                let is_pinned = this
                    .pins()
                    .iter()
                    .any(|work| [Work::Put(hash), Work::Read(hash)].contains(work));
                let is_understood =
                    state.kv.list(&format!("{PREFIX}{hash}/")).count() == owners.len();
                if is_pinned || !is_understood || owners.iter().any(needs_it) {
                    this.known().insert(hash);
                } else if let Some(rest) = room.checked_sub(bytes).filter(|_| !owners.is_empty()) {
                    this.known().insert(hash);
                    room = rest;
                } else if this.known().contains(&hash) || !owners.is_empty() {
                    fs::remove_file(path)?;
                    this.known().remove(&hash);
                } else {
                    disk::set_aside(directory, hash)?;
                }
            }
            Ok(())
        })
        .await
    }

    /// Brings a file of this node onto two living nodes, unless it may wait. `awaited`: dead nodes that may be rebooting.
    async fn mend(
        &self,
        state: &State,
        mut entry: Entry,
        is_here: bool,
        awaited: &[u32],
    ) -> Result<()> {
        let _pin = self.pin(Work::Read(entry.hash)).await;
        let other = entry.nodes.iter().copied().find(|node| *node != self.own());
        match other.filter(|node| is_alive(state, *node) == Some(true) || awaited.contains(node)) {
            Some(_) if is_here => Ok(()),
            Some(other) => match self.fetch(&entry).await {
                // There is no room here, so the other node finds a third.
                Err(Failure::Declined { .. }) if self.is_up(other) => {
                    entry.nodes = vec![other];
                    self.write(&entry).await
                }
                fetched => fetched.map(drop),
            },
            None => {
                // Or each node in turn would fetch a damaged copy.
                self.fetch(&entry).await?;
                self.spread(&entry).await
            }
        }
    }

    /// Returns whether nothing is left to do. `deaths`: since when nodes have been missed.
    async fn mend_all(&self, deaths: &mut BTreeMap<u32, Instant>) -> Result<bool> {
        let state = self.node.membership()?.read().await?;
        let here = self.on_disk(|directory| Ok(disk::list(directory))).await?;
        let (here, mut is_whole) = (
            BTreeSet::<Hash>::from_iter(here.into_iter().map(|one| one.0)),
            true,
        );
        deaths.retain(|node, _| is_alive(&state, *node) == Some(false));
        for entry in entries::all(&state, None) {
            let is_here = here.contains(&entry.hash);
            if self.pins().contains(&Work::Put(entry.hash)) {
                is_whole = false;
            } else if entry.nodes.contains(&self.own()) {
                let mut awaited = entry.nodes.clone();
                awaited.retain(|node| {
                    is_alive(&state, *node) == Some(false)
                        && deaths.entry(*node).or_insert_with(Instant::now).elapsed() <= LOST_AFTER
                });
                is_whole &= awaited.is_empty();
                is_whole &= self.mend(&state, entry, is_here, &awaited).await.is_ok();
            } else if is_here
                && entry
                    .nodes
                    .iter()
                    .all(|node| is_alive(&state, *node).is_none())
            {
                is_whole &= self.keep(entry.hash, entry.uid).await.is_ok();
            }
        }
        Ok(is_whole)
    }

    /// Runs for as long as the node does. Until the store is used, it sleeps.
    pub(crate) async fn tend(self: Arc<Self>) {
        let Ok(membership) = self.node.membership() else {
            return;
        };
        let (mut states, directory) = (membership.watch(), self.settings.directory.clone());
        // This state may be old. What it names, and a later one does not, was removed meanwhile.
        self.known()
            .extend(entries::all(&membership.state(), None).map(|entry| entry.hash));
        if blocking(move || directory.exists()).await != Ok(true) {
            tokio::select! {
                () = async { drop(states.wait_for(|state| state.kv.list(PREFIX).next().is_some()).await) } => {}
                () = self.unpinned.notified() => {}
            }
        }
        while membership.read().await.is_err() {
            sleep(PAUSE).await;
        }
        let (mut deaths, mut again) = (BTreeMap::new(), None::<Duration>);
        let mending = async {
            loop {
                let seen = news(&states.borrow_and_update());
                let is_whole = self.mend_all(&mut deaths).await == Ok(true);
                again = (!is_whole).then(|| again.map_or(AGAIN[0], |last| AGAIN[1].min(2 * last)));
                await_news(&mut states, &seen, sleep(again.unwrap_or(Duration::MAX))).await;
            }
        };
        let sweeping = async {
            let mut states = membership.watch();
            loop {
                let seen = news(&states.borrow_and_update());
                if let Err(f) = self.sweep().await {
                    tracing::warn!("cannot delete a stored file: {f}");
                }
                await_news(&mut states, &seen, self.unpinned.notified()).await;
            }
        };
        tokio::select! {
            () = mending => {}
            () = sweeping => {}
        }
    }
}
