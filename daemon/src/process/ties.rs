// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds out which files processes of this machine use that are open on other nodes, or would stay open here if they moved.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::sys::socket::{
    AddressFamily, SockType, SockaddrLike, SockaddrStorage, getpeername, getsockname, getsockopt,
    sockopt,
};
use nix::sys::stat::{major, makedev};
use ssi::proto::uapi::Device;

use super::object::{Object, Protocol};
use super::proc;

/// The line with which the module says in `/proc/PID/fdinfo` where a file is open.
const NODE: &str = "ssi-node:";

/// Sockets of one process whose ends are named, at most. Each takes two requests to its node.
const MAX_NAMED: usize = 256;

/// How the name of the end of a terminal ends that shows it. A terminal moves with the processes that have this end.
const TERMINAL_MASTER: &str = "/ptmx";

/// Major number of `/dev/null` and the other devices that every node has.
const MEMORY_DEVICES: u64 = 1;

/// A file of a process that is open on this node.
#[derive(Clone, Debug)]
pub struct Open {
    /// Its descriptor.
    pub fd: u32,
    /// Its link in `/proc/PID/fd`.
    pub link: PathBuf,
    /// What that link says.
    pub name: Vec<u8>,
    /// The flags of open(2).
    pub flags: i32,
    /// Its inode number.
    pub ino: u64,
    /// The number of its mount in `mountinfo`.
    pub mount: u64,
    /// Whether the process has a lock through it.
    pub has_lock: bool,
}

impl Open {
    /// Whether it is a standard output, or is appended to.
    pub fn is_log(&self) -> bool {
        matches!(self.fd, 1 | 2) || self.flags & libc::O_APPEND != 0
    }
}

/// The files of a process that are open on this node. Does not touch them.
pub fn open_here(pid: u32) -> Vec<Open> {
    open_among(pid, descriptors(&proc::living(pid)))
}

/// Those of them that have such a name. The others cost less time.
pub fn open_named(pid: u32, is_wanted: fn(&[u8]) -> bool) -> Vec<Open> {
    let directory = proc::living(pid);
    let mut wanted = descriptors(&directory);
    wanted.retain(|fd| {
        let name = fs::read_link(directory.join(format!("fd/{fd}")));
        name.is_ok_and(|name| is_wanted(name.as_os_str().as_encoded_bytes()))
    });
    open_among(pid, wanted)
}

/// The same as [`open_here`] for [`file_descriptors`].
pub fn files_here(pid: u32) -> Vec<Open> {
    open_among(pid, file_descriptors(pid))
}

/// How many descriptors a process has.
pub fn count(pid: u32) -> u64 {
    fs::metadata(proc::living(pid).join("fd")).map_or(0, |found| found.len())
}

/// Its descriptors. Those of sockets and character devices may be missing: a server has a million, and each costs several calls.
pub fn file_descriptors(pid: u32) -> Vec<u32> {
    const FEW: u64 = 1024;
    let told = (count(pid) > FEW).then(|| crate::module::descriptors::of_files(pid));
    told.flatten()
        .unwrap_or_else(|| descriptors(&proc::living(pid)))
}

fn open_among(pid: u32, descriptors: Vec<u32>) -> Vec<Open> {
    let directory = proc::living(pid);
    let open = |fd: u32| {
        let info = fs::read_to_string(directory.join(format!("fdinfo/{fd}"))).ok()?;
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name));
        let link = field(NODE)
            .is_none()
            .then(|| directory.join(format!("fd/{fd}")))?;
        Some(Open {
            fd,
            name: fs::read_link(&link).ok()?.into_os_string().into_vec(),
            link,
            flags: i32::from_str_radix(field("flags:")?.trim(), 8).ok()?,
            mount: field("mnt_id:")?.trim().parse().ok()?,
            ino: field("ino:")?.trim().parse().ok()?,
            has_lock: field("lock:").is_some(),
        })
    };
    descriptors.into_iter().filter_map(open).collect()
}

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

