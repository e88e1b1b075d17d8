// SPDX-License-Identifier: MIT OR Apache-2.0

//! Protected programs: their host keeps the last checkpoint, and so does a second node. What is not `async` blocks.

mod end;
mod record;
mod registry;
mod rivals;
mod watch;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ssi::proto::id::NodeId;
use tokio::sync::{Notify, OnceCell};
use unum_api::failure::Failure;

use self::record::{MAX_RESTARTS, Phase, Record};
use super::error::{Result, declined, unavailable};
use super::files::repeats::WOULD_REPEAT;
use super::order::Order;
use super::{Images, lock, new_id, wait};
use crate::base::user::User;
use crate::base::user_records;
use crate::process::fate::Fate;
use crate::process::proc;
use crate::transport::messages::checkpoint::{Deed, Head, ImageRequest, Protection, Purpose};

const DEFAULT_EVERY: Duration = Duration::from_mins(10);
/// The default interval is at least so many times as long as a checkpoint takes.
const SPACING: u32 = 20;
/// Protected programs of one user, and of all.
const MAX_PROTECTED: (usize, usize) = (64, 512);
/// The time until the first checkpoint of a new program, and between two attempts to restart one.
const SOON: Duration = Duration::from_secs(3);
/// The longest time until the first checkpoint of a restarted program. One that fails before keeps the image from which it started.
const PROVEN_IN: Duration = Duration::from_mins(2);
/// The longest time after a checkpoint that has failed.
const AGAIN: Duration = Duration::from_secs(30);
/// How long a restart is tried. A file server keeps the locks of a dead node for minutes.
const START_IN: Duration = Duration::from_mins(5);

#[derive(Debug, Default)]
pub(super) struct Guard {
    changed: Notify,
    ends: end::Ends,
    writing: tokio::sync::Mutex<()>,
    arming: tokio::sync::Mutex<()>,
    has_looked: OnceCell<()>,
    jobs: Mutex<BTreeMap<u32, Job>>,
    /// Copies of earlier generations that have not ended yet.
    dying: Mutex<Vec<u32>>,
}

/// What the host does for one program.
#[derive(Clone, Copy, Debug)]
struct Job {
    is_busy: bool,
    generation: u32,
    /// When it has come to this node in that generation.
    since: Instant,
    due: Instant,
    /// Failed attempts in a row.
    failures: u32,
}

impl Job {
    fn new(record: &Record) -> Self {
        let (since, is_now) = (Instant::now(), record.phase == Phase::Starting);
        let due = since
            + if is_now {
                Duration::ZERO
            } else if record.target.is_some() {
                DEFAULT_EVERY
            } else {
                SOON
            };
        Self {
            is_busy: false,
            generation: record.generation,
            since,
            due,
            failures: 0,
        }
    }
}

fn interval(record: &Record, took: Duration) -> Duration {
    match record.every_s {
        0 => DEFAULT_EVERY.max(SPACING * took),
        seconds => Duration::from_secs(seconds.min(1 << 25)).max(took),
    }
}

fn first_interval(record: &Record) -> Duration {
    interval(record, SOON).min(PROVEN_IN)
}

impl Images {
    fn schedule(&self, record: &Record, after: Duration) {
        lock(&self.guard.jobs)
            .entry(record.pid)
            .or_insert_with(|| Job::new(record))
            .due = Instant::now() + after;
    }

    /// Returns the first checkpoint, unless that is to be made later.
    pub(super) fn protect(
        self: &Arc<Self>,
        user: User,
        ask: &ImageRequest,
    ) -> Result<Option<Head>> {
        let (pid, begun) = (ask.about.pid, Instant::now());
        let (record, before) = self.register(
            user,
            Protection { pid, ..ask.how },
            Some(ask.about.to).filter(|to| *to != 0),
        )?;
        if ask.is_dry {
            return Ok(None);
        }
        let made = self.renew(&record);
        self.schedule(&record, interval(&record, begun.elapsed()));
        if made.is_err() {
            wait(self.amend_record(&record, |now| match &before {
                Some(before) => {
                    (now.every_s, now.copies_files) = (before.every_s, before.copies_files)
                }
                None => now.phase = Phase::Over,
            }))?;
            if before.is_none() {
                self.discard_later(record.uid, &record.image);
            }
        }
        let mut head = made?;
        head.notes.extend((!head.shared_logs.is_empty()).then(|| {
            "others can append to one of its logs, which so cannot go back: after a crash it may wait for `ssictl restart`".to_owned()
        }));
        Ok(Some(head))
    }

