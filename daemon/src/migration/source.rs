// SPDX-License-Identifier: MIT OR Apache-2.0

//! Migrations at their source node. Carries out the decisions of [`crate::migration::steps`].

mod dry_run;
mod files;
mod memory;
mod pause;
mod report;
mod survey;
mod under_way;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{Attr, Reason, Report, STATE_AWAY, STATE_GUEST};
use tokio::time::Instant;
use unum_api::failure::{Failure, Refusal};

pub(crate) use self::dry_run::DryRun;
use self::pause::Paused;
use self::report::{Took, micros, migrated};
use self::survey::Survey;
use self::under_way::UnderWay;
use crate::migration::file_hashes::FileHashes;
use crate::migration::harmless::Unasked;
use crate::migration::plan::Plan;
use crate::migration::progress::Sizes;
use crate::migration::state::{Inventory, Selection, Stage, Target};
use crate::migration::steps::{Input, Migration, Output, Phase, Place};
use crate::migration::{bindings, units};
use crate::module::{self, Kmod, failure};
use crate::process::proc::{self, Mark};
use crate::this_node::blocking;
use crate::transport::liveness::State;
use crate::transport::messages::{Answer, Cancel, Migrated, Progress, Request};
use crate::transport::peer::Peer;

/// Longest wait for the target to prepare. It may have to read large files first.
const PREPARE_IN: Duration = Duration::from_secs(90);
/// Longest wait for the end of a small move. It takes longer only if a message was lost.
const MOVE_IN: Duration = Duration::from_secs(120);
/// Pause between questions to the module after a timeout.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// Longest wait for a link to a target that is up. The link may be about to be replaced for new keys.
const LINK_IN: Duration = Duration::from_secs(5);
/// Pause before the module is asked again whether it has the link.
const LINK_PAUSE: Duration = Duration::from_millis(50);
/// Time for which the source tries to tell the target that a migration is cancelled. After that, the target gives up by
/// itself.
const CANCEL_IN: Duration = Duration::from_secs(180);
/// Longest wait for the target to confirm the cancellation.
const CANCEL_AGAIN: Duration = Duration::from_secs(10);
/// Pause before the target is told again.
const CANCEL_PAUSE: Duration = Duration::from_secs(1);

/// Called with each phase of a migration, and again and again while it waits for memory.
pub type OnProgress<'a> = &'a (dyn Fn(Progress) + Send + Sync);

/// A request to move a process.
#[derive(Debug)]
pub(crate) struct Order {
    pub selection: Selection,
    /// The first process when the move was requested. Another one with its PID is not moved.
    pub seen: Mark,
    /// The home node of the process.
    pub home: NodeId,
    /// The target node.
    pub to: NodeId,
    /// The kernel series on which the program was started, as in [`ssi::proto::uapi::ProcRecord::series`].
    pub series: u32,
    /// The user who requested the migration, if the limit per user applies.
    pub limited: Option<u32>,
    /// Whether the request ends only when all memory has reached the target.
    pub wait: bool,
    /// What kind of job it is, if nobody has asked for its move.
    pub unasked: Option<Unasked>,
    /// Whether the target is at another site.
    pub is_far: bool,
}

/// The migrations that leave this node.
#[derive(Debug)]
pub struct OutgoingMigrations {
    module: Kmod,
    file_hashes: Arc<FileHashes>,
    pub(crate) under_way: UnderWay,
    pub(crate) sizes: Sizes,
}

impl OutgoingMigrations {
    /// Creates an empty table.
    pub fn new(module: Kmod, file_hashes: Arc<FileHashes>) -> Self {
        Self {
            module,
            file_hashes,
            under_way: UnderWay::default(),
            sizes: Sizes::default(),
        }
    }

    /// Handles the module's report that a move has succeeded or failed.
    pub fn moved(&self, token: u64, outcome: Result<Report, Refusal>) {
        self.under_way.tell(token, Input::Moved(outcome));
    }

    /// Handles the module's report that the processes of a move stand still.
    pub fn paused(&self, token: u64) {
        self.under_way.tell(token, Input::Paused);
    }

    /// Handles the module's report that all memory has reached the target.
    pub fn filled(&self, token: u64, report: Report) {
        self.under_way.tell(token, Input::Filled(report));
    }

