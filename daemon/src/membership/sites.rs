// SPDX-License-Identifier: MIT OR Apache-2.0

//! Which site each node is at, and what the tunnel needs to know of it. The values exist only in a cluster with a gateway.

pub(crate) mod key;
pub(crate) mod loans;
pub(crate) mod mirror;
pub(crate) mod plan;
pub(crate) mod question;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};
use ssi::proto::id::NodeId;
use unum_api::failure::Failure;
pub(crate) use unum_api::failure::bad;
use unum_api::site::MAIN;
use unum_state::reach::Reach;
use unum_state::{Refusal, State, Unique};

use self::key::Key;
use super::{Membership, stored};
use crate::base::clock::now_ms;

/// Only administrators can read these values.
pub(crate) const PREFIX: &str = "unum/sites/";
pub(crate) const NODES: &str = "unum/sites/nodes";
pub(crate) const TOKENS: &str = "unum/sites/tokens";
/// A record is written before its node joins, or its token exists. So long it is kept without them.
pub(crate) const PENDING_MS: u64 = 5 * 60_000;
const MAX_PENDING: usize = 32;

/// UIDs by name.
pub(crate) type Users = BTreeMap<String, u32>;

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Record {
    /// That of its member.
    pub nonce: Unique,
    pub made_ms: u64,
    pub site: String,
    /// Those for whom an edge node may speak.
    pub users: Users,
    pub key: Key,
    /// Its half of each preshared key.
    pub secret: Key,
    /// The address of a far server in its own network.
    pub local: Option<IpAddr>,
    /// Where all sites reach a gateway.
    pub endpoint: Option<String>,
}

/// What becomes of a machine that joins with a token. With users, it is an edge node.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Ticket {
    pub token: String,
    pub made_ms: u64,
    pub slot: u8,
    pub site: String,
    pub users: Users,
}

/// What such a machine says of itself.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Application {
    pub site: Option<String>,
    pub is_edge: bool,
    pub key: Key,
}

/// The records of the members.
pub(crate) struct Sites(pub BTreeMap<NodeId, Record>);

impl Sites {
    pub(crate) fn of(state: &State) -> Self {
        let all: Vec<Record> = stored::read(state, NODES).unwrap_or_default();
        let member = |record: Record| {
            Some((
                *state
                    .nodes
                    .iter()
                    .find(|one| one.1.nonce == record.nonce)?
                    .0,
                record,
            ))
        };
        Self(all.into_iter().filter_map(member).collect())
    }

    pub(crate) fn name(&self, node: NodeId) -> &str {
        self.0.get(&node).map_or(MAIN, |record| &record.site)
    }

    pub(crate) fn are_apart(&self, one: NodeId, other: NodeId) -> bool {
        self.name(one) != self.name(other)
    }

    pub(crate) fn gateways(&self) -> impl Iterator<Item = NodeId> {
        self.0
            .iter()
            .filter(|one| one.1.endpoint.is_some())
            .map(|one| *one.0)
    }

    /// The gateway that passes on the packets between nodes that have no open port. A drain makes way for the next one.
    pub(crate) fn relay(&self, state: &State) -> Option<NodeId> {
        self.gateways().min_by_key(|node| {
            state.nodes.get(node).map(|m| {
                (
                    m.liveness_epoch.ended.is_some(),
                    m.cordoned,
                    self.name(*node) != MAIN,
                )
            })
        })
    }

    /// Those among `able` that may vote: a gateway of each site if three have one, and otherwise the nodes of one site. A
    /// gateway without `merit` is down.
    pub(crate) fn electable<R: Ord>(
        &self,
        able: &BTreeSet<NodeId>,
        leader: NodeId,
        merit: impl Fn(NodeId) -> Option<R>,
    ) -> BTreeSet<NodeId> {
        let mut gateways = Vec::from_iter(
            self.gateways()
                .filter(|node| able.contains(node) && merit(*node).is_some()),
        );
        gateways.sort_by_key(|node| merit(*node));
        let best = BTreeMap::from_iter(gateways.into_iter().map(|node| (self.name(node), node)));
        if best.len() >= 3 {
            return best.into_values().collect();
        }
        let site = able
            .iter()
            .map(|node| self.name(*node))
            .min_by_key(|site| (*site != MAIN, *site != self.name(leader)));
        able.iter()
            .copied()
            .filter(|node| Some(self.name(*node)) == site)
            .collect()
    }
}

