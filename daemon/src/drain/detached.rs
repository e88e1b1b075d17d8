// SPDX-License-Identifier: MIT OR Apache-2.0

//! Processes of this node that do without it: they run on other nodes, and live on when this one goes down.
//!
//! No other process may get their numbers, not even after this node has booted. So their numbers are stored, and keepers
//! have them: see [`Stubs::keep`]. After a boot the keepers start before the module gives out the first number. They outlive
//! this daemon, and the module still knows them when it starts again.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{HOME_DEPUTIES, HOME_KEEPER, HOME_NOTHING, ProcRecord, STATE_AWAY};
use tokio::sync::{Mutex, Notify, RwLock};
use tokio::time::{Instant, sleep, timeout};
use unum_api::failure::{Failure, in_full};

use super::Drainer;
use super::keepers::Keepers;
use crate::membership::local_state::{Detached, Store, Threads};
use crate::migration::logins;
use crate::migration::progress::Wait;
use crate::migration::stub::{Error, Stubs, is_left_keeper};
use crate::module::failure;
use crate::process::proc;
use crate::this_node::blocking;
use crate::transport::messages::{self, Place};

/// Maximum number of such processes. Each keeper needs 90 KB.
const MAX_DETACHED: usize = 8192;
/// How many of them may be of untied families. The rest is left for drains.
const MAX_UNTIED: usize = 1024;
/// The same for one user.
const MAX_UNTIED_OF_USER: usize = 256;
/// Longest wait for a host to say whether it runs an untied family without this node.
const ANSWER_IN: Duration = Duration::from_secs(5);
/// Pause before the module is asked again.
const PAUSE: Duration = Duration::from_millis(50);
/// The first pause of a drain, which doubles. A host answers at once.
const FIRST_PAUSE: Duration = Duration::from_millis(4);
/// How often the keepers are checked, if there should be some.
const CHECK_EVERY: Duration = Duration::from_secs(30);
/// When that is done first: the other nodes have had time to connect.
const FIRST_LOOK: Duration = Duration::from_secs(5);
/// How long a process must be nowhere before its keeper ends. It may just be moving.
const SUSPECT_FOR: Duration = Duration::from_secs(5);
/// How often they are checked while a number has no keeper yet.
const CHECK_SOON: Duration = Duration::from_millis(200);

/// The processes of this node that do without it.
#[derive(Debug)]
pub struct DetachedProcesses {
    store: Store,
    keepers: Keepers,
    known: Mutex<BTreeMap<u32, Detached>>,
    /// Those from before the last start of this daemon of which the module may not know.
    untold: Mutex<BTreeSet<u32>>,
    /// Those about which their host has not answered in time. They have deputies, but may do without them already.
    unanswered: Mutex<BTreeSet<u32>>,
    /// Shared by those who are detaching processes.
    detaching: RwLock<()>,
    changed: Notify,
}

impl DetachedProcesses {
    /// Reads which processes these are, and starts the keepers that are missing. Must be called before the module gives out
    /// numbers.
    pub async fn open(store: Store, stubs: Arc<Stubs>) -> Self {
        let stored = store.detached().unwrap_or_else(|e| {
            tracing::error!(
                "processes that outlived this node may lose their PIDs: {}",
                in_full(&e)
            );
            if let Err(e) = store.set_detached_aside() {
                tracing::error!("{}", in_full(&e));
            }
            Vec::new()
        });
        let keepers = Keepers::open(store.clone(), stubs);
        let mut untold = BTreeSet::new();
        for process in stored.iter().filter(|p| !proc::exists(p.pid)) {
            match keepers.start(process.pid).await {
                Ok(()) => drop(untold.insert(process.pid)),
                // It may have come home since.
                Err(Error::Taken(_)) => {}
                Err(e) => tracing::error!(pid = process.pid, "no keeper: {}", in_full(&e)),
            }
        }
        let known = stored.into_iter().map(|p| (p.pid, p)).collect();
        keepers.store(&known, Threads::new()).await;
        Self {
            store,
            keepers,
            known: Mutex::new(known),
            untold: Mutex::new(untold),
            unanswered: Mutex::default(),
            detaching: RwLock::default(),
            changed: Notify::new(),
        }
    }

