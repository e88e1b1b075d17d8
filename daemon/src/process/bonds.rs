// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds the programs that belong together: they share a pipe, a connection, or a file that one of them writes or locks, or one
//! was told the path at which the other listens, as in `SSH_AUTH_SOCK`.
//!
//! No file is touched, because a file server may not answer.

use std::collections::{HashMap, HashSet, VecDeque};

use ssi::dsm::wire::FILE_SYSTEM;

use super::{mounts, proc, tcp, ties, unix_peers};
use crate::process::maps::mappings;

/// File systems whose files bind nobody: devices, the kernel's own, and segments, which work across nodes.
const LOOSE: [&str; 6] = [
    "devtmpfs",
    "devpts",
    "proc",
    "sysfs",
    "cgroup2",
    FILE_SYSTEM,
];

/// Something that several programs may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Thing {
    Pipe(u64),
    Socket(u64),
    /// Its device and its inode number.
    File((u32, u32), u64),
    /// Any System V queue or semaphore.
    SysvIpc,
    /// The tree of a wrapper contains those of programs.
    Process(u32),
}

/// What a program uses, and whether it thereby binds the other users.
#[derive(Clone, Debug, Default)]
pub struct Uses(HashMap<Thing, bool>);

impl Uses {
    /// Binds the program to all others that share System V queues or semaphores.
    pub fn add_ipc(&mut self) {
        self.0.insert(Thing::SysvIpc, true);
    }
}

/// The connections of this machine.
#[derive(Debug)]
pub struct Tables {
    peers: HashMap<u64, u64>,
    /// The inode numbers of the unix sockets that listen, by their paths.
    listeners: HashMap<Vec<u8>, u64>,
}

/// The inode numbers of both ends of the connections within this machine.
fn tcp_peers(all: &[tcp::Socket]) -> HashMap<u64, u64> {
    let inodes = HashMap::<_, _>::from_iter(all.iter().map(|one| ((one.own, one.peer), one.ino)));
    let pair = |one: &tcp::Socket| Some((one.ino, *inodes.get(&(one.peer, one.own))?));
    all.iter().filter_map(pair).collect()
}

impl Tables {
    /// Reads them. Blocks.
    pub fn read() -> Self {
        let mut peers = tcp_peers(&tcp::all());
        match unix_peers::all() {
            Ok(more) => peers.extend(more),
            Err(e) => tracing::warn!("cannot list the connections of unix sockets: {e}"),
        }
        let listeners = unix_peers::listeners().into_iter();
        let listeners = listeners.map(|(ino, path)| (path, ino)).collect();
        Self { peers, listeners }
    }

    /// What a process and its descendants use. Blocks.
    pub fn uses(&self, root: u32) -> Uses {
        let (mut devices, mut loose) = (HashMap::new(), HashSet::new());
        let (mut uses, mut namespaces) = (Uses::default(), HashSet::new());
        let mut add = |thing, binds: bool| {
            *uses.0.entry(thing).or_default() |= binds;
        };
        let family = proc::family(root);
        // A file may have been opened before its process got mounts of its own.
        let viewers = family
            .iter()
            .chain(&[1])
            .filter(|pid| namespaces.insert(proc::mount_namespace(**pid)));
        for mount in viewers.flat_map(|pid| mounts::of(*pid)) {
            let device = (mount.device.major.get(), mount.device.minor.get());
            devices.insert(mount.id, device);
            loose.extend(LOOSE.contains(&&*mount.fs_type).then_some(device));
        }
        for path in proc::mentioned_paths(&family) {
            if let Some(ino) = self.listeners.get(&path) {
                add(Thing::Socket(*ino), false);
            }
        }
        for pid in family {
            add(Thing::Process(pid), true);
            for open in ties::open_here(pid) {
                if open.name.starts_with(b"pipe:") {
                    add(Thing::Pipe(open.ino), true);
                } else if open.name.starts_with(b"socket:") {
                    add(Thing::Socket(open.ino), true);
                    // The clients of one datagram socket, such as the journal's, do not need each other.
                    if let Some(peer) = self.peers.get(&open.ino) {
                        add(Thing::Socket(*peer), false);
                    }
                } else if let Some(device) = devices.get(&open.mount) {
                    add(
                        Thing::File(*device, open.ino),
                        open.has_lock || open.flags & libc::O_ACCMODE != libc::O_RDONLY,
                    );
                }
            }
            for m in mappings(&proc::maps(pid)).filter(|m| m.is_shared) {
                add(Thing::File(m.device, m.ino), m.is_writable);
            }
        }
        uses.0
            .retain(|thing, _| !matches!(thing, Thing::File(device, _) if loose.contains(device)));
        uses
    }
}

