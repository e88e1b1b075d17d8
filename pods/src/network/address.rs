// SPDX-License-Identifier: MIT OR Apache-2.0

//! Holds addresses, and tells the network by ARP.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{LinkAddr, SockaddrStorage, bind};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, eth, recv, send, socket_with,
};

use crate::machine::{self, SOON};

/// The addresses lie on the loopback interface, where no network manager removes them.
const LABEL: &str = "lo:unum";
/// A new holder announces at each look for so long, and later once in this time.
const ANNOUNCE: Duration = Duration::from_secs(10);
const ANSWER_IN: Duration = Duration::from_secs(1);

fn ipv4(address: Option<SockaddrStorage>) -> Option<Ipv4Addr> {
    Some(address?.as_sockaddr_in()?.ip())
}

/// The interfaces of this node at one moment.
pub struct Interfaces(Vec<InterfaceAddress>);

impl Interfaces {
    pub fn read() -> Result<Self> {
        Ok(Self(getifaddrs()?.collect()))
    }

    fn held(&self) -> BTreeSet<Ipv4Addr> {
        self.0
            .iter()
            .filter(|one| one.interface_name == LABEL)
            .filter_map(|one| ipv4(one.address))
            .collect()
    }

    /// The one in whose network the address can be that of another machine, if it would answer for that.
    pub fn wire(&self, address: Ipv4Addr) -> Option<LinkAddr> {
        let fits = |one: &&InterfaceAddress| {
            let is_inside = |(own, mask): (Ipv4Addr, Ipv4Addr)| {
                own & mask == address & mask && ![own, own & mask, own | !mask].contains(&address)
            };
            one.flags
                .contains(InterfaceFlags::IFF_BROADCAST | InterfaceFlags::IFF_RUNNING)
                && ipv4(one.address)
                    .zip(ipv4(one.netmask))
                    .is_some_and(is_inside)
        };
        let name = self.0.iter().find(fits)?.interface_name.split(':').next()?;
        let is_mute = |of| {
            fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{of}/arp_ignore"))
                .is_ok_and(|mode| mode.trim() != "0")
        };
        if is_mute("all") || is_mute(name) {
            return None;
        }
        self.0
            .iter()
            .filter(|one| one.interface_name == name)
            .find_map(|one| one.address?.as_link_addr().copied())
    }

    /// Sends a request for an address, as RFC 5227 has it: from that address to announce it, or from none to probe.
    fn request(&self, socket: &OwnedFd, from: Ipv4Addr, address: Ipv4Addr) -> Result<()> {
        let wire = self
            .wire(address)
            .with_context(|| format!("{address} is no free address in a network of this node, or the sysctl arp_ignore is set"))?;
        let own = wire.addr().context("the interface is no Ethernet")?;
        let frame = [
            &[0xff; 6],
            &own[..],
            &[8, 6, 0, 1, 8, 0, 6, 4, 0, 1],
            &own,
            &from.octets(),
            &[0; 6],
            &address.octets(),
        ]
        .concat();
        bind(socket.as_raw_fd(), &wire)?;
        Ok(send(socket, &frame, SendFlags::DONTWAIT).map(drop)?)
    }

    /// Those of the addresses for which another machine answers.
    pub fn taken(&self, addresses: &BTreeSet<Ipv4Addr>) -> Result<BTreeSet<Ipv4Addr>> {
        let (mut taken, mut frame, mut by_wire) =
            (BTreeSet::new(), [0; 32], BTreeMap::<_, Vec<_>>::new());
        addresses.iter().for_each(|address| {
            by_wire
                .entry(self.wire(*address).map(|wire| wire.ifindex()))
                .or_default()
                .push(*address)
        });
        for asked in by_wire.values() {
            let (socket, begun) = (arp_socket()?, Instant::now());
            asked
                .iter()
                .try_for_each(|address| self.request(&socket, Ipv4Addr::UNSPECIFIED, *address))?;
            while begun.elapsed() < ANSWER_IN
                && recv(&socket, &mut frame, RecvFlags::empty()).is_ok()
            {
                taken.extend(
                    asked
                        .iter()
                        .filter(|address| frame[28..] == address.octets()),
                );
            }
        }
        Ok(taken)
    }
}

fn arp_socket() -> Result<OwnedFd> {
    let socket = socket_with(
        AddressFamily::PACKET,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        Some(eth::ARP),
    )?;
    set_socket_timeout(&socket, Timeout::Recv, Some(ANSWER_IN))?;
    Ok(socket)
}

#[derive(Default)]
pub struct Holder {
    changed: Option<Instant>,
    announced: Option<Instant>,
    /// Those for which another machine has answered since the last quorum.
    yielded: BTreeSet<Ipv4Addr>,
}

impl Holder {
    /// Returns what it holds. Without a quorum it cannot know whether the others have a new holder, so it asks the network.
    /// It does so also for one that it has dropped meanwhile, for the lack of a link or a proxy.
    pub fn hold(
        &mut self,
        interfaces: &Interfaces,
        mut wanted: BTreeSet<Ipv4Addr>,
        has_quorum: bool,
    ) -> Result<BTreeSet<Ipv4Addr>> {
        let held = interfaces.held();
        wanted.retain(|address| interfaces.wire(*address).is_some());
        if has_quorum {
            self.yielded.clear();
        } else {
            let taken = interfaces.taken(&(&wanted - &self.yielded))?;
            self.yielded.extend(taken);
            wanted = &wanted - &self.yielded;
        }
        if wanted != held {
            let line = |address| {
                format!(
                    "address {} {address}/32 dev lo scope host label {LABEL}\n",
                    if held.contains(address) {
                        "delete"
                    } else {
                        "add"
                    }
                )
            };
            machine::feed(
                SOON,
                &["ip", "-batch", "-"],
                &String::from_iter(wanted.symmetric_difference(&held).map(line)),
            )?;
            self.changed = Some(Instant::now());
        }
        let is_recent = |time: Option<Instant>| time.is_some_and(|time| time.elapsed() < ANNOUNCE);
        if has_quorum
            && !wanted.is_empty()
            && (is_recent(self.changed) || !is_recent(self.announced))
        {
            let socket = arp_socket()?;
            wanted
                .iter()
                .try_for_each(|address| interfaces.request(&socket, *address, *address))?;
            self.announced = Some(Instant::now());
        }
        Ok(wanted)
    }
}