    /// Also returns the record that was in force.
    fn register(
        &self,
        user: User,
        how: Protection,
        target: Option<u32>,
    ) -> Result<(Record, Option<Record>)> {
        let (pid, mut all) = (how.pid, wait(self.protected(true))?);
        let uid = *proc::uids(pid).first().ok_or(Failure::NoProcess(pid))?;
        if !user.is_admin && !proc::belongs_to(pid, user.uid) {
            return Err(Failure::NotPermitted(pid).into());
        }
        let is_older = !self.here.own.allocates(pid) && NodeId::ALONE.allocates(pid);
        if self.here.node.is_some() && (is_older || wait(self.is_older(pid))) {
            return Err(declined(
                "protected",
                "it is older than this node's membership, so its PID may be in use on the others: start it anew",
            ));
        }
        let (mut record, revision) = all.remove(&pid).unwrap_or_default();
        if all.values().filter(|other| other.0.uid == uid).count() >= MAX_PROTECTED.0
            || all.len() >= MAX_PROTECTED.1
        {
            return Err(declined(
                "too-many-protected",
                "too many programs are protected: protect their common parent instead",
            ));
        }
        let mut relatives = proc::ancestors(pid).into_iter().chain(proc::family(pid));
        if let Some(other) =
            relatives.find(|other| all.get(other).is_some_and(|one| one.0.phase != Phase::Over))
        {
            return Err(declined(
                "protected",
                format!("its relative {other} is protected already: see `ssictl unprotect`"),
            ));
        }
        let before = Some(record.clone()).filter(|old| revision != 0 && old.phase != Phase::Over);
        if before.is_none() {
            rivals::must_have_none(pid, self.own(), &all)?;
            record = Record {
                format: registry::FORMAT,
                pid,
                uid,
                image: new_id(pid)?,
                target,
                generation: record.generation,
                stale: record.stale,
                ..Record::default()
            };
        }
        if before.is_none() || target.is_none() {
            (
                record.every_s,
                record.copies_files,
                record.is_admin,
                record.target,
            ) = (how.every_s, how.copies_files, user.is_admin, target);
        }
        let record = record.hosted(&wait(self.see(&record, &mut BTreeMap::new()))?);
        wait(self.set_record(pid, revision, Some(record.clone())))?;
        self.guard.ends.watch(&record, Fate::of(pid));
        wait(self.arm(true))?;
        Ok((record, before))
    }

    /// Makes a checkpoint, and has the second node copy it.
    fn renew(self: &Arc<Self>, record: &Record) -> Result<Head> {
        let mut order = Order::new(
            vec![record.pid],
            User {
                uid: record.uid,
                is_admin: record.is_admin,
            },
            Purpose::Protected,
        );
        (order.copies_files, order.head.id, order.head.generation) =
            (record.copies_files, record.image.clone(), record.generation);
        self.replicate(record, self.take(order)?)
    }

    /// Gives a second node the checkpoint from which this one has restarted a program, because the next one comes late.
    fn replicate_start(self: &Arc<Self>, record: &Record) -> Result<Head> {
        let head = self
            .store
            .claim(&record.image, record.uid, false)?
            .amend(|head| head.generation = record.generation)?;
        self.replicate(record, Head::clone(&head))
    }

