// SPDX-License-Identifier: MIT OR Apache-2.0

//! Finds out whether a program is the only one that appends to its log. Only then may a restart cut that log: to repeat lines does
//! less harm than to take out those of another program.
//!
//! From a checkpoint on, inotify tells of each open and close of the log, which costs a write nothing. A log that another has opened for
//! writing is noted in the heads of the images, so that this outlives a power cut.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use tokio::sync::Notify;
use tokio::time::sleep;
use twox_hash::XxHash3_64;

use super::View;
use super::closed::is_unfinished;
use super::plan::Occasion;
use crate::checkpoint::error::{Result, declined, shown};
use crate::checkpoint::format::{Detail, Open, Use};
use crate::checkpoint::lock;
use crate::checkpoint::records::Summary;
use crate::checkpoint::store::Store;
use crate::process::proc;
use crate::process::writers::Writers;
use crate::transport::messages::checkpoint::Head;
use crate::worker::Status;

/// The logs that are watched for one user, and for all. The oldest one gives way, and is then not cut.
const MAX_WATCHED: (usize, usize) = (256, 8192);
/// After this time, the processes are searched for one that has opened a log and not closed it.
const SEARCH_AFTER: Duration = Duration::from_secs(1);
/// The same when the program has ended. A restart then looks for itself, so the search matters only after a power cut.
const SEARCH_ENDED_AFTER: Duration = Duration::from_secs(20);
/// Searches take at most one part of the time in so many, however often a user opens his log.
const SPACING: u32 = 10;
/// The least time between two reads of events, and the most events in one.
const READ_EVERY: Duration = Duration::from_millis(5);
const MAX_EVENTS: usize = 32_768;
/// How long a restart waits for another one that has the same file.
const TURN_IN: Duration = Duration::from_mins(1);

/// One log of one program.
#[derive(Clone, Debug)]
struct Log {
    watch: i32,
    pid: u32,
    uid: u32,
    path: Vec<u8>,
    ino: u64,
    key: u64,
    /// The opens of which it is not known yet whether they were for writing, and the time of the first.
    opens: u32,
    opened: Instant,
    /// Whether a writer has closed it whose open was not heard: the program, or another one, because inotify merges equal events.
    has_stray_close: bool,
    /// Whether those were looked for who had it open before it was watched.
    is_searched: bool,
    is_shared: bool,
}

#[derive(Debug, Default)]
struct State {
    /// The oldest comes first.
    logs: Vec<Log>,
    /// The files that restarts are working on, each with the program.
    turns: HashMap<Vec<u8>, u32>,
    /// The programs whose images do not have all their shared logs yet.
    unnoted: BTreeSet<u32>,
}

#[derive(Debug)]
pub(in crate::checkpoint) struct Appenders {
    inotify: Option<OwnedFd>,
    state: Mutex<State>,
    changed: Notify,
}

/// The sole right to restart a program with these files. Its own opens do not count meanwhile.
pub(in crate::checkpoint) struct Turn<'a>(&'a Appenders, u32);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.read_events().turns.retain(|_, pid| *pid != self.1);
    }
}

/// What stands for a file in [`Head::shared_logs`].
fn key(path: &[u8], ino: u64, born_ns: u64) -> u64 {
    XxHash3_64::oneshot(&[path, &ino.to_le_bytes(), &born_ns.to_le_bytes()].concat())
}

fn key_now(path: &[u8], found: &Status) -> u64 {
    key(path, found.ino, found.born_ns)
}

fn key_then(file: &Open) -> u64 {
    key(&file.path, file.ino, file.born_ns)
}

fn logs_of(detail: &Detail) -> impl Iterator<Item = &Open> {
    detail
        .open
        .iter()
        .filter(|file| file.used() == Use::Appended)
}

fn has_outsider(writers: &Writers, log: &Log) -> bool {
    // A program that still has its log has not closed it.
    let is_outside = |pid: &u32| {
        (log.has_stray_close || !proc::ancestors(*pid).contains(&log.pid)) && proc::is_alive(*pid)
    };
    writers.of(&log.path, log.ino).iter().any(is_outside)
}