    /// One of them has come home, and its number needs no keeper any more.
    pub(crate) fn look_again(&self) {
        self.changed.notify_one();
    }

    /// Whether the process with this number is one of them.
    pub(super) async fn has(&self, pid: u32) -> bool {
        self.known.lock().await.contains_key(&pid)
    }

    /// Where that is stored.
    pub(super) fn store(&self) -> Store {
        self.store.clone()
    }

    /// The stubs of this node, among which the keepers are.
    pub(super) fn stubs(&self) -> Arc<Stubs> {
        Arc::clone(&self.keepers.stubs)
    }

    /// Changes which processes these are, and stores that.
    async fn change(
        &self,
        change: impl FnOnce(&mut BTreeMap<u32, Detached>),
    ) -> Result<(), Failure> {
        let mut known = self.known.lock().await;
        let mut new = known.clone();
        change(&mut new);
        if new == *known {
            return Ok(());
        }
        if new.len() > MAX_DETACHED && new.len() > known.len() {
            let text = format!("more than {MAX_DETACHED} processes would outlive this node");
            return Err(Failure::Unavailable(text));
        }
        let all: Vec<Detached> = new.values().cloned().collect();
        let store = self.store.clone();
        let saved = blocking(move || store.save_detached(&all)).await?;
        saved.map_err(|e| Failure::Unavailable(in_full(&e)))?;
        self.unanswered
            .lock()
            .await
            .retain(|pid| new.contains_key(pid));
        *known = new;
        self.keepers.store(&known, Threads::new()).await;
        drop(known);
        self.changed.notify_one();
        Ok(())
    }
}

/// Whether an untied family of the user `uid` with so many members may be added to the `known` processes.
fn has_room(known: &BTreeMap<u32, Detached>, uid: u32, members: usize) -> bool {
    let users = || known.values().filter_map(|p| p.untied_of);
    users().count() + members <= MAX_UNTIED
        && users().filter(|user| *user == uid).count() + members <= MAX_UNTIED_OF_USER
}

/// The name of a process, from its record.
fn comm(record: &ProcRecord) -> String {
    let comm = record.comm.split(|b| *b == 0).next().unwrap_or_default();
    String::from_utf8_lossy(comm).into_owned()
}

impl Drainer {
    /// Has processes of this node that are away do without it: they live on when this node goes down. Waits until all of their
    /// memory has left. What they still use here ends for them, as if a cable had been pulled.
    ///
    /// # Errors
    /// Returns the reason if one of them still needs this node.
    pub async fn detach(&self, pids: &[u32]) -> Result<(), Failure> {
        // Children come before their parents. When the deputy of a shell ends, the kernel sends SIGHUP to those of its stopped jobs,
        // which would pass it on.
        let mut pids = pids.to_vec();
        let sort = move || {
            pids.sort_by_cached_key(|pid| Reverse(proc::ancestors(*pid).len()));
            pids
        };
        let pids = blocking(sort).await?;
        let _detaching = self.detached.detaching.read().await;
        let all = self.store_numbers(&pids, None).await?;
        self.tell_terminals(pids).await;
        let mut wait = Wait::leaving(&self.node.module);
        let (mut tied, mut first) = (BTreeSet::new(), None);
        for process in &all {
            if let Err(f) = self.detach_one(process.pid, &mut wait).await {
                // The others are not to end because of this one.
                tied.insert(process.pid);
                first.get_or_insert(f);
            }
            self.detached.changed.notify_one();
        }
        if !tied.is_empty() {
            let forget = self.detached.change(move |known| {
                known.retain(|pid, _| !tied.contains(pid));
            });
            forget.await?;
        }
        first.map_or(Ok(()), Err)
    }

