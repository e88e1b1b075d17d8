// SPDX-License-Identifier: MIT OR Apache-2.0

//! Parks the programs of all users. At a shutdown a refusal is a death, so nothing that one user does may cost another his programs.
//!
//! A program whose image is written stands still until all others are stored, so that none of them sees another one end.
//!
//! Users take turns, and a step that hangs loses its turn. Each user begins with an equal share of the disk. One who needs more gets
//! twice the share when all users with smaller ones are done, and so on until he may take all that is left.

mod end;
mod failures;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ssi::proto::uapi::Reason;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use unum_api::failure::Failure;
use unum_api::subordinate::charged;

use super::roster::Roster;
use super::temporary::Files;
use super::{ALONE_FOR, REPORT_EVERY, at_once, new_turns};
use crate::base::clock::now_ms;
use crate::base::priority::like_caller;
use crate::base::turns::{Turn, Turns};
use crate::base::user::User;
use crate::checkpoint::error::Result;
use crate::checkpoint::frozen::Frozen;
use crate::checkpoint::order::Order;
use crate::checkpoint::resumable::{next_series, swap_at_risk};
use crate::checkpoint::take::Taken;
use crate::checkpoint::units::{Unit, leave};
use crate::checkpoint::{Images, lock, on_thread, wait};
use crate::migration::logins;
use crate::migration::plan::parking_room::Size;
use crate::placement::reports::{ToCaller, send_all, stays, stays_for, warns, warns_user};
use crate::process::bonds::Tables;
use crate::process::clients::Reached;
use crate::process::proc;
use crate::process::programs::Program;
use crate::this_node::blocking;
use crate::transport::messages::checkpoint::Purpose;
use crate::transport::messages::{Drained, Transfer};

/// A park ends when nothing has happened for this time, before systemd would end it.
const STALLED: Duration = Duration::from_mins(4);
/// A program that fails because something is busy is tried again until nothing has happened for this time.
const QUIET: Duration = Duration::from_secs(30);
/// The fewest and the most further attempts for such a program. Each pause is a second longer than the last.
const RETRIES: (u64, u64) = (1, 20);

/// Whether another attempt may succeed without anybody's help.
fn is_busy(failure: &Failure) -> bool {
    match failure {
        Failure::Refused(refusal) => matches!(
            refusal.reason,
            Reason::Moving | Reason::VforkChild | Reason::Ending
        ),
        Failure::Unavailable(_) => true,
        other => other.declined_as() == Some("image-busy"),
    }
}

/// One park, or its dry run.
struct Park {
    images: Arc<Images>,
    /// Root, or the user who asks about his own programs.
    caller: User,
    is_dry: bool,
    to: ToCaller,
    tables: Arc<Tables>,
    roster: Arc<Roster>,
    units: Arc<[Unit]>,
    peers: Arc<Reached>,
    began_ms: u64,
    /// The series of the kernel that boots next.
    next_series: Option<u32>,
    /// The programs that are [`wrappers`](crate::process::wrappers).
    wrappers: BTreeSet<u32>,
    turns: Turns,
    /// Programs that need more than their first share go one by one, or else two could fail of which one fits.
    large: Turns,
    /// What the disk had for parking at the start, and each user's part of that.
    room: u64,
    first_share: u64,
    /// What was written ahead of it.
    ahead_bytes: u64,
    state: Mutex<State>,
}

struct State {
    /// The programs that are not reported yet, with their estimated sizes.
    due: BTreeMap<u32, (Program, u64)>,
    /// The shares of the users who are not done.
    shares: BTreeMap<u32, u64>,
    /// The size of the images.
    stored_bytes: u64,
    /// When the last program was reported, or the last page was written or read.
    progressed: Instant,
    /// The programs that are stored, and wait for the others. Without this list, each ends at once.
    frozen: Option<Vec<Stored>>,
    /// The wrappers of cron and atd that are not stored.
    schedulers: Vec<u32>,
}

/// The image of a convoy.
struct Stored {
    convoy: Vec<Program>,
    taken: Taken,
}

