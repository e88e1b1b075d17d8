// SPDX-License-Identifier: MIT OR Apache-2.0

//! Writes the memory of programs in rounds before a park, while they run. That only shortens their pause, so it must never cost the
//! park its room or its time, and no failure is reported.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::time::{Duration, Instant};

use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::roster::Roster;
use super::{REPORT_EVERY, new_turns};
use crate::base::command;
use crate::base::priority::{inherited, like_caller};
use crate::checkpoint::ahead::{Ahead, Bounds};
use crate::checkpoint::play::lazy::filling;
use crate::checkpoint::{Images, lock, new_id, on_thread};
use crate::migration::plan::memory::private_bytes;
use crate::migration::plan::parking_room::{Size, shared_memory_in_use};
use crate::placement::reports::ToCaller;
use crate::process::bonds::Tables;
use crate::process::proc;
use crate::process::programs::Program;
use crate::this_node::blocking;
use crate::transport::messages::Transfer;

/// A process with less private memory is left to the pause.
const LEAST_BYTES: u64 = 8 << 20;
/// The largest processes fork, at most so many, and none with fewer bytes. The pause hashes the pages of the others.
const FORKS: (usize, u64) = (64, 32 << 20);
/// The rounds end with one that writes less than this, or more than half as much as the last.
const LITTLE_BYTES: u64 = 32 << 20;
const MAX_ROUNDS: usize = 4;
/// They have a minute, and the time for one pass at so many bytes per second. systemd ends a shutdown after 30 minutes.
const SLOWEST: u64 = 4 << 20;
const AT_SHUTDOWN: Duration = Duration::from_mins(5);
/// They end when nothing has happened for this time.
const STALLED: Duration = Duration::from_mins(1);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// What was written ahead. A park finds it until this is dropped.
pub(crate) struct WrittenAhead {
    images: Arc<Images>,
    _under_way: Arc<()>,
    /// Watches the free memory. Without it, nothing was written.
    watch: Option<JoinHandle<()>>,
    /// Whether so much time has passed that there may be other programs now.
    pub(crate) has_taken_time: bool,
}

impl Drop for WrittenAhead {
    fn drop(&mut self) {
        if let Some(watch) = &self.watch {
            watch.abort();
            let all = std::mem::take(&mut *lock(&self.images.ahead.0));
            spawn_blocking(move || drop(all));
        }
    }
}

/// Whether a shutdown is that of a reboot. A power-off may have a deadline of its own, such as that of a battery. Blocks.
fn reboots() -> bool {
    let jobs = command::output(["10", "systemctl", "list-jobs"]).unwrap_or_default();
    let jobs = String::from_utf8_lossy(&jobs);
    jobs.contains("reboot.target") || jobs.contains("kexec.target")
}

/// Looks at the free memory of each process that may fork, one after the other.
async fn watch_memory(all: Vec<Arc<Ahead>>) {
    let of_one = |one: &Arc<Ahead>| {
        let forking = one.processes.iter().filter(|(_, (_, may_fork))| *may_fork);
        Vec::from_iter(forking.map(|(pid, _)| (Arc::downgrade(one), *pid)))
    };
    let processes = Vec::from_iter(all.into_iter().flat_map(|one| of_one(&one)));
    for (one, pid) in processes.into_iter().cycle() {
        sleep(LOOK_EVERY).await;
        let _ = spawn_blocking(move || one.upgrade().map(|one| one.relieve(pid))).await;
    }
}

/// Reports the progress of the work before a park, and says when that has to end.
struct Progress<'a> {
    images: &'a Images,
    to: &'a ToCaller,
    was_shutting_down: bool,
    began: Instant,
    reported: Instant,
    /// The bytes at the last change, and the time of that.
    advanced: ((u64, u64), Instant),
}

