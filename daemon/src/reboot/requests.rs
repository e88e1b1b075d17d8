// SPDX-License-Identifier: MIT OR Apache-2.0

//! Starts, rehearses, schedules, cancels and describes a reboot of the cluster.

use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::time::timeout;
use unum_api::failure::Failure;
use unum_api::failure::bad;
use unum_api::reboot::{DEFAULT_TIMEOUT_S, NO_WINDOW, RebootNode, RebootParameters, RebootReport};
use unum_state::health::Problem;
use unum_state::{State, kv};

use super::harm::{Harm, must_run};
use super::machine::zone_minutes;
use super::record::{Accept, Halt, Options, Record, Run, Schedule, Step, Turn};
use super::window::Window;
use super::{Rebooter, trouble_among};
use crate::base::clock::now_ms;
use crate::base::next_kernel::series;
use crate::load::outlook;
use crate::process::service::Service;
use crate::this_node::blocking;

const TIMEOUTS_S: RangeInclusive<u64> = 10..=24 * 3600;
const MAX_SERVICES: usize = 32;
/// How often a change is tried while other nodes change the record.
const ATTEMPTS: usize = 8;
/// After this time without a quorum, a node reports what it knows.
const CONFIRMED_IN: Duration = Duration::from_secs(3);
/// The code for a cluster in which no reboot can begin.
const NOT_READY: &str = "not-ready";
/// The window that stands for the quietest hour of the week.
const QUIETEST: &str = "quietest";

fn options(uid: u32, p: &RebootParameters) -> Result<Options, Failure> {
    let accept = match p.accept.as_deref() {
        None => Accept::Nothing,
        Some("warnings") => Accept::Warnings,
        Some("losses") => Accept::Losses,
        Some(_) => return Err(bad("a reboot can accept `warnings` or `losses`")),
    };
    let timeout_s = p.timeout_s.unwrap_or(DEFAULT_TIMEOUT_S);
    if !TIMEOUTS_S.contains(&timeout_s) {
        return Err(bad("the timeout must be between 10 seconds and 24 hours"));
    }
    let services = p.services.clone().unwrap_or_default();
    if services.len() > MAX_SERVICES {
        return Err(bad(format!(
            "a reboot moves {MAX_SERVICES} services at most"
        )));
    }
    if let Some(name) = services.iter().find(|name| Service::named(name).is_none()) {
        return Err(bad(format!("{name:?} is not the name of a service")));
    }
    let if_needed = p.if_needed == Some(true) || p.window.is_some();
    Ok(Options {
        uid,
        if_needed,
        accept,
        timeout_s,
        services,
        park: p.park == Some(true),
    })
}

fn report(state: &State, record: &Record) -> RebootReport {
    let node = |turn: &Turn| RebootNode {
        id: turn.node.get().into(),
        name: state
            .nodes
            .get(&turn.node)
            .map_or_else(|| turn.node.to_string(), |m| m.name.clone()),
        step: turn.step.name().to_owned(),
        note: turn.note.clone(),
        obstacles: Vec::new(),
    };
    let run = record.run.as_ref();
    RebootReport {
        state: run.map_or("none", Run::state).to_owned(),
        active: record.active().is_some(),
        why: run.and_then(|run| Some(run.halt.clone()?.1)),
        started_ms: run.map(|run| run.started_ms),
        window: record.schedule.as_ref().map(|s| s.window.to_string()),
        confirmed: true,
        nodes: run.iter().flat_map(|run| &run.turns).map(node).collect(),
    }
}

/// Also after a halt, the node whose turn it was may be about to go down.
fn must_be_idle(record: &Record) -> Result<(), Failure> {
    record.active().map_or(Ok(()), |(_, turn)| {
        let (node, step) = (turn.node, turn.step.name());
        let text = format!(
            "another reboot is not over, {node} is {step}: see `ssictl cluster reboot status`"
        );
        Err(Failure::declined("reboot-underway", text))
    })
}

impl Rebooter {
    /// Does what the administrator `uid` asks for, in a cluster that has these problems.
    pub(crate) async fn request(
        &self,
        uid: u32,
        p: &RebootParameters,
        problems: &[Problem],
    ) -> Result<RebootReport, Failure> {
        let (options, dry_run) = (options(uid, p)?, p.dry_run == Some(true));
        let nodes = Vec::from_iter(self.node.membership()?.state().servers().map(|one| *one.0));
        for service in &options.services {
            must_run(&self.drainer, &nodes, service).await?;
        }
        match p.window.as_deref() {
            Some(_) if dry_run => return Err(bad("a window has no dry run")),
            Some(NO_WINDOW) => return self.schedule(None).await,
            Some(text) => {
                let window = match text {
                    QUIETEST => self.quietest().await?,
                    _ => Window::try_from(text.to_owned()).map_err(bad)?,
                };
                self.must_take_turns()?;
                return self.schedule(Some(Schedule { window, options })).await;
            }
            None => self.must_take_turns()?,
        }
        let state = self.node.membership()?.read().await?;
        let record = Record::of(&state)?;
        must_be_idle(&record)?;
        if let Some(trouble) = trouble_among(problems) {
            return Err(Failure::declined(
                NOT_READY,
                format!("no node may go down now: {trouble}"),
            ));
        }
        let run = Run::new(&state, self.node.own(), options, now_ms());
        let planned = self.plan(&state, record, &run, dry_run).await?;
        if dry_run {
            return Ok(planned);
        }
        if let Some(node) = planned.nodes.iter().find(|node| !node.obstacles.is_empty()) {
            let text = format!(
                "{} cannot be rebooted: {}",
                node.name,
                node.obstacles.join("; ")
            );
            return Err(Failure::declined(NOT_READY, text));
        }
        self.change(|record| must_be_idle(record).map(|()| record.run = Some(run.clone())))
            .await
    }