impl Images {
    /// Parks programs of a roster, or says whether that would work. Reports each of them. For an administrator, their wrappers and
    /// the idle logins are parked, too.
    pub(crate) async fn park(
        self: &Arc<Self>,
        caller: User,
        (roster, programs): (Arc<Roster>, Vec<Program>),
        is_dry: bool,
        to: &ToCaller,
    ) -> std::result::Result<(), Failure> {
        let _kept = match is_dry {
            true => None,
            false => Some(logins::keep_all().await),
        };
        let (images, to) = (Arc::clone(self), to.clone());
        let begin = move || Ok(Park::new(images, caller, roster, programs, is_dry, to));
        let park = Arc::new(on_thread(begin).await?);
        let mut accounts = BTreeMap::<u32, BTreeMap<u32, Vec<Program>>>::new();
        for (program, _) in lock(&park.state).due.values() {
            let of_account = accounts.entry(charged(program.uid)).or_default();
            of_account
                .entry(program.uid)
                .or_default()
                .push(program.clone());
        }

        let work = accounts
            .into_iter()
            .map(|(user, uids)| like_caller(Arc::clone(&park).account(user, uids)));
        let saved = park.follow(work.collect()).await;
        let retried = park.end_all().await;
        let mut stalled = std::mem::take(&mut lock(&park.state).due);
        stalled.retain(|pid, _| !park.wrappers.contains(pid));
        for (program, _) in stalled.into_values() {
            send_all(
                &park.to,
                [stays(program, "it waits for a file system that does not answer").into()],
            )
            .await;
        }
        // Temporary files get the room that no program has needed.
        let work = saved
            .into_iter()
            .flatten()
            .map(|(uid, files, is_complete)| {
                let (park, is_complete) =
                    (Arc::clone(&park), is_complete && !retried.contains(&uid));
                files.claim.set_share(Some(u64::MAX));
                like_caller(async move {
                    let notes = match is_complete {
                        true => Ok(Vec::new()),
                        false => park.save_files(&files).await,
                    };
                    park.finish_files(uid, notes, files).await
                })
            });
        park.follow(work.collect()).await;

        let images = Arc::clone(self);
        blocking(move || {
            images.held.take_again();
            if !is_dry {
                leave::unmute(&images.units, &images.store);
            }
        })
        .await?;

        let bytes = lock(&park.state).stored_bytes;
        if is_dry && bytes > park.room {
            let text = format!(
                "the programs have {} MiB, and the disk has room for {} MiB",
                bytes >> 20,
                park.room >> 20
            );
            send_all(&park.to, [warns(text)]).await;
        } else if is_dry && caller.is_admin {
            let store = Arc::clone(&self.store);
            let warning = blocking(move || store.warning_about(bytes)).await?;
            send_all(&park.to, warning.map(warns)).await;
        }
        if is_dry && park.roster.terms.is_for_reboot {
            send_all(&park.to, blocking(swap_at_risk).await?.map(warns)).await;
        }
        Ok(())
    }
}

