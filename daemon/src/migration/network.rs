// SPDX-License-Identifier: MIT OR Apache-2.0

//! The network namespaces of programs that have an address of their own.
//!
//! Such a namespace has a macvlan on the interface of the node that is in the network of the address. A macvlan cannot reach
//! that interface itself, so a veth pair connects the namespace to the node. The node has a route through it for as long as the
//! namespace exists, and ignores the route while the inner end is down. The kernel removes all this when the last process leaves.
//!
//! The module turns the address on and off when the program moves, and moves its sockets.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::process::Stdio;
use std::thread;

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::socket::SockaddrStorage;
use ssi::proto::uapi::{HOST_INTERFACE, WIRE_INTERFACE};

use crate::process::proc;

/// How the names of the outer ends of the veth pairs begin.
const OUTER: &str = "unum-";
/// Their hardware address. udev would replace a random one some time later, and the namespace would go on sending to the old one.
const OUTER_MAC: &str = "02:00:00:00:00:01";
/// Longest time that ip(8) may take, in seconds.
const LONGEST: &str = "30";
/// The routes of this node.
const ROUTES: &str = "/proc/net/route";

/// Whether a new namespace has its address at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begin {
    /// It is for a program that starts here.
    Answering,
    /// The address is still on another node.
    Silent,
}

/// A network of this node.
#[derive(Debug)]
struct Wire {
    interface: String,
    own: Ipv4Addr,
    prefix: u32,
}

fn ipv4(address: Option<SockaddrStorage>) -> Option<Ipv4Addr> {
    Some(address?.as_sockaddr_in()?.ip())
}

impl Wire {
    /// The network in which `address` can be that of another machine.
    fn of(address: Ipv4Addr) -> io::Result<Self> {
        let all: Vec<InterfaceAddress> = getifaddrs()?.collect();
        if all.iter().any(|i| ipv4(i.address) == Some(address)) {
            return Err(io::Error::other("it is the address of the node itself"));
        }
        let fits = |i: InterfaceAddress| {
            let (own, mask) = (ipv4(i.address)?, ipv4(i.netmask)?);
            let is_inside = own & mask == address & mask;
            let is_machine = ![Ipv4Addr::UNSPECIFIED, !mask].contains(&(address & !mask));
            let is_wire = i.flags.contains(InterfaceFlags::IFF_BROADCAST);
            (is_inside && is_machine && is_wire).then(|| Self {
                // An address may have a label after the name of its interface.
                interface: i.interface_name.split(':').take(1).collect(),
                own,
                prefix: mask.to_bits().count_ones(),
            })
        };
        let best = all.into_iter().filter_map(fits).max_by_key(|w| w.prefix);
        best.ok_or_else(|| io::Error::other("no interface of the node is in its network"))
    }
}

/// A line of `/proc/net/route`.
#[derive(Debug, PartialEq, Eq)]
struct Route<'a> {
    interface: &'a str,
    to: Ipv4Addr,
    gateway: Ipv4Addr,
    mask: Ipv4Addr,
}

fn routes(text: &str) -> impl Iterator<Item = Route<'_>> {
    text.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let address = |column: usize| {
            let number = u32::from_str_radix(fields.get(column)?, 16).ok()?;
            Some(Ipv4Addr::from(number.to_ne_bytes()))
        };
        Some(Route {
            interface: fields.first()?,
            to: address(1)?,
            gateway: address(2)?,
            mask: address(7)?,
        })
    })
}

/// Whether this node has a namespace with this address: for a program that runs here, or for its deputies.
///
/// # Errors
/// When the routes cannot be read.
pub fn exists(address: Ipv4Addr) -> io::Result<bool> {
    let text = fs::read_to_string(ROUTES)?;
    Ok(routes(&text).any(|r| r.to == address && r.interface.starts_with(OUTER)))
}

/// The own address of a process, if it has one. Blocks.
pub fn address_of(pid: u32) -> Option<Ipv4Addr> {
    let path = proc::directory(pid).join("ns/net");
    if fs::read_link(&path).ok()? == fs::read_link("/proc/self/ns/net").ok()? {
        return None;
    }
    let found = inside(&File::open(path).ok()?.into(), || {
        let mut wires = getifaddrs()?.filter(|i| i.interface_name == WIRE_INTERFACE);
        Ok(wires.find_map(|i| ipv4(i.address)))
    });
    found.ok()?
}

