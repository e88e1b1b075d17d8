// SPDX-License-Identifier: MIT OR Apache-2.0

//! Drains a node: the programs of users move to other nodes and live on there without it, so that it can be rebooted.

mod after_boot;
mod attached;
mod bring_back;
mod convoys;
mod copies;
mod cordon;
pub mod dependents;
mod detach_rest;
pub mod detached;
pub mod ends;
mod failing;
mod fetch;
pub(crate) mod forecast;
mod gateway;
mod gather;
mod keepers;
pub mod ledger;
mod leftovers;
mod local_directories;
pub mod local_files;
mod losses;
mod move_away;
mod moves_of_drain;
pub(crate) mod parking;
mod services;
mod supervision;
mod terminals;
mod unmovable;
mod untied;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::sync::Notify;
use unum_api::admin::NOT_SAFE;
use unum_api::failure::Failure;

use self::detach_rest::Occasion;
use self::detached::DetachedProcesses;
use self::leftovers::{Settled, only_callers};
use self::local_directories::LocalWork;
use self::local_files::Temporary;
use self::moves_of_drain::{Deadline, Moves};
use crate::base::turns::Turns;
use crate::base::user::User;
use crate::checkpoint::Images;
use crate::migration::intent::Intent;
use crate::migration::logins;
use crate::placement::reports::{
    Reports, ToCaller, answer_with, collecting, move_each, notes, noting_who_stays, reporting,
    send_all, stays, stays_for, stays_in_unit, warns,
};
use crate::placement::{About, Placement};
use crate::pods::Pods;
use crate::process::idle_login::is_idle;
use crate::process::proc;
use crate::process::programs::Program;
use crate::process::service::Service;
use crate::this_node::{ThisNode, blocking};
use crate::transport::messages::{Answer, Drain, Drained, Progress, Request};
use crate::transport::peer::Replies;
use crate::volumes::leaving;

/// The code of the warning that the node will not rejoin after a reboot.
pub(crate) const NEXT_KERNEL: &str = "next-kernel";

/// How a node is to be drained.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// Only say which programs would move.
    pub dry_run: bool,
    /// Refuse before anything moves, unless a dry run has no warning and no program that stays.
    pub strict: bool,
    /// A process whose program stays; 0 if there is none.
    pub spare: u32,
    /// Whether that process only waits for this dry run, so that a park examines the rest of its program.
    pub spare_asks: bool,
    /// After this time, no other move begins.
    pub within: Option<Duration>,
    /// Whether that leaves out the time in which memory is transferred.
    pub extend: bool,
    /// Whether the node takes programs again, and gets these back, when it has booted.
    pub until_boot: bool,
    /// Names of the services of the machine that move, too.
    pub services: Vec<String>,
    /// Whether it is part of a reboot of all nodes. Then idle logins stay and are not named, and the services need not run here.
    pub rolling: bool,
    /// Whether processes that can never move are ended, so that the rest of their programs can.
    pub end_unmovable: bool,
    /// Whether the programs that stay are put on the disk.
    pub park: bool,
}

impl Plan {
    /// Whether a program is parked rather than lose something by its move, because this node comes back at once.
    fn may_park(&self) -> bool {
        self.park && (self.until_boot || self.rolling)
    }

    /// Fails with `refusal` if a dry run has a warning, or a program that stays. Passes these reports on, or all if this plan is dry.
    async fn must_be_safe<F: Future<Output = Result<(), Failure>>>(
        &self,
        dry_run: impl FnOnce(Self, ToCaller) -> F,
        refusal: String,
        to: &ToCaller,
    ) -> Result<(), Failure> {
        let dry = Self {
            dry_run: true,
            ..self.clone()
        };
        let (done, mut reports) = collecting(|to| dry_run(dry, to)).await;
        let is_obstacle =
            |r: &Progress| r.note.is_empty() && r.program.as_ref().is_none_or(|p| p.to == 0);
        let is_safe = !reports.iter().any(is_obstacle);
        reports.retain(|report| self.dry_run || is_obstacle(report));
        send_all(to, reports).await;
        done?;
        is_safe
            .then_some(())
            .ok_or_else(|| Failure::declined(NOT_SAFE, refusal))
    }
}

/// Drains this node, and looks after the processes and services that do without it.
#[derive(Debug)]
pub struct Drainer {
    node: Arc<ThisNode>,
    placement: Arc<Placement>,
    images: Arc<Images>,
    pods: Arc<Pods>,
    turns: Turns,
    pub(crate) detached: DetachedProcesses,
    /// Directory with the units of systemd.
    units: PathBuf,
    /// Notified when a service has left in a drain.
    service_held: Notify,
    /// Notified when a process may have left this node.
    pub(crate) departed: Notify,
}

