// SPDX-License-Identifier: MIT OR Apache-2.0

//! Goes through a live move up to the point where its processes would be stopped.

use unum_api::failure::Failure;

use super::{Order, OutgoingMigrations, PREPARE_IN, busy};
use crate::migration::plan::Plan;
use crate::migration::state::{Inventory, Target, Tree};
use crate::module::failure;
use crate::this_node::blocking;
use crate::transport::messages::{Answer, Directories, Host, Prepare, Request};
use crate::transport::peer::Peer;

/// A move that would succeed.
#[derive(Debug)]
pub(crate) struct DryRun {
    /// The first process of each program.
    pub roots: Vec<u32>,
    pub target: Target,
    pub plan: Plan,
}

/// Wraps the request of a move into a question.
fn question(request: Prepare) -> Request {
    Request::Host(Host {
        home: request.home,
        uids: request.uids.clone(),
        series: request.series,
        owner: request.owner.clone(),
        directories: Some(Box::new(Directories {
            paths: request.dirs.clone(),
            fsuid: request.fsuid,
            fsgid: request.fsgid,
            groups: request.groups.clone(),
            session: request.session.clone(),
        })),
        rehearsal: Some(Box::new(request)),
    })
}

impl OutgoingMigrations {
    /// Finds out what [`Self::migrate`] would do, or why it would refuse.
    pub(crate) async fn dry_run(&self, mut order: Order, peer: &Peer) -> Result<DryRun, Failure> {
        order.selection.is_dry = true;
        let selection = order.selection;
        // A dry run reads as many files as a move, so it has the same limits.
        let departure = self.under_way.begin(order.limited)?;
        let _turn = self.under_way.turn(order.limited).await;
        let mut survey = self
            .survey_for(&order, Inventory::default(), departure.token, peer)
            .await?;
        let Answer::Prepared(answer) = peer
            .ask_once(question(survey.request.clone()), PREPARE_IN)
            .await?
        else {
            return Err(Failure::unreachable(peer.node));
        };
        let (mut target, plan) = survey.plan(peer, answer)?;
        let pids = blocking(move || selection.processes()).await?;
        let companions = (&*selection.companions, selection.companions.omitted());
        let forecast = self
            .module
            .forecast(
                &pids,
                companions,
                peer.node,
                &plan.directions.devices,
                &selection.manner(),
            )
            .await;
        target.forecast = Some(forecast.map_err(|e| failure(selection.pid, e))?);
        let foreseen = self.file_hashes.job(move |_| {
            survey.inventory.foresee(&Tree::of(selection), &target);
            Ok(DryRun {
                roots: selection.companions.roots(selection.pid),
                plan: survey.inventory.plan(selection.intent, Some(&target))?,
                target,
            })
        });
        foreseen.await.ok_or_else(busy)?
    }
}
