// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads information about processes from `/proc` of this node. A process may end at any time; the functions then
//! return empty values or `None`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use ssi::image::family::MAX_MEMBERS;
use ssi::proto::id::NodeId;
use ssi::proto::uapi::FileId;
use unum_api::failure::Failure;

use super::stat::Stat;
use crate::base::accounts::Owner;
use crate::process::maps::mappings;
use crate::sys::FileUser;

/// Major device number of pseudo-terminals.
const PSEUDO_TERMINALS: u32 = 136;
/// The kernel appends this to the path of a file that was deleted.
pub const DELETED: &[u8] = b" (deleted)";

/// A file that a process has mapped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mapped {
    /// The file's identifier in the protocol of the module.
    pub id: FileId,
    /// Address range of the file's first mapping, `START-END`, as in `/proc/PID/map_files`.
    pub range: String,
    /// Whether that mapping is shared.
    pub is_shared: bool,
    /// Whether the file has no name any more.
    pub is_deleted: bool,
}

/// A process of this node as `ps` lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Local {
    /// Its number.
    pub pid: u32,
    /// Its name.
    pub comm: String,
    /// Its threads.
    pub threads: u32,
}

/// Whether this is the name that a client of NFS gives to a deleted file. It removes the file when its last user has left.
pub fn is_deleted_on_nfs(path: &[u8]) -> bool {
    let name = path.rsplit(|b| *b == b'/').next();
    let number = name.and_then(|name| name.strip_prefix(b".nfs"));
    number.is_some_and(|number| number.iter().all(u8::is_ascii_hexdigit))
}

/// The directory of a process in `/proc`.
pub fn directory(pid: u32) -> PathBuf {
    PathBuf::from(format!("/proc/{pid}"))
}

/// The directory in `/proc` that shows the memory, files and namespaces of a process: that of another thread, if its main thread has
/// ended.
pub fn living(pid: u32) -> PathBuf {
    let lives = |directory: &PathBuf| fs::read_link(directory.join("root")).is_ok();
    let own = directory(pid);
    if lives(&own) {
        return own;
    }
    let threads = fs::read_dir(own.join("task"))
        .into_iter()
        .flatten()
        .flatten();
    // Only there does a thread have all files that a process has.
    let mut others = threads.map(|thread| Path::new("/proc").join(thread.file_name()));
    others.find(lives).unwrap_or(own)
}

/// Whether this kernel has a process with this number.
pub fn exists(pid: u32) -> bool {
    pid != 0 && directory(pid).exists()
}

/// The numbers of all processes of this machine, except for the workers of this daemon.
pub fn all() -> impl Iterator<Item = u32> {
    let all = Vec::from_iter(numbers_in(PathBuf::from("/proc")));
    let workers = crate::worker::pids();
    all.into_iter().filter(move |pid| !workers.contains(pid))
}

/// The IDs of all threads of a process.
pub fn threads(pid: u32) -> Vec<u32> {
    numbers_in(directory(pid).join("task")).collect()
}

fn numbers_in(directory: PathBuf) -> impl Iterator<Item = u32> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|e| e.file_name().to_str()?.parse().ok())
}

/// Whether it is a user process that has not ended. One that has ended exists until its parent has waited for it.
pub fn is_alive(pid: u32) -> bool {
    Stat::of(pid).is_some_and(|stat| stat.is_alive)
}

/// Whether it has not begun to end either. A large process takes many seconds to free its memory.
pub fn has_memory(pid: u32) -> bool {
    fs::read_link(living(pid).join("exe")).is_ok()
}

/// Whether all user IDs of the process are `uid`.
pub fn belongs_to(pid: u32, uid: u32) -> bool {
    uids(pid) == [uid; 4]
}

/// The parent of the process.
pub fn parent(pid: u32) -> Option<u32> {
    field(&status(pid), "PPid:")?.trim().parse().ok()
}

/// A process and its ancestors.
pub fn ancestors(pid: u32) -> BTreeSet<u32> {
    let mut all = BTreeSet::new();
    let mut at = Some(pid);
    while let Some(pid) = at.filter(|pid| *pid > 1 && all.insert(*pid)) {
        at = parent(pid);
    }
    all
}

