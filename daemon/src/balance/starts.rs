// SPDX-License-Identifier: MIT OR Apache-2.0

//! Decides where the new jobs of make, xargs and parallel start. The module holds each one meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use ssi::proto::id::NodeId;
use ssi::proto::uapi::HOLD_MS;
use unum_api::failure::Failure;

use super::running::about;
use super::slots::Kind;
use super::{Balancer, float, lock};
use crate::base::audit::Event;
use crate::migration::harmless::{self, Names, Unasked, stays};
use crate::migration::sessions;
use crate::module::starts::Held;
use crate::placement::rule;
use crate::process::proc;
use crate::process::stat::{Stat, TICKS_PER_S};
use crate::transport::messages::balance::{Ask, Step};

/// The jobs of further parents of one user stay.
const MAX_PARENTS: usize = 64;
/// A placement that has not got its slot by then would come too late.
const PLACE_IN: Duration = Duration::from_millis(HOLD_MS as u64 / 2);
/// So many jobs of a parent have to end before they count as short. The first ones often only print or make directories.
const FIRST_JOBS: u32 = 12;
/// How long the module does not ask about the jobs of a parent: if they are short, and if none of them may leave.
const SHORT_FOR: Duration = Duration::from_secs(1);
const BARRED_FOR: Duration = Duration::from_secs(10);
/// After so many jobs in a row that had to stay, the next ones are left alone like short ones.
const MAX_REFUSALS: u32 = 8;
/// How much of its weight in the mean a job keeps when another one ends.
const MEMORY: f64 = 0.8;

/// A process that starts jobs.
#[derive(Debug, Default)]
pub(super) struct Parent {
    uid: u32,
    comm: String,
    /// Empty until it is known that its jobs may leave.
    names: Arc<tokio::sync::Mutex<Option<Names>>>,
    /// Its ended jobs and their CPU time, at the last look.
    last: Option<(u32, u64)>,
    /// The same as sums in which earlier jobs count less.
    recent: (f64, f64),
    /// Its children at the last look.
    children: Vec<u32>,
    refusals: u32,
    /// The nodes that have refused one of its jobs.
    unwilling: BTreeMap<NodeId, Instant>,
    pub(super) placed: u64,
    /// Why the last job that stayed did so.
    pub(super) why: String,
}

pub(super) type Parents = BTreeMap<u32, Parent>;

impl Parent {
    /// The mean CPU time of its last jobs, if any has ended.
    fn mean_s(&mut self, ended: u32, ticks: u64) -> Option<f64> {
        let (before, ticks_before) = *self.last.get_or_insert((ended, ticks));
        // Children that have not executed their program yet make the count uncertain.
        if ended.saturating_sub(before) >= if self.recent.0 > 0.0 { 2 } else { FIRST_JOBS } {
            let jobs = f64::from(ended - before);
            let (kept, seconds) = (
                MEMORY.powf(jobs),
                float(ticks.saturating_sub(ticks_before)) / TICKS_PER_S,
            );
            self.recent = (self.recent.0 * kept + jobs, self.recent.1 * kept + seconds);
            self.last = Some((ended, ticks));
        }
        (self.recent.0 > 0.0).then(|| self.recent.1 / self.recent.0)
    }
}

/// Checks that the jobs of a process may leave. Blocks.
fn judge_parent(
    pid: u32,
    guests: &BTreeSet<u32>,
    forwards_appends: bool,
) -> Result<Names, Failure> {
    let names = Names::of(pid, forwards_appends)?;
    harmless::judge_origin(pid, names.uid())?;
    let line = fs::read(proc::directory(pid).join("cmdline")).unwrap_or_default();
    if proc::comm(pid) == "perl"
        && !line
            .split(|b| *b == 0)
            .take(3)
            .any(|word| word.ends_with(b"/parallel"))
    {
        return Err(stays("its parent is not GNU parallel"));
    }
    if !proc::ancestors(pid).is_disjoint(guests) {
        return Err(stays("it belongs to a guest"));
    }
    sessions::of(&[pid])
        .map(|_| names)
        .ok_or_else(|| stays("it is in no cluster session"))
}

impl Balancer {
    /// Starts a job on another node, or lets it run here.
    pub(crate) async fn start(self: Arc<Self>, job: Held) {
        let mut left_alone = BARRED_FOR;
        if let Err(f) = self.place(job, &mut left_alone).await {
            tracing::debug!(job.pid, "new job stays: {f}");
            self.with_parent(job, |parent| parent.why = f.to_string());
            self.node.module.release(job, left_alone).await;
        }
    }

    fn with_parent<T>(&self, job: Held, f: impl FnOnce(&mut Parent) -> T) -> Option<T> {
        lock(&self.parents).get_mut(&job.parent).map(f)
    }

