// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps the tunnel as the membership demands.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ssi::proto::id::NodeId;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use unum_api::failure::{Failure, in_full};
use unum_api::site::MAIN;
use unum_state::reach::{self, Reach};

use super::interface;
use crate::base::clock::now_ms;
use crate::membership::Membership;
use crate::membership::local_state::{Store, Tunnel};
use crate::membership::sites::key::Key;
use crate::membership::sites::plan::Plan;
use crate::membership::sites::question::{Question, decoded};
use crate::membership::sites::{NODES, Record, Sites, Users, bad};
use crate::this_node::{LOOK_IN, ThisNode, blocking};
use crate::transport::liveness;

const TICK: Duration = Duration::from_secs(2);
/// Names get other addresses, and a reload of the firewall removes the rules. The second is for a node that hears nobody.
const AGAIN: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(10));

#[derive(Debug)]
pub(crate) struct Keeper {
    node: Arc<ThisNode>,
    store: Store,
    /// What the interface has, and since when.
    applied: Mutex<Option<(Tunnel, Instant)>>,
}

/// The plan for a node by the state on this one, and how recent that is at least.
pub(super) fn known_plan(membership: &Membership, of: NodeId) -> Option<(u64, Plan)> {
    Some((
        membership.status().last_applied?,
        Plan::of(&membership.state(), of)?,
    ))
}

