// SPDX-License-Identifier: MIT OR Apache-2.0

//! A drain that parks the programs which no other node takes, or all if there is no other node.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::mpsc;
use unum_api::admin::NOT_SAFE;
use unum_api::failure::Failure;

use super::moves_of_drain::Deadline;
use super::{Drainer, NEXT_KERNEL, Plan, find_programs};
use crate::base::next_kernel;
use crate::base::user::User;
use crate::checkpoint::Images;
use crate::placement::reports::{Reports, ToCaller, collecting, reporting, send_all, warns};
use crate::this_node::blocking;
use crate::this_node::processes::Roles;
use crate::transport::messages::Progress;

/// Parks all programs of a machine that has no other node.
pub(crate) fn park_all(images: Arc<Images>, plan: Plan) -> Reports {
    reporting(|to| async move {
        if plan.strict {
            let (images, dry) = (
                &images,
                &Plan {
                    dry_run: true,
                    ..plan.clone()
                },
            );
            let (done, mut reports) =
                collecting(|to| async move { park_here(images, dry, &to).await }).await;
            reports.retain(|report| report.program.as_ref().is_none_or(|p| p.to == 0));
            if done.map(|()| !reports.is_empty())? {
                send_all(&to, reports).await;
                return Err(Failure::declined(
                    NOT_SAFE,
                    "nothing is parked, because a reboot would do harm",
                ));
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
    if !programs.is_empty()
        && let Some(obstacle) = blocking(next_kernel::facts).await?.obstacle
    {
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
    images.park(programs, plan.dry_run, to).await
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
            self.drain_once(user, plan.clone(), until, &{ sender })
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
            self.images.park(programs, plan.dry_run, to).await?;
        }
        send_all(
            to,
            staying.into_iter().map(Progress::from).collect::<Vec<_>>(),
        )
        .await;
        done
    }
}