/// Creates a namespace with this address. Blocks.
///
/// # Errors
/// When this node is not in the network of the address, or the kernel refuses.
pub fn create(address: Ipv4Addr, begin: Begin) -> io::Result<OwnedFd> {
    let Wire {
        interface,
        own,
        prefix,
    } = Wire::of(address)?;
    let namespace = on_own_thread(empty)?;
    let path = format!("/proc/{}/fd/{}", std::process::id(), namespace.as_raw_fd());
    // No two namespaces that exist have the same inode.
    let outer = format!("{OUTER}{:x}", nix::sys::stat::fstat(&namespace)?.st_ino);
    ip(&format!(
        "link add link {interface} name {WIRE_INTERFACE} netns {path} type macvlan mode bridge
        link add {outer} address {OUTER_MAC} type veth peer name {HOST_INTERFACE} netns {path}"
    ))?;
    set(&format!("ipv4/conf/{outer}/ignore_routes_with_linkdown"), 1)?;
    set(&format!("ipv6/conf/{outer}/disable_ipv6"), 1)?;
    ip(&format!(
        "link set {outer} up
        route append {address} dev {outer} src {own}"
    ))?;
    let (arp, to_host) = match begin {
        Begin::Answering => ("on", "up"),
        Begin::Silent => ("off", "down"),
    };
    let mut commands = format!(
        "link set lo up
        address add {address}/{prefix} broadcast + dev {WIRE_INTERFACE}
        address add {address} peer {own} dev {HOST_INTERFACE}
        link set {WIRE_INTERFACE} arp {arp}
        link set {WIRE_INTERFACE} up
        link set {HOST_INTERFACE} {to_host}"
    );
    let known = fs::read_to_string(ROUTES)?;
    let is_default = |r: &Route<'_>| r.mask.is_unspecified() && !r.gateway.is_unspecified();
    if let Some(r) = routes(&known).find(|r| r.interface == interface && is_default(r)) {
        let gateway = r.gateway;
        commands += &format!("\nroute add default via {gateway} dev {WIRE_INTERFACE} onlink");
    }
    inside(&namespace, || ip(&commands))?;
    Ok(namespace)
}

/// Puts this thread into a new namespace, and returns that.
fn empty() -> io::Result<OwnedFd> {
    unshare(CloneFlags::CLONE_NEWNET)?;
    // Addresses of IPv6 would not move. The loopback interface keeps its own.
    set("ipv6/conf/default/disable_ipv6", 1)?;
    // Nor would sockets of MPTCP. Programs use TCP then.
    set("mptcp/enabled", 0)?;
    // Neighbours may remember where an earlier program had the address.
    set("ipv4/conf/default/arp_notify", 1)?;
    Ok(File::open("/proc/thread-self/ns/net")?.into())
}

/// Changes a setting of the network of this thread, if the kernel has it.
fn set(name: &str, value: u32) -> io::Result<()> {
    match fs::write(format!("/proc/sys/net/{name}"), value.to_string()) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        written => written,
    }
}

/// Calls `f` on a thread that ends afterwards, so that it may change its namespace.
pub(super) fn on_own_thread<T: Send>(f: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let done = thread::Builder::new().spawn_scoped(scope, f)?.join();
        done.map_err(|_| io::Error::other("a thread has panicked"))?
    })
}

pub(super) fn inside<T: Send>(
    namespace: &OwnedFd,
    f: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    on_own_thread(|| {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        f()
    })
}

/// Has ip(8) carry out commands, one in each line. The daemon reaps all its children in one place, so only a complaint tells of a
/// failure.
fn ip(commands: &str) -> io::Result<()> {
    let mut child = crate::base::oom::exposed("timeout")
        .args(["--verbose", LONGEST, "ip", "-batch", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    let written = child.stdin.take().map(|mut to| writeln!(to, "{commands}"));
    let mut complaint = String::new();
    if let Some(mut from) = child.stderr.take() {
        from.read_to_string(&mut complaint)?;
    }
    match complaint.lines().next() {
        Some(line) => Err(io::Error::other(format!("ip: {line}"))),
        None => written.unwrap_or(Ok(())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_read_without_their_heading() {
        let text =
            "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT
eth0\t00004D0A\tFE004D0A\t0003\t0\t0\t0\t00FFFFFF\t0\t0\t0\n";
        let route = Route {
            interface: "eth0",
            to: Ipv4Addr::new(10, 77, 0, 0),
            gateway: Ipv4Addr::new(10, 77, 0, 254),
            mask: Ipv4Addr::new(255, 255, 255, 0),
        };
        assert_eq!(routes(text).collect::<Vec<_>>(), [route]);
    }

    #[test]
    fn the_loopback_network_is_no_wire() {
        assert!(Wire::of(Ipv4Addr::new(127, 0, 0, 9)).is_err());
        assert_eq!(address_of(std::process::id()), None);
    }
}
