// SPDX-License-Identifier: MIT OR Apache-2.0

//! Moves running jobs away from this node, and fetches those home that need it too often.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, SystemTime};

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{ProcRecord, STATE_AWAY, STATE_GUEST};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use unum_api::choice::Policy;
use unum_api::failure::Failure;

use super::jobs::{Measured, Sample, Survey, has_only_peers};
use super::slots::Kind;
use super::{Balancer, LOOK_EVERY, float, ledger, lock};
use crate::base::audit::{self, Event};
use crate::base::user::User;
use crate::migration::harmless::{self, Unasked, stays};
use crate::migration::logins;
use crate::migration::plan::memory;
use crate::migration::steps::Phase;
use crate::placement::About;
use crate::placement::rule::{self, AHEAD_S, Cause, GAIN, Job, Move, Node, Source};
use crate::process::proc;
use crate::this_node::{blocking, outcome};
use crate::transport::messages::Progress;
use crate::transport::messages::balance::{Ask, Step};

/// Moves whose memory is still on its way.
const MAX_LEAVING: usize = 4;
/// How long a job is left alone after its first refusal. That doubles with each one.
const REFUSED_FOR: Duration = Duration::from_secs(10);
const MAX_DOUBLINGS: u32 = 6;
/// Looks at the jobs take at most this part of the time, unless memory is running out.
const SAMPLING: u32 = 20;
/// Over this time, the forwarded calls of a job are counted.
const CALLS_SPAN: Duration = Duration::from_secs(10);
/// How long a job stays at home after it has made too many.
const AT_HOME_S: f64 = 86_400.0;
/// A smaller transfer says nothing about the network.
const MEASURED_BYTES: f64 = 16e6;

/// Why a job has not moved.
#[derive(Clone, Debug)]
pub(super) struct Refusal {
    pub(super) why: String,
    times: u32,
    at: Instant,
    lasts: Duration,
}

pub(super) type Refused = BTreeMap<u32, Refusal>;

/// What is kept from one look to the next.
#[derive(Default)]
pub(super) struct Mover {
    before: Option<(Instant, Node)>,
    /// The new jobs that had left.
    placed: u64,
    /// With the time that it took.
    sample: Option<(Sample, Duration)>,
    /// With their bytes.
    leaving: Vec<(JoinHandle<()>, f64)>,
    /// The forwarded calls of the processes that are away.
    calls: Option<(Instant, BTreeMap<u32, u64>)>,
}

/// The reason for a move, for people.
pub(super) fn reason(here: &Source, next: &Move) -> String {
    let (from, to, mib) = (here.node.id, next.to.id, |bytes: f64| {
        bytes / f64::from(1 << 20)
    });
    match next.cause {
        Cause::Cpu => format!(
            "it got {:.0} % of a CPU on {from}, and gets {:.0} % on {to}",
            100.0 * here.node.share(0.0),
            100.0 * next.to.share(next.job.demand)
        ),
        Cause::Memory => format!(
            "{from} had {:.0} MiB of memory left, and {to} {:.0} MiB; it had {:.0} MiB and grew by {:.0} MiB/s",
            mib(here.node.available),
            mib(next.to.available),
            mib(next.job.bytes),
            mib(next.job.growth)
        ),
        Cause::Owner => format!("somebody works at the keyboard of {from}"),
    }
}