/// The children of all threads of a process.
pub fn children(pid: u32) -> Vec<u32> {
    let tasks = fs::read_dir(directory(pid).join("task")).into_iter();
    let of_task = |task: fs::DirEntry| {
        let text = fs::read_to_string(task.path().join("children")).unwrap_or_default();
        Vec::from_iter(
            text.split_whitespace()
                .filter_map(|child| child.parse().ok()),
        )
    };
    tasks.flatten().flatten().flat_map(of_task).collect()
}

/// Reads files of a process that show its memory, unless that waits for a file server.
fn read_soon(pid: u32, names: &'static [&str]) -> Option<Vec<u8>> {
    const READ_IN: std::time::Duration = std::time::Duration::from_secs(2);
    let (sender, text) = std::sync::mpsc::channel();
    let one = move |name: &&str| fs::read(directory(pid).join(name)).unwrap_or_default();
    let read = move || sender.send(names.iter().flat_map(one).collect());
    std::thread::Builder::new().spawn(read).ok()?;
    text.recv_timeout(READ_IN).ok()
}

/// The arguments of a process, each with a zero after it.
pub fn command_line(pid: u32) -> Option<Vec<u8>> {
    read_soon(pid, &["cmdline"])
}

/// The value of a variable in the environment with which a process has begun.
pub fn variable(pid: u32, name: &str) -> Option<String> {
    let all = read_soon(pid, &["environ"])?;
    let all = String::from_utf8_lossy(&all);
    let mut entries = all.split('\0').filter_map(|entry| entry.split_once('='));
    entries
        .find(|one| one.0 == name)
        .map(|one| one.1.to_owned())
}

/// The absolute paths in the arguments and the environments of these processes.
pub fn mentioned_paths(pids: &[u32]) -> BTreeSet<Vec<u8>> {
    let mut all = BTreeSet::new();
    // The others of a tree that hangs would each take as long.
    for text in pids
        .iter()
        .map_while(|pid| read_soon(*pid, &["cmdline", "environ"]))
    {
        // A shell passes on where it has been.
        let entries = text
            .split(|byte| *byte == 0)
            .filter(|entry| !entry.starts_with(b"OLDPWD="));
        let words = entries.flat_map(|entry| entry.split(|byte| b"= ".contains(byte)));
        all.extend(
            words
                .filter(|word| word.starts_with(b"/"))
                .map(<[u8]>::to_vec),
        );
    }
    all
}

/// The process and its descendants, at most [`MAX_MEMBERS`]. Some may be missing if they start others meanwhile.
pub fn family(pid: u32) -> Vec<u32> {
    let mut all = vec![pid];
    let mut at = 0;
    while let Some(&parent) = all.get(at) {
        at += 1;
        all.extend(children(parent));
        if all.len() >= MAX_MEMBERS {
            all.truncate(MAX_MEMBERS);
            break;
        }
    }
    all
}

/// The process, and those relatives that were created by `fork` without another program: they may share what no process owns.
pub fn copies(pid: u32) -> Vec<u32> {
    let program = |pid: u32| fs::read_link(living(pid).join("exe")).ok();
    let own = program(pid);
    let is_copy = |other: &u32| own.is_some() && program(*other) == own;
    let mut first = pid;
    for _ in 0..MAX_MEMBERS {
        match parent(first).filter(is_copy) {
            Some(parent) => first = parent,
            None => break,
        }
    }
    let mut copies = family(first);
    copies.retain(|other| *other == pid || is_copy(other));
    copies
}

/// The real, effective, saved and file system user ID of the process. Empty if they cannot be read.
pub fn uids(pid: u32) -> Vec<u32> {
    parse_uids(&status(pid))
}

/// The user IDs with which a process may act. These are its own and, if it has capabilities, that of root. Empty if
/// they cannot be read.
pub fn acts_as(pid: u32) -> Vec<u32> {
    let users = |pid| fs::read_link(directory(pid).join("ns/user"));
    match (users(pid), users(std::process::id())) {
        // Its capabilities count only there.
        (Ok(own), Ok(all)) if own != all => uids(pid),
        _ => parse_acts_as(&status(pid)),
    }
}

fn status(pid: u32) -> String {
    // The name of a process may contain bytes that are not UTF-8.
    let status = fs::read(directory(pid).join("status")).unwrap_or_default();
    String::from_utf8_lossy(&status).into_owned()
}

