// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps new tasks off the process and thread IDs of images. Each ID is reserved by the node from whose range it is, which stores
//! those of other nodes' images in `reserved-N`. That with its own number has those that crossed to or from an edge node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::sync::Notify;
use tokio::time::timeout;
use zerocopy::IntoBytes;

use super::error::Result;
use super::store::Store;
use super::{Images, lock, on_thread};
use crate::base::config::Config;
use crate::module::Kmod;
use crate::process::proc;
use crate::this_node::LOOK_IN;
use crate::transport::messages::checkpoint::{Deed, ImageRequest, Stray};

const RESERVED: &str = "reserved-";
/// An edge node never learns that its programs have ended on servers, so it reserves the IDs that have left last.
const MAX_SENT: usize = 16_384;
/// Pause before a node is told again.
const AGAIN: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(super) struct Ids {
    pub changed: Notify,
    /// The first processes of the images that are being started.
    pub starting: Mutex<BTreeSet<u32>>,
    /// What each node has confirmed.
    told: tokio::sync::Mutex<BTreeMap<NodeId, Vec<u32>>>,
    /// Restarted processes of other nodes, which these do not know of yet.
    strays: Mutex<BTreeSet<u32>>,
}

fn in_images(store: &Store, home: NodeId) -> BTreeSet<u32> {
    let heads = store.heads();
    heads
        .iter()
        .flat_map(|head| head.ids.iter().chain(&head.groups))
        .copied()
        .filter(|id| home.allocates(*id))
        .collect()
}

/// Blocks.
fn own_ids(store: &Store, own: NodeId) -> Vec<u32> {
    let is_there = store.is_there();
    let mut all = in_images(store, own);
    for bytes in store
        .names(RESERVED)
        .iter()
        .filter_map(|name| store.read(name).ok())
        .chain((!is_there).then(|| store.remembered_ids()))
    {
        all.extend(
            bytes
                .as_chunks()
                .0
                .iter()
                .map(|id| u32::from_le_bytes(*id))
                .filter(|id| own.allocates(*id)),
        );
    }
    let all = Vec::from_iter(all);
    if is_there {
        store.remember(all.as_bytes());
    }
    all
}

/// Must be called before the module gives out the first PID of `own`.
pub(crate) async fn reserve_at_start(config: &Config, own: NodeId) {
    let ids = own_ids(&Store::of_machine(config), own);
    let told = async { Kmod::for_images().await?.reserve(&ids).await };
    if let Err(e) = told.await
        && !ids.is_empty()
    {
        tracing::error!("stored programs cannot be resumed: {e}; their images stay");
    }
}

impl Images {
    /// Tells each node what has changed. Returns whether all have confirmed that.
    pub(super) async fn reserve_ids(&self) -> bool {
        let (mut told, store, own) = (
            self.ids.told.lock().await,
            Arc::clone(&self.store),
            self.here.own,
        );
        let Ok(ids) = on_thread(move || Ok(own_ids(&store, own))).await else {
            return false;
        };
        let mut is_done =
            *told.entry(own).or_default() == ids || self.here.module.reserve(&ids).await.is_ok();
        told.extend(is_done.then_some((own, ids)));
        for home in self
            .here
            .node
            .iter()
            .flat_map(|node| node.peers())
            .map(|peer| peer.node)
        {
            let numbers: Vec<_> = in_images(&self.store, home).into_iter().collect();
            let pids: Vec<_> = lock(&self.ids.strays)
                .iter()
                .copied()
                .filter(|pid| home.allocates(*pid))
                .collect();
            if *told.entry(home).or_default() == numbers && pids.is_empty() {
                continue;
            }
            let strays = pids
                .iter()
                .copied()
                .filter(|pid| proc::is_alive(*pid))
                .map(|pid| {
                    let threads = proc::threads(pid)
                        .into_iter()
                        .filter(|tid| *tid != pid && home.allocates(*tid))
                        .collect();
                    Stray {
                        pid,
                        comm: proc::comm(pid),
                        threads,
                    }
                });
            let ask = ImageRequest {
                deed: Deed::Reserve.into(),
                numbers: numbers.clone(),
                strays: strays.collect(),
                ..ImageRequest::default()
            };
            if self.here.node.as_ref().is_some_and(|node| node.is_up(home))
                && self.ask_within(home, ask, LOOK_IN).await.is_ok()
            {
                told.insert(home, numbers);
                lock(&self.ids.strays).retain(|pid| !pids.contains(pid));
            } else {
                is_done = false;
            }
        }
        is_done
    }

    pub(super) async fn tend_ids(&self) {
        loop {
            let pause = if self.reserve_ids().await {
                Duration::MAX
            } else {
                AGAIN
            };
            let _ = timeout(pause, self.ids.changed.notified()).await;
        }
    }

    pub(super) fn note_restarted(&self, pids: &BTreeSet<u32>) {
        let has_home = |pid: &&u32| {
            self.here
                .node
                .as_ref()
                .zip(NodeId::of_pid(**pid))
                .is_some_and(|(node, home)| node.peers().iter().any(|peer| peer.node == home))
        };
        lock(&self.ids.strays).extend(pids.iter().filter(has_home));
    }

    /// Blocks.
    pub(super) fn reserved_for(&self, node: NodeId) -> Vec<u32> {
        super::records::list(
            &self
                .store
                .read(&format!("{RESERVED}{}", node.get()))
                .unwrap_or_default(),
        )
        .collect()
    }

    /// These leave this edge node. Blocks.
    pub(super) fn reserve_sent(&self, ids: &BTreeSet<u32>) -> Result<()> {
        let (own, _alone) = (self.here.own, self.ids.told.blocking_lock());
        let earlier = self
            .reserved_for(own)
            .into_iter()
            .filter(|id| !ids.contains(id));
        self.reserve_for(
            own,
            &Vec::from_iter(
                ids.iter()
                    .copied()
                    .filter(|id| own.allocates(*id))
                    .chain(earlier)
                    .take(MAX_SENT),
            ),
        )
    }

    /// Blocks.
    pub(super) fn reserve_for(&self, node: NodeId, ids: &[u32]) -> Result<()> {
        self.store
            .write(&format!("{RESERVED}{}", node.get()), ids.as_bytes())?;
        self.ids.changed.notify_one();
        Ok(())
    }
}
