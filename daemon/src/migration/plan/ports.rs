// SPDX-License-Identifier: MIT OR Apache-2.0

//! The ports that a process tree takes along when it leaves for good, and their names at the target. In a move, the modules decide
//! which of them go along, and whether they are free. Everything here blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{SockType, getpeername, getsockname, getsockopt, sockopt};
use ssi::proto::id::NodeId;
use ssi::proto::uapi::{MAX_VALUE_BYTES, NewName};
use unum_api::failure::Failure;
use zerocopy::IntoBytes;

use super::counters::read;
use super::port_names::{first, ip_name, is_everywhere, mapped};
use crate::process::sockets::Holder;
use crate::process::{proc, ties};
use crate::transport::messages::plan::{Fit, Port};

/// The code of a refusal because a port is not free at the target.
pub const PORT_IN_USE: &str = "port-in-use";

/// How many ports of one program a report names.
const MAX_NAMED: usize = 64;
/// How many a target is asked for.
const MAX_ASKED: usize = MAX_VALUE_BYTES / size_of::<NewName>();
/// How many of its sockets are looked at.
const MAX_SOCKETS: usize = 65536;
/// The ports below this one are those of well-known services.
const FIRST_USER_PORT: u16 = 1024;

/// A TCP or UDP socket.
#[derive(Debug)]
struct Socket {
    name: SocketAddr,
    peer: Option<SocketAddr>,
    is_udp: bool,
    is_v6_only: bool,
    /// Whether it waits for anybody.
    is_open: bool,
    /// Whether one of the processes is connected to it.
    has_client: bool,
    /// A PID and a descriptor for each use.
    holders: Vec<(u32, u32)>,
    /// The name that it had before an earlier move.
    first: Option<SocketAddr>,
    /// Its name at the target, and whether that is taken.
    there: (SocketAddr, bool),
}

impl Socket {
    fn of(socket: &OwnedFd) -> Option<Self> {
        let name = ip_name(&getsockname(socket.as_raw_fd()).ok()?).filter(|n| n.port() != 0)?;
        let peer = getpeername(socket.as_raw_fd())
            .ok()
            .and_then(|p| ip_name(&p));
        let (is_udp, is_open) = match getsockopt(socket, sockopt::SockType).ok()? {
            SockType::Datagram => (true, peer.is_none()),
            SockType::Stream => (false, getsockopt(socket, sockopt::AcceptConn).ok()?),
            _ => return None,
        };
        Some(Self {
            name,
            peer,
            is_udp,
            is_v6_only: getsockopt(socket, sockopt::Ipv6V6Only) == Ok(true),
            is_open,
            has_client: false,
            holders: Vec::new(),
            first: None,
            there: (name, false),
        })
    }

    fn pid(&self) -> u32 {
        self.holders.first().map_or(0, |h| h.0)
    }

    fn protocol(&self) -> &'static str {
        if self.is_udp { "UDP" } else { "TCP" }
    }

    fn name_there(&self) -> String {
        format!("{} {}", self.protocol(), self.there.0)
    }

    /// Whether it gets a port that it never had.
    fn gets_any_port(&self) -> bool {
        ![self.name, self.first.unwrap_or(self.name)]
            .map(|n| n.port())
            .contains(&self.there.0.port())
    }
}

/// The refusal of a node on which the port with this name is not free.
pub fn in_use(node: NodeId, name: &str) -> Failure {
    Failure::declined(PORT_IN_USE, format!("{name} is not free on {node}"))
}

/// The inode numbers of the sockets of a process.
fn sockets_of(pid: u32) -> impl Iterator<Item = u64> {
    let entries = fs::read_dir(proc::living(pid).join("fd"));
    entries.into_iter().flatten().filter_map(|entry| {
        let link = fs::read_link(entry.ok()?.path()).ok()?;
        link.to_str()?
            .strip_prefix("socket:[")?
            .strip_suffix(']')?
            .parse()
            .ok()
    })
}

