// SPDX-License-Identifier: MIT OR Apache-2.0

//! A drain that parks the programs which no other node takes, or all if there is no other node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use unum_api::admin::NOT_SAFE;
use unum_api::failure::Failure;

use super::leftovers::only_callers;
use super::local_directories::LocalWork;
use super::moves_of_drain::{Deadline, Moves};
use super::unmovable::Destination;
use super::{Drainer, NEXT_KERNEL, Plan, without_callers};
use crate::base::next_kernel;
use crate::base::priority::{inherited, like_caller};
use crate::base::user::User;
use crate::checkpoint::{Images, Roster, WrittenAhead, hooks};
use crate::migration::companions::convoys;
use crate::migration::plan::Plan as MovePlan;
use crate::placement::reports::{
    Reports, ToCaller, collecting, reporting, send_all, stays_for, warns, warns_user,
};
use crate::process::bonds::Tables;
use crate::process::clients::Reached;
use crate::process::object::{Object, Protocol};
use crate::process::programs::Program;
use crate::this_node::blocking;
use crate::this_node::processes::Roles;
use crate::transport::messages::{Drained, Progress};

/// How long a park for a reboot looks for unmovable processes, and ends them.
const SEARCH_IN: Duration = Duration::from_mins(2);
/// The code with which a move is declined, because a park loses less.
pub(super) const BETTER_PARKED: &str = "better-parked";

/// Parks all programs of a machine that has no other node.
pub(crate) fn park_all(images: Arc<Images>, plan: Plan) -> Reports {
    reporting(|to| async move {
        if plan.strict {
            let images = &images;
            let dry_run =
                |dry, to| async move { park_here(images, Roles::default(), &dry, &to).await };
            let refusal = "nothing is parked, because a reboot would do harm";
            plan.must_be_safe(dry_run, refusal.to_owned(), &to).await?;
            if plan.dry_run {
                return Ok(());
            }
        }
        if plan.dry_run {
            return park_here(&images, Roles::default(), &plan, &to).await;
        }
        let (images, plan) = (&images, &plan);
        let work = |to| async move { park_here(images, Roles::default(), plan, &to).await };
        images.keeping_reports(&to, work).await
    })
}

/// Parks the programs that run on this machine, whose processes have these `roles`.
pub(super) async fn park_here(
    images: &Arc<Images>,
    roles: Roles,
    plan: &Plan,
    to: &ToCaller,
) -> Result<(), Failure> {
    let choose = || {
        let (copy, this, roles) = (plan.clone(), Arc::clone(images), roles.clone());
        blocking(inherited(move || {
            let roster = this.roster(roles.here(Vec::new()), None);
            let all = (roster.programs.clone(), roster.staying.clone());
            (Arc::new(roster), to_park(all, &copy, true))
        }))
    };
    let mut chosen = choose().await?;
    let ahead = write_ahead(images, plan, (&chosen.0, &chosen.1.0), to).await;
    if ahead.as_ref().is_some_and(|ahead| ahead.has_taken_time) {
        chosen = choose().await?;
    }
    let (roster, (programs, mut staying)) = chosen;
    staying.extend(unkept(images, &roster).await);
    send_all(
        to,
        staying.into_iter().map(Progress::from).collect::<Vec<_>>(),
    )
    .await;
    if !programs.is_empty() {
        warn_of_next_kernel(to).await?;
    }
    park(images, plan, roster, programs, to).await
}

/// The jobs and timers that end with the machine, beside its programs.
async fn unkept(images: &Arc<Images>, roster: &Arc<Roster>) -> Vec<Drained> {
    let (images, roster) = (Arc::clone(images), Arc::clone(roster));
    let find = inherited(move || images.unkept(&roster));
    blocking(find).await.unwrap_or_default()
}

/// Writes the memory of programs ahead of their park, unless that is a dry run.
async fn write_ahead(
    images: &Arc<Images>,
    plan: &Plan,
    programs: (&Arc<Roster>, &[Program]),
    to: &ToCaller,
) -> Option<WrittenAhead> {
    let has_deadline = plan.within.is_some() && !plan.extend;
    match plan.dry_run {
        true => None,
        false => Some(images.write_ahead(programs, has_deadline, to).await),
    }
}

