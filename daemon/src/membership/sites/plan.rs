// SPDX-License-Identifier: MIT OR Apache-2.0

//! With whom a node exchanges packets: with each gateway, and with the servers of its site. The relay passes on the rest.

use std::net::{Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};
use ssi::proto::id::NodeId;
use unum_state::State;
use unum_state::reach::{self, Reach};

use super::key::Key;
use super::{Record, Sites, TOKENS, Ticket};
use crate::base::clock::now_ms;
use crate::membership::stored;

/// The tunnel of one node. It has no secret of others.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Plan {
    pub address: Ipv4Addr,
    /// That of its daemon, and of WireGuard.
    pub port: u16,
    pub is_gateway: bool,
    pub peers: Vec<Neighbour>,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(crate) struct Neighbour {
    pub address: Ipv4Addr,
    pub key: Key,
    pub preshared: Key,
    /// Without one, it has to speak first.
    pub endpoint: Option<String>,
    /// Whether this node has to keep the way from it open.
    pub is_far: bool,
    pub is_relay: bool,
}

impl Plan {
    pub(crate) fn of(state: &State, own: NodeId) -> Option<Self> {
        let sites = Sites::of(state);
        let (here, relay) = (sites.0.get(&own)?, sites.relay(state));
        let local = |node: NodeId, record: &Record| {
            let addr = state.nodes.get(&node)?.addr;
            let ip = if Reach::of(node, addr) == Reach::Main {
                addr.ip()
            } else {
                record.local?
            };
            Some(SocketAddr::new(ip, addr.port()).to_string())
        };
        let neighbour = |(&node, there): (&NodeId, &Record)| {
            let near = local(own, here)
                .and(local(node, there))
                .filter(|_| here.site == there.site);
            let is_far = near.is_none() && there.endpoint.is_some();
            let endpoint = near.or(there.endpoint.clone());
            (node != own && (endpoint.is_some() || here.endpoint.is_some())).then_some(Neighbour {
                address: state.reach(node)?.in_tunnel(node),
                key: there.key,
                preshared: here.secret.with(there.secret),
                endpoint,
                is_far,
                is_relay: Some(node) == relay,
            })
        };
        // One that is used up still counts, because the answer to a join may have been lost.
        let joiner = |ticket: Ticket| {
            let token = state
                .tokens
                .get(&ticket.token)
                .filter(|t| t.expires_ms > now_ms() && here.endpoint.is_some())?;
            let [private, preshared] = Key::of_token(token.secret);
            let key = private.public().ok()?;
            Some(Neighbour {
                address: reach::of_joiner(ticket.slot),
                key,
                preshared,
                endpoint: None,
                is_far: false,
                is_relay: false,
            })
        };
        let joiners = stored::read(state, TOKENS)
            .unwrap_or_default()
            .into_iter()
            .filter_map(joiner);
        Some(Self {
            address: state.reach(own)?.in_tunnel(own),
            port: state.nodes.get(&own)?.addr.port(),
            is_gateway: here.endpoint.is_some(),
            peers: sites
                .0
                .iter()
                .filter_map(neighbour)
                .chain(joiners)
                .collect(),
        })
    }
}
