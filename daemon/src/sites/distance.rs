// SPDX-License-Identifier: MIT OR Apache-2.0

//! How far other sites are. Rates are measured only when somebody asks.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use ssi::proto::id::NodeId;
use tokio::sync::Mutex;
use tokio::time::timeout;
use unum_api::failure::Failure;
use unum_api::site::Site;
use unum_state::reach::Reach;

use crate::membership::sites::Sites;
use crate::membership::sites::question::Question;
use crate::this_node::{ASK_IN, ThisNode};
use crate::transport::peer::Peer;

const FRESH_FOR: Duration = Duration::from_mins(5);
const PART_BYTES: u32 = 64 << 10;
/// Bursts double up to so many parts, or until one takes this long. Heartbeats wait behind them.
const MAX_PARTS: u32 = 32;
const LONG: Duration = Duration::from_millis(500);

/// By site, or by node across the line of an edge node. One is measured at a time, because they share the line.
static KNOWN: Mutex<BTreeMap<String, Distance>> = Mutex::const_new(BTreeMap::new());

#[derive(Clone, Copy)]
struct Distance {
    at: Instant,
    round_trip: Duration,
    bytes_per_s: u64,
}

impl Distance {
    fn cost(self, bytes: u64) -> String {
        format!(
            "{} ms away: {} MiB take about {} s",
            self.round_trip.as_millis(),
            bytes.div_ceil(1 << 20),
            bytes.div_ceil(self.bytes_per_s)
        )
    }
}

async fn burst(peer: &Peer, parts: u32, bytes: u32) -> Option<Duration> {
    let begun = Instant::now();
    try_join_all((0..parts).map(|_| Question::Echo.ask(peer, vec![0; bytes as usize], ASK_IN)))
        .await
        .ok()?;
    Some(begun.elapsed())
}

async fn measure(peer: &Peer) -> Option<Distance> {
    let (mut round_trip, mut bytes_per_s) = (Duration::MAX, 1);
    for _ in 0..3 {
        round_trip = round_trip.min(burst(peer, 1, 0).await?);
    }
    for parts in (0..=MAX_PARTS.ilog2()).map(|k| 1 << k) {
        let time = burst(peer, parts, PART_BYTES).await?;
        bytes_per_s =
            bytes_per_s.max(u64::from(parts * PART_BYTES) * 1_000_000 / micros(time).max(1));
        if time > LONG + 4 * round_trip {
            break;
        }
    }
    Some(Distance {
        at: Instant::now(),
        round_trip,
        bytes_per_s,
    })
}

pub(crate) fn micros(time: Duration) -> u64 {
    time.as_micros().try_into().unwrap_or(u64::MAX)
}

async fn to(node: &ThisNode, sites: &Sites, site: &str) -> Option<Distance> {
    let is_there = |peer: &Peer| sites.name(peer.node) == site && node.is_up(peer.node);
    let peer = node
        .peers()
        .into_iter()
        .find(is_there)
        .filter(|peer| sites.are_apart(node.own(), peer.node))?;
    of(&peer, site).await
}

async fn of(peer: &Peer, site: &str) -> Option<Distance> {
    let mut known = timeout(ASK_IN, KNOWN.lock()).await.ok()?;
    known.retain(|_, distance| distance.at.elapsed() < FRESH_FOR);
    if !known.contains_key(site) {
        known.insert(site.to_owned(), measure(peer).await?);
    }
    known.get(site).copied()
}

pub(crate) async fn all(node: &ThisNode) -> Result<Vec<Site>, Failure> {
    let state = node.membership()?.state();
    let (sites, mut all) = (&Sites::of(&state), BTreeMap::<_, Site>::new());
    for &one in state.nodes.keys() {
        let (site, number) = (
            all.entry(sites.name(one)).or_default(),
            u32::from(one.get()),
        );
        site.gateways
            .extend(sites.gateways().any(|node| node == one).then_some(number));
        if state.reach(one) == Some(Reach::Edge) {
            &mut site.edges
        } else {
            &mut site.servers
        }
        .push(number);
    }
    let mut measured = Vec::new();
    for (name, site) in all {
        measured.push(async move {
            let far = to(node, sites, name).await;
            let (round_trip_us, bytes_per_s) = far
                .map(|far| (micros(far.round_trip), far.bytes_per_s))
                .unzip();
            Site {
                name: name.to_owned(),
                round_trip_us,
                bytes_per_s,
                ..site
            }
        });
    }
    Ok(join_all(measured).await)
}

/// What a user should know before a program with so much memory moves to another site.
pub(crate) async fn note(node: &ThisNode, pid: u32, target: NodeId, bytes: u64) -> Option<String> {
    let sites = node.membership().ok()?.sites();
    let far = to(node, &sites, sites.name(target)).await?;

    let home = NodeId::of_pid(pid).filter(|home| sites.are_apart(*home, target));
    let tied = home.map(|home| format!("; its terminal, connections and local files stay on {home}, and it ends if the sites lose each other"));
    Some(format!(
        "{target} is at another site, {}{}",
        far.cost(bytes),
        tied.unwrap_or_default()
    ))
}

/// The same for a move to or from an edge node.
pub(crate) async fn time_for(node: &ThisNode, target: NodeId, bytes: u64) -> Option<String> {
    Some(format!(
        "{target} is {}",
        of(&node.peer(target)?, &format!("node {target}"))
            .await?
            .cost(bytes)
    ))
}

/// Has the deadlines for the nodes behind the tunnel follow their round trips.
pub(super) fn follow(node: &ThisNode, is_due: bool) {
    let Ok(sites) = node.membership().map(|membership| membership.sites()) else {
        return;
    };
    let is_apart = |peer: &Peer| {
        peer.is_edge
            || node.peer_table().reach() == Reach::Edge
            || sites.are_apart(node.own(), peer.node)
    };
    for peer in
        node.peer_table().all_peers().into_iter().filter(|peer| {
            is_apart(peer) && node.is_up(peer.node) && (is_due || peer.slack_ms() == 0)
        })
    {
        tokio::spawn(async move {
            burst(&peer, 1, 0)
                .await
                .map(|time| peer.set_round_trip(time))
        });
    }
}