impl Park {
    /// Blocks, but asks no file server.
    fn new(
        images: Arc<Images>,
        caller: User,
        roster: Arc<Roster>,
        mut programs: Vec<Program>,
        is_dry: bool,
        to: ToCaller,
    ) -> Self {
        if !is_dry {
            images.keep_room_for(&programs);
        }
        let mut wrappers = BTreeSet::new();
        if caller.is_admin {
            images.held.release();
            let found = roster.wrappers_of(&programs);
            wrappers.extend(found.iter().map(|wrapper| wrapper.pid));
            programs.extend(found);
        }
        let (units, peers) = (roster.units_of(&programs), roster.reaching(&programs));
        if !is_dry {
            leave::mute(&images.units, &units);
        }
        let users = BTreeSet::from_iter(programs.iter().map(|program| charged(program.uid)));
        let ahead_bytes = if is_dry { 0 } else { images.ahead.bytes() };
        let room = images.store.room_for_parking() + ahead_bytes;
        let first_share = match is_dry {
            true => room,
            false => (room / users.len().max(1) as u64).max(1),
        };
        let sized = |program: Program| {
            let bytes = match wrappers.contains(&program.pid) {
                true => 0,
                false => Size::of(program.pid).own_bytes,
            };
            (program.pid, (program, bytes))
        };
        let due = programs.into_iter().map(sized).collect();
        let waits = !is_dry && images.here.module.has_gate();
        Self {
            images,
            caller,
            is_dry,
            to,
            tables: Arc::new(Tables::read()),
            roster,
            units,
            peers: Arc::new(peers),
            began_ms: now_ms(),
            next_series: next_series(),
            wrappers,
            turns: new_turns(),
            large: Turns::new(1, ALONE_FOR),
            room,
            first_share,
            ahead_bytes,
            state: Mutex::new(State {
                due,
                shares: users.iter().map(|user| (*user, first_share)).collect(),
                stored_bytes: 0,
                progressed: Instant::now(),
                frozen: waits.then(Vec::new),
                schedulers: Vec::new(),
            }),
        }
    }

    fn due_bytes(&self) -> u64 {
        lock(&self.state).due.values().map(|due| due.1).sum()
    }

    /// The room that temporary files must leave for programs. While there is plenty, their shares are limit enough.
    fn spare_bytes(&self) -> u64 {
        Some(self.due_bytes())
            .filter(|due| *due > self.room / 2)
            .unwrap_or(0)
    }

