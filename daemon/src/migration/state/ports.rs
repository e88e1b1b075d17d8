// SPDX-License-Identifier: MIT OR Apache-2.0

//! The ports that a process tree takes along when it leaves for good, and their names at the target. In a move, the modules decide
//! which of them go along, and whether they are free.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{SockType, getpeername, getsockname, getsockopt, sockopt};
use ssi::proto::id::NodeId;
use ssi::proto::uapi::{MAX_VALUE_BYTES, NewName};
use unum_api::failure::Failure;
use zerocopy::IntoBytes;

use super::{State, Target, Tree};
use crate::migration::intent::Medium;
use crate::migration::plan::counters::read;
use crate::migration::plan::port_names::{first, ip_name, is_everywhere, mapped};
use crate::migration::plan::{Fate, Plan};
use crate::process::object::{Object, Protocol};
use crate::process::proc;
use crate::process::sockets::Holder;
use crate::transport::messages::Prepare;
use crate::transport::messages::plan::{Needs, Port};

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
#[derive(Clone, Debug)]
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
            peer,
            is_udp,
            is_v6_only: getsockopt(socket, sockopt::Ipv6V6Only) == Ok(true),
            is_open,
            ..Self::listener(name)
        })
    }

    fn listener(name: SocketAddr) -> Self {
        Self {
            name,
            peer: None,
            is_udp: false,
            is_v6_only: false,
            is_open: true,
            has_client: false,
            holders: Vec::new(),
            first: None,
            there: (name, false),
        }
    }

    fn object(&self) -> Object {
        Object::bound(
            if self.is_udp {
                Protocol::Udp
            } else {
                Protocol::Tcp
            },
            self.name.to_string(),
        )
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
fn all_sockets(tree: &Tree) -> BTreeMap<u64, Socket> {
    let mut all = BTreeMap::new();
    let network = |pid| fs::read_link(proc::living(pid).join("ns/net")).ok();
    let own = network(std::process::id());
    for (&pid, open) in tree
        .pids
        .iter()
        .zip(tree.open())
        .filter(|one| network(*one.0) == own)
    {
        let holder = std::cell::LazyCell::new(|| Holder::open(pid));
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
    /// Those of `bound` that would stay, or have stayed.
    staying: BTreeSet<u64>,
    /// The sockets that would stay although the module's forecast does not list them.
    unlisted: Vec<Object>,
    goes_home: bool,
    is_stored: bool,
}

impl State for Ports {
    /// Finds the first [`MAX_ASKED`].
    fn survey(tree: &Tree) -> Result<Self, Failure> {
        let mut ports = Self {
            goes_home: tree.selection.goes_home,
            is_stored: tree.intent().to != Medium::Node,
            ..Self::default()
        };
        if tree.intent().forwards {
            return Ok(ports);
        }
        let all = all_sockets(tree);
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
        Ok(ports)
    }

    fn request(&self, _: &mut Prepare, needs: &mut Needs) {
        let port = |s: &Socket| {
            // A client that connects again would find a stranger at the port that it knows.
            let is_known = s.has_client || !s.is_open || s.name.port() < FIRST_USER_PORT;
            let mut wanted = s.first.filter(|_| !self.is_stored).unwrap_or(s.name);
            if is_known {
                wanted.set_port(s.name.port());
            }
            Port {
                address: s.name.to_string(),
                is_udp: s.is_udp,
                is_v6_only: s.is_v6_only,
                wanted: wanted.to_string(),
                // A program that goes home can as well stay where it is, and a stored one can wait.
                may_change: !is_known && !self.goes_home && !self.is_stored,
                pid: s.pid(),
            }
        };
        needs.ports = self.bound.values().map(port).collect();
    }

    /// The module sees only in a move that other processes have a socket too, or that one gets no new name.
    fn foresee(&mut self, Tree { pids, .. }: &Tree, target: &Target) {
        let listed = target
            .forecast
            .as_ref()
            .and_then(|forecast| forecast.staying.as_ref());
        let moves =
            |s: &&Socket| listed.is_some_and(|all| !s.holders.iter().any(|h| all.contains(h)));
        self.staying = self
            .bound
            .iter()
            .filter(|one| !moves(&one.1))
            .map(|one| *one.0)
            .collect();
        self.unlisted = self.left.iter().filter(moves).map(Socket::object).collect();
        for other in proc::all().filter(|pid| !pids.contains(pid) && *pid != std::process::id()) {
            if self.staying.len() == self.bound.len() {
                break;
            }
            let held = Vec::from_iter(sockets_of(other).filter(|ino| self.bound.contains_key(ino)));
            let is_new_member = || proc::ancestors(other).iter().any(|pid| pids.contains(pid));
            if !held.is_empty() && !is_new_member() && proc::is_alive(other) {
                let new = held.iter().filter(|ino| self.staying.insert(**ino));
                self.unlisted
                    .extend(new.map(|ino| self.bound[ino].object()));
            }
        }
    }

    fn plan(&self, target: Option<&Target>, plan: &mut Plan) -> Result<(), Failure> {
        let moving = Moving::of(self, target);
        plan.directions.new_names = moving.new_names();
        let Some(target) = target else {
            for s in moving.open().take(MAX_NAMED) {
                match plan.intent.to {
                    Medium::Edge => plan.add(Fate::Lost, format!("a TCP or UDP port, {}", s.name)),
                    Medium::Node | Medium::Disk => plan.add(Fate::Kept, s.object()),
                };
            }
            return Ok(());
        };
        let is_dry = target.forecast.is_some();
        if let Some(s) = moving.0.iter().find(|s| is_dry && s.there.1) {
            return Err(in_use(target.node, &s.name_there()));
        }
        plan.cost.ports = moving.open().map(Socket::name_there).collect();
        plan.tell(
            Fate::Changed,
            "its ports",
            moving.note(target.node, !is_dry),
        );
        for port in moving.losses() {
            plan.cost.may_be_improved = true;
            plan.add(Fate::Lost, port);
        }
        for socket in &self.unlisted {
            plan.leave_open(socket.clone());
        }
        Ok(())
    }

    fn review(&mut self) {
        for table in ["tcp", "tcp6", "udp", "udp6"]
            .iter()
            .filter(|_| !self.bound.is_empty())
        {
            let text = read(format!("/proc/net/{table}"));
            let here = text
                .lines()
                .filter_map(|line| line.split_whitespace().nth(9)?.parse::<u64>().ok());
            self.staying
                .extend(here.filter(|ino| self.bound.contains_key(ino)));
        }
    }

    #[cfg(test)]
    fn examples(table: &mut super::Examples) {
        let listener = (1, Socket::listener(([127, 0, 0, 1], 8888).into()));
        table.row("a TCP listener that goes along", |intent, _| Self {
            bound: (!intent.forwards)
                .then(|| listener.clone())
                .into_iter()
                .collect(),
            ..Self::default()
        });
    }
}

/// The sockets that go along, with their names at the target.
struct Moving(Vec<Socket>);

impl Moving {
    fn of(ports: &Ports, target: Option<&Target>) -> Self {
        let mut all = ports.bound.clone();
        let answers = target
            .iter()
            .flat_map(|target| target.fit.port_names.iter().zip(&target.fit.taken_ports));
        for (s, (name, is_taken)) in all.values_mut().zip(answers) {
            s.there = (name.parse().unwrap_or(s.name), *is_taken);
        }
        all.retain(|ino, _| !ports.staying.contains(ino));
        Self(all.into_values().collect())
    }

    fn open(&self) -> impl Iterator<Item = &Socket> {
        self.0.iter().filter(|s| s.is_open)
    }

    /// The value of [`ssi::proto::uapi::Attr::NewNames`].
    fn new_names(&self) -> Vec<u8> {
        let new = self
            .0
            .iter()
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

    /// The ports that their clients will not find at the target.
    fn losses(&self) -> Vec<String> {
        let is_hidden = |s: &Socket| is_everywhere(s.there.0.ip()) && !is_everywhere(s.name.ip());
        let lost = self.open().filter(|s| s.gets_any_port() || is_hidden(s));
        lost.map(|s| format!("{} port {}", s.protocol(), s.name))
            .collect()
    }

    /// Says where the sockets are after a move, if there are any. Until it `has_moved`, it is open which port replaces a taken one.
    fn note(&self, to: NodeId, has_moved: bool) -> Option<String> {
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
            .0
            .iter()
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