impl Progress<'_> {
    /// `all_bytes` is the memory of the programs.
    fn goes_on(&mut self, done_bytes: u64, all_bytes: u64) -> bool {
        let now = (done_bytes, self.images.store.moved_bytes.load(Relaxed));
        if now != self.advanced.0 {
            self.advanced = (now, Instant::now());
        }
        if self.reported.elapsed() >= REPORT_EVERY {
            self.reported = Instant::now();
            let transfer = Transfer {
                node: self.images.own(),
                done_bytes,
                left_bytes: all_bytes.saturating_sub(done_bytes),
            };
            let _ = self.to.try_send(Ok(transfer.into()));
        }
        let most = match self.was_shutting_down {
            true => AT_SHUTDOWN,
            false => STALLED + Duration::from_secs(all_bytes / SLOWEST),
        };
        self.began.elapsed() < most
            && self.advanced.1.elapsed() < STALLED
            && self.images.is_shutting_down.load(SeqCst) == self.was_shutting_down
    }
}

impl Images {
    /// Unless the park `has_deadline`, waits until the programs of the last resume have all their pages, and then writes the memory
    /// of these programs ahead.
    pub(crate) async fn write_ahead(
        self: &Arc<Self>,
        (roster, programs): (&Arc<Roster>, &[Program]),
        has_deadline: bool,
        to: &ToCaller,
    ) -> WrittenAhead {
        let (began, was_shutting_down) = (Instant::now(), self.is_shutting_down.load(SeqCst));
        let mut progress = Progress {
            images: self,
            to,
            was_shutting_down,
            began,
            reported: began,
            advanced: ((0, 0), began),
        };
        let mut written = WrittenAhead {
            images: Arc::clone(self),
            _under_way: self.begin_park().await,
            watch: None,
            has_taken_time: false,
        };
        let is_hurried =
            has_deadline || was_shutting_down && !blocking(reboots).await.unwrap_or(false);
        if is_hurried || !self.here.module.shortens_parks() {
            return written;
        }
        written.has_taken_time = self.await_fills(&mut progress).await;
        let (this, roster, programs) = (Arc::clone(self), Arc::clone(roster), programs.to_vec());
        let plan = move || this.plan_ahead(&roster, programs);
        let Ok(Some((all, bounds))) = blocking(inherited(plan)).await else {
            return written;
        };
        match &mut *lock(&self.ahead.0) {
            // Another park is under way.
            known if !known.is_empty() => return written,
            known => known.clone_from(&all),
        }
        written.watch = Some(tokio::spawn(watch_memory(all.clone())));
        written.has_taken_time = true;
        if !was_shutting_down {
            progress.began = Instant::now();
        }
        let (bounds, mut last) = (Arc::new(bounds), u64::MAX);
        for round in 1..=MAX_ROUNDS {
            let before = bounds.written_bytes.load(Relaxed);
            self.round(&all, &bounds, &mut progress).await;
            let bytes = bounds.written_bytes.load(Relaxed) - before;
            tracing::info!("round {round} has written {} MiB ahead", bytes >> 20);
            if bounds.are_reached() || bytes < LITTLE_BYTES || bytes > last / 2 {
                break;
            }
            last = bytes;
        }
        written
    }

    /// Returns whether there were any.
    async fn await_fills(&self, progress: &mut Progress<'_>) -> bool {
        let heads = filling().into_iter().filter_map(|id| self.store.head(&id));
        let all_bytes = heads.map(|head| head.bytes).sum();
        let moved_bytes = || self.store.moved_bytes.load(Relaxed);
        let before = moved_bytes();
        while !filling().is_empty() && progress.goes_on(moved_bytes() - before, all_bytes) {
            sleep(4 * LOOK_EVERY).await;
        }
        all_bytes != 0
    }

    /// What the disk would have left if a park wrote all of these programs, as it does if all their pages change again. Blocks.
    fn spare_room(&self, programs: &[Program]) -> Option<u64> {
        let needed: u64 = programs.iter().map(|one| Size::of(one.pid).own_bytes).sum();
        let room = self.store.room_before_reserve();
        room.checked_sub(needed + shared_memory_in_use())
    }

