// SPDX-License-Identifier: MIT OR Apache-2.0

//! The ports that a process tree takes along when it leaves for good, and whether a target has them free. In a move, the modules
//! decide both. Everything here blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{
    SockFlag, SockType, SockaddrLike, SockaddrStorage, bind, getpeername, getsockname, getsockopt,
    setsockopt, socket, sockopt,
};
use ssi::proto::id::NodeId;
use unum_api::failure::Failure;

use super::memory::read;
use crate::process::{proc, ties};
use crate::sys;
use crate::transport::messages::plan::{MAX_PATHS, Port};

/// The code of a refusal because a port is not free at the target.
pub const PORT_IN_USE: &str = "port-in-use";

/// How many ports of one program a report names.
const MAX_NAMED: usize = 64;

/// A TCP listener or a UDP socket on a loopback or wildcard address.
#[derive(Debug)]
struct Bound {
    port: Port,
    /// Whether it waits for anybody.
    is_open: bool,
    /// A PID and a descriptor for each use.
    holders: Vec<(u32, u32)>,
}

fn bound(socket: &OwnedFd) -> Option<Bound> {
    let name: SockaddrStorage = getsockname(socket.as_raw_fd()).ok()?;
    let four = name.as_sockaddr_in().map(|a| SocketAddr::V4((*a).into()));
    let address = four.or(name.as_sockaddr_in6().map(|a| SocketAddr::V6((*a).into())))?;
    let has_peer = getpeername::<SockaddrStorage>(socket.as_raw_fd()).is_ok();
    let (is_udp, is_open) = match getsockopt(socket, sockopt::SockType).ok()? {
        SockType::Datagram => (true, !has_peer),
        SockType::Stream if getsockopt(socket, sockopt::AcceptConn).ok()? => (false, true),
        _ => return None,
    };
    is_everywhere(&address).then(|| Bound {
        port: Port {
            address: address.to_string(),
            is_udp,
            is_v6_only: getsockopt(socket, sockopt::Ipv6V6Only) == Ok(true),
        },
        is_open,
        holders: Vec::new(),
    })
}

fn is_everywhere(address: &SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    address.port() != 0 && (ip.is_loopback() || ip.is_unspecified())
}

fn protocol(port: &Port) -> &'static str {
    if port.is_udp { "UDP" } else { "TCP" }
}

fn name(port: &Port) -> String {
    format!("{} {}", protocol(port), port.address)
}

/// The refusal of a node on which the port with this name is not free.
pub fn in_use(node: NodeId, name: &str) -> Failure {
    Failure::declined(PORT_IN_USE, format!("{name} is not free on {node}"))
}

/// Whether a socket can be bound like this one on this node, without sharing its port.
pub fn is_free(port: &Port) -> bool {
    let tried = || {
        let address = port.address.parse().ok().filter(is_everywhere)?;
        let name = SockaddrStorage::from(address);
        let kind = if port.is_udp {
            SockType::Datagram
        } else {
            SockType::Stream
        };
        let socket = socket(name.family()?, kind, SockFlag::SOCK_CLOEXEC, None).ok()?;
        setsockopt(&socket, sockopt::ReuseAddr, &!port.is_udp).ok()?;
        if address.is_ipv6() {
            setsockopt(&socket, sockopt::Ipv6V6Only, &port.is_v6_only).ok()?;
        }
        bind(socket.as_raw_fd(), &name).ok()
    };
    tried().is_some()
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

/// Such sockets of a process tree, by their inode numbers.
#[derive(Debug, Default)]
pub struct Ports(BTreeMap<u64, Bound>);

impl Ports {
    /// The first [`MAX_PATHS`] of these processes.
    pub fn of(pids: &[u32]) -> Self {
        let mut all = BTreeMap::new();
        let network = |pid| fs::read_link(proc::living(pid).join("ns/net")).ok();
        let own = network(std::process::id());
        for &pid in pids.iter().filter(|pid| network(**pid) == own) {
            for open in ties::open_here(pid)
                .iter()
                .filter(|open| open.name.starts_with(b"socket:"))
            {
                if all.len() < MAX_PATHS && !all.contains_key(&open.ino) {
                    let socket =
                        sys::pidfd(pid).and_then(|process| sys::file_of(&process, open.fd));
                    all.extend(socket.ok().and_then(|s| Some((open.ino, bound(&s)?))));
                }
                all.entry(open.ino)
                    .and_modify(|b: &mut Bound| b.holders.push((pid, open.fd)));
            }
        }
        Self(all)
    }

    /// What a target is asked.
    pub fn wanted(&self) -> Vec<Port> {
        self.0.values().map(|b| b.port.clone()).collect()
    }

    /// Keeps those that would move with `pids` to a node which has answered with `taken`. `staying` is the forecast of the module.
    /// Returns the names of those that stay because other processes have them too, which the module sees only in a move.
    ///
    /// # Errors
    /// `port-in-use`.
    pub fn foresee(
        &mut self,
        pids: &[u32],
        staying: Option<&BTreeSet<(u32, u32)>>,
        (to, taken): (NodeId, &[bool]),
    ) -> Result<Vec<String>, Failure> {
        let taken = Vec::from_iter(self.0.keys().zip(taken).filter(|t| *t.1).map(|t| *t.0));
        self.0
            .retain(|_, b| staying.is_some_and(|all| !b.holders.iter().any(|h| all.contains(h))));
        let mut shared = Vec::new();
        for other in proc::all().filter(|pid| !pids.contains(pid) && *pid != std::process::id()) {
            if self.0.is_empty() {
                break;
            }
            let held = Vec::from_iter(sockets_of(other).filter(|ino| self.0.contains_key(ino)));
            let is_new_member = || proc::ancestors(other).iter().any(|pid| pids.contains(pid));
            if !held.is_empty() && !is_new_member() && proc::is_alive(other) {
                shared.extend(held.iter().filter_map(|ino| self.0.remove(ino)));
            }
        }
        if let Some(b) = taken.iter().find_map(|ino| self.0.get(ino)) {
            return Err(in_use(to, &name(&b.port)));
        }
        Ok(shared
            .iter()
            .map(|b| format!("{} socket {}", protocol(&b.port), b.port.address))
            .collect())
    }

    /// After a move, keeps those that this node does not have any more.
    #[must_use]
    pub fn gone(mut self) -> Self {
        for table in ["tcp", "tcp6", "udp", "udp6"] {
            for line in read(format!("/proc/net/{table}")).lines() {
                if let Some(Ok(ino)) = line.split_whitespace().nth(9).map(str::parse::<u64>) {
                    self.0.remove(&ino);
                }
            }
        }
        self
    }

    /// The names of those that wait for anybody.
    pub fn names(&self) -> BTreeSet<String> {
        self.0
            .values()
            .filter(|b| b.is_open)
            .map(|b| name(&b.port))
            .collect()
    }

    /// Says where these are after a move, if there are any.
    pub fn note(&self, to: NodeId) -> Option<String> {
        let mut names = Vec::from_iter(self.names());
        if let Some(more @ 1..) = names.len().checked_sub(MAX_NAMED) {
            names.truncate(MAX_NAMED);
            names.push(format!("and {more} more"));
        }
        (!names.is_empty()).then(|| format!("it listens on {to} at {}", names.join(", ")))
    }
}
