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

use super::moves_of_drain::{Deadline, Moves};
use super::unmovable::Destination;
use super::{Drainer, NEXT_KERNEL, Plan, find_programs};
use crate::base::next_kernel;
use crate::base::priority::like_caller;
use crate::base::user::User;
use crate::checkpoint::Images;
use crate::migration::plan::Plan as MovePlan;
use crate::placement::reports::{Reports, ToCaller, reporting, send_all, warns};
use crate::process::object::{Object, Protocol};
use crate::process::programs::Program;
use crate::this_node::blocking;
use crate::this_node::processes::Roles;
use crate::transport::messages::Progress;

/// How long a park for a reboot looks for unmovable processes, and ends them.
const SEARCH_IN: Duration = Duration::from_mins(2);
/// The code with which a move is declined, because a park loses less.
pub(super) const BETTER_PARKED: &str = "better-parked";

/// Parks all programs of a machine that has no other node.
pub(crate) fn park_all(images: Arc<Images>, plan: Plan) -> Reports {
    reporting(|to| async move {
        if plan.strict {
            let images = &images;
            let dry_run = |dry, to| async move { park_here(images, &dry, &to).await };
            let refusal = "nothing is parked, because a reboot would do harm";
            plan.must_be_safe(dry_run, refusal.to_owned(), &to).await?;
            if plan.dry_run {
                return Ok(());
            }
        }
        if plan.dry_run {
            return park_here(&images, &plan, &to).await;
        }
        let (images, plan) = (&images, &plan);
        let work = |to| async move { park_here(images, plan, &to).await };
        images.keeping_reports(&to, work).await
    })
}

async fn park_here(images: &Arc<Images>, plan: &Plan, to: &ToCaller) -> Result<(), Failure> {
    let spare = plan.spare;
    let (programs, staying) =
        blocking(move || find_programs(&Roles::default().here(Vec::new()), spare, true)).await?;
    send_all(
        to,
        staying.into_iter().map(Progress::from).collect::<Vec<_>>(),
    )
    .await;
    if !programs.is_empty() {
        warn_of_next_kernel(to).await?;
    }
    park(images, plan, programs, to).await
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
    mut programs: Vec<Program>,
    to: &ToCaller,
) -> Result<(), Failure> {
    if plan.end_unmovable {
        programs = settle_unmovable(images, plan, programs, to).await;
    }
    images.park(User::ROOT, programs, plan.dry_run, to).await
}

/// Whether a park keeps a thing that a move would lose: what is on the local disks, and connections to other machines.
fn outlasts_park(object: &Object) -> bool {
    match object {
        Object::File(path) => !path.starts_with("/dev/"),
        Object::WorkingDirectory(_) | Object::OpenDirectory(_) => true,
        Object::Socket {
            protocol: Protocol::Tcp,
            own,
            peer,
        } => {
            let address =
                |name: &Option<String>| Some(name.as_ref()?.parse::<SocketAddr>().ok()?.ip());
            address(peer)
                .is_none_or(|peer| !peer.to_canonical().is_loopback() && Some(peer) != address(own))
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
        if !moves.may_park || !plan.losses().iter().any(outlasts_park) {
            return false;
        }
        // The disk needs room for all of them.
        let mut parked = moves.parked.lock().await;
        let roots = Vec::from_iter(
            parked
                .iter()
                .copied()
                .chain(convoy.iter().map(|program| program.pid)),
        );
        let mut is_better = true;
        for program in convoy {
            is_better = is_better && self.images.foresee_park(program, &[], &roots).await.is_ok();
        }
        if is_better {
            *parked = roots;
        }
        is_better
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
            return park_here(&self.images, &plan, to).await;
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
        if has_moved && !staying.is_empty() {
            let (mut programs, _) = self.programs(&plan, &[]).await?;
            let pids: BTreeSet<_> = staying.iter().map(|p| p.pid).collect();
            programs.retain(|program| program.service.is_none() && pids.contains(&program.pid));
            staying.retain(|p| programs.iter().all(|program| program.pid != p.pid));
            // Nothing is ended after the deadline, or when an uncordon has cancelled the drain.
            let is_wanted = plan.dry_run
                || self.must_be_cordoned().is_ok()
                    && until.is_none_or(|until| !until.left().is_zero());
            let plan = Plan {
                end_unmovable: plan.end_unmovable && is_wanted,
                ..plan
            };
            park(&self.images, &plan, programs, to).await?;
        }
        send_all(
            to,
            staying.into_iter().map(Progress::from).collect::<Vec<_>>(),
        )
        .await;
        done
    }
}
