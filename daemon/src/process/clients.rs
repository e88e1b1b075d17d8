// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tells who has the other ends of TCP connections. Blocks.

use std::collections::{BTreeSet, HashSet};
use std::net::{Ipv4Addr, SocketAddr};

use super::service::Service;
use super::tcp::{self, ESTABLISHED, LISTENING, Socket};
use super::{proc, ties};

/// The connections of some processes over the loopback interface, each as its other end names it: own address, then that of the peer.
pub type Reached = HashSet<(SocketAddr, SocketAddr)>;

/// The inode numbers of the sockets of a process.
fn sockets_of(pid: u32) -> impl Iterator<Item = u64> {
    let open = ties::open_here(pid).into_iter();
    open.filter_map(|file| file.name.starts_with(b"socket:").then_some(file.ino))
}

/// What stands in [`Reached`] for all connections to a port on which one of the processes listens.
fn to_listener(port: u16) -> (SocketAddr, SocketAddr) {
    (
        (Ipv4Addr::UNSPECIFIED, 0).into(),
        (Ipv4Addr::UNSPECIFIED, port).into(),
    )
}

/// Whether one of these processes listens on a port. It also has the connections that it has yet to accept.
pub fn listens(reached: &Reached, port: u16) -> bool {
    reached.contains(&to_listener(port))
}

/// The connections that lead to these processes.
pub fn reaching(pids: impl Iterator<Item = u32>) -> Reached {
    let mut local = tcp::all();
    local.retain(|one| one.state == LISTENING || one.peer.ip().is_loopback());
    let sockets = pids.take_while(|_| !local.is_empty()).flat_map(sockets_of);
    leading_to(&local, &sockets.collect())
}

/// The same for the sockets among `local` that have these inode numbers. A port on which others listen too does not count: its
/// connections may be theirs.
fn leading_to(local: &[Socket], sockets: &HashSet<u64>) -> Reached {
    let name = |one: &Socket| match one.state {
        LISTENING => to_listener(one.own.port()),
        _ => (one.peer, one.own),
    };
    let named = |is_theirs| {
        let some = local.iter();
        Reached::from_iter(
            some.filter(|one| sockets.contains(&one.ino) == is_theirs)
                .map(name),
        )
    };
    &named(true) - &named(false)
}

/// The inode numbers of the connections that other machines or the `programs` have made.
fn accepted(all: &[Socket], programs: &Reached) -> HashSet<u64> {
    let listeners = all.iter().filter(|one| one.state == LISTENING);
    let ports = HashSet::<_>::from_iter(listeners.map(|one| one.own.port()));
    let is_accepted = |one: &&Socket| {
        let is_far = one.own.ip() != one.peer.ip() && !one.peer.ip().is_loopback();
        one.state == ESTABLISHED
            && ports.contains(&one.own.port())
            && (is_far || programs.contains(&(one.own, one.peer)))
    };
    all.iter().filter(is_accepted).map(|one| one.ino).collect()
}

/// The services of the machine for which `is_meant` is true, and that have clients on other machines or among the `programs`.
pub fn served_by(is_meant: impl Fn(&Service) -> bool, programs: &Reached) -> BTreeSet<Service> {
    let sockets = accepted(&tcp::all(), programs);
    let serving = |pid| {
        let service = Service::of_cgroup(&proc::cgroup(pid))
            .filter(|one| one.user.is_none() && is_meant(one))?;
        sockets_of(pid)
            .any(|ino| sockets.contains(&ino))
            .then_some(service)
    };
    proc::all()
        .filter(|_| !sockets.is_empty())
        .filter_map(serving)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_has_come_to_a_listener_from_elsewhere_or_from_a_program() {
        let all = tcp::parse(
            "0: 00000000:0001 00000000:0000 0A 0 0 0 0 0 6
            1: 010200C0:0001 020200C0:0009 01 0 0 0 0 0 7
            2: 0100007F:0001 0100007F:0009 01 0 0 0 0 0 8
            3: 010200C0:0009 020200C0:0001 01 0 0 0 0 0 9",
        );
        assert_eq!(accepted(&all, &Reached::new()), [7].into());
        let programs = [(all[2].own, all[2].peer)].into();
        assert_eq!(accepted(&all, &programs), [7, 8].into());
    }

    #[test]
    fn a_listener_on_another_address_does_not_stand_for_the_port() {
        let all = tcp::parse(
            "0: 010200C0:0001 00000000:0000 0A 0 0 0 0 0 6
            1: 0100007F:0001 00000000:0000 0A 0 0 0 0 0 7",
        );
        assert!(!listens(&leading_to(&all, &[6].into()), 1));
        assert!(listens(&leading_to(&all, &[6, 7].into()), 1));
    }
}