    /// Has another node fetch a checkpoint, and notes that node in the record.
    fn replicate(self: &Arc<Self>, record: &Record, mut head: Head) -> Result<Head> {
        let Some(node) = &self.here.node else {
            return Ok(head);
        };
        // The next version must not replace this one while it is copied.
        let _claim = self.store.claim(&head.id, head.uid, false)?;
        let (state, mut peers, mut result) = (node.membership()?.state(), node.peers(), Ok(()));
        let sites = node.membership()?.sites();
        peers.sort_by_cached_key(|peer| {
            let (id, is_open) = (
                Some(peer.node.get().into()),
                state
                    .nodes
                    .get(&peer.node)
                    .is_some_and(|member| !member.cordoned),
            );
            let is_needed = id.is_some_and(|id| record.needs.contains_key(&id));
            (
                !is_open,
                sites.are_apart(node.own(), peer.node),
                is_needed,
                id != record.second,
                std::cmp::Reverse(peer.load().map(|load| load.0.available_bytes)),
            )
        });
        for peer in &peers {
            let mut ask = ImageRequest {
                deed: Deed::Fetch.into(),
                ..ImageRequest::default()
            };
            ask.about.pid = record.pid;
            result = if node.is_up(peer.node) {
                wait(self.ask(peer.node, User::ROOT, ask)).map(drop)
            } else {
                Err(Failure::unreachable(peer.node))
            };
            if result.is_ok() {
                wait(self.amend_record(record, |now| {
                    now.second = Some(peer.node.get().into())
                        .filter(|second| *second != now.host)
                        .or(now.second)
                }))?;
                head.notes.push(format!("{} has a copy", peer.node));
                break;
            }
        }
        head.notes.extend((peers.len() < 2).then(|| {
            "with fewer than three nodes, it may be restarted only when its own is back".to_owned()
        }));
        result
            .map(|()| head)
            .map_err(|f| unavailable(format!("no other node takes its checkpoint: {f}")))
    }

    /// At the second node.
    pub(super) fn fetch_protected(self: &Arc<Self>, from: NodeId, pid: u32) -> Result<Head> {
        let present = || {
            let found = wait(self.protected(true))?.remove(&pid).map(|one| one.0);
            found
                .filter(|r| r.host == u32::from(from.get()) && r.phase == Phase::Running)
                .ok_or_else(|| unavailable("it has moved or ended meanwhile"))
        };
        let record = present()?;
        self.must_host(NodeId::of_pid(pid).unwrap_or(from), &[record.uid])?;
        let claim = self
            .store
            .claim(&record.image, record.uid, !record.is_admin)?;
        let head = self.fetch(from, &record.image, &claim)?;
        if present()?.generation != head.generation {
            return Err(unavailable("it was restarted meanwhile"));
        }
        let head = Head::clone(&*claim.publish(head)?);
        self.guard.ends.know(&record);
        wait(self.reserve_ids());
        self.ids.changed.notify_one();
        Ok(head)
    }

    /// Starts a thread for the next checkpoint or the restart, if that is due. Does not block.
    fn begin_job(self: &Arc<Self>, record: &Record) {
        let mut jobs = lock(&self.guard.jobs);
        let job = jobs.entry(record.pid).or_insert_with(|| Job::new(record));
        if !job.is_busy && job.generation != record.generation {
            *job = Job::new(record);
        }
        let is_up = |id| {
            self.here
                .node
                .as_ref()
                .zip(crate::transport::messages::node(id))
                .is_some_and(|(node, id)| node.may_live(id))
        };
        let lacks_second = job.failures == 0
            && record.phase == Phase::Running
            && record.second.is_some_and(|second| !is_up(second));
        // `ssictl run` has not become the program yet.
        if job.is_busy
            || Instant::now() < job.due && !lacks_second
            || proc::comm(record.pid) == "ssictl"
        {
            return;
        }
        let (this, record, old) = (Arc::clone(self), record.clone(), *job);
        job.is_busy = true;
        tokio::task::spawn_blocking(move || {
            let (result, pause) = if record.phase == Phase::Starting {
                match this.start_protected(&record, old) {
                    Ok(()) => {
                        let mut pause = first_interval(&record);
                        if record.second.or(record.target).is_none()
                            && proc::exists(record.pid)
                            && let Err(e) = this.replicate_start(&record)
                        {
                            tracing::warn!(record.pid, "{}", e.0);
                            pause = pause.min(AGAIN);
                        }
                        (Ok(()), pause)
                    }
                    failed => (failed, SOON),
                }
            } else {
                this.keep(&record, old)
            };
            let failures = if result.is_ok() {
                0
            } else {
                old.failures.saturating_add(1)
            };
            lock(&this.guard.jobs).insert(
                record.pid,
                Job {
                    due: Instant::now() + pause,
                    failures,
                    ..old
                },
            );
        });
    }