/// The files of a process that are open on other nodes, or `only` on one.
pub fn far_files(pid: u32, only: Option<u32>) -> Vec<FarFile> {
    let directory = proc::living(pid);
    let mut files: BTreeMap<(u32, String), Vec<u32>> = BTreeMap::new();
    let mut named = 0..MAX_NAMED;
    for fd in descriptors(&directory) {
        let node = node_of(&directory.join("fdinfo").join(fd.to_string()));
        let Some(node) = node.filter(|node| only.is_none_or(|only| only == *node)) else {
            continue;
        };
        let name = fs::read_link(directory.join("fd").join(fd.to_string()));
        let name = name.map_or_else(|_| String::new(), |n| n.to_string_lossy().into_owned());
        let is_socket = name.starts_with("socket:") && named.next().is_some();
        let name = is_socket
            .then(|| connection(pid, fd))
            .flatten()
            .map_or(name, |socket| socket.to_string());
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

/// What stays open on this node if a family moves for good. `staying` is the answer of the module: a PID and a
/// descriptor for each file that it would not take along. Without one, connections count, and files that are written and not on one
/// of the `shared` file systems.
pub(crate) fn likely_to_stay(
    family: &[u32],
    shared: &[Device],
    staying: Option<&BTreeSet<(u32, u32)>>,
) -> BTreeSet<Object> {
    let of = |pid: &u32| std::iter::repeat(*pid).zip(open_here(*pid));
    let all = Vec::from_iter(family.iter().flat_map(of));
    let writes = |open: &Open| open.flags & libc::O_ACCMODE != libc::O_RDONLY;
    let ends = BTreeSet::from_iter(all.iter().map(|(_, open)| (&open.name, writes(open))));
    let shows_terminals = ends
        .iter()
        .any(|end| end.0.ends_with(TERMINAL_MASTER.as_bytes()));
    let mut names = BTreeSet::new();
    for (pid, open) in &all {
        let is_listed = staying.is_none_or(|listed| listed.contains(&(*pid, open.fd)));
        let Some(file) = is_listed.then(|| open.link.metadata().ok()).flatten() else {
            continue;
        };
        let is_on = |d: &Device| makedev(d.major.get().into(), d.minor.get().into()) == file.dev();
        let kind = file.file_type();
        let name = kind
            .is_socket()
            .then(|| connection(*pid, open.fd))
            .flatten();
        let name = name.unwrap_or_else(|| Object::decode(&String::from_utf8_lossy(&open.name)));
        let stays = match staying {
            None if kind.is_socket() => leads_outside(&name),
            None => kind.is_file() && writes(open) && file.nlink() > 0 && !shared.iter().any(is_on),
            // The module also lists an inner pipe for which one of several threads is waiting.
            Some(_) if matches!(name, Object::Pipe(_)) => {
                !ends.contains(&(&open.name, !writes(open)))
            }
            // The target opens these again.
            Some(_) if kind.is_char_device() => major(file.rdev()) != MEMORY_DEVICES,
            Some(_) => !kind.is_dir(),
        };
        names.extend(stays.then_some(name));
    }
    // The terminal of the first process was there before the family.
    let with_terminal = if shows_terminals { 1 } else { family.len() };
    names.extend(
        family
            .iter()
            .take(with_terminal)
            .filter_map(|pid| proc::terminal(*pid).map(Object::File)),
    );
    names
}

/// Whether a socket stays. Unix sockets that listen move, and so do pairs, whose ends have no names.
fn leads_outside(socket: &Object) -> bool {
    !matches!(
        socket,
        Object::Socket {
            protocol: Protocol::Unix,
            peer: None,
            ..
        }
    )
}

/// The descriptors of the process with this directory in `/proc`.
fn descriptors(directory: &Path) -> Vec<u32> {
    let entries = fs::read_dir(directory.join("fdinfo"));
    let entries = entries.into_iter().flatten().flatten();
    let numbers = entries.filter_map(|e| e.file_name().to_str()?.parse().ok());
    numbers.collect()
}

/// Whether a process has a connection to this daemon.
pub(crate) fn talks_to_daemon(pid: u32) -> bool {
    let name = Some(Object::client_of(unum_api::DEFAULT_SOCKET));
    let mut open = open_here(pid).into_iter();
    open.any(|file| file.name.starts_with(b"socket:") && connection(pid, file.fd) == name)
}

/// Describes a socket of a process.
pub(crate) fn connection(pid: u32, fd: u32) -> Option<Object> {
    let socket = super::sockets::Holder::open(pid)?.socket(fd)?;
    let own: SockaddrStorage = getsockname(socket.as_raw_fd()).ok()?;
    let protocol = match (own.family()?, getsockopt(&socket, sockopt::SockType).ok()?) {
        (AddressFamily::Unix, _) => Protocol::Unix,
        (AddressFamily::Netlink, _) => Protocol::Netlink,
        (_, SockType::Stream) => Protocol::Tcp,
        (_, SockType::Datagram) => Protocol::Udp,
        _ => Protocol::Raw,
    };
    let ends = [Some(own), getpeername(socket.as_raw_fd()).ok()];
    let [own, peer] = ends.map(|end| name_of(&end?).filter(|_| protocol != Protocol::Netlink));
    Some(Object::Socket {
        protocol,
        own,
        peer,
    })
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
        let [alone, shared] =
            [&[][..], &[device]].map(|d| likely_to_stay(&[program.id()], d, None));
        program.kill().unwrap();
        program.wait().unwrap();
        let [written, read] =
            ["written", "read"].map(|name| Object::File(path(name).display().to_string()));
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
        assert_eq!(far_files(std::process::id(), None), []);
    }
}
