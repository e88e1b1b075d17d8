// SPDX-License-Identifier: MIT OR Apache-2.0

//! The addresses and ports that this node has for the sockets of an arriving program. Everything here blocks.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::{Mutex, PoisonError};

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{
    SockFlag, SockType, SockaddrLike, SockaddrStorage, bind, getsockname, setsockopt, socket,
    sockopt,
};

use crate::process::proc;
use crate::transport::messages::plan::Port;

/// How many first names are kept.
const MAX_KEPT: usize = 16384;
/// How many ports are tried in place of one that is taken.
const TRIES: usize = 8;

/// The names that programs gave their sockets, by the PID, by whether it is UDP, and by the name on this node.
static FIRST: Mutex<BTreeMap<(u32, bool, SocketAddr), SocketAddr>> = Mutex::new(BTreeMap::new());

/// Keeps the first names of sockets that arrive under these other ones, for their way back.
pub fn remember(ports: &[Port], names: &[String]) {
    let mut all = FIRST.lock().unwrap_or_else(PoisonError::into_inner);
    if all.len() + ports.len() > MAX_KEPT {
        all.retain(|key, _| proc::exists(key.0));
    }
    for (port, name) in ports.iter().zip(names) {
        if let (Ok(name), Ok(first)) = (name.parse(), port.wanted.parse())
            && name != first
            && all.len() < MAX_KEPT
        {
            all.insert((port.pid, port.is_udp, name), first);
        }
    }
}

/// The name that a program gave to this socket, if it has got another one here.
pub(in crate::migration) fn first(pid: u32, is_udp: bool, name: SocketAddr) -> Option<SocketAddr> {
    let all = FIRST.lock().unwrap_or_else(PoisonError::into_inner);
    all.get(&(pid, is_udp, name)).copied()
}

pub(in crate::migration) fn ip_name(name: &SockaddrStorage) -> Option<SocketAddr> {
    let four = name.as_sockaddr_in().map(|a| SocketAddr::V4((*a).into()));
    four.or(name.as_sockaddr_in6().map(|a| SocketAddr::V6((*a).into())))
}

/// Whether every node has this address.
pub(in crate::migration) fn is_everywhere(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback() || ip.to_canonical().is_unspecified()
}

pub(in crate::migration) fn mapped(ip: IpAddr) -> Ipv6Addr {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    }
}

/// The addresses of this node, with their masks.
fn own_addresses() -> Vec<(IpAddr, IpAddr)> {
    let all = getifaddrs().into_iter().flatten();
    all.filter(|one| one.flags.contains(InterfaceFlags::IFF_UP))
        .filter_map(|one| Some((ip_name(&one.address?)?.ip(), ip_name(&one.netmask?)?.ip())))
        .collect()
}

/// The `own` address that stands for this one. An address of another subnet would open a port to other people.
fn counterpart(address: IpAddr, own: &[(IpAddr, IpAddr)]) -> IpAddr {
    let ip = address.to_canonical();
    if is_everywhere(ip) || own.iter().any(|one| one.0 == ip) {
        return address;
    }
    let bits = |ip| mapped(ip).to_bits();
    let near = own.iter().find(|(one, mask)| {
        one.is_ipv4() == ip.is_ipv4() && (bits(*one) ^ bits(ip)) & bits(*mask) == 0
    });
    let found = match near {
        Some(one) => one.0,
        None if ip.is_ipv4() => Ipv4Addr::LOCALHOST.into(),
        None => Ipv6Addr::LOCALHOST.into(),
    };
    match address {
        IpAddr::V4(_) => found,
        IpAddr::V6(_) => mapped(found).into(),
    }
}

/// The port that such a socket gets with this name, if it need not share it.
fn try_bind(like: &Port, address: SocketAddr) -> Option<u16> {
    let name = SockaddrStorage::from(address);
    let kind = if like.is_udp {
        SockType::Datagram
    } else {
        SockType::Stream
    };
    let socket = socket(name.family()?, kind, SockFlag::SOCK_CLOEXEC, None).ok()?;
    setsockopt(&socket, sockopt::ReuseAddr, &!like.is_udp).ok()?;
    if address.is_ipv6() {
        setsockopt(&socket, sockopt::Ipv6V6Only, &like.is_v6_only).ok()?;
    }
    bind(socket.as_raw_fd(), &name).ok()?;
    Some(ip_name(&getsockname(socket.as_raw_fd()).ok()?)?.port())
}

/// For each of these sockets, its name on this node, and whether that is taken.
pub(in crate::migration) fn choose(ports: &[Port]) -> (Vec<String>, Vec<bool>) {
    let own = ports.first().map(|_| own_addresses()).unwrap_or_default();
    let number = |port: &Port| port.address.parse().ok().as_ref().map(SocketAddr::port);
    // Sockets that had the same port get the same other one.
    let mut others = BTreeMap::new();
    let mut one = |port: &Port| {
        let (wanted, present) = (port.wanted.parse::<SocketAddr>().ok()?, number(port)?);
        let ip = counterpart(wanted.ip(), &own);
        let free = |number| try_bind(port, SocketAddr::new(ip, number));
        let mut got = match present {
            0 => Some(0),
            _ => free(wanted.port()).or_else(|| free(present)),
        };
        if got.is_none() && port.may_change {
            let is_new = |new: &u16| {
                let mut used = ports
                    .iter()
                    .filter_map(number)
                    .chain(others.values().copied());
                used.all(|used| used != *new)
            };
            let any = || (0..TRIES).filter_map(|_| free(0)).find(is_new);
            got = others.get(&present).copied().and_then(free).or_else(any);
            others.extend(got.map(|got| (present, got)));
        }
        let name = SocketAddr::new(ip, got.unwrap_or(present));
        Some((name.to_string(), got.is_none()))
    };
    let all = ports
        .iter()
        .map(|port| one(port).unwrap_or((String::new(), true)));
    all.unzip()
}
