// SPDX-License-Identifier: MIT OR Apache-2.0

//! The threads that wait for an answer of this server. In Linux's client only a fatal signal ends that wait, and a request does not
//! name its thread. So the server looks for the thread, and ends the request when the thread has a signal or is to move.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};
use std::time::Instant;

use crate::lock;

/// The numbers of system calls on x86-64.
pub type Calls = &'static [u32];
pub const READS: Calls = &[0, 17, 19, 275, 295, 327];
pub const WRITES: Calls = &[1, 18, 20, 40, 296, 328];
pub const OPENS: Calls = &[2, 85, 257, 437];

/// SIGCHLD, SIGCONT, SIGURG and SIGWINCH can wait. A request for a lock would lose its place for them.
const PATIENT: u64 = 1 << 16 | 1 << 17 | 1 << 22 | 1 << 27;

/// The threads that are known to wait for other requests.
static CLAIMED: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());
/// When threads were first seen waiting.
static SEEN: Mutex<BTreeMap<PathBuf, Weak<Instant>>> = Mutex::new(BTreeMap::new());

/// A thread, by its directory in `/proc`.
pub struct Waiter {
    directory: PathBuf,
    pub pid: u32,
    /// Whether no other thread can have made the request.
    pub is_certain: bool,
    _seen: Arc<Instant>,
}

fn read(directory: &Path, name: &str) -> String {
    String::from_utf8_lossy(&fs::read(directory.join(name)).unwrap_or_default()).into_owned()
}

/// The last word of a line of `status`.
fn field(status: &str, name: &str, radix: u32) -> Option<u64> {
    u64::from_str_radix(
        status
            .lines()
            .find_map(|line| line.strip_prefix(name))?
            .split_whitespace()
            .last()?,
        radix,
    )
    .ok()
}

fn numbered(directory: &Path) -> impl Iterator<Item = (u32, PathBuf)> + use<> {
    let all = fs::read_dir(directory).into_iter().flatten().flatten();
    all.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path())))
}

fn waits(thread: &Path) -> bool {
    read(thread, "wchan").starts_with("p9_client_rpc")
}

/// The threads of a user that wait in one of these calls, on the file with this inode number.
pub fn find(uid: u32, calls: Calls, ino: u64, asked: Instant) -> Vec<Waiter> {
    let fits = |thread: &Path| {
        let call = read(thread, "syscall");
        let mut words = call.split(' ');
        let (number, fd) = (
            words.next()?.parse().ok()?,
            u64::from_str_radix(words.next()?.strip_prefix("0x")?, 16).ok()?,
        );
        let is_of_file = calls == OPENS
            || field(&read(thread, &format!("fdinfo/{fd}")), "ino:", 10) == Some(ino);
        Some(
            calls.contains(&number)
                && is_of_file
                && field(&read(thread, "status"), "Uid:", 10) == Some(uid.into()),
        )
    };
    let processes = numbered(Path::new("/proc"))
        .filter(|one| one.1.metadata().is_ok_and(|found| found.uid() == uid));
    let threads = processes.flat_map(|(pid, process)| {
        numbered(&process.join("task")).map(move |thread| (pid, thread.1))
    });
    let mut all = Vec::from_iter(threads.filter(|one| waits(&one.1) && fits(&one.1) == Some(true)));
    let mut claimed = lock(&CLAIMED);
    all.retain(|one| !claimed.contains(&one.1));
    let mut seen = lock(&SEEN);
    seen.retain(|_, since| since.strong_count() > 0);
    let is_new = |one: &(u32, PathBuf)| {
        seen.get(&one.1)
            .and_then(Weak::upgrade)
            .is_none_or(|since| *since >= asked)
    };
    if all.iter().any(is_new) {
        all.retain(is_new);
    }
    let is_certain = matches!(&all[..], [one] if claimed.insert(one.1.clone()));
    all.into_iter()
        .map(|(pid, directory)| {
            let known = seen.entry(directory.clone()).or_default();
            let since = known.upgrade().unwrap_or_else(|| Arc::new(Instant::now()));
            *known = Arc::downgrade(&since);
            Waiter {
                directory,
                pid,
                is_certain,
                _seen: since,
            }
        })
        .collect()
}

/// The thread in which the module last read an open file for a process on another node.
#[derive(Clone, Default)]
pub struct Deputy(Arc<Mutex<Option<PathBuf>>>);

fn is_forwarding(thread: &Path) -> bool {
    waits(thread) && read(thread, "stack").contains("[ssi]")
}

impl Deputy {
    pub fn waits(&self) -> bool {
        lock(&self.0).as_deref().is_some_and(is_forwarding)
    }

    /// Looks for one that reads for this user. Returns whether there is one.
    pub fn find(&self, uid: u32) -> bool {
        let is_for_user = |thread: &Path| {
            let status = read(thread, "status");
            field(&status, "Uid:", 10) == Some(uid.into())
                || field(&status, "Kthread:", 10) == Some(1)
        };
        let threads = numbered(Path::new("/proc")).flat_map(|one| numbered(&one.1.join("task")));
        let found = threads
            .map(|one| one.1)
            .find(|one| is_forwarding(one) && is_for_user(one));
        lock(&self.0).clone_from(&found);
        found.is_some()
    }
}

impl Waiter {
    pub fn waits(&self) -> bool {
        waits(&self.directory)
    }

    /// Whether a signal waits that it would take.
    pub fn has_signal(&self) -> bool {
        let status = read(&self.directory, "status");
        let set = |name| field(&status, name, 16).unwrap_or(0);
        (set("SigPnd:") | set("ShdPnd:")) & !set("SigBlk:") & !PATIENT != 0
    }

    /// Whether the kernel has chosen this thread for each signal of its process.
    pub fn is_alone(&self) -> bool {
        field(&read(&self.directory, "status"), "Threads:", 10) == Some(1)
    }

    /// Whether it belongs to this process or one of its descendants.
    pub fn descends_from(&self, pid: u32) -> bool {
        let parent = |pid: &u64| {
            field(
                &read(Path::new("/proc"), &format!("{pid}/status")),
                "PPid:",
                10,
            )
        };
        std::iter::successors(Some(self.pid.into()), parent)
            .take(4096)
            .any(|one| one == u64::from(pid))
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if self.is_certain {
            lock(&CLAIMED).remove(&self.directory);
        }
    }
}