/// Like [`without_callers`], but a process that only waits for a dry run spares nothing but itself. Blocks.
fn to_park(
    (mut programs, staying): (Vec<Program>, Vec<Drained>),
    plan: &Plan,
    without_idle: bool,
) -> (Vec<Program>, Vec<Drained>) {
    if !plan.spare_asks {
        return without_callers((programs, staying), plan.spare, without_idle);
    }
    let callers = only_callers(plan.spare);
    programs.retain(|program| !callers.contains(&program.pid));
    without_callers((programs, staying), 0, without_idle)
}

/// Warns if parked programs would not resume after a reboot.
pub(super) async fn warn_of_next_kernel(to: &ToCaller) -> Result<(), Failure> {
    if let Some(obstacle) = blocking(next_kernel::facts).await?.obstacle {
        let warning =
            format!("after a reboot, programs stay parked until the module is loaded: {obstacle}");
        send_all(
            to,
            [Progress {
                reason: NEXT_KERNEL.to_owned(),
                ..warns(warning)
            }],
        )
        .await;
    }
    Ok(())
}

/// Ends unmovable processes, or names them in a dry run. Returns the programs that are left. The users have their turns side by side,
/// and before a reboot only for [`SEARCH_IN`], so that none of them costs another his programs.
async fn settle_unmovable(
    images: &Arc<Images>,
    plan: &Plan,
    programs: Vec<Program>,
    to: &ToCaller,
) -> Vec<Program> {
    let roots = Arc::<[u32]>::from_iter(programs.iter().map(|program| program.pid));
    let mut of_users = BTreeMap::<_, Vec<_>>::new();
    for program in programs {
        of_users.entry(program.uid).or_default().push(program);
    }
    let within = if plan.until_boot && !plan.dry_run {
        SEARCH_IN
    } else {
        Duration::MAX
    };
    let search = |programs: Vec<Program>| {
        let (images, roots, plan, to) = (
            Arc::clone(images),
            Arc::clone(&roots),
            plan.clone(),
            to.clone(),
        );
        like_caller(async move {
            let (images, roots) = (&*images, &*roots);
            let search =
                Destination::Disk { images, roots }.settle_unmovable(&plan, programs.clone(), &to);
            timeout(within, Box::pin(search)).await.unwrap_or(programs)
        })
    };
    let all = JoinSet::from_iter(of_users.into_values().map(search));
    all.join_all().await.concat()
}

async fn park(
    images: &Arc<Images>,
    plan: &Plan,
    mut roster: Arc<Roster>,
    mut programs: Vec<Program>,
    to: &ToCaller,
) -> Result<(), Failure> {
    let terms = &mut Arc::make_mut(&mut roster).terms;
    terms.asker = if plan.spare_asks { plan.spare } else { 0 };
    terms.is_for_reboot = plan.until_boot;
    terms.may_end = plan.until_boot && plan.end_unmovable && !plan.strict;
    let run_hooks = async |how: fn(&[u32]) -> Vec<(u32, String)>, roots: Vec<u32>| {
        let failures = blocking(inherited(move || how(&roots)))
            .await
            .unwrap_or_default();
        let warning = |(uid, text)| warns_user(uid, format!("user {uid}: {text}"));
        send_all(to, Vec::from_iter(failures.into_iter().map(warning))).await;
    };
    let mut hooked = Vec::new();
    match plan.dry_run {
        true => {
            let (images, roster) = (Arc::clone(images), Arc::clone(&roster));
            send_all(to, blocking(move || images.advice(&roster)).await?).await;
        }
        false => hooked.extend(programs.iter().map(|program| program.pid)),
    }
    run_hooks(hooks::freeze, hooked.clone()).await;
    if plan.end_unmovable {
        let (hardened, others): (Vec<_>, _) = programs
            .into_iter()
            .partition(|one| roster.is_hardened(one));
        programs = [hardened, settle_unmovable(images, plan, others, to).await].concat();
    }
    let parked = images
        .park(User::ROOT, (roster, programs), plan.dry_run, to)
        .await;
    run_hooks(hooks::resume, hooked).await;
    parked
}