    /// Notes a job and its siblings. Returns their user, and the mean CPU time of the last ones.
    fn count(&self, job: Held) -> Option<(u32, Option<f64>)> {
        let children =
            fs::read_to_string(format!("/proc/{0}/task/{0}/children", job.parent)).ok()?;
        let (stat, mut parents) = (Stat::of(job.parent)?, lock(&self.parents));
        if !parents.contains_key(&job.parent) {
            let uid = *proc::uids(job.parent).first()?;
            if parents.values().filter(|other| other.uid == uid).count() < MAX_PARENTS {
                parents.insert(
                    job.parent,
                    Parent {
                        uid,
                        comm: stat.comm,
                        ..Parent::default()
                    },
                );
            }
        }
        let parent = parents.get_mut(&job.parent)?;
        parent.children = children
            .split_whitespace()
            .filter_map(|pid| pid.parse().ok())
            .collect();
        let ended = job
            .starts
            .saturating_sub(u32::try_from(parent.children.len()).ok()?.saturating_sub(1));
        Some((parent.uid, parent.mean_s(ended, stat.children_ticks)))
    }

    /// After an error, the next jobs of this parent are `left_alone`.
    async fn place(&self, job: Held, left_alone: &mut Duration) -> Result<(), Failure> {
        let came = Instant::now();
        let is_in_time = || {
            (came.elapsed() < PLACE_IN)
                .then_some(())
                .ok_or_else(|| stays("its placement took too long"))
        };
        let (policy, gone) = (self.may_send()?, || Failure::NoProcess(job.parent));
        let (uid, mean_s) = self.count(job).ok_or_else(gone)?;
        if let Some(seconds) = mean_s.filter(|seconds| !self.costs().is_worth_start(*seconds)) {
            *left_alone = SHORT_FOR;
            return Err(stays(format!(
                "the last jobs took only {:.0} ms of CPU time each",
                1000.0 * seconds
            )));
        }
        // The jobs of one parent choose in turns, so that each counts the earlier ones.
        let names = self
            .with_parent(job, |parent| Arc::clone(&parent.names))
            .ok_or_else(gone)?;
        let mut turn = names.lock().await;
        if turn.is_none() {
            let guests = self.node.roles().await?.guests;
            let forwards_appends = self.forwards_appends();
            *turn = Some(
                self.judge(uid, move || {
                    judge_parent(job.parent, &guests, forwards_appends)
                })
                .await?,
            );
        }
        self.ledger.must_be_free(job.pid).await?;
        *left_alone = Duration::ZERO;
        for pid in self
            .with_parent(job, |parent| parent.children.clone())
            .unwrap_or_default()
        {
            let mut slots = lock(&self.slots);
            if slots.kind(pid).is_none() && self.ledger.last_move(pid).is_none() {
                slots.add(pid, self.node.own(), Kind::Started);
            }
        }
        is_in_time()?;
        let (mut others, here) = (self.others(policy, true), self.here(true));
        self.with_parent(job, |parent| {
            others.retain(|to| {
                parent
                    .unwilling
                    .get(&to.id)
                    .is_none_or(|at| at.elapsed() > BARRED_FOR)
            });
        });
        let to = loop {
            let to = rule::start_on(&here, &others)
                .ok_or_else(|| stays("no other node had more room"))?;
            if self
                .compare(to, false)
                .await
                .inspect_err(|f| self.shun(to, f))
                .is_ok()
            {
                break to;
            }
            others.retain(|other| other.id != to);
            is_in_time()?;
        };
        let mut names = turn.take().ok_or_else(gone)?;
        let (judged, names) = self
            .judge(uid, move || {
                Ok((harmless::judge_start(job.pid, &mut names), names))
            })
            .await?;
        *turn = Some(names);
        let sent = async {
            judged?;
            lock(&self.slots).add(job.pid, to, Kind::Started);
            drop(turn);
            self.get_slot(
                to,
                Ask {
                    share: here.share(0.0),
                    ..Ask::new(Step::StartSlot, job.pid, uid)
                },
            )
            .await?;
            is_in_time()?;
            let begun = Instant::now();
            self.placement
                .move_unasked(about(job.pid, uid), to, Unasked::Start, &|_| ())
                .await?;
            self.moves_s.add(begun.elapsed().as_secs_f64());
            Ok(())
        };
        let result: Result<(), Failure> = sent.await;
        self.with_parent(job, |parent| {
            parent.placed += u64::from(result.is_ok());
            parent.refusals = if result.is_ok() {
                0
            } else {
                parent.refusals.saturating_add(1)
            };
            if parent.refusals >= MAX_REFUSALS {
                *left_alone = SHORT_FOR;
            }
            if parent.refusals > 2 && matches!(result, Err(Failure::Refused(_))) {
                parent.unwilling.insert(to, Instant::now());
            }
        });
        if result.is_err() {
            lock(&self.slots).add(job.pid, here.id, Kind::Started);
            return result;
        }
        self.placed.fetch_add(1, Relaxed);
        let why = format!(
            "at its start, {} had {:.0} tasks for {} CPUs",
            here.id, here.demand, here.cpus
        );
        let mut report = Ask {
            why,
            ..Ask::new(Step::Moved, job.pid, uid)
        };
        report.about.to = to.get().into();
        self.note_move(here.id, report);
        Ok(())
    }

    /// Logs a sum for each parent that has ended, or for `all`, and forgets it.
    pub(super) fn sum_up_parents(&self, all: bool) {
        for (
            pid,
            Parent {
                uid, comm, placed, ..
            },
        ) in lock(&self.parents).extract_if(.., |pid, _| all || !proc::exists(*pid))
        {
            if placed > 0 {
                self.node.audit.record(Event::Spread {
                    pid,
                    uid,
                    comm,
                    jobs: placed,
                });
            }
        }
    }
}
