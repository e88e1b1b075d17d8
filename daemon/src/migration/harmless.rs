// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tells whether a move that nobody has asked for is harmless for a job. Everything here blocks, for long if a file server does not answer.

mod names;
mod temporary;

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

use unum_api::failure::Failure;

pub use self::names::Names;
use super::plan::cpus::Bindings;
use crate::process::object::Object;
use crate::process::ties::{self, Open};
use crate::process::{proc, programs};

/// The directories with installed software, which nodes compare.
const SOFTWARE: [&str; 2] = ["/usr", "/opt"];
/// What libraries read of their machine.
const SYSTEM: [&str; 5] = ["/etc", "/proc", "/sys", "/var/lib/sss", "/var/cache"];
/// What is the same for a job on every node.
const EVERYWHERE: [&str; 5] = [
    "/dev/null",
    "/dev/zero",
    "/dev/random",
    "/dev/urandom",
    "/proc/self",
];
/// A guest keeps these if it has them open, but cannot always open them by their names.
const STREAMS: [&str; 7] = [
    "/dev/tty",
    "/dev/pts",
    "/dev/stdin",
    "/dev/stdout",
    "/dev/stderr",
    "/dev/fd",
    "/proc/self/fd",
];

/// A move that nobody has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unasked {
    /// The job is held before its first instruction.
    Start,
    /// It runs, and the look at it began at this time.
    Running(SystemTime),
}

/// When each user has last pinned a process on this node.
static PINNED: Mutex<BTreeMap<u32, SystemTime>> = Mutex::new(BTreeMap::new());

/// A process was pinned. Moves of its user's jobs that are being prepared are given up, and decided anew.
pub fn call_off(pid: u32) {
    let users = proc::uids(pid)
        .into_iter()
        .map(|uid| (uid, SystemTime::now()));
    PINNED
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .extend(users);
}

/// The failure of a job that stays for this reason.
pub fn stays(why: impl Into<String>) -> Failure {
    Failure::declined("stays", why)
}

fn is_below(path: &Path, tops: &[&str]) -> bool {
    tops.iter().any(|top| path.starts_with(top))
}

/// Checks a running job and its descendants. `forwards_appends` is as for [`Names::of`].
///
/// # Errors
/// Says why it stays.
pub fn judge_running(pids: &[u32], forwards_appends: bool) -> Result<(), Failure> {
    let mut names = judge_members(pids, forwards_appends)?;
    for &pid in pids {
        must_be_alone_with_files(pid, pids)?;
    }
    temporary::judge(pids, &mut names)
}

/// The part of that which is quick enough for the time in which the job stands still.
///
/// # Errors
/// Says why it stays.
pub fn judge_again(pids: &[u32], since: SystemTime) -> Result<(), Failure> {
    // The first look has minded the versions of the nodes.
    let mut names = judge_members(pids, true)?;
    let pinned = PINNED
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .get(&names.uid())
        .copied();
    if pinned.is_some_and(|at| (since..=SystemTime::now()).contains(&at)) {
        return Err(stays("a process of its user was pinned meanwhile"));
    }
    temporary::must_have_none_since(since, &mut names)
}

fn judge_members(pids: &[u32], forwards_appends: bool) -> Result<Names, Failure> {
    let mut names = Names::of(pids.first().copied().unwrap_or(0), forwards_appends)?;
    let worker = names.worker();
    for &pid in pids.iter().filter(|pid| proc::is_alive(**pid)) {
        judge_origin(pid, names.uid())?;
        for open in ties::open_here(pid) {
            judge_file(pid, &open, &mut names)?;
        }
        judge_mappings(pid)?;
        names.judge(&worker, pid)?;
    }
    Ok(names)
}

/// Checks a new job. `names` are those of its parent, which has passed [`judge_origin`].
///
/// # Errors
/// Says why it stays.
pub fn judge_start(pid: u32, names: &mut Names) -> Result<(), Failure> {
    for open in ties::open_here(pid) {
        if open.fd > 2 {
            return Err(stays(format!("it has inherited descriptor {}", open.fd)));
        }
        if open.fd == 0 && open.name.starts_with(b"/dev/") && open.name != b"/dev/null" {
            return Err(stays("it may read its terminal"));
        }
        judge_file(pid, &open, names)?;
    }
    names.judge(&names.worker(), pid)
}