    /// Waits until these tasks are done or [`STALLED`]. Meanwhile it reports the progress, for which systemd waits longer.
    async fn follow<T: 'static>(&self, mut work: JoinSet<T>) -> Vec<T> {
        let moved_bytes = || self.images.store.moved_bytes.load(Relaxed);
        let before = moved_bytes();
        let total = self.due_bytes().saturating_sub(self.ahead_bytes);
        let mut results = Vec::new();
        let (mut told, mut postponed) = (None, Instant::now());
        loop {
            match timeout(REPORT_EVERY, work.join_next()).await {
                Ok(None) => return results,
                Ok(Some(result)) => results.extend(result),
                Err(_) => {}
            }
            if postponed.elapsed() > ALONE_FOR {
                postponed = Instant::now();
                let state = lock(&self.state);
                let all = state.frozen.iter().flatten();
                all.flat_map(|one| &one.taken.frozen)
                    .for_each(Frozen::postpone);
            }
            // All is written, and read back.
            let done_bytes = (moved_bytes() - before) / 2;
            let due_bytes = self.due_bytes();
            let now = (done_bytes, due_bytes);
            if told.replace(now) != Some(now) {
                lock(&self.state).progressed = Instant::now();
                let transfer = Transfer {
                    node: self.images.own(),
                    done_bytes,
                    left_bytes: total.saturating_sub(done_bytes).min(due_bytes),
                };
                if !self.is_dry {
                    let _ = self.to.try_send(Ok(transfer.into()));
                }
            } else if lock(&self.state).progressed.elapsed() > STALLED {
                return results;
            }
        }
    }

    /// Does work that blocks, when its turn has come. Only the images go to its thread: the reports must end even if that hangs.
    async fn step<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Images) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let _turn = self.turns.take().await;
        let images = Arc::clone(&self.images);
        on_thread(move || work(&images)).await
    }

    /// Parks the programs of a user, by their UIDs. Returns the images of their temporary files, and whether each is complete.
    async fn account(
        self: Arc<Self>,
        user: u32,
        uids: BTreeMap<u32, Vec<Program>>,
    ) -> Vec<(u32, Arc<Files>, bool)> {
        let mut saved = Vec::new();
        for (uid, programs) in uids {
            // The files are saved before the first program is stored, and again after the last.
            let files = self.begin_files(uid, programs[0].pid).await;
            let id = files.as_ref().map(|files| files.claim.id.clone());
            self.programs(programs, id.unwrap_or_default()).await;
            let Some(files) = files else { continue };
            let notes = self.save_files(&files).await;
            saved.push((uid, files, notes.is_ok_and(|notes| notes.is_empty())));
        }
        lock(&self.state).shares.remove(&user);
        saved
    }

    async fn begin_files(&self, uid: u32, pid: u32) -> Option<Arc<Files>> {
        if self.is_dry {
            // In the end, the files get the room that the programs have left.
            let spare_bytes = self.due_bytes();
            let spare_bytes = spare_bytes + lock(&self.state).stored_bytes;
            let notes = self.step(move |images| images.foresee_lost_files(uid, pid, spare_bytes));
            self.warn_of_files(uid, notes.await).await;
            return None;
        }
        let spare_bytes = self.spare_bytes();
        let share = self.first_share;
        let begun = self.step(move |images| {
            wait(logins::keep(uid));
            let files = images.files_of(uid, pid)?;
            files.claim.set_share(Some(share));
            // The last attempt says what fails.
            drop(images.park_files(&files, spare_bytes));
            Ok(Arc::new(files))
        });
        match begun.await {
            Ok(files) => return Some(files),
            Err(e) => self.warn_of_files(uid, Err(e)).await,
        }
        None
    }

    /// Saves the temporary files that leave room for the programs that are due. Returns notes about the others.
    async fn save_files(&self, files: &Arc<Files>) -> Result<Vec<String>> {
        let files = Arc::clone(files);
        let spare_bytes = self.spare_bytes();
        self.step(move |images| images.park_files(&files, spare_bytes))
            .await
    }

    async fn finish_files(&self, uid: u32, notes: Result<Vec<String>>, files: Arc<Files>) {
        self.warn_of_files(uid, notes).await;
        let images = Arc::clone(&self.images);
        let close = move || {
            let id = files.claim.id.clone();
            drop(files);
            images.drop_files(&id);
        };
        drop(blocking(close).await);
    }

    async fn warn_of_files(&self, uid: u32, notes: Result<Vec<String>>) {
        for note in notes
            .unwrap_or_else(|e| vec![format!("a boot may lose their temporary files: {}", e.0)])
        {
            send_all(&self.to, [warns_user(uid, format!("user {uid}: {note}"))]).await;
        }
    }

    /// Parks programs of one UID, the smallest first. `files` names the image of their temporary files.
    async fn programs(self: &Arc<Self>, programs: Vec<Program>, files: String) {
        let tables = Arc::clone(&self.tables);
        let mut all = self
            .step(move |images| Ok(images.convoys(&tables, programs)))
            .await
            .unwrap_or_default();
        all.sort_by_cached_key(|convoy| {
            let due = &lock(&self.state).due;
            convoy
                .iter()
                .filter_map(|program| Some(due.get(&program.pid)?.1))
                .sum::<u64>()
        });
        let mut work = JoinSet::new();
        for convoy in all {
            work.spawn(like_caller(Arc::clone(self).convoy(convoy, files.clone())));
            // If room is short, two could fail of which one fits.
            let users = lock(&self.state).shares.len().max(1);
            let places = if self.spare_bytes() == 0 {
                at_once() / users
            } else {
                1
            };
            if work.len() >= places {
                drop(timeout(ALONE_FOR, work.join_next()).await);
            }
        }
        work.join_all().await;
    }

    /// Parks programs in one image, or else in several.
    async fn convoy(self: Arc<Self>, convoy: Vec<Program>, files: String) {
        let mut due = VecDeque::from([convoy]);
        let mut ended = 0;
        while let Some(convoy) = due.pop_front() {
            match self.store(&convoy, &files).await {
                Err(e) => due.extend(self.after_failure(convoy, e, &mut ended).await),
                Ok(taken) if taken.frozen.is_some() => self.freeze(Stored { convoy, taken }).await,
                result => self.report(convoy, result).await,
            }
        }
    }

    async fn store(&self, convoy: &[Program], files: &str) -> Result<Taken> {
        let user = charged(convoy[0].uid);
        let share = lock(&self.state).shares.get(&user).copied();
        let mut share = share.unwrap_or(self.first_share);
        let mut retries = 0;
        loop {
            let pids = convoy.iter().map(|program| program.pid);
            let (wrappers, programs): (Vec<_>, Vec<_>) =
                pids.partition(|pid| self.wrappers.contains(pid));
            // A wrapper comes first, because only root can make the files of both.
            let is_outside = |pid: &&u32| {
                wrappers.is_empty()
                    || !proc::ancestors(**pid)
                        .iter()
                        .any(|one| wrappers.contains(one))
            };
            let roots = wrappers
                .iter()
                .chain(programs.iter().filter(is_outside))
                .copied()
                .collect();
            let mut order = Order::new(roots, self.caller, Purpose::Parked);
            (order.units, order.programs) = (Arc::clone(&self.units), programs);
            order.peers = self.is_dry.then(|| Arc::clone(&self.peers));
            order.is_dry = self.is_dry;
            order.asker = self.roster.terms.asker;
            order.is_last_chance = self.roster.terms.may_end && !self.is_dry;
            order.next_series = self.next_series;
            // A dry run writes copies of files. That of a user stays within his quota, and out of the room for parking.
            let most = if share < self.room { share } else { u64::MAX };
            order.share = self.caller.is_admin.then_some(most);
            files.clone_into(&mut order.head.files);
            let turn = match share > self.first_share {
                true => Some(self.turn_for(user, share).await),
                false => None,
            };
            let waits = lock(&self.state).frozen.is_some();
            let take = move |images: &Images| {
                let mut taken = images.take_without_ending(order)?;
                if !waits {
                    taken.end(images, false)?;
                }
                Ok(taken)
            };
            let result = self.step(take).await;
            drop(turn);
            let may_retry = retries < RETRIES.0
                || retries < RETRIES.1 && lock(&self.state).progressed.elapsed() < QUIET;
            match &result {
                Err(e) if e.0.declined_as() == Some("store-full") && share < self.room => {
                    share = share.saturating_mul(2)
                }
                Err(e) if is_busy(&e.0) && may_retry && proc::is_alive(convoy[0].pid) => {
                    retries += 1;
                    sleep(Duration::from_secs(retries)).await;
                }
                _ => return result,
            }
        }
    }

    /// Raises the share of a user, and waits until those with smaller shares are done or hang.
    async fn turn_for(&self, user: u32, share: u64) -> Turn {
        lock(&self.state)
            .shares
            .entry(user)
            .and_modify(|own| *own = share.max(*own));
        let must_wait = || {
            let state = lock(&self.state);
            state.shares.values().any(|other| *other < share)
                && state.progressed.elapsed() < ALONE_FOR
        };
        while must_wait() {
            sleep(Duration::from_millis(100)).await;
        }
        self.large.take().await
    }

    async fn report(&self, convoy: Vec<Program>, mut result: Result<Taken>) {
        lock(&self.state).progressed = Instant::now();
        for program in convoy {
            let pid = program.pid;
            lock(&self.state).due.remove(&pid);
            let report = match &mut result {
                // The notes and the size are reported with the first program.
                Ok(Taken { head, plan, .. }) => {
                    let items = if self.is_dry {
                        plan.encode()
                    } else {
                        Vec::new()
                    };
                    plan.items.clear();
                    for note in std::mem::take(&mut head.notes) {
                        let text = format!("{pid} {}: {note}", program.comm.escape_debug());
                        send_all(&self.to, [warns_user(program.uid, text)]).await;
                    }
                    send_all(&self.to, self.roster.remarks.get(&pid).cloned()).await;
                    lock(&self.state).stored_bytes += head.bytes;
                    Drained {
                        to: self.images.own(),
                        is_parked: true,
                        stopped_us: head.stopped_us,
                        plan: items,
                        memory_bytes: std::mem::take(&mut head.bytes),
                        ..stays(program, "")
                    }
                }
                Err(_) if !proc::is_alive(pid) => continue,
                Err(e) => stays_for(program, &e.0),
            };
            send_all(&self.to, [report.into()]).await;
        }
    }
}
