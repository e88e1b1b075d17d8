// SPDX-License-Identifier: MIT OR Apache-2.0

//! A drain that parks the programs which no other node takes, or all if there is no other node.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::mpsc;
use unum_api::admin::NOT_SAFE;
use unum_api::failure::Failure;

use super::moves_of_drain::Deadline;
use super::unmovable::Destination;
use super::{Drainer, NEXT_KERNEL, Plan, find_programs};
use crate::base::next_kernel;
use crate::base::user::User;
use crate::checkpoint::Images;
use crate::placement::reports::{Reports, ToCaller, reporting, send_all, warns};
use crate::process::programs::Program;
use crate::this_node::blocking;
use crate::this_node::processes::Roles;
use crate::transport::messages::Progress;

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
        park_here(&images, &plan, &to).await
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

async fn park(
    images: &Arc<Images>,
    plan: &Plan,
    mut programs: Vec<Program>,
    to: &ToCaller,
) -> Result<(), Failure> {
    // The search has no turns, so one user could hold up the others.
    if plan.end_unmovable {
        let roots = &Vec::from_iter(programs.iter().map(|program| program.pid));
        programs = Destination::Disk { images, roots }
            .settle_unmovable(plan, programs, to)
            .await;
    }
    images.park(User::ROOT, programs, plan.dry_run, to).await
}

impl Drainer {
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