impl Mover {
    pub(super) async fn look(
        &mut self,
        balancer: &Arc<Balancer>,
        policy: Policy,
    ) -> Result<(), Failure> {
        let records = balancer.node.records().await?;
        self.fetch_home(balancer, &records).await?;
        self.leaving.retain(|one| !one.0.is_finished());
        let now = balancer.measured();
        let before = self.before.replace((Instant::now(), now));
        let has_guests = records.iter().any(|r| r.state.get() == STATE_GUEST);
        let mut here = Source {
            node: Node {
                available: now.available + self.leaving.iter().map(|one| one.1).sum::<f64>(),
                ..now
            },
            loss: before.map_or(0.0, |(at, then)| {
                (then.available - now.available) / at.elapsed().as_secs_f64()
            }),
            has_owner: has_guests && logins::is_seat_in_use().await,
        };
        let others = balancer.others(policy, false);
        let is_tight = here.lack(2.0 * AHEAD_S) > 0.0 && others.iter().any(|to| to.room() > 0.0);
        // New jobs even the load out at a lower cost.
        let placed = balancer.counts().1;
        let waits = std::mem::replace(&mut self.placed, placed) == placed
            && others
                .iter()
                .any(|to| to.share(1.0) >= GAIN * now.share(0.0));
        if !is_tight && !waits && !here.has_owner {
            self.sample = None;
            return Ok(());
        }
        let is_urgent = is_tight && here.runs_out();
        if !is_urgent
            && self
                .sample
                .as_ref()
                .is_some_and(|(last, took)| last.at.elapsed() < *took * SAMPLING)
        {
            return Ok(());
        }
        let sample = balancer.sample().await?;
        let took = sample.at.elapsed().mul_f64(now.share(0.0));
        let survey = self
            .sample
            .take()
            .map(|last| sample.since(&last.0, now.id, now.share(0.0)));
        self.sample = Some((sample, took));
        if let Some((survey, (_, then))) = survey.zip(before) {
            // A peak counts only if it lasts.
            (here.node.demand, here.node.speed) =
                (now.demand.min(then.demand), now.speed.max(then.speed));
            lock(&balancer.refused).retain(|pid, _| survey.jobs.contains_key(pid));
            self.relieve(balancer, policy, here, &survey).await;
        }
        Ok(())
    }

    async fn relieve(
        &mut self,
        balancer: &Arc<Balancer>,
        policy: Policy,
        mut here: Source,
        survey: &Survey,
    ) {
        let mut jobs = balancer.candidates(survey, here.runs_out());
        let begun = Instant::now();
        // The nodes that have refused a job, which then tries the others.
        let (mut unwilling, mut again) = (Vec::new(), None);
        while begun.elapsed() < 2 * LOOK_EVERY {
            let (all, costs) = (balancer.others(policy, false), balancer.costs());
            let willing =
                Vec::from_iter(all.iter().filter(|to| !unwilling.contains(&to.id)).copied());
            let next =
                rule::decide(&here, &willing, again.take().as_slice(), &costs).or_else(|| {
                    unwilling.clear();
                    rule::decide(&here, &all, &jobs, &costs)
                });
            self.leaving.retain(|one| !one.0.is_finished());
            let has_turn =
                |next: &Move| self.leaving.len() < MAX_LEAVING || next.cause == Cause::Memory;
            let Some(next) = next.filter(|next| has_turn(next) && balancer.may_send().is_ok())
            else {
                return;
            };
            let (job, measured) = (next.job, survey.jobs[&next.job.pid]);
            jobs.retain(|other| other.pid != job.pid);
            let consent = Ask {
                is_urgent: next.cause != Cause::Cpu,
                for_memory: next.cause == Cause::Memory,
                ..Ask::new(Step::Consent, job.pid, 0)
            };
            let how = Unasked::Running(SystemTime::now());
            if let Err(f) = balancer.ask_home(User::ROOT, consent).await {
                balancer.refuse(job.pid, &f, false);
            } else if let Err(f) = balancer.must_be_harmless(measured, next.cause).await {
                balancer.refuse(job.pid, &f, true);
            } else if let Some(leaving) = balancer.send(&here, next, measured.uid, how).await {
                self.leaving.push((leaving, job.bytes));
                self.before = None;
                here.node.demand -= job.demand;
                here.node.available += job.bytes;
                here.loss -= job.growth;
            } else {
                unwilling.push(next.to.id);
                again = Some(job);
            }
        }
    }