    /// Handles the loss of events of the module: each migration has to check its state.
    pub fn doubt(&self) {
        self.under_way.tell_all(&Input::Doubt(false));
    }

    /// Moves a process that runs here. An error has the reason why it did not move, or says that the outcome is unknown.
    pub(crate) async fn migrate(
        &self,
        order: &Order,
        peer: &Peer,
        progress: OnProgress<'_>,
    ) -> Result<Migrated, Failure> {
        let start = Instant::now();
        let selection = order.selection;
        let mut migration = Migration::new(order.wait);
        let mut departure = self.under_way.begin(order.limited)?;
        progress(migration.phase().into());
        self.wait_whole(selection, progress).await?;
        let pids = blocking(move || selection.processes()).await?;
        self.under_way.note_target(departure.token, &pids, order.to);
        let inventory = Inventory::default().check(selection, Stage::First).await?;
        let _claim = units::leave(pids, order.limited.is_none()).await?;
        let mut turn = self.under_way.turn(order.limited).await;
        let mut survey = self
            .survey_for(order, inventory, departure.token, peer)
            .await?;
        let needs = survey.request.needs.get_or_insert_default();
        let bytes = needs.private_bytes.saturating_add(needs.shared_bytes);
        let longest_move = MOVE_IN + needs.extra_time();
        let _size = self.sizes.expect(selection.pid, bytes);
        let mut took = Took {
            digest_us: micros(start),
            ..Took::default()
        };
        let mut moving = start;
        let mut plan = Plan::new(selection.intent);
        let mut target = None;
        let (mut deadline, mut has_moved) = (None, false);

        let mut todo = VecDeque::from(migration.step(Input::Read));
        loop {
            let input = match todo.pop_front() {
                None if has_moved => {
                    let input = self
                        .wait_filled(selection, &mut departure, bytes, progress)
                        .await;
                    took.filled_us = micros(moving);
                    input
                }
                None => {
                    let at = *deadline.get_or_insert_with(|| Instant::now() + MOVE_IN);
                    match tokio::time::timeout_at(at, departure.inputs.recv()).await {
                        Ok(Some(input)) => {
                            if matches!(input, Input::Filled(_)) {
                                took.filled_us = micros(moving);
                            }
                            input
                        }
                        Ok(None) | Err(_) => {
                            deadline = Some(Instant::now() + LOOK_EVERY);
                            Input::Doubt(true)
                        }
                    }
                }
                Some(Output::Prepare) => {
                    let planned = prepare(&survey, peer).await;
                    took.prepare_us = micros(start).saturating_sub(took.digest_us);
                    match planned {
                        Ok(planned) => {
                            target = Some(planned.0);
                            plan = planned.1;
                            Input::Prepared(Ok(()))
                        }
                        Err(input) => input,
                    }
                }
                Some(Output::Move) => match must_be_unchanged(order, &survey) {
                    Err(failure) => Input::Begun(Err(failure)),
                    Ok(()) => {
                        moving = Instant::now();
                        deadline = Some(moving + longest_move);
                        self.begin_move(order, departure.token, &plan, peer).await
                    }
                },
                Some(Output::Work) => {
                    let paused = Paused {
                        order,
                        survey: &survey,
                        plan: &plan,
                    };
                    Input::Worked(paused.finish(&self.module).await)
                }
                Some(Output::Look) => Input::Found(self.look(order).await),
                Some(Output::Cancel) => {
                    cancel(peer, departure.token).await;
                    continue;
                }
                Some(Output::Progress(phase)) => {
                    if phase == Phase::Filling {
                        // The process runs again, so another migration may start.
                        turn.take();
                        has_moved = true;
                        survey.commit().await;
                    }
                    progress(phase.into());
                    continue;
                }
                Some(Output::Done(report)) => {
                    if !has_moved {
                        survey.commit().await;
                    }
                    let reviewed = blocking(move || survey.review(target?)).await;
                    return Ok(migrated(
                        order,
                        took,
                        &report,
                        &reviewed.ok().flatten().unwrap_or(plan),
                    ));
                }
                Some(Output::Fail(failure)) => {
                    // The copies of files are removed only if the processes are certainly not at the target.
                    if let Some(luggage) = &survey.luggage
                        && !has_moved
                        && self.look(order).await == Place::Here
                    {
                        luggage.undo().await;
                    }
                    return Err(failure);
                }
            };
            todo.extend(migration.step(input));
        }
    }