    async fn quietest(&self) -> Result<Window, Failure> {
        let outlooks = outlook::all(&self.node).await;
        let weeks = Vec::from_iter(outlooks.into_values().map(|o| o.usual_demand));
        let zone = blocking(zone_minutes).await?;
        let zone = zone.map_err(|e| Failure::Unavailable(e.to_string()))?;
        let text = "no node has a forecast, which takes five days of a load that repeats: \
                    name the hours, as in `--window 'Sun 03:00-05:00'`";
        Window::quietest(&weeks, now_ms(), zone).ok_or_else(|| Failure::declined(NOT_READY, text))
    }

    fn must_take_turns(&self) -> Result<(), Failure> {
        if self.node.peers().is_empty() {
            return Err(Failure::declined(
                NOT_READY,
                "the cluster has no other node that could take the programs",
            ));
        }
        Ok(())
    }

    /// What each node would do if its turn were now. Its programs are looked at only `with_drains`.
    async fn plan(
        &self,
        state: &State,
        record: Record,
        run: &Run,
        with_drains: bool,
    ) -> Result<RebootReport, Failure> {
        let mut planned = RebootReport {
            state: "planned".to_owned(),
            active: false,
            started_ms: None,
            ..report(
                state,
                &Record {
                    run: Some(run.clone()),
                    ..record
                },
            )
        };
        let mut kernels = crate::check::kernels(&self.node).await;
        for (turn, node) in run.turns.iter().zip(&mut planned.nodes) {
            let silent = || {
                Failure::Unavailable(format!(
                    "{} does not say which kernel it boots next",
                    turn.node
                ))
            };
            let kernel = kernels.remove(&turn.node).ok_or_else(silent)?;
            let need = kernel.needs_reboot;
            if run.options.if_needed && need.is_none() {
                Step::Skipped.name().clone_into(&mut node.step);
                node.note = Some("it needs no reboot".to_owned());
                continue;
            }
            node.obstacles.extend(kernel.obstacle);
            if with_drains {
                let harm = Harm::of_drain(&self.drainer, turn.node, &run.options, true).await;
                node.obstacles.extend(harm.obstacles(run.options.accept));
                let is_older = |next: &String| series(next) < series(&kernel.running);
                let goes_back = kernel.next.filter(is_older).map(|next| {
                    format!("programs that were started on a newer series than {next} would not come back")
                });
                let notes = [
                    need,
                    goes_back,
                    Some(format!("{} would move", harm.moved)),
                    harm.summary(),
                ];
                node.note = Some(Vec::from_iter(notes.into_iter().flatten()).join("; "));
            }
        }
        Ok(planned)
    }

    async fn schedule(&self, schedule: Option<Schedule>) -> Result<RebootReport, Failure> {
        self.change(|record| {
            // A new window is used even if there has just been a run. Setting the same one again changes nothing.
            if schedule.is_some() && record.schedule != schedule {
                record
                    .run
                    .take_if(|run| run.position().is_none() && !run.has_failed());
            }
            record.schedule.clone_from(&schedule);
            Ok(())
        })
        .await
    }

    pub(crate) async fn cancel(&self, uid: u32) -> Result<RebootReport, Failure> {
        let none = || Failure::declined("no-reboot", "no reboot of the cluster is under way");
        self.change(|record| record.cancel(uid, now_ms()).then_some(()).ok_or_else(none))
            .await
    }

    pub(crate) async fn status(&self) -> Result<RebootReport, Failure> {
        let membership = self.node.membership()?;
        let read = timeout(CONFIRMED_IN, membership.read())
            .await
            .ok()
            .and_then(Result::ok);
        let confirmed = read.is_some();
        let state = read.unwrap_or_else(|| membership.state());
        Ok(RebootReport {
            confirmed,
            ..report(&state, &Record::of(&state)?)
        })
    }

    /// The remark of `Status` about a reboot that is under way, or has ended early by itself.
    pub(crate) fn note(&self, state: &State) -> Option<unum_api::Problem> {
        let record = Record::of(state).ok()?;
        let (run, turn) = (record.run.as_ref()?, record.active().map(|(_, turn)| turn));
        let text = match (&run.halt, turn) {
            (Some((Halt::Stopped | Halt::Failed, why)), _) => {
                format!("the reboot of the cluster has {}: {why}", run.state())
            }
            (_, Some(turn)) => format!(
                "the cluster is being rebooted: {} is {}",
                turn.node,
                turn.step.name()
            ),
            (_, None) => return None,
        };
        let node = turn.map_or(self.node.own(), |turn| turn.node).get().into();
        Some(unum_api::Problem {
            kind: "reboot".to_owned(),
            node,
            text,
        })
    }

    async fn change(
        &self,
        edit: impl Fn(&mut Record) -> Result<(), Failure>,
    ) -> Result<RebootReport, Failure> {
        let differs = kv::Refusal::Differs { revision: 0 }.code();
        for _ in 0..ATTEMPTS {
            let state = self.node.membership()?.read().await?;
            let mut record = Record::of(&state)?;
            edit(&mut record)?;
            match self.write(&state, &record).await {
                Err(Failure::Declined { code, .. }) if code == differs => {}
                written => return written.map(|()| report(&state, &record)),
            }
        }
        Err(unum_state::Refusal::ChangedMeanwhile.into())
    }
}