impl Keeper {
    pub(crate) fn new(node: &Arc<ThisNode>, store: Store) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            store,
            applied: Mutex::default(),
        })
    }

    async fn save(&self, tunnel: Option<Tunnel>) -> Result<(), Failure> {
        let store = self.store.clone();
        blocking(move || store.save_tunnel(tunnel))
            .await?
            .map_err(|e| Failure::Unavailable(in_full(&e)))
    }

    /// The tunnel of the last run, or a new one without peers.
    async fn begin(&self) -> Result<(Tunnel, Instant), Failure> {
        let (own, store) = (self.node.own(), self.store.clone());
        let stored = blocking(move || store.tunnel())
            .await?
            .map_err(|e| Failure::Unavailable(in_full(&e)))?;
        let port = self
            .node
            .peer_table()
            .node(own)
            .map_or(0, |own| own.addr.port());
        let plan = Plan {
            address: self.node.peer_table().reach().in_tunnel(own),
            port,
            is_gateway: false,
            peers: Vec::new(),
        };
        let tunnel = stored.clone().unwrap_or(Tunnel {
            private: Key::random()?,
            index: 0,
            plan,
        });
        interface::apply(tunnel.private, &tunnel.plan).await?;
        if stored.is_none() {
            self.save(Some(tunnel.clone())).await?;
        }
        Ok((tunnel, Instant::now()))
    }

    /// Writes the record of this server, if that changes it.
    async fn describe(&self, private: Key, edit: impl FnOnce(&mut Record)) -> Result<(), Failure> {
        let (membership, own, key) = (self.node.membership()?, self.node.own(), private.public()?);
        let state = membership.read().await?;
        let (old, nonce) = (
            Sites::of(&state).0.remove(&own),
            state
                .nodes
                .get(&own)
                .ok_or(Failure::unreachable(own))?
                .nonce,
        );
        let (site, users) = (MAIN.to_owned(), Users::new());
        let first = Record {
            nonce,
            made_ms: now_ms(),
            site,
            users,
            key,
            secret: Key::random()?,
            local: None,
            endpoint: None,
        };
        let mut new = Record {
            key,
            ..old.clone().unwrap_or(first)
        };
        edit(&mut new);
        if Some(&new) != old.as_ref() {
            membership.put_record(&new, true).await?;
        }
        Ok(())
    }

    pub(crate) async fn set_gateway(&self, endpoint: Option<String>) -> Result<(), Failure> {
        let (membership, own) = (self.node.membership()?, self.node.own());
        let state = membership.read().await?;
        if endpoint.is_none() && Sites::of(&state).gateways().all(|node| node == own) {
            if state.main_site().count() < state.nodes.len() {
                return Err(Failure::declined(
                    "only-gateway",
                    "the nodes of other sites need a gateway: open another one first",
                ));
            }
            return membership
                .write(NODES.to_owned(), None, None)
                .await
                .map(drop);
        }
        if let Some((node, _)) = state
            .main_site()
            .find(|one| reach::is_reserved(one.1.addr.ip()))
        {
            return Err(bad(format!("{node} has an address that the tunnel needs")));
        }
        // An older release would show the keys to all users, and admit an edge node as a server.
        if let Some(peer) = self
            .node
            .peers()
            .iter()
            .find(|peer| peer.release().is_none() && state.kv.get(NODES).is_none())
        {
            return Err(Failure::unreachable(peer.node));
        }
        let mut applied = self.applied.lock().await;
        let private = applied.insert(self.begin().await?).0.private;
        self.describe(private, |record| record.endpoint = endpoint)
            .await?;
        membership.read().await.map(drop)
    }

    /// The latest plan. This node may lack the entries by which it would reach the leader, so it also asks others.
    async fn latest(&self, membership: &Membership, asks: bool) -> Option<(u64, Plan)> {
        let mut peers = self.node.peer_table().all_peers();
        peers.retain(|peer| asks && !peer.is_edge && peer.state() == liveness::State::Up);
        let told = join_all(
            peers
                .iter()
                .map(|peer| Question::Plan.ask(peer, Vec::new(), LOOK_IN)),
        )
        .await;
        let told = told
            .into_iter()
            .filter_map(|json| decoded(&json.ok()?).ok()?);
        told.chain(known_plan(membership, self.node.own()))
            .max_by_key(|one| one.0)
    }

    async fn step(&self, membership: &Membership) -> Result<(), Failure> {
        let (own, reach, mut applied) = (
            self.node.own(),
            self.node.peer_table().reach(),
            self.applied.lock().await,
        );
        let is_first = applied.is_none();
        let (tunnel, since) = match &mut *applied {
            Some(applied) => applied,
            None => applied.insert(self.begin().await?),
        };
        let servers = self
            .node
            .peer_table()
            .all_peers()
            .into_iter()
            .filter(|peer| !peer.is_edge);
        let misses = servers
            .into_iter()
            .any(|peer| peer.state() != liveness::State::Up);
        let has_quorum = membership.status().has_majority;
        let is_due = since.elapsed() > if has_quorum { AGAIN.0 } else { AGAIN.1 };
        super::distance::follow(&self.node, is_due);
        if misses {
            interface::knock(&tunnel.plan);
        }
        let latest = self
            .latest(membership, reach != Reach::Main && (misses || is_due))
            .await;
        let news = latest.filter(|(index, plan)| *index >= tunnel.index && *plan != tunnel.plan);
        if let Some((index, plan)) = news {
            if plan.peers.len() < tunnel.plan.peers.len() {
                // A node that leaves still waits for the answer.
                sleep(TICK).await;
            }
            interface::apply(tunnel.private, &plan).await?;
            self.save(Some(Tunnel {
                index,
                plan: plan.clone(),
                ..*tunnel
            }))
            .await?;
            (tunnel.index, tunnel.plan) = (index, plan);
        } else if is_due {
            *since = Instant::now();
            interface::apply(tunnel.private, &tunnel.plan).await?;
        }
        if reach == Reach::Edge || !has_quorum {
            return Ok(());
        }
        if reach == Reach::Main && membership.state().kv.get(NODES).is_none() {
            if membership.read().await?.kv.get(NODES).is_none() {
                interface::remove().await;
                self.save(None).await?;
                *applied = None;
            }
            return Ok(());
        }
        let is_known = membership
            .sites()
            .0
            .get(&own)
            .is_some_and(|record| reach == Reach::Main || record.local.is_some());
        if is_first || is_due || !is_known {
            let mut local = None;
            if let Some(endpoint) = tunnel
                .plan
                .peers
                .iter()
                .find_map(|peer| peer.endpoint.as_ref())
                .filter(|_| reach == Reach::Far)
            {
                local = interface::resolved(endpoint).await.map(|route| route.1);
            }
            // The next plan must not wait for this.
            let described = timeout(
                LOOK_IN,
                self.describe(tunnel.private, |record| {
                    record.local = local.or(record.local)
                }),
            );
            described.await.unwrap_or(Ok(()))?;
        }
        Ok(())
    }

    /// Runs for as long as the node does. Without a gateway it sleeps.
    pub(crate) async fn tend(self: Arc<Self>) {
        let Ok(membership) = self.node.membership() else {
            return;
        };
        let (mut states, mut complaint) = (membership.watch(), String::new());
        let mut is_needed = !matches!(self.store.tunnel(), Ok(None));
        while is_needed
            || states
                .wait_for(|state| state.kv.get(NODES).is_some())
                .await
                .is_ok()
        {
            let said = self
                .step(membership)
                .await
                .err()
                .map(|f| f.to_string())
                .unwrap_or_default();
            if said != complaint && !said.is_empty() {
                tracing::error!("{said}");
            }
            is_needed =
                self.applied.lock().await.is_some() || !matches!(self.store.tunnel(), Ok(None));
            sleep(if said.is_empty() { TICK } else { AGAIN.1 }).await;
            complaint = said;
        }
    }
}