    /// Fetches a job that spends more than a tenth of its time in calls on the terminal, pipes and files of its home.
    async fn fetch_home(
        &mut self,
        balancer: &Arc<Balancer>,
        records: &[ProcRecord],
    ) -> Result<(), Failure> {
        if self
            .calls
            .as_ref()
            .is_some_and(|last| last.0.elapsed() < CALLS_SPAN)
        {
            return Ok(());
        }
        let away = || records.iter().filter(|r| r.state.get() == STATE_AWAY);
        let counts = away().map(|r| (r.pid.get(), r.forwarded.get())).collect();
        let Some((at, before)) = self.calls.replace((Instant::now(), counts)) else {
            return Ok(());
        };
        for record in away() {
            let (pid, now) = (record.pid.get(), record.forwarded.get());
            let calls = float(now.saturating_sub(*before.get(&pid).unwrap_or(&now)))
                / at.elapsed().as_secs_f64();
            if calls > balancer.max_calls()
                && let Some(pid) = proc::ancestors(pid).into_iter().find(|pid| {
                    balancer
                        .ledger
                        .last_move(*pid)
                        .is_some_and(|last| !last.for_memory)
                })
                && let Some(host) = NodeId::new(record.node.get())
                && balancer.ledger.must_be_free(pid).await.is_ok()
            {
                let why = format!(
                    "it used a terminal, pipes or files of its home {calls:.0} times a second"
                );
                let ask = Ask {
                    why,
                    ..Ask::new(Step::SendHome, pid, 0)
                };
                let balancer = Arc::clone(balancer);
                tokio::spawn(async move { balancer.ask(host, ask).await });
            }
        }
        Ok(())
    }
}

impl Balancer {
    /// This node, without the jobs that are still to come.
    pub(super) fn measured(&self) -> Node {
        let load = crate::load::measure::now();
        Node {
            demand: crate::load::part(load.demand),
            available: float(load.available_bytes),
            ..self.here(false)
        }
    }

    pub(super) async fn sample(&self) -> Result<Sample, Failure> {
        let roles = self.node.roles().await?;
        blocking(move || Sample::take(&roles)).await
    }

    /// The jobs that were not refused lately. When memory runs out, they are tried again sooner.
    fn candidates(&self, survey: &Survey, runs_out: bool) -> Vec<Job> {
        let refused = lock(&self.refused);
        let is_over = |last: &Refusal| {
            last.at.elapsed() >= if runs_out { 2 * LOOK_EVERY } else { last.lasts }
        };
        let free = survey
            .jobs
            .values()
            .map(|one| one.job)
            .filter(|job| refused.get(&job.pid).is_none_or(is_over));
        let rests = |job: &Job| {
            self.ledger
                .last_move(job.pid)
                .as_ref()
                .is_some_and(ledger::is_resting)
        };
        free.map(|job| Job {
            is_resting: rests(&job),
            ..job
        })
        .collect()
    }

    /// Leaves a job alone for a while, which grows if the refusal `has_cost` more than a question.
    fn refuse(&self, pid: u32, why: &Failure, has_cost: bool) {
        tracing::debug!(pid, "job stays: {why}");
        let mut refused = lock(&self.refused);
        let times = refused
            .get(&pid)
            .map_or(0, |last| last.times)
            .min(MAX_DOUBLINGS);
        let time = if has_cost {
            REFUSED_FOR * (1 << times)
        } else {
            2 * LOOK_EVERY
        };
        refused.insert(
            pid,
            Refusal {
                why: why.to_string(),
                times: times + u32::from(has_cost),
                at: Instant::now(),
                lasts: time,
            },
        );
    }

    pub(super) async fn must_be_harmless(
        &self,
        measured: Measured,
        cause: Cause,
    ) -> Result<(), Failure> {
        let (pid, calls) = (measured.job.pid, measured.calls);
        let is_talkative = cause == Cause::Cpu && calls > self.max_calls();
        self.ledger.must_be_free(pid).await?;
        let forwards_appends = self.forwards_appends();
        self.judge(measured.uid, move || {
            match is_talkative && has_only_peers(pid) {
                true => Err(stays(format!(
                    "it uses a terminal or pipes {calls:.0} times a second"
                ))),
                false => harmless::judge_running(&proc::family(pid), forwards_appends),
            }
        })
        .await
    }