impl Drainer {
    pub(crate) fn new(
        node: &Arc<ThisNode>,
        placement: &Arc<Placement>,
        images: &Arc<Images>,
        pods: &Arc<Pods>,
        detached: DetachedProcesses,
        units: PathBuf,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            placement: Arc::clone(placement),
            images: Arc::clone(images),
            pods: Arc::clone(pods),
            // A move keeps two processors busy.
            turns: Turns::new(
                crate::base::machine::processors().div_ceil(2),
                Duration::from_secs(2),
            ),
            detached,
            units,
            service_held: Notify::new(),
            departed: Notify::new(),
        })
    }

    /// Drains a node on behalf of the administrator `user`. This continues if nobody receives the reports any more.
    pub fn drain(self: &Arc<Self>, user: User, node: NodeId, plan: Plan) -> Reports {
        let drainer = Arc::clone(self);
        reporting(|to| async move {
            if node != drainer.node.own() {
                return drainer.drain_other(user, node, plan, &to).await;
            }
            let (until, dry_run) = (plan.within.map(Deadline::after), plan.dry_run);
            let extended = until.clone().filter(|_| plan.extend);
            let flowed = |time| extended.iter().for_each(|until| until.postpone(time));
            let drainer = &drainer;
            let work =
                |to| Box::pin(async move { drainer.drain_this(user, plan, until, &to).await });
            if dry_run {
                return work(to).await;
            }
            let work = drainer.images.keeping_reports(&to, work);
            drainer.placement.metering(&to, flowed, work).await
        })
    }

    /// Has the processes that are away do without this node, which is shutting down, and waits for their memory. Reports those that
    /// end with it nevertheless. Nothing moves, and no majority is needed. With a plan, the programs that run here are then parked.
    pub fn detach_for_shutdown(self: &Arc<Self>, park: Option<Plan>) -> Reports {
        let drainer = Arc::clone(self);
        reporting(|to| async move {
            let detached = drainer.detach_all(&to).await;
            let Some(plan) = park else { return detached };
            let roles = drainer.node.roles().await?;
            let (images, plan) = (&drainer.images, &plan);
            let work = |to| async move { parking::park_here(images, roles, plan, &to).await };
            detached.and(images.keeping_reports(&to, work).await)
        })
    }

    async fn detach_all(self: &Arc<Self>, to: &ToCaller) -> Result<(), Failure> {
        // The children of a process that has ended elsewhere may still need its pages.
        if self.node.roles().await?.away.is_empty()
            && !matches!(self.node.module.leaving_segments().await, Ok(1..))
        {
            return Ok(());
        }
        let work = async {
            // A process is detached only when its host has all its private memory.
            let detached = self.detach_rest(&[], Occasion::Shutdown, to).await;
            let followed = self.wait_for_segments().await;
            detached.and(followed)
        };
        self.placement.metering(to, drop, work).await
    }

    /// Drains this node for an administrator of another one.
    pub(crate) async fn drain_for(
        self: &Arc<Self>,
        d: Drain,
        replies: &Replies,
    ) -> Result<Answer, Failure> {
        // The node of the user has checked that he is an administrator.
        let user = User {
            uid: d.uid,
            is_admin: true,
        };
        let plan = Plan {
            dry_run: d.dry_run,
            strict: d.strict,
            rolling: d.rolling,
            end_unmovable: d.end_unmovable,
            park: d.park,
            spare: d.spare,
            spare_asks: false,
            extend: d.extend,
            until_boot: d.until_boot,
            services: d.services,
            within: (d.seconds > 0).then(|| Duration::from_secs(d.seconds.into())),
        };
        answer_with(self.drain(user, self.node.own(), plan), replies).await
    }

    async fn drain_other(
        &self,
        user: User,
        node: NodeId,
        plan: Plan,
        to: &ToCaller,
    ) -> Result<(), Failure> {
        let seconds = plan.within.map_or(0, |d| d.as_secs().max(1));
        let request = Drain {
            uid: user.uid,
            dry_run: plan.dry_run,
            strict: plan.strict,
            end_unmovable: plan.end_unmovable,
            park: plan.park,
            rolling: plan.rolling,
            spare: plan.spare,
            extend: plan.extend,
            until_boot: plan.until_boot,
            seconds: u32::try_from(seconds).unwrap_or(u32::MAX),
            services: plan.services,
        };
        self.placement
            .relay_reports(node, Request::Drain(request), to)
            .await
    }

    async fn drain_this(
        self: &Arc<Self>,
        user: User,
        plan: Plan,
        until: Option<Deadline>,
        to: &ToCaller,
    ) -> Result<(), Failure> {
        if plan.strict {
            let dry_run = |dry, to| async move { self.drain_or_park(user, dry, None, &to).await };
            let refusal = format!(
                "nothing has moved, because a reboot of {} would do harm",
                self.node.own()
            );
            plan.must_be_safe(dry_run, refusal, to).await?;
            if plan.dry_run {
                return Ok(());
            }
        }
        self.drain_or_park(user, plan, until, to).await
    }

    async fn drain_once(
        self: &Arc<Self>,
        user: User,
        plan: Plan,
        until: Option<Deadline>,
        to: &ToCaller,
    ) -> Result<(), Failure> {
        let mut moves = Moves::new(self.node.own(), user, plan.dry_run, plan.strict, until);
        moves.goes_down = plan.until_boot || plan.rolling;
        if plan.may_park() {
            moves.roster = Some(self.roster().await?);
        }
        let moves = &Arc::new(moves);
        let named = self.named_services(&plan.services, plan.rolling).await?;
        if let Some(obstacle) = self.node.kernel().await?.obstacle {
            let warning = format!(
                "{} will not rejoin after a reboot: {obstacle}",
                self.node.own()
            );
            let reason = NEXT_KERNEL.to_owned();
            send_all(
                to,
                [Progress {
                    reason,
                    ..warns(warning)
                }],
            )
            .await;
        }
        // A drain with a deadline has no time for volumes. Their server hands over when it shuts down.
        let waits = !plan.dry_run && plan.within.is_none();
        let (warnings, steps) = leaving::plan(&self.node, waits, plan.within.is_none()).await?;
        send_all(to, Vec::from_iter(warnings.into_iter().map(warns))).await;
        if !plan.rolling {
            send_all(to, Vec::from_iter(steps.into_iter().map(notes))).await;
        }
        if waits {
            leaving::hand_over(&self.node).await?;
        }
        if !plan.dry_run {
            self.cordon_for_drain(&plan).await?;
        }
        if plan.rolling
            && !moves
                .roster
                .as_ref()
                .is_some_and(|roster| roster.has_logins())
        {
            let (attached, panes) = self.detach_tmux_clients(plan.dry_run).await?;
            moves.ledger().attached = attached;
            for pane in &panes {
                moves.ledger().watch(pane);
            }
        }
        self.fetch_appenders(moves, &named, to).await?;
        let (roles, services) = (self.node.roles().await?, named.clone());
        let look = move || {
            let (mut found, programs) = (Temporary::default(), roles.here(services).programs());
            let moving = Vec::from_iter(programs.iter().flat_map(|p| proc::family(p.pid)));
            found.look(&moving);
            (found, moving)
        };
        let (mut temporary, moving) = blocking(look).await?;
        moves.ledger().owners.expect(&temporary);
        // A service manager must not stop before its services have left.
        let _kept = logins::keep_all().await;
        let (plan, services) = (&plan, &named);
        let work = |to| async move {
            // A node that is slow to answer must not use up the time for moves.
            let (asked, moved) = tokio::join!(
                losses::report_earlier(self, moves, &to),
                self.move_programs(moves, plan, services, &to)
            );
            self.settle_earlier(moves, moved.and(asked)?, services, &to)
                .await?;
            if plan.dry_run {
                return Ok(BTreeSet::new());
            }
            self.must_be_cordoned()?;
            self.detach_rest(services, Occasion::Drain, &to).await
        };
        let ((left, staying), evicted) = tokio::join!(
            noting_who_stays(to, work),
            Box::pin(self.pods.evict(plan.dry_run, plan.within))
        );
        if plan.park {
            for uid in staying
                .iter()
                .filter_map(|pid| proc::uids(*pid).first().copied())
            {
                moves.ledger().owners.parks(uid);
            }
        }
        let settled = Settled {
            rolling: plan.rolling,
            spare: plan.spare,
            left: left?,
            named,
            staying,
        };
        if !plan.dry_run {
            self.report_leftovers(settled, to).await?;
            losses::report_ended(self, moves, to).await?;
            // Programs make files until they move, and logind removes some when they have left.
            temporary = blocking(move || {
                temporary.look(&moving);
                temporary
            })
            .await?;
        }
        let warnings = moves.ledger().temporary(&temporary);
        send_all(to, warnings).await;
        let evicted = evicted?;
        // A rolling reboot and its check look only for harm.
        if !plan.rolling {
            send_all(to, Vec::from_iter(evicted.notes.into_iter().map(notes))).await;
        }
        send_all(to, Vec::from_iter(evicted.warnings.into_iter().map(warns))).await;
        Ok(())
    }

    /// Moves the programs that run here now, and reports what becomes of each.
    async fn move_programs(
        self: &Arc<Self>,
        moves: &Arc<Moves>,
        plan: &Plan,
        named: &[Service],
        to: &ToCaller,
    ) -> Result<(), Failure> {
        let (programs, staying) = self.programs(plan, named).await?;
        send_all(to, Vec::from_iter(staying.into_iter().map(Progress::from))).await;
        let all = programs.clone();
        let local = Arc::new(blocking(move || LocalWork::find(&all)).await?);
        let programs = self.without_parked(moves, programs, &local, to).await?;
        let moving = programs.clone();
        send_all(to, blocking(move || local.reports(&moving)).await?).await;
        let programs = unmovable::Destination::Nodes(self, moves)
            .settle_unmovable(plan, programs, to)
            .await;
        let (mut convoys, programs) = self.convoys(moves.user, programs).await?;
        for program in convoys.iter().flatten() {
            moves.ledger().watch(&stays(program.clone(), ""));
        }
        let (programs, scattered) = self.movable(moves, programs, to).await;
        convoys.extend(programs.into_iter().map(|alone| vec![alone]));
        let move_one = move |(size, convoy)| {
            let (drainer, moves, to) = (Arc::clone(self), Arc::clone(moves), to.clone());
            async move {
                let _size = size;
                drainer.drain_convoy(&moves, convoy, &to).await
            }
        };
        move_each(self.placement.sized(convoys).await?, to, move_one).await;
        // Now this node has the most room for their parts.
        for program in scattered {
            if let Some(report) = self.drain_scattered(moves, program, to).await {
                let _ = to.send(Ok(report.into())).await;
            }
        }
        Ok(())
    }

    /// The programs that users run here, and the reports about those that no drain moves: the ones in other units of the machine,
    /// and the one to which the process `spare` belongs, unless it has only started that.
    async fn programs(
        &self,
        plan: &Plan,
        named: &[Service],
    ) -> Result<(Vec<Program>, Vec<Drained>), Failure> {
        let (roles, named) = (self.node.roles().await?, named.to_vec());
        let (spare, rolling) = (plan.spare, plan.rolling);
        blocking(move || {
            let here = roles.here(named);
            let in_units = here.in_other_units().into_iter().map(stays_in_unit);
            without_callers((here.programs(), in_units.collect()), spare, rolling)
        })
        .await
    }

    /// Reports the programs that can move to no node at all, before any other moves. Returns the others: those that are
    /// all here, and those that have processes on other nodes.
    async fn movable(
        &self,
        moves: &Moves,
        programs: Vec<Program>,
        to: &ToCaller,
    ) -> (Vec<Program>, Vec<Program>) {
        let (mut movable, mut scattered) = (Vec::new(), Vec::new());
        for program in programs {
            let about = About {
                intent: Intent::DRAIN,
                ..moves.about(program.pid)
            };
            match self.placement.why(about, None).await {
                Ok(node) if node == self.node.own() => movable.push(program),
                // It has left or ended meanwhile.
                Ok(_) | Err(Failure::NoProcess(_)) => {}
                Err(f) if self.is_scattered(program.pid, &f).await => scattered.push(program),
                Err(f) => drop(to.send(Ok(stays_for(program, &f).into())).await),
            }
        }
        for program in movable.iter().chain(&scattered) {
            moves.ledger().watch(&stays(program.clone(), ""));
        }
        (movable, scattered)
    }
}

/// See [`Drainer::programs`]. Blocks.
fn without_callers(
    (programs, staying): (Vec<Program>, Vec<Drained>),
    spare: u32,
    without_idle: bool,
) -> (Vec<Program>, Vec<Drained>) {
    let all = programs
        .into_iter()
        .filter(|p| !(without_idle && is_idle(p.pid)));
    let is_spared = |p: &Program| spare != 0 && proc::family(p.pid).contains(&spare);
    let (spared, others): (Vec<_>, Vec<_>) = all.partition(is_spared);
    let why = "the command that drains the node runs in it";
    let spared = spared.into_iter().map(|program| stays(program, why));
    let staying = spared.chain(staying);
    let callers = only_callers(spare);
    (
        others,
        staying.filter(|p| !callers.contains(&p.pid)).collect(),
    )
}