/// Other sites know only the keys of the gateways, so they could not even find a new one.
pub(crate) fn must_keep_gateway(state: &State, without: NodeId) -> Result<(), Failure> {
    let is_needed = state
        .nodes
        .keys()
        .any(|node| *node != without && state.reach(*node) != Some(Reach::Main));
    if is_needed && Sites::of(state).gateways().eq([without]) {
        return Err(Failure::declined(
            "only-gateway",
            "the nodes of other sites need a gateway: open another one first",
        ));
    }
    Ok(())
}

impl Membership {
    pub(crate) fn sites(&self) -> Sites {
        Sites::of(&self.state())
    }

    /// Writes a record, and drops those of former nodes.
    pub(crate) async fn put_record(&self, new: &Record, is_of_member: bool) -> Result<(), Failure> {
        stored::change(self, NODES, |state, all: &mut Vec<Record>| {
            let is_member = |record: &Record| state.nodes.values().any(|m| m.nonce == record.nonce);
            if is_member(new) != is_of_member || all.is_empty() && new.endpoint.is_none() {
                return Err(Refusal::ChangedMeanwhile.into());
            }
            all.retain(|old| {
                old.nonce != new.nonce
                    && (is_member(old) || old.made_ms.abs_diff(now_ms()) < PENDING_MS)
            });
            // The packets of that node would go to this one.
            if all.iter().any(|old| old.key == new.key) {
                return Err(bad("another node has that key"));
            }
            if !is_of_member && all.len() >= state.nodes.len() + MAX_PENDING {
                return Err(Failure::Unavailable(
                    "too many machines have tried to join: wait five minutes".into(),
                ));
            }
            all.push(new.clone());
            Ok(())
        })
        .await
    }

    /// What a machine with this token becomes. That is the administrator's choice, and not its own.
    pub(super) async fn place(
        &self,
        state: &State,
        token: &str,
        nonce: Unique,
        application: &[u8],
    ) -> Result<Reach, Failure> {
        let ticket = stored::read::<Ticket>(state, TOKENS)?
            .into_iter()
            .find(|ticket| ticket.token == token);
        let (ticket, asked): (_, Application) = match (ticket, serde_json::from_slice(application))
        {
            (None, _) if application.is_empty() => return Ok(Reach::Main),
            (Some(ticket), Ok(asked)) => (ticket, asked),
            _ => {
                return Err(bad(
                    "the token is for another kind of node: use the whole line that was printed with it",
                ));
            }
        };
        if asked.is_edge == ticket.users.is_empty()
            || asked.site.is_some_and(|site| site != ticket.site)
        {
            let kind = if ticket.users.is_empty() {
                "a server"
            } else {
                "an edge node"
            };
            return Err(bad(format!(
                "the token is for {kind} at the site {}",
                ticket.site
            )));
        }
        let is_new = state.nodes.values().all(|m| m.nonce != nonce);
        if is_new
            && state
                .tokens
                .get(token)
                .is_some_and(|t| t.uses_left > 0 && t.expires_ms > now_ms())
        {
            let Ticket { site, users, .. } = ticket;
            let new = Record {
                nonce,
                made_ms: now_ms(),
                site,
                users,
                key: asked.key,
                secret: Key::random()?,
                local: None,
                endpoint: None,
            };
            self.put_record(&new, false).await?;
        }
        Ok(if asked.is_edge {
            Reach::Edge
        } else {
            Reach::Far
        })
    }
}
