// SPDX-License-Identifier: MIT OR Apache-2.0

//! The TCP connections of parked programs to other machines and programs wait behind the module's gate, and go on once.
//!
//! A second start would send other data under the same sequence numbers and nonces. So the right to go on is a file beside the
//! image, which no export or copy contains, and which counts only while the image is parked. Without it, the module gives the
//! program a connection that was reset. Everything here blocks.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use nix::time::ClockId;
use serde::{Deserialize, Serialize};
use ssi::proto::uapi::{ConnectionEnds, MAX_GATED};
use unum_api::subordinate::charged;

use super::error::{Result, unavailable};
use super::store::{CONNECTIONS, Claim, LOST_CONNECTIONS, Store};
use super::{Images, lock};
use crate::base::clock::now_ms;
use crate::base::command;
use crate::base::config::Config;
use crate::membership::local_state::Machine;
use crate::module::gate;
use crate::process::clients::{Reached, listens};
use crate::process::object::{Object, Protocol};
use crate::transport::messages::checkpoint::{Head, Purpose};

/// The format of the file.
const FORMAT: u32 = 2;
/// How long after the park a connection can go on, without the time in which the machine is down. A peer that has sent something gives up much earlier.
const WAITS_FOR_MS: u64 = 3_600_000;
/// The most connections of one user. The module's gate has room for those of eight.
const MAX_OF_USER: usize = MAX_GATED / 8;
/// How long after the start of this daemon a resume waits for the addresses and routes of its connections.
const NETWORK_IN: Duration = Duration::from_secs(45);
/// How long the network of a boot waits for the disk of the store.
const STORE_IN: Duration = Duration::from_mins(1);
/// The flag of an address in `/proc/net/if_inet6` that the kernel has made up for privacy.
const IFA_F_TEMPORARY: u32 = 1;

/// When this daemon has set the gate, at its start.
static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
/// How long the self-test has held up the resumes of this boot.
static EXCUSED: Mutex<Duration> = Mutex::new(Duration::ZERO);

/// Extends the deadlines of all connections that have waited since an earlier boot.
pub(super) fn excuse(delay: Duration) {
    *lock(&EXCUSED) += delay;
}

/// A time by a clock that nobody sets. The system time may be wrong at a boot, and be corrected later.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Uptime {
    /// The kernel's ID of the boot. A soft reboot changes neither that nor the clock.
    boot: String,
    ms: u64,
}

