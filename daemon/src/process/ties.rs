// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds out which files processes of this machine use that are open on other nodes, or would stay open here if they moved.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use nix::sys::socket::{
    AddressFamily, SockType, SockaddrLike, SockaddrStorage, getpeername, getsockname, getsockopt,
    sockopt,
};
use nix::sys::stat::makedev;
use ssi::proto::uapi::Device;

use super::proc;
use crate::sys;

/// The line with which the module says in `/proc/PID/fdinfo` where a file is open.
const NODE: &str = "ssi-node:";

/// Sockets of one process whose ends are named, at most. Each takes two requests to its node.
const MAX_NAMED: usize = 256;

/// How the name of the end of a terminal ends that shows it. A terminal moves with the processes that have this end.
const TERMINAL_MASTER: &str = "/ptmx";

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
    let mut files: BTreeMap<(u32, String), Vec<u32>> = BTreeMap::new();
    let mut named = 0..MAX_NAMED;
    for fd in descriptors(&directory) {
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

/// The names of what is likely to stay on this node if a family moves: its terminal, its connections, and the files that it
/// writes, unless they are on one of the `shared` file systems.
pub fn likely_to_stay(family: &[u32], shared: &[Device]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut shows_terminals = false;
    for &pid in family {
        let directory = proc::living(pid);
        for fd in descriptors(&directory) {
            let link = directory.join("fd").join(fd.to_string());
            let is_far = node_of(&directory.join("fdinfo").join(fd.to_string())).is_some();
            let Some(file) = (!is_far).then(|| fs::metadata(&link).ok()).flatten() else {
                continue;
            };
            let name = proc::name_of(&link).map(|name| String::from_utf8_lossy(&name).into_owned());
            shows_terminals |= name.as_ref().is_some_and(|n| n.ends_with(TERMINAL_MASTER));
            let is_on =
                |d: &Device| makedev(d.major.get().into(), d.minor.get().into()) == file.dev();
            if file.file_type().is_socket() {
                names.extend(connection(pid, fd).filter(|text| leads_outside(text)));
            } else if file.is_file() && is_written(&link) && !shared.iter().any(is_on) {
                names.extend(name);
            }
        }
    }
    // The terminal of the first process was there before the family.
    let with_terminal = if shows_terminals { 1 } else { family.len() };
    names.extend(
        family
            .iter()
            .take(with_terminal)
            .filter_map(|pid| proc::terminal(*pid)),
    );
    names
}

/// Whether a socket with this description stays. Unix sockets that listen move, and so do pairs, whose ends have no names.
fn leads_outside(description: &str) -> bool {
    !description.starts_with("unix ") || description.contains(" to ")
}

/// Whether a descriptor is open for writing. Its link in `/proc/PID/fd` has that permission then.
fn is_written(link: &Path) -> bool {
    fs::symlink_metadata(link).is_ok_and(|link| link.mode() & libc::S_IWUSR != 0)
}

/// The descriptors of the process with this directory in `/proc`.
fn descriptors(directory: &Path) -> Vec<u32> {
    let entries = fs::read_dir(directory.join("fdinfo"));
    let entries = entries.into_iter().flatten().flatten();
    let numbers = entries.filter_map(|e| e.file_name().to_str()?.parse().ok());
    numbers.collect()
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

    #[tokio::test]
    async fn a_file_that_is_written_stays_unless_its_file_system_is_shared() {
        use nix::sys::stat::{major, minor};

        let dir = tempfile::tempdir().unwrap();
        let path = |name| dir.path().canonicalize().unwrap().join(name);
        fs::write(path("read"), "").unwrap();
        let mut program = std::process::Command::new("sleep")
            .arg("60")
            .stdin(fs::File::open(path("read")).unwrap())
            .stdout(fs::File::create(path("written")).unwrap())
            .stderr(std::process::Stdio::null())
            .spawn()
            .unwrap();
        let device = fs::metadata(path("written")).unwrap().dev();
        let device = Device {
            major: u32::try_from(major(device)).unwrap().into(),
            minor: u32::try_from(minor(device)).unwrap().into(),
        };
        let [alone, shared] = [&[][..], &[device]].map(|d| likely_to_stay(&[program.id()], d));
        program.kill().unwrap();
        program.wait().unwrap();
        let [written, read] = ["written", "read"].map(|name| path(name).display().to_string());
        assert!(
            alone.contains(&written) && !alone.contains(&read),
            "{alone:?}"
        );
        assert!(!shared.contains(&written), "{shared:?}");
    }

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