/// Checks that a person has started a process, and has not said where it is to run.
///
/// # Errors
/// Says why it stays.
pub fn judge_origin(pid: u32, uid: u32) -> Result<(), Failure> {
    if !programs::is_person(uid) || proc::acts_as(pid) != [uid; 4] {
        return Err(stays("it does not run as one ordinary user"));
    }
    if !programs::is_of_login(uid, proc::cgroup(pid)) {
        return Err(stays("it belongs to a service"));
    }
    if super::sandbox::is_made_by_user(pid) {
        return Err(stays("it runs in a sandbox"));
    }
    if !Bindings::of(&[pid]).is_empty() {
        return Err(stays("it is bound to CPUs"));
    }
    Ok(())
}

/// Refuses a socket over which a job may talk to other programs.
pub(super) fn must_be_private(socket: &Object) -> Result<(), Failure> {
    match *socket == Object::PAIR || socket.reconnects() {
        true => Ok(()),
        false => Err(stays(format!("it has a {socket}"))),
    }
}

fn judge_file(pid: u32, open: &Open, names: &mut Names) -> Result<(), Failure> {
    let path = proc::path(&open.name);
    let name = path.display();
    if open.has_lock {
        return Err(stays(format!("it has locked {name}")));
    }
    if open.name.starts_with(b"socket:") && open.fd > 2 {
        must_be_private(&ties::connection(pid, open.fd).unwrap_or_else(|| "socket".into()))?;
    }
    if open.name == b"anon_inode:inotify" {
        return Err(stays("it watches files"));
    }
    let only_reads = open.flags & libc::O_ACCMODE == libc::O_RDONLY;
    let is_harmless = !path.is_absolute()
        || open.name.ends_with(proc::DELETED)
        || is_below(&path, &EVERYWHERE)
        || is_below(&path, &STREAMS)
        || only_reads && (is_below(&path, &SOFTWARE) || is_below(&path, &SYSTEM))
        || names.is_shared(open.mount);
    is_harmless
        .then_some(())
        .ok_or_else(|| stays(format!("it has the local file {name} open")))
}

/// Other processes may use the same pages. The target compares the files of private mappings.
fn judge_mappings(pid: u32) -> Result<(), Failure> {
    let all = proc::mapped_files(pid).unwrap_or_default();
    let shared = all.iter().filter(|mapped| mapped.is_shared);
    let mut paths =
        shared.filter_map(|mapped| fs::read_link(proc::mapping(pid, &mapped.range)).ok());
    match paths.find(|path| !is_below(path, &SOFTWARE) && !is_below(path, &SYSTEM)) {
        Some(path) => Err(stays(format!(
            "it has a shared mapping of {}",
            path.display()
        ))),
        None => Ok(()),
    }
}

/// Two clients of a file server do not see each other's changes in an open file. The logs of a job stay open at its home.
fn must_be_alone_with_files(pid: u32, job: &[u32]) -> Result<(), Failure> {
    let mode = |open: &Open| open.flags & libc::O_ACCMODE;
    let mut read = ties::open_here(pid);
    read.retain(|open| {
        let path = proc::path(&open.name);
        !open.is_log()
            && path.is_absolute()
            && !open.name.ends_with(proc::DELETED)
            && ![&EVERYWHERE[..], &STREAMS, &SOFTWARE, &SYSTEM]
                .iter()
                .any(|tops| is_below(&path, tops))
    });
    if read.is_empty() {
        return Ok(());
    }
    let all: HashSet<_> = read.iter().map(|open| &open.name).collect();
    let written: HashSet<_> = read
        .iter()
        .filter(|open| mode(open) != libc::O_RDONLY)
        .map(|open| &open.name)
        .collect();
    let is_persons = |other: &u32| proc::uids(*other).into_iter().any(programs::is_person);
    for other in proc::all().filter(|other| !job.contains(other) && is_persons(other)) {
        for open in ties::open_here(other) {
            if written.contains(&open.name)
                || mode(&open) != libc::O_RDONLY && all.contains(&open.name)
            {
                let name = String::from_utf8_lossy(&open.name);
                return Err(stays(format!("it shares {name} with another process")));
            }
        }
    }
    Ok(())
}