    /// Gives up what was written ahead if the programs have grown so much since that they may need its room. Blocks.
    pub(super) fn keep_room_for(&self, programs: &[Program]) {
        if !self.ahead.all().is_empty() && self.spare_room(programs).is_none() {
            tracing::info!("what was written ahead makes room for the park");
            self.ahead.discard();
        }
    }

    /// Groups the large processes as a park would. Returns nothing if there are none, or if the disk has no room to spare. Blocks.
    fn plan_ahead(
        &self,
        roster: &Roster,
        mut programs: Vec<Program>,
    ) -> Option<(Vec<Arc<Ahead>>, Bounds)> {
        let pids = BTreeSet::from_iter(programs.iter().flat_map(|one| proc::family(one.pid)));
        let sizes = pids.into_iter().map(|pid| (private_bytes(&[pid]), pid));
        let mut sizes = Vec::from_iter(sizes.filter(|(bytes, _)| *bytes >= LEAST_BYTES));
        sizes.first()?;
        sizes.sort_unstable_by(|a, b| b.cmp(a));
        // With strict accounting, a fork would use up what programs can allocate.
        let is_strict =
            fs::read("/proc/sys/vm/overcommit_memory").is_ok_and(|mode| mode.starts_with(b"2"));
        let may_fork = |rank, bytes| !is_strict && rank < FORKS.0 && bytes >= FORKS.1;
        let ranked = sizes.into_iter().enumerate();
        let mut large = BTreeMap::from_iter(
            ranked.map(|(rank, (bytes, pid))| (pid, (bytes, may_fork(rank, bytes)))),
        );
        let spare = self.spare_room(&programs)?;
        programs.extend(roster.wrappers_of(&programs));
        let (mut of_users, tables, mut all) =
            (BTreeMap::<_, Vec<_>>::new(), Tables::read(), Vec::new());
        for program in programs {
            of_users.entry(program.uid).or_default().push(program);
        }
        for (uid, programs) in of_users {
            for convoy in self.convoys(&tables, programs) {
                let pids = convoy.iter().flat_map(|one| proc::family(one.pid));
                let processes =
                    BTreeMap::from_iter(pids.filter_map(|pid| large.remove_entry(&pid)));
                if let Some(pid) = processes.keys().next() {
                    let claim = self.store.claim(&new_id(*pid).ok()?, uid, false).ok()?;
                    let claim = claim.within(Some(u64::MAX), false);
                    all.push(Arc::new(Ahead::new(claim, uid, processes)));
                }
            }
        }
        let bounds = Bounds {
            room: spare / 4 * 3,
            ..Bounds::default()
        };
        (!all.is_empty()).then_some((all, bounds))
    }

    async fn round(&self, all: &[Arc<Ahead>], bounds: &Arc<Bounds>, progress: &mut Progress<'_>) {
        let (turns, mut work) = (Arc::new(new_turns()), JoinSet::new());
        for one in all {
            let (one, turns, bounds) = (Arc::clone(one), Arc::clone(&turns), Arc::clone(bounds));
            let module = self.here.module.clone();
            work.spawn(like_caller(async move {
                let _turn = turns.take().await;
                let pass = move || {
                    one.processes
                        .keys()
                        .for_each(|pid| one.round(&module, *pid, &bounds));
                    Ok(())
                };
                drop(on_thread(pass).await);
            }));
        }
        let sizes = all.iter().flat_map(|one| one.processes.values());
        let all_bytes = sizes.map(|(bytes, _)| bytes).sum();
        bounds.seen_bytes.store(0, Relaxed);
        while progress.goes_on(bounds.seen_bytes.load(Relaxed), all_bytes) {
            if matches!(timeout(REPORT_EVERY, work.join_next()).await, Ok(None)) {
                return;
            }
        }
        bounds.is_over.store(true, Relaxed);
        all.iter().for_each(|one| one.interrupt());
        drop(timeout(STALLED / 2, work.join_all()).await);
    }
}