    /// Detaches a whole family at once, whose root is the first of `members`. Returns false if the modules find that it needs this
    /// node. Then [`Drainer::tend_detached`] forgets its numbers again.
    pub(crate) async fn detach_family(&self, members: &[u32]) -> Result<bool, Failure> {
        let root = members.first().copied().unwrap_or_default();
        let uids = blocking(move || proc::uids(root)).await?;
        let uid = *uids.first().ok_or(Failure::NoProcess(root))?;
        if !has_room(&*self.detached.known.lock().await, uid, members.len()) {
            let text = "too many processes are detached from this node";
            return Err(Failure::Unavailable(text.to_owned()));
        }
        let _detaching = self.detached.detaching.read().await;
        self.store_numbers(members, Some(uid)).await?;
        let answer = self.ask_host(members).await;
        let mut unanswered = self.detached.unanswered.lock().await;
        match answer {
            Ok(None) => unanswered.extend(members),
            _ => unanswered.retain(|pid| !members.contains(pid)),
        }
        drop(unanswered);
        self.detached.changed.notify_one();
        answer?.ok_or_else(|| Failure::Unavailable("its host does not answer".to_owned()))
    }

    /// Asks the host of a family to run it without this node. Returns whether it has agreed, or nothing if it is silent.
    async fn ask_host(&self, members: &[u32]) -> Result<Option<bool>, Failure> {
        let until = Instant::now() + ANSWER_IN;
        while Instant::now() < until {
            match self.node.module.detach_untied(members).await {
                Ok(true) => return Ok(Some(true)),
                Ok(false) => sleep(PAUSE).await,
                Err(e) if e.errno() == Some(libc::EBUSY) => return Ok(Some(false)),
                Err(e) => return Err(failure(0, e)),
            }
        }
        Ok(None)
    }

    /// Stores the numbers of those processes that are away, before the first of them can outlive this node. Returns them.
    async fn store_numbers(
        &self,
        pids: &[u32],
        untied_of: Option<u32>,
    ) -> Result<Vec<Detached>, Failure> {
        logins::keep_for(pids).await;
        let (mut all, mut threads) = (Vec::new(), Threads::new());
        for &pid in pids {
            let record = self.node.module.process(pid).await;
            let record = record.map_err(|e| failure(pid, e))?;
            // Others have ended meanwhile, or are at home.
            let Some(away) = record.filter(|r| r.state.get() == STATE_AWAY) else {
                continue;
            };
            let host = NodeId::new(away.node.get()).ok_or(Failure::NoProcess(pid))?;
            if away.at_home.get() == HOME_DEPUTIES {
                let mut ids = blocking(move || proc::threads(pid)).await?;
                ids.retain(|tid| *tid != pid && self.node.own().allocates(*tid));
                threads.extend((!ids.is_empty()).then_some((pid, ids)));
            }
            all.push(Detached {
                pid,
                host,
                comm: comm(&away),
                untied_of,
            });
        }
        let new = all.clone();
        let add = move |known: &mut BTreeMap<u32, Detached>| {
            for mut process in new {
                // One that is stored again still counts for its user.
                let before = known.get(&process.pid).and_then(|p| p.untied_of);
                process.untied_of = process.untied_of.or(before);
                known.insert(process.pid, process);
            }
        };
        self.detached.change(add).await?;
        let known = self.detached.known.lock().await;
        self.detached.keepers.store(&known, threads).await;
        Ok(all)
    }

    async fn detach_one(&self, pid: u32, wait: &mut Wait) -> Result<(), Failure> {
        let mut pause = FIRST_PAUSE;
        loop {
            match self.node.module.detach(pid).await {
                Ok(true) => {
                    wait.advance();
                    return Ok(());
                }
                Ok(false) if !wait.has_stalled().await => {
                    sleep(pause).await;
                    pause = PAUSE.min(pause * 2);
                }
                Ok(false) => {
                    let text = format!("memory of process {pid} is still here");
                    return Err(Failure::Unavailable(text));
                }
                // It has ended, or has come home. Then it needs no keeper either.
                Err(e) if e.errno() == Some(libc::ESRCH) => return Ok(()),
                Err(e) => return Err(failure(pid, e)),
            }
        }
    }

