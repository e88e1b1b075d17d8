// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds out which files processes of this machine use that are open on other nodes.

use std::collections::BTreeMap;
use std::fs;
use std::os::fd::AsRawFd;
use std::path::Path;

use nix::sys::socket::{
    AddressFamily, SockType, SockaddrLike, SockaddrStorage, getpeername, getsockname, getsockopt,
    sockopt,
};

use super::proc;
use crate::sys;

/// The line with which the module says in `/proc/PID/fdinfo` where a file is open.
const NODE: &str = "ssi-node:";

/// Sockets of one process whose ends are named, at most. Each takes two requests to its node.
const MAX_NAMED: usize = 256;

/// A file of a process that is open on another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FarFile {
    /// Number of that node.
    pub node: u32,
    /// Its name, as in `/proc/PID/fd`. For a socket, its kind and its ends.
    pub name: String,
    /// The descriptors that the process has for files of this name there, in ascending order.
    pub descriptors: Vec<u32>,
}

/// The files of a process that are open on other nodes.
pub fn far_files(pid: u32) -> Vec<FarFile> {
    let directory = proc::living(pid);
    let entries = fs::read_dir(directory.join("fdinfo"));
    let numbers = entries.into_iter().flatten().flatten();
    let numbers = numbers.filter_map(|e| e.file_name().to_str()?.parse::<u32>().ok());
    let mut files: BTreeMap<(u32, String), Vec<u32>> = BTreeMap::new();
    let mut named = 0..MAX_NAMED;
    for fd in numbers {
        let Some(node) = node_of(&directory.join("fdinfo").join(fd.to_string())) else {
            continue;
        };
        let name = fs::read_link(directory.join("fd").join(fd.to_string()));
        let name = name.map_or_else(|_| String::new(), |n| n.to_string_lossy().into_owned());
        let is_socket = name.starts_with("socket:") && named.next().is_some();
        let name = is_socket
            .then(|| connection(pid, fd))
            .flatten()
            .unwrap_or(name);
        files.entry((node, name)).or_default().push(fd);
    }
    let file = |((node, name), mut descriptors): ((u32, String), Vec<u32>)| {
        descriptors.sort_unstable();
        FarFile {
            node,
            name,
            descriptors,
        }
    };
    files.into_iter().map(file).collect()
}

/// Describes a socket of a process, like `TCP socket 10.0.0.1:80 to 10.0.0.9:4711`.
fn connection(pid: u32, fd: u32) -> Option<String> {
    let socket = sys::file_of(&sys::pidfd(pid).ok()?, fd).ok()?;
    let own: SockaddrStorage = getsockname(socket.as_raw_fd()).ok()?;
    let kind = match (own.family()?, getsockopt(&socket, sockopt::SockType).ok()?) {
        (AddressFamily::Unix, _) => "unix",
        (AddressFamily::Netlink, _) => return Some("netlink socket".to_owned()),
        (_, SockType::Stream) => "TCP",
        (_, SockType::Datagram) => "UDP",
        _ => "raw",
    };
    let mut text = format!("{kind} socket");
    let peer: Option<SockaddrStorage> = getpeername(socket.as_raw_fd()).ok();
    for (before, end) in [(" ", Some(own)), (" to ", peer)] {
        if let Some(name) = end.as_ref().and_then(name_of) {
            text = format!("{text}{before}{name}");
        }
    }
    Some(text)
}

/// The address or path of one end of a connection, if it has one.
fn name_of(end: &SockaddrStorage) -> Option<String> {
    let Some(unix) = end.as_unix_addr() else {
        return Some(end.to_string());
    };
    let hidden = unix.as_abstract();
    let hidden = hidden.map(|name| format!("@{}", String::from_utf8_lossy(name)));
    hidden.or_else(|| Some(unix.path()?.display().to_string()))
}

fn node_of(fdinfo: &Path) -> Option<u32> {
    node_in(&fs::read_to_string(fdinfo).ok()?)
}

fn node_in(fdinfo: &str) -> Option<u32> {
    let mut values = fdinfo.lines().filter_map(|line| line.strip_prefix(NODE));
    let node = values.next()?.trim().parse().ok()?;
    // The node is dead otherwise.
    (node != 0).then_some(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_of_other_nodes_name_one() {
        let local = "pos:\t0\nflags:\t0100002\nmnt_id:\t9\nino:\t1\n";
        assert_eq!(node_in(local), None);
        assert_eq!(node_in(&format!("{local}ssi-node:\t2\n")), Some(2));
        assert_eq!(node_in("ssi-node:\tn2\n"), None);
        assert_eq!(node_in("ssi-node:\t0\n"), None);
        assert_eq!(far_files(std::process::id()), []);
    }
}