impl Uptime {
    fn now() -> Self {
        let time = ClockId::CLOCK_BOOTTIME.now().map(Duration::from);
        Self {
            boot: unum_api::host::boot("/".as_ref()),
            ms: u64::try_from(time.unwrap_or_default().as_millis()).unwrap_or(u64::MAX),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct Connection {
    local: SocketAddr,
    peer: SocketAddr,
}

impl Connection {
    fn of(ends: &ConnectionEnds) -> Self {
        let name = |ip, port| SocketAddr::new(Ipv6Addr::from(ip).to_canonical(), port);
        Self {
            local: name(ends.local, ends.local_port),
            peer: name(ends.peer, ends.peer_port),
        }
    }

    fn ends(&self) -> ConnectionEnds {
        let octets = |name: SocketAddr| match name.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
            IpAddr::V6(ip) => ip.octets(),
        };
        ConnectionEnds {
            local: octets(self.local),
            peer: octets(self.peer),
            local_port: self.local.port(),
            peer_port: self.peer.port(),
        }
    }

    fn object(&self) -> Object {
        Object::Socket {
            protocol: Protocol::Tcp,
            own: Some(self.local.to_string()),
            peer: Some(self.peer.to_string()),
        }
    }

    /// Whether this machine has the local address, and a route to the peer. Sends nothing.
    fn has_route(&self) -> bool {
        UdpSocket::bind((self.local.ip(), 0)).is_ok_and(|socket| socket.connect(self.peer).is_ok())
    }
}

fn ends_of(connections: &[Connection]) -> Vec<ConnectionEnds> {
    connections.iter().map(Connection::ends).collect()
}

/// The file beside an image.
#[derive(Debug, Serialize, Deserialize)]
struct Waiting {
    format: u32,
    /// A clone of the disk must not continue them.
    machine: Machine,
    parked_ms: u64,
    /// The same moment. Format 1 lacks it.
    #[serde(skip_serializing_if = "Option::is_none")]
    parked_at: Option<Uptime>,
    connections: Vec<Connection>,
}

impl Waiting {
    fn read(store: &Store, id: &str) -> Option<Self> {
        Self::parse(&store.read(&format!("{id}/{CONNECTIONS}")).ok()?)
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let parsed = serde_json::from_slice::<Self>(bytes).ok();
        parsed.filter(|waiting| (1..=FORMAT).contains(&waiting.format))
    }

    fn left_ms(&self, now: &Uptime, excused: Duration) -> u64 {
        let excused_ms = excused.as_millis().try_into().unwrap_or(0);
        WAITS_FOR_MS.saturating_sub(match &self.parked_at {
            Some(then) if then.boot == now.boot => now.ms.saturating_sub(then.ms),
            Some(_) => now.ms.saturating_sub(excused_ms),
            None => now_ms().saturating_sub(self.parked_ms),
        })
    }

    /// Shuts the gate for the rest of their time, if they may still go on. Returns whether it is shut.
    fn shut_gate(&self) -> bool {
        let left_ms = self.left_ms(&Uptime::now(), *lock(&EXCUSED));
        left_ms > 0
            && !self.machine.differs(&Machine::this())
            && gate::shut(&ends_of(&self.connections), Duration::from_millis(left_ms))
                .inspect_err(|e| tracing::warn!("connections cannot wait: {e}"))
                .is_ok()
    }
}

fn is_parked(store: &Store, id: &str) -> bool {
    let head = store.head(id);
    head.is_some_and(|head| head.purpose() == Purpose::Parked)
}

/// Lets the packets of an image's connections pass. They never wait again.
pub(super) fn open_gate(store: &Store, id: &str) {
    let Some(waiting) = Waiting::read(store, id) else {
        return;
    };
    if let Err(e) = gate::open(&ends_of(&waiting.connections)) {
        tracing::warn!(id, "the gate opens only when its time is over: {e}");
    }
    // Until this is done, the next daemon would open the gate.
    let [old, new] =
        [CONNECTIONS, LOST_CONNECTIONS].map(|name| store.settings.directory.join(id).join(name));
    let _ = std::fs::rename(&old, new).or_else(|_| std::fs::remove_file(&old));
}

/// Shuts the gate for the connections of parked programs, and opens it for those of all other images.
pub(super) fn set_gate(store: &Store) {
    LazyLock::force(&STARTED);
    for id in store.names("") {
        let Some(waiting) = Waiting::read(store, &id) else {
            continue;
        };
        if !is_parked(store, &id) || !waiting.shut_gate() {
            open_gate(store, &id);
        }
    }
}

/// Shuts the gate early in a boot, before the network starts, and keeps the IDs of parked sessions free. It waits for a
/// local disk with the store, and changes no image.
pub fn shut_gate_at_boot(config: &Config) {
    let store = Store::of_machine(config);
    store.await_mount(STORE_IN, false);
    super::park::low_ids::pass_over(&store);
    let parked = store.heads().into_iter();
    let parked = parked.filter(|head| is_parked(&store, &head.id));
    let all = Vec::from_iter(parked.filter_map(|head| Waiting::read(&store, &head.id)));
    if !all.is_empty() {
        drop(command::output(["60", "modprobe", "ssi"]));
    }
    for waiting in all {
        waiting.shut_gate();
    }
    super::units::sessions::skip_ids(&store);
}

/// The temporary addresses in the text of `/proc/net/if_inet6`. A boot makes up others.
fn temporary_addresses(text: &str) -> Vec<IpAddr> {
    let address = |line: &str| {
        let mut words = line.split_whitespace();
        let address = u128::from_str_radix(words.next()?, 16).ok()?;
        let flags = u32::from_str_radix(words.nth(3)?, 16).ok()?;
        (flags & IFA_F_TEMPORARY != 0).then(|| Ipv6Addr::from(address).into())
    };
    text.lines().filter_map(address).collect()
}

/// Those of these connections that a boot ends: they lead to a process of this machine which is not among the `peers` of a park, or
/// begin at a temporary address.
pub(super) fn to_others(ends: &[ConnectionEnds], peers: &Reached) -> Vec<Object> {
    let addresses = std::fs::read_to_string("/proc/net/if_inet6").unwrap_or_default();
    ended_by_boot(ends, peers, &temporary_addresses(&addresses))
}

fn ended_by_boot(ends: &[ConnectionEnds], peers: &Reached, temporary: &[IpAddr]) -> Vec<Object> {
    let is_lost = |Connection { local, peer }: &Connection| {
        peer.ip().is_loopback() && !peers.contains(&(*local, *peer)) && !listens(peers, peer.port())
            || temporary.contains(&local.ip())
    };
    let lost = ends.iter().map(Connection::of).filter(is_lost);
    lost.map(|one| one.object()).collect()
}

/// The local connections of the programs that were parked since this time, and whose other ends are in no image. One that a listener
/// among the `peers` had not accepted is still being made, and tries again.
pub(super) fn without_peer(
    store: &Store,
    peers: &Reached,
    since_ms: u64,
) -> Vec<(Arc<Head>, Object)> {
    let (mut reached, mut local) = (Reached::new(), Vec::new());
    for head in store.heads() {
        let Some(waiting) = Waiting::read(store, &head.id) else {
            continue;
        };
        reached.extend(waiting.connections.iter().map(|one| (one.peer, one.local)));
        let is_new =
            |one: &Connection| waiting.parked_ms >= since_ms && one.peer.ip().is_loopback();
        let new = waiting.connections.iter().copied().filter(is_new);
        local.extend(new.map(|one| (Arc::clone(&head), one)));
    }
    local.retain(|(_, Connection { local, peer })| {
        let ends = (*local, *peer);
        !reached.contains(&ends) && (peers.contains(&ends) || !listens(peers, peer.port()))
    });
    let named = local.into_iter().map(|(head, one)| (head, one.object()));
    named.collect()
}

/// Has the connections of a frozen program wait for its resume. Any local user can connect to it, so the local ones are left out if
/// there are too many. Returns whether all wait.
pub(super) fn hold(claim: &Claim, uid: u32, ends: &[ConnectionEnds]) -> Result<bool> {
    let heads = claim.store.heads();
    let own = heads
        .iter()
        .filter(|head| charged(head.uid) == charged(uid));
    let own = own.filter_map(|head| Waiting::read(&claim.store, &head.id));
    let room = MAX_OF_USER.saturating_sub(own.map(|one| one.connections.len()).sum());
    let mut connections = Vec::from_iter(ends.iter().map(Connection::of));
    connections.retain(|one| ends.len() <= room || !one.peer.ip().is_loopback());
    if connections.len() > room {
        return Err(unavailable(format!("its user has more than {MAX_OF_USER}")));
    }
    let waiting = Waiting {
        format: FORMAT,
        machine: Machine::this(),
        parked_ms: now_ms(),
        parked_at: Some(Uptime::now()),
        connections,
    };
    let text = serde_json::to_vec(&waiting).map_err(std::io::Error::other)?;
    claim.write(CONNECTIONS, &text)?;
    waiting
        .shut_gate()
        .then_some(waiting.connections.len() == ends.len())
        .ok_or_else(|| unavailable("the gate cannot be shut"))
}

impl Images {
    /// Leaves the gate shut for those connections of an image that can go on now. Returns whether there may be some, and adds
    /// notes about the others.
    pub(super) fn await_network(
        &self,
        claim: &Claim,
        head: &Head,
        notes: &mut Vec<String>,
    ) -> bool {
        let is_own = head.purpose() == Purpose::Parked && is_parked(&self.store, &claim.id);
        let Some(waiting) = Waiting::read(&self.store, &claim.id).filter(|_| is_own) else {
            let has_lost = is_own && claim.path(LOST_CONNECTIONS).exists();
            notes.extend(has_lost.then(|| "it has lost its TCP connections".to_owned()));
            return false;
        };
        let is_shut = waiting.shut_gate();
        let mut lost = waiting.connections;
        loop {
            lost.retain(|one| !is_shut || !one.has_route());
            if !is_shut || lost.is_empty() || STARTED.elapsed() > NETWORK_IN + *lock(&EXCUSED) {
                break;
            }
            std::thread::sleep(Duration::from_millis(500));
        }
        let Some(first) = lost.first() else {
            return is_shut;
        };
        let why = match is_shut {
            true => format!("there is no route from {}", first.local.ip()),
            false => "it was parked for too long, or on another machine".to_owned(),
        };
        let more = if lost.len() > 1 { " and more" } else { "" };
        notes.push(format!(
            "it has lost its connection to {}{more}, because {why}",
            first.peer
        ));
        gate::open(&ends_of(&lost)).is_ok() && is_shut
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORDED: [&str; 2] = [
        include_str!("recorded/connections-1.json"),
        include_str!("recorded/connections-2.json"),
    ];

    #[test]
    fn connections_of_known_formats_are_read_and_later_ones_are_reset() {
        for text in RECORDED {
            let waiting = Waiting::parse(text.as_bytes()).unwrap();
            assert_eq!(serde_json::to_string(&waiting).unwrap(), text.trim());
            for one in waiting.connections {
                assert_eq!(Connection::of(&one.ends()), one);
            }
        }
        assert!(Waiting::parse(RECORDED[1].replacen(":2,", ":3,", 1).as_bytes()).is_none());
    }

    #[test]
    fn connections_wait_for_an_hour_whatever_the_system_time_says() {
        let mut waiting = Waiting::parse(RECORDED[1].as_bytes()).unwrap();
        waiting.parked_ms = 0;
        let then = waiting.parked_at.clone().unwrap();
        let left = |boot: &str, ms| {
            let boot = boot.to_owned();
            waiting.left_ms(&Uptime { boot, ms }, Duration::ZERO)
        };
        assert_eq!(left(&then.boot, then.ms + 5), WAITS_FOR_MS - 5);
        assert_eq!(left(&then.boot, then.ms + WAITS_FOR_MS), 0);
        assert_eq!(left("the next", 5), WAITS_FOR_MS - 5);
        assert_eq!(left("the next", WAITS_FOR_MS), 0);
        let (boot, ms) = ("the next".to_owned(), WAITS_FOR_MS);
        let after_test = waiting.left_ms(&Uptime { boot, ms }, Duration::from_secs(7));
        assert_eq!(after_test, 7000);
    }

    #[test]
    fn a_park_keeps_a_connection_whose_ends_both_come_back() {
        let temporary = temporary_addresses(
            "20010db8000000000000000000000001 02 40 00 80     eth0
20010db800000000000000000000abcd 02 40 00 21     eth0\n",
        );
        let of = |local: &str, peer: &str| Connection {
            local: local.parse().unwrap(),
            peer: peer.parse().unwrap(),
        };
        let parked = of("127.0.0.1:40000", "127.0.0.1:8888");
        let peers = Reached::from([(parked.local, parked.peer)]);
        let all = [
            of("127.0.0.1:40001", "127.0.0.1:5432"),
            of("[2001:db8::abcd]:40000", "[2001:db8::2]:22"),
            of("[2001:db8::1]:40000", "[2001:db8::2]:22"),
            of("192.0.2.1:40000", "192.0.2.2:22"),
            parked,
        ];
        let ended = ended_by_boot(&ends_of(&all), &peers, &temporary);
        assert_eq!(ended, [all[0].object(), all[1].object()]);
    }
}