    /// Also returns the time until the next checkpoint.
    fn keep(self: &Arc<Self>, record: &Record, job: Job) -> (Result<()>, Duration) {
        let (begun, made) = (Instant::now(), self.renew(record).map(drop));
        let pause = interval(record, begun.elapsed());
        let Err(e) = &made else {
            if record.restarts > 0 && job.since.elapsed() > pause {
                drop(wait(self.amend_record(record, |now| now.restarts = 0)));
            }
            return (made, pause);
        };
        if e.0.declined_as() == Some("image-busy") {
            return (made, pause);
        }
        if job.failures == 0 {
            self.record(record.uid, "Checkpoint", &record.pid.to_string(), &made);
        }
        let trouble = format!("its last checkpoint has failed: {}", e.0);
        drop(
            self.store
                .claim(&record.image, record.uid, false)
                .and_then(|claim| claim.amend(|head| head.trouble = trouble)),
        );
        (made, pause.min(AGAIN.max(SPACING * begun.elapsed())))
    }

    fn start_protected(self: &Arc<Self>, record: &Record, job: Job) -> Result<()> {
        if job.failures == 0 {
            user_records::wait_for_mounts();
        }
        let claim = self.store.claim(&record.image, record.uid, false)?;
        let is_due = |now: &(Record, u64)| {
            (now.0.generation, now.0.phase) == (record.generation, Phase::Starting)
        };
        wait(self.arm(true))?
            .0
            .remove(&record.pid)
            .filter(is_due)
            .ok_or_else(|| unavailable("it has started meanwhile"))?;
        let head = self
            .store
            .head(&record.image)
            .filter(|_| record.restarts <= MAX_RESTARTS);
        let mut ask = ImageRequest::default();
        ask.about.is_admin = record.is_admin;
        let result = match &head {
            Some(head) => self.restart(
                &claim,
                head,
                &ask,
                !record.stale.is_empty() && job.failures == 0,
            ),
            None => Err(unavailable(format!(
                "it has no checkpoint, or was restarted {MAX_RESTARTS} times in a row"
            ))),
        };
        let would_repeat = matches!(&result, Err(e) if e.0.declined_as() == Some(WOULD_REPEAT));
        let gives_up = head.is_none() || would_repeat || job.since.elapsed() > START_IN;
        if result.is_ok() || job.failures == 0 || gives_up {
            self.record(record.uid, "Restart", &record.pid.to_string(), &result);
        }
        self.ids.changed.notify_one();
        let phase = match result {
            Ok((head, first)) => {
                for note in &head.notes {
                    tracing::info!(head.pid, "{note}");
                }
                self.guard.ends.watch(record, first.clone());
                tokio::spawn(Arc::clone(self).await_end(head, first));
                record.target.map_or(Phase::Running, |_| Phase::Over)
            }
            Err(e) => {
                let purpose = if gives_up {
                    Purpose::Checkpoint
                } else {
                    Purpose::Protected
                };
                let kept = claim.amend(|head| {
                    (head.purpose, head.trouble) =
                        (purpose.into(), format!("it is not restarted: {}", e.0))
                });
                if !gives_up || kept.is_err() && self.store.head(&record.image).is_some() {
                    return Err(e);
                }
                Phase::Over
            }
        };
        wait(self.amend_record(record, |now| {
            now.phase = if now.phase == Phase::Over {
                Phase::Over
            } else {
                phase
            }
        }))
    }

    /// With `only_move`, a lasting protection stays.
    pub(crate) async fn unprotect(
        &self,
        user: User,
        pid: u32,
        only_move: bool,
    ) -> std::result::Result<(), Failure> {
        let found = self
            .protected(true)
            .await?
            .remove(&pid)
            .filter(|one| one.0.phase != Phase::Over);
        let (record, _) = found.ok_or_else(|| {
            Failure::declined("no-image", format!("process {pid} is not protected"))
        })?;
        if !user.is_admin && user.uid != record.uid {
            return Err(Failure::NotPermitted(pid));
        }
        if !only_move || record.target.is_some() {
            self.amend_record(&record, |now| now.phase = Phase::Over)
                .await?;
            self.discard_later(record.uid, &record.image);
        }
        Ok(())
    }