fn field<'s>(status: &'s str, name: &str) -> Option<&'s str> {
    status.lines().find_map(|l| l.strip_prefix(name))
}

fn parse_uids(status: &str) -> Vec<u32> {
    let ids = field(status, "Uid:").map(|ids| ids.split_whitespace().map(str::parse).collect());
    ids.and_then(Result::ok).unwrap_or_default()
}

fn parse_acts_as(status: &str) -> Vec<u32> {
    let mut ids = parse_uids(status);
    let has_none = |set: &str| set.trim().bytes().all(|b| b == b'0');
    if !ids.is_empty() && !ids.contains(&0) && !field(status, "CapPrm:").is_some_and(has_none) {
        ids.push(0);
    }
    ids
}

/// Identifies a process at one moment. A later mark differs if the number belongs to another process by then, or if the
/// process has executed a program that lets it act as another user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark {
    /// Start time in clock ticks since the boot.
    started: u64,
    /// See [`acts_as`].
    pub acts_as: Vec<u32>,
}

impl Mark {
    /// The mark of the process `pid` now, if it exists.
    pub fn now(pid: u32) -> Option<Self> {
        Some(Self {
            started: started(pid)?,
            acts_as: acts_as(pid),
        })
    }

    /// Checks that the process `pid` still has this mark.
    ///
    /// # Errors
    /// The reason why it has another one.
    pub fn check(&self, pid: u32) -> Result<(), Failure> {
        match Self::now(pid) {
            Some(now) if now == *self => Ok(()),
            Some(now) if now.started == self.started => Err(Failure::Unavailable(format!(
                "process {pid} has changed its user meanwhile: try again"
            ))),
            _ => Err(Failure::NoProcess(pid)),
        }
    }
}

/// When the process `pid` started, in clock ticks since the boot.
pub fn started(pid: u32) -> Option<u64> {
    Stat::of(pid).map(|stat| stat.started)
}

/// The user and groups with which the process opens files. Capabilities are ignored, so the process may have more
/// rights than these.
pub fn effective_file_user(pid: u32) -> Option<FileUser> {
    parse_file_user(&status(pid))
}

/// The rights to files that the process has without those of a set-ID program.
pub fn file_user(pid: u32) -> Option<FileUser> {
    let status = status(pid);
    let mut user = parse_file_user(&status)?;
    let real = *numbers(&status, "Uid:")?.first()?;
    if real == 0 {
        return Some(user);
    }
    user.gid = *numbers(&status, "Gid:")?.first()?;
    // A program like sudo changes its groups, too.
    if user.uid != real {
        user = FileUser {
            uid: real,
            gid: ssi::image::NO_GROUP,
            groups: Vec::new(),
        };
    }
    Some(user)
}

fn parse_file_user(status: &str) -> Option<FileUser> {
    Some(FileUser {
        uid: *numbers(status, "Uid:")?.get(3)?,
        gid: *numbers(status, "Gid:")?.get(3)?,
        groups: numbers(status, "Groups:")?,
    })
}

fn numbers(status: &str, name: &str) -> Option<Vec<u32>> {
    let words = field(status, name)?.split_whitespace();
    words.map(|n| n.parse().ok()).collect()
}

/// The accounts that own a process, without their names. `None` if it does not exist.
pub fn owner(pid: u32) -> Option<Owner> {
    let uids = acts_as(pid);
    parse_owner(&status(pid)).map(|owner| Owner { uids, ..owner })
}

fn parse_owner(status: &str) -> Option<Owner> {
    Some(Owner {
        uids: parse_acts_as(status),
        gids: numbers(status, "Gid:")?,
        groups: numbers(status, "Groups:")?,
        ..Owner::default()
    })
}

/// Whether a process runs the installed `ssictl`.
pub fn is_ssictl(pid: u32) -> bool {
    fs::read_link(living(pid).join("exe"))
        .is_ok_and(|path| path.starts_with("/usr") && path.ends_with("ssictl"))
}

/// The name of a process.
pub fn comm(pid: u32) -> String {
    let text = fs::read(directory(pid).join("comm")).unwrap_or_default();
    String::from_utf8_lossy(text.strip_suffix(b"\n").unwrap_or(&text)).into_owned()
}