impl Log {
    fn hear(&mut self, event: ReadFlags) {
        if event.contains(ReadFlags::OPEN) {
            if self.opens == 0 {
                self.opened = Instant::now();
            }
            self.opens = self.opens.saturating_add(1);
        } else if self.opens > 0 {
            self.opens -= 1;
            self.is_shared |= event.contains(ReadFlags::CLOSE_WRITE);
        } else if event.contains(ReadFlags::CLOSE_WRITE) {
            (self.has_stray_close, self.opened) = (true, Instant::now());
        }
    }

    fn is_in_doubt(&self) -> bool {
        (self.opens > 0 || self.has_stray_close) && !self.is_shared
    }
}

impl State {
    fn find(&mut self, pid: u32, key: u64) -> Option<&mut Log> {
        self.logs
            .iter_mut()
            .find(|log| (log.pid, log.key) == (pid, key))
    }

    fn share(&mut self, pid: u32, key: u64) {
        if let Some(log) = self.find(pid, key) {
            log.is_shared = true;
            self.unnoted.insert(pid);
        }
    }
}

impl Appenders {
    pub(in crate::checkpoint) fn new() -> Arc<Self> {
        Arc::new(Self {
            inotify: inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK).ok(),
            state: Mutex::default(),
            changed: Notify::new(),
        })
    }

    /// Returns the state with all that has happened. Does not block.
    fn read_events(&self) -> MutexGuard<'_, State> {
        let mut state = lock(&self.state);
        let Some(inotify) = &self.inotify else {
            return state;
        };
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut reader = inotify::Reader::new(inotify, &mut buffer);
        let mut heard = HashMap::<_, Vec<_>>::new();
        for count in 1.. {
            let Ok(event) = reader.next() else { break };
            heard.entry(event.wd()).or_default().push(event.events());
            if count >= MAX_EVENTS && reader.is_buffer_empty() {
                break;
            }
        }
        let has_overflowed = heard.contains_key(&-1);
        let State {
            logs,
            turns,
            unnoted,
        } = &mut *state;
        logs.retain_mut(|log| {
            let events = heard.get(&log.watch).map_or(&[][..], Vec::as_slice);
            if !log.is_shared && turns.get(&log.path) != Some(&log.pid) {
                events.iter().for_each(|event| log.hear(*event));
                log.is_shared |= has_overflowed;
                unnoted.extend(log.is_shared.then_some(log.pid));
            }
            !events.contains(&ReadFlags::IGNORED)
        });
        self.changed.notify_one();
        state
    }

    /// Returns the log if it is watched, and still needs its first search.
    fn watch(&self, view: &View, pid: u32, path: &[u8]) -> Option<Log> {
        let inotify = self.inotify.as_ref()?;
        let found = view.status(path).ok().filter(Status::is_file)?;
        let key = key_now(path, &found);
        if let Some(log) = self.read_events().find(pid, key) {
            return (!log.is_searched && !log.is_shared).then(|| log.clone());
        }
        let log = Log {
            watch: view
                .at(path, inotify.try_clone().ok()?, |place, inotify| {
                    let events = WatchFlags::OPEN
                        | WatchFlags::CLOSE
                        | WatchFlags::DONT_FOLLOW
                        | WatchFlags::MASK_ADD;
                    Ok(inotify::add_watch(inotify, &*place, events)?)
                })
                .ok()?,
            pid,
            uid: view.worker.user.uid,
            path: path.to_vec(),
            ino: found.ino,
            key,
            opens: 0,
            opened: Instant::now(),
            has_stray_close: false,
            is_searched: false,
            is_shared: false,
        };
        let mut state = lock(&self.state);
        let logs = &mut state.logs;
        logs.push(log.clone());
        let is_users = |other: &Log| other.uid == log.uid;
        if (logs.iter().filter(|other| is_users(other)).count() > MAX_WATCHED.0
            || logs.len() > MAX_WATCHED.1)
            && let Some(oldest) = logs.iter().position(is_users)
        {
            let watch = logs.remove(oldest).watch;
            if logs.iter().all(|other| other.watch != watch) {
                let _ = inotify::remove_watch(inotify, watch);
            }
        }
        Some(log)
    }

    /// Watches the logs of a program that stands still or does not run yet. Returns the search for those who have them open already,
    /// for which the program need not wait.
    pub(in crate::checkpoint) fn watch_all<'a>(
        &'a self,
        view: &View,
        pid: u32,
        summary: &Summary,
    ) -> impl FnOnce() + use<'a> {
        let logs = summary
            .by_path
            .values()
            .filter(|file| file.used == Use::Appended);
        let new = Vec::from_iter(
            logs.take(MAX_WATCHED.0)
                .filter_map(|file| self.watch(view, pid, &file.path)),
        );
        move || self.search(&new)
    }

    fn search(&self, logs: &[Log]) {
        let writers = Writers::default();
        for log in logs {
            let is_shared = has_outsider(&writers, log);
            let mut state = self.read_events();
            if is_shared {
                state.share(log.pid, log.key);
            } else if let Some(now) = state.find(log.pid, log.key) {
                now.is_searched = true;
                if now.opened == log.opened {
                    now.has_stray_close = false;
                    now.opens = now.opens.saturating_sub(log.opens);
                }
            }
        }
    }

    /// [`Head::shared_logs`] for a new image. `last` is its previous version.
    pub(in crate::checkpoint) fn for_image(
        &self,
        head: &Head,
        last: Option<&Head>,
        summary: &Summary,
        detail: &Detail,
    ) -> Vec<u64> {
        let mut state = self.read_events();
        let is_shared = |file: &&Open| {
            // Another has appended since the last write of the program, or can do so unheard on another machine.
            let opens = summary.by_path.values().filter(|one| one.path == file.path);
            let end = opens.map(|one| one.position).max().unwrap_or(0);
            if end > 0 && end < file.bytes || !file.is_local {
                state.share(head.pid, key_then(file));
            }
            // The logs of a suspended program are not watched.
            head.is_once()
                || last.is_some_and(|last| last.shared_logs.contains(&key_then(file)))
                || state
                    .find(head.pid, key_then(file))
                    .is_none_or(|log| log.is_shared)
        };
        logs_of(detail).filter(is_shared).map(key_then).collect()
    }

    /// Has the images of a program checked against what was heard while one of them was published.
    pub(in crate::checkpoint) fn published(&self, pid: u32) {
        self.read_events().unnoted.insert(pid);
    }

    /// Waits for the restarts that write one of the same files.
    pub(in crate::checkpoint) fn take_turn(&self, pid: u32, detail: &Detail) -> Result<Turn<'_>> {
        let written = || detail.open.iter().filter(|file| file.used() != Use::Read);
        let until = Instant::now() + TURN_IN;
        loop {
            let mut state = self.read_events();
            let Some(busy) = written().find(|file| state.turns.contains_key(&file.path)) else {
                state
                    .turns
                    .extend(written().map(|file| (file.path.clone(), pid)));
                return Ok(Turn(self, pid));
            };
            drop(state);
            if Instant::now() > until {
                let text = format!(
                    "another program that writes to {} is being restarted: try again",
                    shown(&busy.path)
                );
                return Err(declined("image-busy", text));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// The logs of an image that a restart must not cut.
    pub(in crate::checkpoint) fn shared_logs(
        &self,
        view: &View,
        store: &Store,
        head: &Head,
        detail: &Detail,
        at: &Occasion,
    ) -> HashSet<Vec<u8>> {
        // The copy of a second node is not amended, but the program that has come later may have an image there, too.
        let mut later = store.heads();
        later.retain(|other| other.pid != head.pid && other.made_ms > head.made_ms);
        let noted = later
            .iter()
            .flat_map(|other| &other.shared_logs)
            .chain(&head.shared_logs);
        let noted: HashSet<_> = noted.copied().collect();
        let is_shared = |file: &&Open| {
            let Ok((found, _)) = view.look(&file.path) else {
                return false;
            };
            let key = key_now(&file.path, &found);
            if key != key_then(file) && is_unfinished(&file.path) {
                return false;
            }
            let heard = lock(&self.state)
                .find(head.pid, key)
                .map(|log| log.is_shared);
            let has_gap =
                !at.is_other_node && (!at.is_other_boot || found.modified_ns > at.boot_ns);
            heard.unwrap_or(has_gap)
                || !file.is_local
                || found.nlink > 1
                || noted.contains(&key)
                || noted.contains(&key_then(file))
        };
        logs_of(detail)
            .filter(is_shared)
            .map(|file| file.path.clone())
            .collect()
    }

    /// Watches the logs that a restart has settled. Those that were not cut must not be cut by the next attempt either.
    pub(in crate::checkpoint) fn restarted(
        &self,
        view: &View,
        pid: u32,
        summary: &Summary,
        shared: &HashSet<Vec<u8>>,
    ) {
        self.watch_all(view, pid, summary)();
        let mut state = self.read_events();
        for log in state.logs.iter_mut().filter(|log| log.pid == pid) {
            log.has_stray_close = false;
            log.is_shared |= shared.contains(&log.path);
        }
        state.unnoted.insert(pid);
    }

    /// Adds the shared logs of a program to its images.
    fn note(&self, store: &Arc<Store>, pid: u32) -> Result<()> {
        let shared = |log: &Log| (log.pid == pid && log.is_shared).then_some(log.key);
        let keys: BTreeSet<_> = lock(&self.state).logs.iter().filter_map(shared).collect();
        for head in store
            .heads()
            .iter()
            .filter(|head| head.pid == pid && !head.is_once())
        {
            if !keys.iter().all(|key| head.shared_logs.contains(key)) {
                store.claim(&head.id, head.uid, false)?.amend(|head| {
                    head.shared_logs.retain(|key| !keys.contains(key));
                    head.shared_logs.truncate(MAX_WATCHED.1);
                    head.shared_logs.extend(&keys);
                })?;
            }
        }
        Ok(())
    }

    fn search_due(&self) {
        let mut due = Vec::from_iter(
            lock(&self.state)
                .logs
                .iter()
                .filter(|log| log.is_in_doubt())
                .cloned(),
        );
        due.retain(|log| {
            log.opened.elapsed()
                >= if proc::is_alive(log.pid) {
                    SEARCH_AFTER
                } else {
                    SEARCH_ENDED_AFTER
                }
        });
        self.search(&due);
    }

    fn note_all(&self, store: &Arc<Store>) {
        let mut unnoted = std::mem::take(&mut lock(&self.state).unnoted);
        unnoted.retain(|pid| self.note(store, *pid).is_err());
        lock(&self.state).unnoted.append(&mut unnoted);
    }

    /// Runs as long as the daemon. Does not block.
    pub(in crate::checkpoint) async fn tend(self: &Arc<Self>, store: &Arc<Store>) {
        let listen = async {
            let events = crate::sys::readable(self.inotify.as_ref()?.try_clone().ok()?).ok()?;
            while let Ok(mut ready) = events.readable().await {
                ready.clear_ready();
                drop(self.read_events());
                sleep(READ_EVERY).await;
            }
            Some(())
        };
        let has_work = || {
            let state = lock(&self.state);
            !state.unnoted.is_empty() || state.logs.iter().any(Log::is_in_doubt)
        };
        let follow_up = async {
            let mut next_search = Instant::now();
            loop {
                while !has_work() {
                    self.changed.notified().await;
                }
                let (this, begun) = (Arc::clone(self), Instant::now());
                if begun >= next_search {
                    let _ = crate::this_node::blocking(move || this.search_due()).await;
                    next_search =
                        Instant::now() + (SPACING * begun.elapsed()).min(SEARCH_ENDED_AFTER);
                }
                // What is known already must reach the disk before a power cut, so it does not wait for the next search.
                let (this, store) = (Arc::clone(self), Arc::clone(store));
                let _ = crate::this_node::blocking(move || this.note_all(&store)).await;
                sleep(SEARCH_AFTER / 4).await;
            }
        };
        tokio::join!(listen, follow_up);
    }
}