/// Whether a park keeps a thing that a move would lose: what is on the local disks, and connections to other machines and to the
/// services that are `served`.
fn outlasts_park(object: &Object, served: &Reached) -> bool {
    match object {
        Object::File(path) => !path.starts_with("/dev/"),
        Object::WorkingDirectory(_) | Object::OpenDirectory(_) => true,
        Object::Socket {
            protocol: Protocol::Tcp,
            own,
            peer,
        } => {
            let address = |name: &Option<String>| {
                let name = name.as_ref()?.parse::<SocketAddr>().ok()?;
                Some(SocketAddr::new(name.ip().to_canonical(), name.port()))
            };
            address(own).zip(address(peer)).is_none_or(|(own, peer)| {
                !peer.ip().is_loopback() && peer.ip() != own.ip() || served.contains(&(own, peer))
            })
        }
        _ => false,
    }
}

impl Drainer {
    /// Whether programs would lose something by this move that they keep if they are parked, and whether they can be parked.
    pub(super) async fn is_better_parked(
        &self,
        moves: &Moves,
        convoy: &[Program],
        plan: &MovePlan,
    ) -> bool {
        let is_kept = |roster: &Arc<Roster>| {
            let losses = plan.losses();
            losses
                .iter()
                .any(|lost| outlasts_park(lost, &roster.served))
        };
        moves.roster.as_ref().is_some_and(is_kept) && self.reserve_park(moves, convoy).await
    }

    /// What a park would store of this node now.
    pub(super) async fn roster(&self) -> Result<Arc<Roster>, Failure> {
        let (roles, images) = (self.node.roles().await?, Arc::clone(&self.images));
        blocking(inherited(move || {
            Arc::new(images.roster(roles.here(Vec::new()), None))
        }))
        .await
    }

    /// Reports the programs as staying that have a login, a unit or local work which only a park keeps, and those that belong
    /// together with them. Returns the others.
    pub(super) async fn without_parked(
        &self,
        moves: &Moves,
        mut programs: Vec<Program>,
        local: &Arc<LocalWork>,
        to: &ToCaller,
    ) -> Result<Vec<Program>, Failure> {
        let Some(roster) = moves.roster.clone() else {
            return Ok(programs);
        };
        let (mut all, local) = (programs.clone(), Arc::clone(local));
        let find = move || {
            let wrappers = roster.wrappers_of(&all);
            all.extend(wrappers.iter().cloned());
            let is_tied = |one: &Program| {
                wrappers.contains(one) || roster.keeps_unit_of(one) || local.used_by(one).is_some()
            };
            let none = BTreeSet::new();
            let groups = convoys(&Tables::read(), all, [&none; 2], &none).into_iter();
            let groups = groups.filter(|group| group.iter().any(|one| is_tied(&one.0)));
            let groups = groups.map(|group| group.into_iter().map(|one| one.0));
            Vec::from_iter(
                groups.map(|group| Vec::from_iter(group.filter(|one| !wrappers.contains(one)))),
            )
        };
        let why = Failure::declined(
            BETTER_PARKED,
            "a move would lose its login, its unit or its local files",
        );
        let mut parked = BTreeSet::new();
        for convoy in blocking(find).await? {
            if self.reserve_park(moves, &convoy).await {
                parked.extend(convoy.iter().map(|program| program.pid));
                send_all(
                    to,
                    Vec::from_iter(convoy.into_iter().map(|one| stays_for(one, &why).into())),
                )
                .await;
            }
        }
        programs.retain(|program| !parked.contains(&program.pid));
        Ok(programs)
    }

    /// Whether these programs can be parked. If so, they count against the room on the disk.
    async fn reserve_park(&self, moves: &Moves, convoy: &[Program]) -> bool {
        self.reserve_in(moves.roster.as_deref(), moves, convoy)
            .await
    }

    /// The same for a node that goes down, whose shutdown parks if its drain does not.
    pub(super) async fn would_be_parked(&self, moves: &Moves, convoy: &[Program]) -> bool {
        let mut roster = moves.roster.clone();
        if roster.is_none() && self.images.parks_at_shutdown() {
            roster = self.roster().await.ok();
        }
        let Some(roster) = roster else { return false };
        if !self.reserve_in(Some(&roster), moves, convoy).await {
            return false;
        }
        // Some refusals, such as that of a file which cannot be opened again, show only when a program is frozen.
        let (images, all) = (&self.images, (roster, convoy.to_vec()));
        let dry_run = |to| async move { images.park(moves.user, all, true, &to).await };
        let (done, reports) = Box::pin(collecting(dry_run)).await;
        let mut programs = reports.into_iter().filter_map(|report| report.program);
        done.is_ok() && programs.all(|program| program.is_parked)
    }

