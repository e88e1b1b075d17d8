// SPDX-License-Identifier: MIT OR Apache-2.0

//! A machine at another site joins through the tunnel, with keys that follow from its token.

use std::net::{IpAddr, SocketAddr, SocketAddrV4};

use tokio::time::timeout;
use unum_api::admin::CreateTokenParameters;
use unum_api::failure::Failure;
use unum_api::site::MAIN;
use unum_state::reach::{self, Reach};
use unum_state::{Refusal, State, check_name};

use super::interface;
use crate::base::clock::now_ms;
use crate::base::{config, standing};
use crate::membership::sites::key::Key;
use crate::membership::sites::plan::{Neighbour, Plan};
use crate::membership::sites::{PENDING_MS, Sites, TOKENS, Ticket, Users, bad};
use crate::membership::{Membership, stored};
use crate::pki::Token;
use crate::this_node::{ASK_IN, blocking};

const MAX_USERS: usize = 16;
const MAX_HOST_BYTES: usize = 253;

/// `HOST[:PORT]`, with its port.
pub(crate) fn endpoint(text: &str, port: u16) -> Result<String, Failure> {
    let is_usable = |ip: IpAddr| {
        !ip.is_unspecified() && !ip.is_multicast() && !ip.is_loopback() && !reach::is_reserved(ip)
    };
    let found = match config::address(text, port) {
        Some(addr) => (is_usable(addr.ip()) && addr.port() != 0).then(|| addr.to_string()),
        None => {
            let (host, port) = text.split_once(':').map_or((text, port), |(host, port)| {
                (host, port.parse().unwrap_or(0))
            });
            let is_name = host
                .to_ascii_lowercase()
                .split('.')
                .all(|label| check_name(label).is_ok());
            (is_name
                && host.len() <= MAX_HOST_BYTES
                && host.contains(char::is_alphabetic)
                && port != 0)
                .then(|| format!("{host}:{port}"))
        }
    };
    found.ok_or_else(|| {
        bad(format!(
            "{text:?} is no name or address of a machine, with or without a port"
        ))
    })
}

/// Blocks.
fn users(names: Vec<String>) -> Result<Users, Failure> {
    if !(1..=MAX_USERS).contains(&names.len()) {
        return Err(bad(format!("an edge node has 1 to {MAX_USERS} users")));
    }
    let with_uid = |name: String| match standing::user_id(&name)? {
        0 => Err(bad("root is no user of an edge node")),
        uid => super::edge::must_be_unprivileged(&name, uid).map(|()| (name, uid)),
    };
    names.into_iter().map(with_uid).collect()
}

/// Says what a token is for, before it exists. Returns the endpoint of a gateway, and the argument of `--tunnel`.
pub(crate) async fn issue(
    membership: &Membership,
    token: &Token,
    p: &CreateTokenParameters,
) -> Result<(String, String), Failure> {
    let (names, site) = (
        p.edge_users.clone(),
        p.site.clone().unwrap_or_else(|| "edge".to_owned()),
    );
    let users = blocking(move || names.map(users).transpose())
        .await??
        .unwrap_or_default();
    check_name(&site)?;
    if site == MAIN && users.is_empty() {
        return Err(bad("a server of the main site joins without --site"));
    }
    let state = membership.read().await?;
    let sites = Sites::of(&state);
    let relay = sites
        .relay(&state)
        .and_then(|node| Some((node, sites.0.get(&node)?, state.nodes.get(&node)?)));
    let (node, gateway, member) = relay.ok_or_else(|| {
        Failure::declined(
            "no-tunnel",
            "the cluster has no gateway: run `ssictl site open`",
        )
    })?;
    let late = |state: &State| {
        let sites = Sites::of(state);
        state
            .servers()
            .find(|one| !sites.0.contains_key(one.0) && one.1.liveness_epoch.ended.is_none())
            .map(|one| *one.0)
    };
    drop(
        timeout(
            ASK_IN,
            membership.watch().wait_for(|state| late(state).is_none()),
        )
        .await,
    );
    if let Some(late) = late(&membership.state()) {
        return Err(Failure::declined(
            "no-tunnel",
            format!(
                "{late} has no tunnel yet: it needs unum-sites, with wireguard-tools and nftables; see its journal"
            ),
        ));
    }
    stored::change(membership, TOKENS, |state, all: &mut Vec<Ticket>| {
        // Without its ticket, a token would admit a server.
        all.retain(|old| {
            state.tokens.contains_key(&old.token) || old.made_ms.abs_diff(now_ms()) < PENDING_MS
        });
        let slot = (1..u8::MAX)
            .find(|slot| all.iter().all(|old| old.slot != *slot))
            .ok_or(Refusal::TooManyTokens)?;
        all.push(Ticket {
            token: token.id().to_owned(),
            made_ms: now_ms(),
            slot,
            site: site.clone(),
            users: users.clone(),
        });
        Ok(())
    })
    .await?;
    let all: Vec<Ticket> = stored::read(&*membership.read().await?, TOKENS)?;
    let slot = all
        .iter()
        .find(|ticket| ticket.token == token.id())
        .ok_or(Refusal::ChangedMeanwhile)?
        .slot;
    let door = Reach::Far.finds(node, member.addr);
    Ok((
        gateway.endpoint.clone().unwrap_or_default(),
        format!("{slot},{door},{}", String::from(gateway.key)),
    ))
}

/// Opens the tunnel that a token gives. Returns the address of the gateway's daemon in it.
pub(crate) async fn approach(
    gateway: &str,
    tunnel: &str,
    token: &str,
    port: u16,
) -> Result<SocketAddr, Failure> {
    let read = || {
        let [slot, door, key] = Vec::from_iter(tunnel.split(',')).try_into().ok()?;
        let door = door
            .parse::<SocketAddrV4>()
            .ok()
            .filter(|door| reach::is_reserved((*door.ip()).into()))?;
        Some((
            slot.parse().ok()?,
            door,
            Key::try_from(key.to_owned()).ok()?,
            token.parse::<Token>().ok()?,
        ))
    };
    let (slot, door, key, token) = read().ok_or_else(|| bad("--tunnel or --token is damaged"))?;
    let ([private, preshared], endpoint) =
        (Key::of_token(token.secret_hash()), endpoint(gateway, port)?);
    interface::resolved(&endpoint)
        .await
        .ok_or_else(|| Failure::Unavailable(format!("{endpoint} has no address with a route")))?;
    let peers = vec![Neighbour {
        address: *door.ip(),
        key,
        preshared,
        endpoint: Some(endpoint),
        is_far: true,
        is_relay: false,
    }];
    interface::apply(
        private,
        &Plan {
            address: reach::of_joiner(slot),
            port,
            is_gateway: false,
            peers,
        },
    )
    .await?;
    Ok(door.into())
}
