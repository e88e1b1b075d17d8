// SPDX-License-Identifier: MIT OR Apache-2.0

//! Applies the replicated state to this node: its peer table, and the certificates it trusts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::time::{sleep, timeout};
use unum_api::failure::in_full;
use unum_state::node::Node;
use unum_state::{Command, State, Why};

use super::{Error, Membership};
use crate::base::audit::Event;
use crate::membership::local_state::Other;

/// Pause before a command that was not committed is proposed again.
pub(super) const AGAIN: Duration = Duration::from_secs(5);
/// Time for which a node that left stays in the peer table.
const FAREWELL: Duration = Duration::from_millis(500);

impl Membership {
    /// Acts on every change of the replicated state.
    pub(super) async fn follow(self: Arc<Self>) {
        let mut states = self.consensus.watch();
        let mut seen = BTreeMap::new();
        let mut before = Arc::<State>::default();
        // The state from which this node last derived the certificates it trusts.
        let mut trusted = Arc::clone(&before);
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            if self.is_of_now(&state) {
                match self.trust(&trusted, &state) {
                    Ok(()) => trusted = Arc::clone(&state),
                    Err(e) => tracing::error!(
                        "cannot use the certificates that the cluster trusts: {}",
                        in_full(&e)
                    ),
                }
                self.enter_and_leave(&state, &mut seen).await;
                self.note_others(&state);
                self.record_liveness(&before, &state).await;
                self.record_misbehaviour(&before, &state);
                // Only here: a state that was not acted on must still count as a change.
                before = state;
            }
            let is_done = Arc::ptr_eq(&trusted, &before);
            let changed = async {
                if is_done {
                    return states.changed().await;
                }
                timeout(AGAIN, states.changed()).await.unwrap_or(Ok(()))
            };
            if changed.await.is_err() {
                return;
            }
        }
    }

    /// Proposes the properties of this node whenever the replicated state has others. They change, for example, when
    /// the node boots another kernel.
    pub(super) async fn describe(self: Arc<Self>) {
        let mut states = self.consensus.watch();
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            if self.is_of_now(&state)
                && let Some(command) = self.description(&state)
                && let Err(e) = self.propose(command).await
            {
                tracing::info!("the properties of this node are not committed yet: {e}");
                sleep(AGAIN).await;
                continue;
            }
            if states.changed().await.is_err() {
                return;
            }
        }
    }

    /// A command that sets the properties of this node, if `state` has others.
    fn description(&self, state: &State) -> Option<Command> {
        let (own, control) = (state.nodes.get(&self.own)?, self.control.upgrade()?);
        let facts = control.net().facts();
        (own.facts != *facts).then(|| Command::Describe {
            node: self.own,
            since: own.epoch,
            facts: facts.clone(),
        })
    }

    /// Whether `state` is at least as recent as this node's joining. Older states are not acted on: the current leader
    /// may be missing in them, and this node would disconnect from it and receive nothing more. Until then this node
    /// uses the list of nodes that it received when it joined.
    fn is_of_now(&self, state: &State) -> bool {
        state.cluster.is_some() && state.epoch >= self.own_node.since()
    }

    /// `seen` has the epoch in which each node joined, and its address, as in the state before.
    async fn enter_and_leave(&self, state: &State, seen: &mut BTreeMap<NodeId, (u64, SocketAddr)>) {
        let Some(control) = self.control.upgrade() else {
            return;
        };
        for peer in control.net().peer_table().all_peers() {
            let since = state.nodes.get(&peer.node).map(|m| m.epoch);
            let known = seen.get(&peer.node).map(|(epoch, _)| *epoch);
            // The number of a node that was removed may belong to another machine now.
            let is_same = known.is_none() || known == since;
            if since.is_none() || !is_same {
                let gone = state.gone.get(&peer.node);
                if gone.is_some_and(|g| g.why == Why::Left) {
                    // The node that handled its request to leave still has to send the answer.
                    sleep(FAREWELL).await;
                }
                seen.remove(&peer.node);
                control.leave(peer.node);
                peer.ended().await;
            }
        }
        for (id, member) in &state.nodes {
            let addr = self.reach.finds(*id, member.addr);
            if *id == self.own {
                control.set_cordoned(member.cordoned);
            } else {
                Arc::clone(&control).enter(Node {
                    id: *id,
                    name: member.name.clone(),
                    addr,
                });
            }
            // At first, the peer table has the addresses of the last run, which may be old.
            let now = (member.epoch, member.addr);
            if seen.insert(*id, now) != Some(now) {
                control.readdress(*id, addr);
            }
        }
    }

    /// Passes the liveness epochs on, and records which nodes were declared dead or came back. Whatever this node
    /// shared with such a node ends.
    async fn record_liveness(&self, before: &State, state: &State) {
        let Some(control) = self.control.upgrade() else {
            return;
        };
        let present = state
            .nodes
            .iter()
            .map(|(id, m)| (*id, m.liveness_epoch.current()));
        control.set_present(present.collect());
        for (id, member) in &state.nodes {
            let (peer, now) = (id.get(), member.liveness_epoch);
            let known = before.nodes.get(id).filter(|m| m.epoch == member.epoch);
            let Some(was) = known.map(|k| k.liveness_epoch).filter(|was| *was != now) else {
                continue;
            };
            // The node may have been declared dead and have come back since the last state that was seen here.
            if was.ended.is_none() && !member.misbehaviour.quarantined {
                tracing::warn!(peer, since = was.since, "declared dead by the cluster");
                let since = was.since;
                control
                    .net()
                    .audit()
                    .record(Event::DeclaredDead { peer, since });
            }
            if let Some(since) = now.current() {
                tracing::info!(peer, since, "back in the cluster");
                control
                    .net()
                    .audit()
                    .record(Event::CameBack { peer, since });
            }
        }
    }

    /// Records in the audit log which nodes were accused, quarantined or pardoned.
    fn record_misbehaviour(&self, before: &State, state: &State) {
        let Some(control) = self.control.upgrade() else {
            return;
        };
        for (id, member) in &state.nodes {
            let (peer, now) = (id.get(), &member.misbehaviour);
            let known = before.nodes.get(id).filter(|m| m.epoch == member.epoch);
            let Some(was) = known.map(|k| &k.misbehaviour).filter(|was| *was != now) else {
                continue;
            };
            if was.pardoned != now.pardoned {
                tracing::info!(peer, "pardoned by an administrator");
                control.net().audit().record(Event::Pardoned { peer });
            }
            let is_new =
                |by: &NodeId| was.pardoned != now.pardoned || !was.accusers.contains_key(by);
            for (by, offence) in now.accusers.iter().filter(|(by, _)| is_new(by)) {
                tracing::warn!(peer, %by, "accused of misbehaviour: {offence}");
                control.net().audit().record(Event::Accused {
                    peer,
                    by: by.get(),
                    offence: offence.code(),
                });
            }
            if now.quarantined && (!was.quarantined || was.pardoned != now.pardoned) {
                tracing::error!(peer, "quarantined by the cluster");
                control.net().audit().record(Event::Quarantined { peer });
            }
        }
    }

    /// Keeps the list of nodes for the next start, when the replicated state is not available at first.
    fn note_others(&self, state: &State) {
        // While a cluster is being founded, `node.json` must not exist until this node is in the replicated state.
        let Some(own) = state.nodes.get(&self.own) else {
            return;
        };
        let others = state.nodes.iter().filter(|(id, _)| **id != self.own);
        let others = others.map(|(id, m)| Other {
            node: *id,
            name: m.name.clone(),
            addr: self.reach.finds(*id, m.addr),
        });
        if self.own_node.update(own.addr, others.collect()) {
            self.files.note_change();
        }
    }

    /// Trusts the certificates that `state` trusts, and closes connections that use revoked ones.
    ///
    /// # Errors
    /// When certificates are not valid. The caller has to try again.
    fn trust(&self, before: &State, state: &State) -> Result<(), Error> {
        if !before.authorities().eq(state.authorities())
            || before.revoked != state.revoked
            || !(before.present_certificates()).eq(state.present_certificates())
        {
            self.apply_trusted_cas()?;
        }
        let wanted = |s: &State| {
            let generation = s.cluster.as_ref().map(|c| c.authority.generation);
            (generation, s.nodes.get(&self.own).map(|m| m.fingerprint))
        };
        if wanted(before) != wanted(state) {
            self.credentials.check_renewal();
        }
        Ok(())
    }
}
