// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the services of the machine that have TCP connections from other machines. Blocks.

use std::collections::{BTreeSet, HashSet};
use std::fs;

use super::service::Service;
use super::{proc, ties};

/// The states of sockets in `/proc/net/tcp`.
const ESTABLISHED: &str = "01";
const LISTENING: &str = "0A";

/// The inode numbers of the connections in such a table that other machines have made.
fn accepted(table: &str) -> HashSet<u64> {
    let (mut ports, mut connections) = (HashSet::new(), Vec::new());
    for line in table.lines() {
        if let [_, own, peer, state, _, _, _, _, _, ino, ..] =
            Vec::from_iter(line.split_whitespace())[..]
            && let Some(((address, port), (peer, _))) =
                own.split_once(':').zip(peer.split_once(':'))
        {
            ports.extend((state == LISTENING).then_some(port));
            connections.extend((state == ESTABLISHED && address != peer).then_some((port, ino)));
        }
    }
    connections.retain(|(port, _)| ports.contains(port));
    connections
        .iter()
        .filter_map(|(_, ino)| ino.parse().ok())
        .collect()
}

/// Those services for which `is_meant` is true.
pub fn served_by(is_meant: impl Fn(&Service) -> bool) -> BTreeSet<Service> {
    let table = ["/proc/net/tcp", "/proc/net/tcp6"]
        .map(|path| fs::read_to_string(path).unwrap_or_default());
    let sockets = accepted(&table.concat());
    let serving = |pid| {
        let service = Service::of_cgroup(&proc::cgroup(pid))
            .filter(|one| one.user.is_none() && is_meant(one))?;
        let mut open = ties::open_here(pid).into_iter();
        open.any(|file| file.name.starts_with(b"socket:") && sockets.contains(&file.ino))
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
    fn a_client_has_come_to_a_listener_from_elsewhere() {
        let table = "0: 00000000:0001 00000000:0000 0A 0 0 0 0 0 6
            1: 010200C0:0001 020200C0:0009 01 0 0 0 0 0 7
            2: 0100007F:0001 0100007F:0009 01 0 0 0 0 0 8
            3: 010200C0:0009 020200C0:0001 01 0 0 0 0 0 9";
        assert_eq!(accepted(table), [7].into());
    }
}