/// Sorts programs into groups that share nothing with each other. Their order is kept.
pub fn groups<T>(programs: Vec<(T, Uses)>) -> Vec<Vec<(T, Uses)>> {
    let all = || {
        programs
            .iter()
            .enumerate()
            .flat_map(|(k, p)| p.1.0.iter().map(move |used| (k, used)))
    };
    let binders: HashMap<_, _> = all()
        .filter_map(|(k, (thing, binds))| binds.then_some((thing, k)))
        .collect();
    // For each program, the first one of its group.
    let mut firsts = Vec::from_iter(0..programs.len());
    for (k, (thing, _)) in all() {
        let (a, b) = (firsts[k], firsts[*binders.get(thing).unwrap_or(&k)]);
        if a != b {
            firsts
                .iter_mut()
                .filter(|first| **first == a.max(b))
                .for_each(|first| *first = a.min(b));
        }
    }
    let mut groups = Vec::from_iter(firsts.iter().map(|_| Vec::new()));
    for (program, first) in programs.into_iter().zip(firsts) {
        groups[first].push(program);
    }
    groups.retain(|group| !group.is_empty());
    groups
}

/// The same, but a group of more than `most` programs gives up the bonds that the most of them have, such as a common log, until
/// it is small enough. Bonds between two programs are kept.
pub fn groups_within<T>(programs: Vec<(T, Uses)>, most: usize) -> Vec<Vec<(T, Uses)>> {
    let (mut done, mut rest) = (Vec::new(), VecDeque::from(groups(programs)));
    while let Some(mut group) = rest.pop_front() {
        let mut users = HashMap::<Thing, usize>::new();
        for thing in group.iter().flat_map(|p| p.1.0.keys()) {
            *users.entry(*thing).or_default() += 1;
        }
        let widest = users.values().copied().max().unwrap_or(0);
        if group.len() <= most || widest <= 2 {
            done.push(group);
            continue;
        }
        for (_, uses) in &mut group {
            uses.0.retain(|thing, _| users[thing] < widest);
        }
        rest.extend(groups(group));
    }
    done
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_binds_all_users_of_a_file_and_readers_bind_nobody() {
        let programs: [&[(u64, bool)]; 5] = [
            &[(1, false), (9, false)],
            &[(9, false)],
            &[(2, false)],
            &[(1, true), (2, true)],
            &[(3, true)],
        ];
        let uses = |all: &[(u64, bool)]| {
            Uses(
                all.iter()
                    .map(|f| (Thing::File((0, 1), f.0), f.1))
                    .collect(),
            )
        };
        let found = groups(programs.into_iter().map(uses).enumerate().collect());
        let found = found
            .iter()
            .map(|group| Vec::from_iter(group.iter().map(|p| p.0)));
        assert_eq!(Vec::from_iter(found), [vec![0, 2, 3], vec![1], vec![4]]);
    }

    #[test]
    fn an_ipv6_socket_may_be_the_peer_of_an_ipv4_one() {
        const MAPPED_IPV4: &str = "0000000000000000FFFF0000";
        let table = format!(
            "0: 0100007F:0001 0100007F:0002 01 0 0 0 0 0 7
            1: {MAPPED_IPV4}0100007F:0002 {MAPPED_IPV4}0100007F:0001 01 0 0 0 0 0 8
            2: 0100007F:0002 00000000:0000 0A 0 0 0 0 0 9"
        );
        assert_eq!(tcp_peers(&tcp::parse(&table)), [(7, 8), (8, 7)].into());
    }
}