    /// Starts keepers for the numbers that need one, and ends those that nobody needs any more, for as long as the daemon runs.
    pub async fn tend_detached(self: Arc<Self>) {
        let mut suspects = BTreeSet::new();
        let mut look_at = Instant::now() + FIRST_LOOK;
        loop {
            let turn = self.turns.take().await;
            let (count, needs_more) = self.start_keepers().await;
            drop(turn);
            if count > 0 && Instant::now() >= look_at {
                suspects = self.end_keepers(&suspects).await;
                look_at = Instant::now()
                    + match suspects.is_empty() {
                        true => CHECK_EVERY,
                        false => SUSPECT_FOR,
                    };
            }
            let changed = self.detached.changed.notified();
            match (count, needs_more) {
                (0, _) => changed.await,
                (_, true) => drop(timeout(CHECK_SOON, changed).await),
                (_, false) => {
                    let rest = look_at.saturating_duration_since(Instant::now());
                    drop(timeout(rest, changed).await);
                }
            }
        }
    }

    /// Starts keepers. Returns for how many processes, and whether a number has no keeper yet.
    async fn start_keepers(&self) -> (usize, bool) {
        let known = self.detached.known.lock().await.clone();
        let (mut gone, mut needs_more) = (Vec::new(), false);
        for process in known.values() {
            let pid = process.pid;
            let Ok(record) = self.node.module.process(pid).await else {
                needs_more = true;
                continue;
            };
            let at_home = record.map(|r| (r.state.get(), r.at_home.get()));
            match at_home {
                Some((STATE_AWAY, HOME_DEPUTIES)) => {
                    // Its host has refused, or an earlier run of the daemon was about to detach it.
                    match self.detached.detaching.try_write() {
                        Ok(_alone) if self.detached.unanswered.lock().await.contains(&pid) => {}
                        Ok(_) => gone.push(pid),
                        Err(_) => needs_more = true,
                    }
                }
                _ if self.placement.incoming.expects(pid) => {}
                Some((STATE_AWAY, HOME_NOTHING)) | None
                    if self.detached.untold.lock().await.remove(&pid) =>
                {
                    self.tell_of_keeper(process, process.host).await;
                }
                // Its number may just have become free for it.
                Some((STATE_AWAY, HOME_NOTHING)) if self.placement.incoming.expects_family() => {
                    needs_more = true;
                }
                Some((STATE_AWAY, HOME_NOTHING)) => {
                    needs_more = true;
                    match self.detached.keepers.start(pid).await {
                        Ok(()) => self.tell_of_keeper(process, process.host).await,
                        // Its last deputy is still ending.
                        Err(e) => tracing::debug!(pid, "no keeper yet: {}", in_full(&e)),
                    }
                }
                Some(_) => {}
                // An earlier run has ended before it could tell the module of this keeper.
                None if is_left_keeper(pid) => self.tell_of_keeper(process, process.host).await,
                // It has ended, or is at home.
                None => gone.push(pid),
            }
        }
        if !gone.is_empty() {
            let forget = self.detached.change(move |known| {
                known.retain(|pid, _| !gone.contains(pid));
            });
            if let Err(f) = forget.await {
                tracing::warn!("{f}");
            }
        }
        (known.len(), needs_more)
    }

    /// Starts keepers for processes of this node that `host` has restarted from an image.
    pub(crate) async fn keep_for(
        &self,
        host: NodeId,
        strays: Vec<messages::checkpoint::Stray>,
    ) -> Result<(), Failure> {
        for messages::checkpoint::Stray { pid, comm, threads } in strays {
            if !self.node.own().allocates(pid) {
                continue;
            }
            let record = self
                .node
                .module
                .process(pid)
                .await
                .map_err(|e| failure(pid, e))?;
            if record.is_none_or(|r| r.at_home.get() != HOME_KEEPER) {
                // A frozen copy may still have the PID.
                self.detached
                    .stubs()
                    .keep(pid, &threads)
                    .await
                    .map_err(|e| Failure::Unavailable(in_full(&e)))?;
            } else if record.is_some_and(|r| r.node.get() == host.get()) {
                continue;
            }
            let process = Detached {
                pid,
                host,
                comm,
                untied_of: None,
            };
            self.tell_of_keeper(&process, host).await;
            self.detached
                .change(|known| drop(known.insert(pid, process)))
                .await?;
            let known = self.detached.known.lock().await;
            self.detached
                .keepers
                .store(&known, [(pid, threads)].into())
                .await;
        }
        Ok(())
    }