/// The sockets that these processes have in the network of this node, by their inode numbers.
fn all_sockets(pids: &[u32]) -> BTreeMap<u64, Socket> {
    let mut all = BTreeMap::new();
    let network = |pid| fs::read_link(proc::living(pid).join("ns/net")).ok();
    let own = network(std::process::id());
    for &pid in pids.iter().filter(|pid| network(**pid) == own) {
        let holder = std::cell::LazyCell::new(|| Holder::open(pid));
        let open = ties::open_here(pid);
        for open in open.iter().filter(|open| open.name.starts_with(b"socket:")) {
            if all.len() < MAX_SOCKETS && !all.contains_key(&open.ino) {
                let socket = holder.as_ref().and_then(|holder| holder.socket(open.fd));
                all.extend(socket.and_then(|s| Some((open.ino, Socket::of(&s)?))));
            }
            all.entry(open.ino)
                .and_modify(|s: &mut Socket| s.holders.push((pid, open.fd)));
        }
    }
    all
}

/// What a process tree needs in the network of a target.
#[derive(Debug, Default)]
pub struct Ports {
    /// By their inode numbers: TCP listeners, UDP sockets, and one TCP connection for each address of this node, with the port 0.
    bound: BTreeMap<u64, Socket>,
    /// The listeners on such an address that serve only others, who would not find them elsewhere.
    left: Vec<Socket>,
}

impl Ports {
    /// The first [`MAX_ASKED`] of these processes.
    pub fn of(pids: &[u32]) -> Self {
        let (all, mut ports) = (all_sockets(pids), Self::default());
        let own = BTreeSet::from_iter(all.values().map(|s| mapped(s.name.ip())));
        let mut reached = BTreeSet::new();
        for (is_udp, peer) in all.values().filter_map(|s| Some((s.is_udp, s.peer?))) {
            let (ip, port) = (mapped(peer.ip()), peer.port());
            if own.contains(&ip) || is_everywhere(peer.ip()) {
                reached.extend([(is_udp, Some(ip), port), (is_udp, None, port)]);
            }
        }
        let (mut all, mut addresses) = (Vec::from_iter(all), BTreeSet::new());
        for (_, s) in &mut all {
            let ip = Some(s.name.ip()).filter(|ip| !ip.to_canonical().is_unspecified());
            s.has_client = reached.contains(&(s.is_udp, ip.map(mapped), s.name.port()));
        }
        // The connection that stands for an address should be one that moves.
        all.sort_by_key(|(_, s)| !s.has_client);
        for (ino, mut s) in all {
            let (ip, is_connection) = (s.name.ip().to_canonical(), !s.is_udp && !s.is_open);
            if is_connection {
                s.name = SocketAddr::new(ip, 0);
            }
            (s.first, s.there.0) = (first(s.pid(), s.is_udp, s.name), s.name);
            let is_asked = match is_connection {
                true => !is_everywhere(ip) && addresses.insert(ip),
                false => is_everywhere(ip) || !s.is_udp && (s.has_client || s.first.is_some()),
            };
            if is_asked && ports.bound.len() < MAX_ASKED {
                ports.bound.insert(ino, s);
            } else if s.is_open && !is_everywhere(ip) {
                ports.left.push(s);
            }
        }
        ports
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.bound.is_empty()
    }

    /// What a target is asked. A program that `goes_home` can as well stay where it is, and gives up no port for that.
    pub fn wanted(&self, goes_home: bool) -> Vec<Port> {
        let port = |s: &Socket| {
            // A client that connects again would find a stranger at the port that it knows.
            let is_known = s.has_client || !s.is_open || s.name.port() < FIRST_USER_PORT;
            let mut wanted = s.first.unwrap_or(s.name);
            if is_known {
                wanted.set_port(s.name.port());
            }
            Port {
                address: s.name.to_string(),
                is_udp: s.is_udp,
                is_v6_only: s.is_v6_only,
                wanted: wanted.to_string(),
                may_change: !is_known && !goes_home,
                pid: s.pid(),
            }
        };
        self.bound.values().map(port).collect()
    }

    /// Takes its answer.
    pub fn place(&mut self, fit: &Fit) {
        let all = self.bound.values_mut();
        for ((s, name), is_taken) in all.zip(&fit.port_names).zip(&fit.taken_ports) {
            s.there = (name.parse().unwrap_or(s.name), *is_taken);
        }
    }