    async fn begin_move(&self, order: &Order, token: u64, plan: &Plan, target: &Peer) -> Input {
        let until = Instant::now() + LINK_IN;
        let Selection {
            pid, companions, ..
        } = order.selection;
        let directions = &plan.directions;
        let files = (&directions.equal[..], &directions.forwarded[..]);
        let mut manner = order.selection.manner();
        manner.extend(directions.common_shm.then_some(Attr::CommonShm));
        manner.extend(pause::is_needed(order, plan).then_some(Attr::Pause));
        loop {
            let begun = self.module.migrate(
                (pid, &companions),
                order.to,
                token,
                files,
                &directions.devices,
                &manner,
            );
            match begun.await {
                Ok(()) => return Input::Begun(Ok(())),
                Err(module::Error::Timeout(_)) => return Input::Doubt(false),
                Err(module::Error::Refused(r))
                    if r.reason == Reason::NoLink
                        && target.state() == State::Up
                        && Instant::now() < until =>
                {
                    tokio::time::sleep(LINK_PAUSE).await;
                }
                Err(e) => return Input::Begun(Err(failure(pid, e))),
            }
        }
    }

    async fn look(&self, order: &Order) -> Place {
        let Ok(record) = self.module.process(order.selection.pid).await else {
            return Place::Unknown;
        };
        match record.map(|r| (r.state.get(), r.node.get())) {
            Some((STATE_AWAY, node)) if node == order.to.get() => Place::There,
            Some((STATE_AWAY | STATE_GUEST, _)) => Place::Here,
            Some(_) => Place::Moving,
            None if proc::exists(order.selection.pid) => Place::Here,
            // No record of a guest remains on the node that it left.
            None => Place::There,
        }
    }
}

/// Has the target prepare for the processes, and plans the move by its answer.
async fn prepare(survey: &Survey, peer: &Peer) -> Result<(Target, Plan), Input> {
    let planned = match peer
        .ask_once(Request::Prepare(survey.request.clone()), PREPARE_IN)
        .await
    {
        Ok(Answer::Prepared(answer)) => survey.plan(peer, answer),
        Err(f @ (Failure::Refused(_) | Failure::Declined { .. })) => {
            return Err(Input::Prepared(Err(f)));
        }
        _ => return Err(Input::NotPrepared),
    };
    if planned.is_err() {
        cancel(peer, survey.request.token).await;
    }
    planned.map_err(|f| Input::Prepared(Err(f)))
}

/// Checks that the process is still the one for which the target has prepared.
fn must_be_unchanged(order: &Order, survey: &Survey) -> Result<(), Failure> {
    order.seen.check(order.selection.pid)?;
    if order.selection.must_follow_listener() {
        let why = "its loader has just begun to listen";
        return Err(Failure::refused(Reason::Moving, why));
    }
    let session = survey.request.session.as_ref();
    match bindings::encoded(order.selection.pid)
        == session.map_or(&[][..], |session| &session.bindings)
    {
        true => Ok(()),
        false => Err(bindings::refused("its bindings have changed meanwhile")),
    }
}

/// Tells the target that a migration is cancelled, and repeats that until the target confirms it.
async fn cancel(target: &Peer, token: u64) {
    let cancel = move || Request::Cancel(Cancel { token });
    // The first message is sent before this function returns. So it precedes later requests, such as a second attempt
    // of the same migration.
    let first = target.ask(cancel()).await;
    let target = target.clone();
    tokio::spawn(async move {
        let until = Instant::now() + CANCEL_IN;
        let mut taken = match first {
            Ok(mut answers) => matches!(
                tokio::time::timeout(CANCEL_AGAIN, answers.recv()).await,
                Ok(Some(_))
            ),
            Err(_) => false,
        };
        while !taken && Instant::now() < until {
            tokio::time::sleep(CANCEL_PAUSE).await;
            taken = target.ask_once(cancel(), CANCEL_AGAIN).await.is_ok();
        }
    });
}

fn busy() -> Failure {
    Failure::Unavailable("the files of other processes are still being read".to_owned())
}