    /// Gets a slot, and moves a job there. Returns the task that ends when all its memory has left.
    async fn send(
        self: &Arc<Self>,
        here: &Source,
        next: Move,
        uid: u32,
        how: Unasked,
    ) -> Option<JoinHandle<()>> {
        let (
            Job {
                pid, demand, bytes, ..
            },
            to,
        ) = (next.job, next.to.id);
        let share = if next.cause == Cause::Cpu {
            GAIN * here.node.share(0.0)
        } else {
            0.0
        };
        let slot = self
            .get_slot(
                to,
                Ask {
                    demand,
                    bytes,
                    share,
                    ..Ask::new(Step::Slot, pid, uid)
                },
            )
            .await;
        slot.inspect_err(|f| self.refuse(pid, f, false)).ok()?;
        // Its user or an administrator may have objected meanwhile.
        self.may_send()
            .ok()
            .zip(self.ledger.must_be_free(pid).await.ok())?;
        let (sender, mut results) = mpsc::channel(1);
        let this = Arc::clone(self);
        let leaving = tokio::spawn(async move {
            let filling = Progress::from(Phase::Filling).phase;
            let progress = |now: Progress| {
                if now.phase == filling {
                    drop(sender.try_send(Ok(())));
                }
            };
            let moved = this
                .placement
                .move_unasked(about(pid, uid), to, how, &progress)
                .await;
            if let Ok(m) = &moved {
                this.moves_s
                    .add(float(m.digest_us + m.prepare_us + m.committed_us) / 1e6);
                if bytes >= MEASURED_BYTES {
                    this.bytes_s.add(float(m.filled_us.max(1)) / 1e6 / bytes);
                }
            }
            drop(sender.try_send(moved.map(drop)));
        });
        let result = results.recv().await?;
        let report = Ask {
            why: reason(here, &next),
            for_memory: next.cause == Cause::Memory,
            rest_s: self.costs().rest_s(&next.job),
            ..Ask::new(Step::Moved, pid, uid)
        };
        self.report(report, to, &result).await;
        result.ok()?;
        lock(&self.slots).add(pid, to, Kind::Running { demand, bytes });
        Some(leaving)
    }

    /// Sends a guest to its home, which has asked for that.
    pub(super) async fn send_home(&self, home: NodeId, ask: Ask) -> Result<(), Failure> {
        let pid = ask.about.pid;
        let uid = proc::uids(pid)
            .first()
            .copied()
            .filter(|_| home.allocates(pid));
        let uid = uid.ok_or(Failure::NoProcess(pid))?;
        if let Some(last) = lock(&self.refused)
            .get(&pid)
            .filter(|last| last.times > 0 && last.at.elapsed() < last.lasts)
        {
            return Err(stays(&last.why));
        }
        let moved = async {
            let how = Unasked::Running(SystemTime::now());
            let bytes = float(blocking(move || memory::of_tree(pid)).await?);
            self.get_slot(
                home,
                Ask {
                    bytes,
                    ..Ask::new(Step::Slot, pid, uid)
                },
            )
            .await?;
            self.ledger.must_be_free(pid).await?;
            // At its home, the job appends as it did before.
            self.judge(uid, move || {
                harmless::judge_running(&proc::family(pid), true)
            })
            .await?;
            self.placement
                .move_unasked(about(pid, uid), home, how, &|_| ())
                .await
                .map(drop)
        };
        let result = moved.await;
        let report = Ask {
            why: ask.why,
            rest_s: AT_HOME_S,
            ..Ask::new(Step::Moved, pid, uid)
        };
        self.report(report, home, &result).await;
        result
    }

    async fn report(&self, mut report: Ask, to: NodeId, result: &Result<(), Failure>) {
        let (pid, uid, why) = (report.about.pid, report.about.uid, report.why.clone());
        self.node.audit.record(Event::Balance {
            pid,
            uid,
            to: to.get(),
            why,
            outcome: outcome(result, audit::MOVED),
        });
        if let Err(f) = result {
            return self.refuse(pid, f, true);
        }
        self.moved.fetch_add(1, Relaxed);
        report.about.to = to.get().into();
        // Without this, the job stays where it is now.
        match NodeId::of_pid(pid).filter(|home| *home != self.node.own()) {
            Some(home) => drop(self.ask(home, report).await),
            None => self.note_move(self.node.own(), report),
        }
    }
}

/// A job moves with the rights and limits of its user.
pub(super) fn about(pid: u32, uid: u32) -> About {
    About::new(
        pid,
        User {
            uid,
            is_admin: false,
        },
        false,
    )
}