    /// The value of [`ssi::proto::uapi::Attr::NewNames`].
    pub fn new_names(&self) -> Vec<u8> {
        let new = self
            .bound
            .values()
            .filter(|s| s.there.0 != s.name || !is_everywhere(s.name.ip()));
        let new = new.map(|s| NewName {
            address: mapped(s.name.ip()).octets(),
            new_address: mapped(s.there.0.ip()).octets(),
            port: s.name.port(),
            new_port: s.there.0.port(),
            is_udp: s.is_udp.into(),
        });
        Vec::from_iter(new).as_bytes().to_vec()
    }

    /// Keeps those that would move with `pids`. `staying` is the forecast of the module. Returns the names of the sockets that stay
    /// although it may not list them: it sees only in a move that other processes have one too, or that one gets no new name.
    ///
    /// # Errors
    /// `port-in-use`.
    pub fn foresee(
        &mut self,
        pids: &[u32],
        staying: Option<&BTreeSet<(u32, u32)>>,
        to: NodeId,
    ) -> Result<Vec<String>, Failure> {
        let moves =
            |s: &Socket| staying.is_some_and(|all| !s.holders.iter().any(|h| all.contains(h)));
        self.bound.retain(|_, s| moves(s));
        let mut shared = Vec::from_iter(self.left.drain(..).filter(moves));
        for other in proc::all().filter(|pid| !pids.contains(pid) && *pid != std::process::id()) {
            if self.bound.is_empty() {
                break;
            }
            let held = Vec::from_iter(sockets_of(other).filter(|ino| self.bound.contains_key(ino)));
            let is_new_member = || proc::ancestors(other).iter().any(|pid| pids.contains(pid));
            if !held.is_empty() && !is_new_member() && proc::is_alive(other) {
                shared.extend(held.iter().filter_map(|ino| self.bound.remove(ino)));
            }
        }
        if let Some(s) = self.bound.values().find(|s| s.there.1) {
            return Err(in_use(to, &s.name_there()));
        }
        Ok(shared
            .iter()
            .map(|s| format!("{} socket {}", s.protocol(), s.name))
            .collect())
    }

    /// After a move, keeps those that this node does not have any more.
    #[must_use]
    pub fn gone(mut self) -> Self {
        for table in ["tcp", "tcp6", "udp", "udp6"] {
            for line in read(format!("/proc/net/{table}")).lines() {
                if let Some(Ok(ino)) = line.split_whitespace().nth(9).map(str::parse::<u64>) {
                    self.bound.remove(&ino);
                }
            }
        }
        self
    }

    fn open(&self) -> impl Iterator<Item = &Socket> {
        self.bound.values().filter(|s| s.is_open)
    }

    /// The names at the target of those that wait for anybody.
    pub fn names(&self) -> BTreeSet<String> {
        self.open().map(Socket::name_there).collect()
    }

    /// The ports that their clients will not find at the target.
    pub fn losses(&self) -> Vec<String> {
        let is_hidden = |s: &Socket| is_everywhere(s.there.0.ip()) && !is_everywhere(s.name.ip());
        let lost = self.open().filter(|s| s.gets_any_port() || is_hidden(s));
        lost.map(|s| format!("{} port {}", s.protocol(), s.name))
            .collect()
    }

    /// Says where the sockets are after a move, if there are any. Until it `has_moved`, it is open which port replaces a taken one.
    pub fn note(&self, to: NodeId, has_moved: bool) -> Option<String> {
        let name = |s: &Socket| match s.name {
            old if old == s.there.0 => s.name_there(),
            old if has_moved || !s.gets_any_port() => {
                format!("{} instead of {old}", s.name_there())
            }
            old => format!("another port instead of {} {old}", s.protocol()),
        };
        let mut names = Vec::from_iter(BTreeSet::from_iter(self.open().map(name)));
        if let Some(more @ 1..) = names.len().checked_sub(MAX_NAMED) {
            names.truncate(MAX_NAMED);
            names.push(format!("and {more} more"));
        }
        let changed = self
            .bound
            .values()
            .filter(|s| s.name.port() == 0 && s.has_client && s.there.0 != s.name);
        let mut notes = Vec::from_iter(changed.take(MAX_NAMED).map(|s| {
            let (old, new) = (s.name.ip(), s.there.0.ip());
            format!("its processes use {new} instead of {old}, which no longer reaches them")
        }));
        notes.extend(
            (!names.is_empty()).then(|| format!("it listens on {to} at {}", names.join(", "))),
        );
        (!notes.is_empty()).then(|| notes.join("; "))
    }
}