/// The control group of a process, as a path from the top of the hierarchy. Empty if it cannot be read.
pub fn cgroup(pid: u32) -> String {
    // Its name may contain bytes that are not UTF-8.
    let text = fs::read(directory(pid).join("cgroup")).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let path = text.lines().find_map(|line| line.strip_prefix("0::"));
    path.unwrap_or_default().to_owned()
}

/// The working directory of a process, if it was not deleted.
pub fn working_directory(pid: u32) -> Option<Vec<u8>> {
    let path = fs::read_link(living(pid).join("cwd"))
        .ok()?
        .into_os_string()
        .into_vec();
    (path.starts_with(b"/") && !path.ends_with(DELETED)).then_some(path)
}

/// The regular files that a process has mapped, without duplicates.
///
/// # Errors
/// When its mappings cannot be read.
pub fn mapped_files(pid: u32) -> io::Result<Vec<Mapped>> {
    let mut files = mapped_with_deleted(pid)?;
    files.retain(|file| !file.is_deleted);
    Ok(files)
}

/// The same with the files that have no name any more.
///
/// # Errors
/// When its mappings cannot be read.
pub fn mapped_with_deleted(pid: u32) -> io::Result<Vec<Mapped>> {
    Ok(parse_maps(&fs::read(living(pid).join("maps"))?))
}

/// The terminal that controls a process, if that is a pseudo-terminal.
pub fn terminal(pid: u32) -> Option<String> {
    terminal_of(Stat::of(pid)?.terminal)
}

/// The same if the process leads its session.
pub fn terminal_led_by(pid: u32) -> Option<String> {
    terminal_of(Stat::of(pid).filter(|stat| stat.session == pid)?.terminal)
}

/// The name of a pseudo-terminal with this device number, as in `/proc/PID/stat`.
fn terminal_of(device: u32) -> Option<String> {
    let (major, minor) = (device >> 8 & 0xfff, device & 0xff | device >> 12 & 0xfff00);
    (major == PSEUDO_TERMINALS).then(|| format!("/dev/pts/{minor}"))
}

/// The processes that move with `pid`: the process itself, and its descendants unless they stay.
pub fn moving(pid: u32, leave_children: bool) -> Vec<u32> {
    if leave_children {
        vec![pid]
    } else {
        family(pid)
    }
}

/// Names the set of mounts that a process sees. `None` if it has ended.
pub fn mount_namespace(pid: u32) -> Option<PathBuf> {
    fs::read_link(living(pid).join("ns/mnt")).ok()
}

/// A path at which the file that is mapped at `range` can be opened, even if it was renamed.
pub fn mapping(pid: u32, range: &str) -> PathBuf {
    living(pid).join("map_files").join(range)
}

/// The path that a link in `/proc` points to, if it is the path of a file that was not deleted.
pub fn name_of(link: &Path) -> Option<Vec<u8>> {
    let path = fs::read_link(link).ok()?.into_os_string().into_vec();
    (path.starts_with(b"/") && !path.ends_with(DELETED)).then_some(path)
}

/// Converts bytes into a path.
pub fn path(bytes: &[u8]) -> PathBuf {
    OsString::from_vec(bytes.to_vec()).into()
}

/// The contents of `/proc/PID/maps`; empty if the process has ended.
pub fn maps(pid: u32) -> Vec<u8> {
    fs::read(living(pid).join("maps")).unwrap_or_default()
}

fn parse_maps(text: &[u8]) -> Vec<Mapped> {
    let mut seen = std::collections::HashSet::new();
    mappings(text)
        .filter(|m| m.name.starts_with(b"/") && seen.insert((m.device, m.ino)))
        .map(|m| Mapped {
            id: FileId {
                major: m.device.0.into(),
                minor: m.device.1.into(),
                ino: m.ino.into(),
            },
            range: m.link_name(),
            is_shared: m.is_shared,
            is_deleted: m.name.ends_with(DELETED),
        })
        .collect()
}