    async fn tell_of_keeper(&self, process: &Detached, host: NodeId) {
        if is_left_keeper(process.pid)
            && let Err(e) = self.detached.keepers.start(process.pid).await
        {
            tracing::warn!(pid = process.pid, "no new keeper: {}", in_full(&e));
        }
        let told = self.node.module.keep(process.pid, host, &process.comm);
        if let Err(e) = told.await {
            tracing::warn!(pid = process.pid, "the module refuses a keeper: {e}");
        }
    }

    /// Tells the module where these processes are now. They may have moved on while this node was down.
    async fn correct_hosts(&self, hosts: &BTreeMap<u32, NodeId>) {
        let known = self.detached.known.lock().await.clone();
        for process in known.values() {
            let Some(host) = hosts.get(&process.pid) else {
                continue;
            };
            let record = self.node.module.process(process.pid).await.ok().flatten();
            let is_kept = record.filter(|r| r.at_home.get() == HOME_KEEPER);
            // A new keeper would be in the way of a process that comes home.
            let may_arrive = self.placement.incoming.expects(process.pid)
                || self.placement.incoming.expects_family();
            if is_kept.is_some_and(|r| r.node.get() != host.get()) && !may_arrive {
                self.tell_of_keeper(process, *host).await;
            }
        }
    }

    /// Ends the keepers of processes that have ended while this node was down. `suspects` were nowhere at the last look, and the
    /// result at this one: a process that is just moving may be missed once.
    async fn end_keepers(&self, suspects: &BTreeSet<u32>) -> BTreeSet<u32> {
        let Ok(all) = self.node.list().await else {
            return BTreeSet::new();
        };
        let guests = all.processes.iter().filter(|p| p.place() == Place::Guest);
        let hosts = guests.filter_map(|p| Some((p.pid, messages::node(p.node)?)));
        self.correct_hosts(&hosts.collect()).await;
        if !all.missing.is_empty() || !all.incomplete.is_empty() {
            return BTreeSet::new();
        }
        let living = all.processes.iter().filter(|p| p.place() != Place::Away);
        let living: BTreeSet<u32> = living.map(|p| p.pid).collect();
        let known = self.detached.known.lock().await;
        let nowhere: BTreeSet<u32> = known
            .keys()
            .copied()
            .filter(|pid| !living.contains(pid))
            .collect();
        drop(known);
        for pid in nowhere.intersection(suspects) {
            match self.node.module.unkeep(*pid, None).await {
                Ok(()) => {
                    tracing::info!(pid, "a process has ended that had outlived this node");
                }
                Err(e) => tracing::debug!(pid, "{e}"),
            }
        }
        nowhere
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(users: impl Iterator<Item = Option<u32>>) -> BTreeMap<u32, Detached> {
        let process = |(pid, untied_of)| Detached {
            pid,
            host: NodeId::new(2).unwrap(),
            comm: String::new(),
            untied_of,
        };
        (1..).zip(users).map(process).map(|p| (p.pid, p)).collect()
    }

    #[test]
    fn untied_families_leave_room_for_other_users_and_for_drains() {
        let of_one = known(std::iter::repeat_n(Some(7), MAX_UNTIED_OF_USER - 1));
        assert!(has_room(&of_one, 7, 1) && !has_room(&of_one, 7, 2));
        assert!(has_room(&of_one, 8, MAX_UNTIED_OF_USER));
        assert!(!has_room(&known((1..).map(Some).take(MAX_UNTIED)), 0, 1));
        let drained = known(std::iter::repeat_n(None, MAX_UNTIED));
        assert!(has_room(&drained, 7, 1));
    }
}
