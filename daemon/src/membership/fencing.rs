// SPDX-License-Identifier: MIT OR Apache-2.0

//! Fences this node off when it has no contact with a majority or was declared dead. It then hosts and migrates
//! nothing, and everything it shares with other nodes ends. The majority relies on that.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use unum_api::failure::Failure;
use unum_raft::quorum_check::QuorumCheck;
use unum_state::Command;

use super::Membership;
use crate::base::config::MAX_DEAD_AFTER_S;
use crate::module::Lease;

/// Longest wait for the module to end what this node shared with others.
const ENDED_IN: Duration = Duration::from_secs(30);
/// Pause before this node tries again to come back.
const AGAIN: Duration = Duration::from_secs(1);

impl Membership {
    /// Fences this node off and ends that, for as long as the node runs.
    pub(super) async fn watch_majority(self: Arc<Self>) {
        let membership = Arc::downgrade(&self);
        let renews_lease = Box::new(move |asked| {
            if let Some(membership) = membership.upgrade() {
                membership.renew_lease(asked);
            }
        });
        let mut quorum_check =
            QuorumCheck::with_listener(&self.consensus, self.times.fence_after, renews_lease);
        loop {
            let fenced = quorum_check.changed().await;
            let Some(control) = self.control.upgrade() else {
                return;
            };
            if fenced {
                tracing::warn!(
                    "no quorum of the cluster answers: guests of this node end, and so do its processes on other nodes"
                );
            } else {
                tracing::info!("a quorum of the cluster answers again");
            }
            control.set_self_fenced(fenced);
        }
    }

    /// Lets the module keep what this node shares with others until the time at which this node would fence itself off.
    /// A majority has answered the question that was asked at `asked`.
    fn renew_lease(&self, asked: Duration) {
        let Some(control) = self.control.upgrade() else {
            return;
        };
        let state = self.state();
        let slowest = self.slowest_fence();
        let since = |node| state.nodes.get(node)?.liveness_epoch.current();
        let alive = state
            .servers()
            .map(|one| one.0)
            .filter(|node| since(node).is_some());
        let lease = Lease::new(asked, self.times.fence_after, slowest);
        control.renew_lease(lease.with_alive(alive.copied().collect(), since(&self.own)));
    }

    fn slowest_fence(&self) -> Duration {
        let longest = self
            .state()
            .servers()
            .map(|(_, n)| n.facts.dead_after_ms)
            .max();
        // A member can claim any time, but no honest one has a longer one.
        let longest = Duration::from_millis(longest.unwrap_or_default());
        let longest = longest.min(Duration::from_secs(MAX_DEAD_AFTER_S));
        self.times
            .raft
            .fence_after(longest)
            .max(self.times.fence_after)
    }

    /// How long after the declaration of its death a node has fenced itself.
    pub(crate) fn surely_fenced_after(&self) -> Duration {
        let ms = u64::try_from(self.slowest_fence().as_millis()).unwrap_or(u64::MAX);
        Duration::from_millis(unum_raft::self_fencing::surely_ended_after_ms(ms))
    }

    /// Brings this node back whenever the cluster has declared it dead.
    pub(super) async fn watch_own_end(self: Arc<Self>) {
        let mut states = self.consensus.watch();
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            // A quarantined node has to wait until an administrator pardons it.
            let own = state.nodes.get(&self.own);
            let own = own.filter(|own| !own.misbehaviour.quarantined);
            if let Some(ended) = own.and_then(|own| own.liveness_epoch.ended)
                && let Err(f) = self.come_back(ended).await
            {
                tracing::info!("this node cannot return to the cluster yet: {f}");
                sleep(AGAIN).await;
                continue;
            }
            if states.changed().await.is_err() {
                return;
            }
        }
    }

    /// Announces that this node is alive, once nothing is left of its earlier liveness epochs.
    async fn come_back(&self, ended: u64) -> Result<(), Failure> {
        tracing::warn!(
            "the cluster declared this node dead: its guests end, and so do its processes on other nodes"
        );
        let control = self.control()?;
        let late = || Failure::Unavailable("the module has not ended everything yet".to_owned());
        let peers = control.net().peer_table().peers();
        drop(control);
        let severed = async {
            for peer in peers {
                peer.severed().await;
            }
        };
        timeout(ENDED_IN, severed).await.map_err(|_| late())?;
        let node = self.own;
        self.propose(Command::ComeBack { node, ended })
            .await
            .map(drop)
    }
}