    /// The programs of a user that are protected and have no checkpoint yet are listed, too.
    pub(crate) async fn protected_heads(&self, user: User) -> Vec<Head> {
        let all = self
            .protected(false)
            .await
            .unwrap_or_default()
            .into_values()
            .map(|one| one.0);
        let head = |r: Record| Head {
            purpose: Purpose::Protected.into(),
            id: r.image,
            pid: r.pid,
            uid: r.uid,
            node: r.host,
            trouble: "it has no checkpoint; `ssictl protect` makes one, or says why not".to_owned(),
            ..Head::default()
        };
        all.filter(|r| r.phase != Phase::Over && (user.is_admin || r.uid == user.uid))
            .map(head)
            .collect()
    }

    pub(super) fn must_not_be_protected(&self, pid: u32) -> Result<()> {
        let how = match wait(self.protected(false))?
            .get(&pid)
            .map(|one| &one.0.phase)
        {
            None | Some(Phase::Over) => return Ok(()),
            Some(Phase::Starting) => {
                "its restart is tried for five minutes: if that fails, run this command again"
            }
            Some(_) => "is restarted by itself when its node dies",
        };
        Err(declined(
            "protected",
            format!("process {pid} is protected, and {how}"),
        ))
    }

    pub(super) fn protections_of(&self, roots: &[u32]) -> Result<Vec<Protection>> {
        let all = wait(self.protected(false))?;
        let members = roots
            .iter()
            .filter(|_| !all.is_empty())
            .flat_map(|root| proc::family(*root));
        let records = members
            .filter_map(|pid| all.get(&pid))
            .filter(|one| one.0.phase != Phase::Over);
        Ok(records
            .map(|(r, _)| Protection {
                pid: r.pid,
                every_s: r.every_s,
                copies_files: r.copies_files,
            })
            .collect())
    }

    /// No other node may restart a program that is suspended.
    pub(super) fn end_protections(&self, head: &Head) -> Result<()> {
        head.protections
            .iter()
            .try_for_each(|how| Ok(wait(self.unprotect(User::ROOT, how.pid, false))?))
    }

    /// The others would restart the programs of a node that has left.
    pub(crate) async fn must_protect_none(&self, force: bool) -> std::result::Result<(), Failure> {
        let all = self.protected(false).await?.into_values().map(|one| one.0);
        for Record { pid, .. } in all.filter(|r| r.host == self.own() && r.phase != Phase::Over) {
            let is_last = self.here.node.iter().all(|node| node.peers().is_empty());
            if !force && !is_last {
                return Err(Failure::declined(
                    "protected",
                    format!("process {pid} is protected: move it, or run `ssictl unprotect {pid}`"),
                ));
            }
            drop(self.unprotect(User::ROOT, pid, false).await);
        }
        Ok(())
    }

    /// Also makes the first checkpoints. Returns whether one of them has all that still runs of the resumed image.
    pub(super) fn protect_again(self: &Arc<Self>, head: &Head) -> bool {
        self.continue_protections(head);
        let mut is_superseded = false;
        for how in &head.protections {
            if let Some((record, _)) = wait(self.protected(true)).unwrap_or_default().get(&how.pid)
                && let Ok(new) = self.renew(record)
            {
                self.schedule(record, first_interval(record));
                let is_covered = |id: &u32| new.ids.binary_search(id).is_ok() || !proc::exists(*id);
                is_superseded |= new.pid == head.pid && head.ids.iter().all(is_covered);
            }
        }
        is_superseded
    }

    pub(super) fn continue_protections(&self, head: &Head) {
        for how in &head.protections {
            let register = || {
                self.register(
                    User {
                        uid: head.uid,
                        is_admin: head.uid == 0,
                    },
                    *how,
                    None,
                )
            };
            self.record(
                head.uid,
                "Protect",
                &how.pid.to_string(),
                &register().or_else(|_| register()),
            );
        }
    }
}