    async fn reserve_in(&self, roster: Option<&Roster>, moves: &Moves, convoy: &[Program]) -> bool {
        let has_all = |roster: &&Roster| convoy.iter().all(|program| roster.has(program.pid));
        let Some(roster) = roster.filter(has_all) else {
            return false;
        };
        // The disk needs room for all of them.
        let mut parked = moves.parked.lock().await;
        let roots = Vec::from_iter(
            parked
                .iter()
                .copied()
                .chain(convoy.iter().map(|program| program.pid)),
        );
        let mut is_better = true;
        for program in convoy.iter().filter(|one| !roster.is_hardened(one)) {
            is_better = is_better && self.images.foresee_park(program, &[], &roots).await.is_ok();
        }
        if is_better {
            *parked = roots;
        }
        is_better
    }

    /// The programs to park after the moves of a drain, in which those of `staying` have stayed.
    async fn rest_to_park(
        &self,
        plan: &Plan,
        staying: &BTreeSet<u32>,
    ) -> Result<(Arc<Roster>, Vec<Program>), Failure> {
        let mut roster = self.roster().await?;
        if !plan.may_park() {
            Arc::make_mut(&mut roster).leave_logins();
        }
        let (all, copy) = (roster.programs.clone(), plan.clone());
        let (mut programs, _) = blocking(move || to_park((all, Vec::new()), &copy, false)).await?;
        // A drain does not report a service of the machine that it leaves alone.
        programs.retain(|program| {
            staying.contains(&program.pid) || plan.may_park() && roster.is_named(program)
        });
        Ok((roster, programs))
    }

    pub(super) async fn drain_or_park(
        self: &Arc<Self>,
        user: User,
        plan: Plan,
        until: Option<Deadline>,
        to: &ToCaller,
    ) -> Result<(), Failure> {
        // A machine that shuts down anyway saves what it can.
        if !plan.until_boot || plan.rolling {
            self.must_cut_nothing_off().await?;
        }
        if !plan.park {
            return Box::pin(self.drain_once(user, plan, until, to)).await;
        }
        if self.node.peers().is_empty() {
            return park_here(&self.images, Roles::default(), &plan, to).await;
        }
        let ((sender, mut reports), mut staying) =
            (mpsc::channel::<Result<Progress, Failure>>(1), Vec::new());
        let moves = async {
            self.drain_once(user, plan.clone(), until.clone(), &{ sender })
                .await
        };
        let hold_back = async {
            while let Some(report) = reports.recv().await {
                match report {
                    Ok(Progress {
                        program: Some(p), ..
                    }) if p.to == 0 && !p.ended => staying.push(p),
                    other => drop(to.send(other).await),
                }
            }
        };
        let (done, ()) = tokio::join!(Box::pin(moves), hold_back);
        // A pod that was not replaced in time fails the drain only after all moves.
        let has_moved = done
            .as_ref()
            .err()
            .is_none_or(|f| f.declined_as() == Some(NOT_SAFE));
        if has_moved && (plan.may_park() || !staying.is_empty()) {
            let pids: BTreeSet<_> = staying.iter().map(|p| p.pid).collect();
            let (mut roster, mut programs) = self.rest_to_park(&plan, &pids).await?;
            let ahead = write_ahead(&self.images, &plan, (&roster, &programs), to).await;
            if ahead.as_ref().is_some_and(|ahead| ahead.has_taken_time) {
                (roster, programs) = self.rest_to_park(&plan, &pids).await?;
            }
            let parked = BTreeSet::from_iter(programs.iter().map(|program| program.pid));
            staying.retain(|p| !parked.contains(&p.pid));
            if plan.may_park() {
                let mut more = unkept(&self.images, &roster).await;
                // The drain has reported the services that `--service` names.
                more.retain(|one| staying.iter().all(|p| p.pid != one.pid));
                staying.extend(more);
            }
            // Nothing is ended after the deadline, or when an uncordon has cancelled the drain.
            let is_wanted = plan.dry_run
                || self.must_be_cordoned().is_ok()
                    && until.is_none_or(|until| !until.left().is_zero());
            let plan = Plan {
                end_unmovable: plan.end_unmovable && is_wanted,
                ..plan
            };
            park(&self.images, &plan, roster, programs, to).await?;
        }
        send_all(
            to,
            staying.into_iter().map(Progress::from).collect::<Vec<_>>(),
        )
        .await;
        done
    }
}