/// The user processes that were created on this machine since it became a node, without guests.
pub fn local_processes(own: NodeId) -> Vec<Local> {
    let local = |pid| {
        let Stat { comm, threads, .. } = Stat::of(pid).filter(|stat| stat.is_alive)?;
        Some(Local { pid, comm, threads })
    };
    let own = all().filter(|pid| own.allocates(*pid));
    own.filter_map(local).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn pseudo_terminals_are_named() {
        assert_eq!(terminal_of(0), None);
        assert_eq!(terminal_of(4 << 8 | 1), None);
        assert_eq!(terminal_of(136 << 8 | 3).as_deref(), Some("/dev/pts/3"));
        let large = 136 << 8 | 1 << 20 | 4;
        assert_eq!(terminal_of(large).as_deref(), Some("/dev/pts/260"));
    }

    #[test]
    fn who_has_capabilities_acts_as_root() {
        let status = |uids: &str, caps: &str| {
            format!("Name:\tx\nUid:\t{uids}\nGid:\t0 0 0 0\nCapInh:\t00000000000000ff\n{caps}")
        };
        let none = "CapPrm:\t0000000000000000\nCapEff:\t0000000000000000\n";
        let some = "CapPrm:\t0000000000200000\nCapEff:\t0000000000000000\n";
        let user = "1000\t1000\t1000\t1000";
        assert_eq!(parse_acts_as(&status(user, none)), [1000; 4]);
        assert_eq!(
            parse_acts_as(&status(user, some)),
            [1000, 1000, 1000, 1000, 0]
        );
        assert_eq!(
            parse_acts_as(&status(user, "")),
            [1000, 1000, 1000, 1000, 0]
        );
        assert_eq!(parse_acts_as(&status("0\t0\t0\t0", some)), [0; 4]);
        assert_eq!(parse_acts_as("Name:\tx\n"), [0; 0]);
    }

    #[test]
    fn mark_distinguishes_processes_by_start_time() {
        let own = std::process::id();
        let seen = Mark::now(own).unwrap();
        assert_eq!(Mark::now(own).as_ref(), Some(&seen));
        assert!(Mark::now(0).is_none());
        // Another process has another start time.
        let mut child = std::process::Command::new("sleep")
            .arg("9")
            .spawn()
            .unwrap();
        let other = Mark::now(child.id()).unwrap();
        assert!(other.started >= seen.started && other.acts_as == seen.acts_as);
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(Mark::now(child.id()), None);
    }

    #[test]
    fn maps_are_understood() {
        let maps = b"\
55a0c4a00000-55a0c4a02000 r--p 00000000 fe:01 1234                       /usr/bin/with space\n\
55a0c4a02000-55a0c4a03000 r-xp 00002000 fe:01 1234                       /usr/bin/with space\n\
7f0000000000-7f0000001000 rw-s 00000000 00:05 99                         /dev/zero (deleted)\n\
7f0000001000-7f0000002000 rw-p 00000000 00:00 0 \n\
7f0000002000-7f0000003000 r--p 00000000 00:1b 77                         /lib/libc.so.6\n\
00400000-00401000 r--p 00000000 00:1b 78                                 /bin/busybox\n\
7ffd00000000-7ffd00021000 rw-p 00000000 00:00 0                          [stack]\n";
        let mut files = parse_maps(maps);
        let memory = files.remove(1);
        assert!(memory.is_shared && memory.is_deleted);
        assert!(files.iter().all(|f| !f.is_shared && !f.is_deleted));
        assert_eq!(files.len(), 3);
        assert_eq!(files[0].range, "55a0c4a00000-55a0c4a02000");
        assert_eq!(
            (
                files[0].id.major.get(),
                files[0].id.minor.get(),
                files[0].id.ino.get()
            ),
            (0xfe, 1, 1234)
        );
        assert_eq!(files[1].id.minor.get(), 0x1b);
        // Without leading zeros, as in `map_files`.
        assert_eq!(files[2].range, "400000-401000");
    }

    #[test]
    fn our_own_mappings_can_be_opened() {
        let own = std::process::id();
        let files = mapped_files(own).unwrap();
        assert!(!files.is_empty());
        let name = name_of(&mapping(own, &files[0].range)).unwrap();
        assert!(path(&name).exists());
        assert!(belongs_to(own, nix::unistd::getuid().as_raw()));
        assert_eq!(parent(own), Some(std::os::unix::process::parent_id()));
        assert_eq!(parent(0), None);
        assert!(!belongs_to(own, 12_345));
        assert!(!belongs_to(0, 0));
        assert!(working_directory(own).is_some());
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            parse_maps(&bytes);
        }
    }
}
