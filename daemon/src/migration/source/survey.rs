// SPDX-License-Identifier: MIT OR Apache-2.0

//! The first steps of every move, image and dry run: the inventory of the running processes, and the request for their arrival.

use std::sync::Arc;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::FileId;
use unum_api::failure::Failure;

use super::files::mapped_files;
use super::{Order, OutgoingMigrations, busy};
use crate::migration::carry::outgoing::{Luggage, Outcome};
use crate::migration::intent::{Accepts, Intent};
use crate::migration::plan::Plan;
use crate::migration::state::{Inventory, Selection, Stage, Target, Tree};
use crate::migration::{members, network, other_users, sessions, tree_user};
use crate::module::failure;
use crate::process::proc::{self, Mark};
use crate::process::{clocks, wrappers};
use crate::this_node::blocking;
use crate::transport::messages::plan::Needs;
use crate::transport::messages::{File, Prepare, Prepared};
use crate::transport::peer::Peer;

/// What is known of a move before its target has answered.
pub(super) struct Survey {
    intent: Intent,
    pub inventory: Inventory,
    pub request: Prepare,
    /// The temporary files that a live move copies.
    pub luggage: Option<Arc<Luggage>>,
}

impl Survey {
    fn carried(&self) -> Option<Outcome> {
        self.luggage.as_ref().map(|luggage| luggage.outcome())
    }

    /// Plans the move by the answer of its target.
    pub(super) fn plan(
        &self,
        peer: &Peer,
        mut answer: Prepared,
    ) -> Result<(Target, Plan), Failure> {
        let fit = answer
            .fit
            .take()
            .filter(|_| answer.equal.len() == self.request.files.len());
        let target = Target {
            node: peer.node,
            fit: *fit.ok_or_else(|| Failure::unreachable(peer.node))?,
            answer,
            processors: peer.load().map(|load| load.0.processors),
            carried: self.carried(),
            forecast: None,
        };
        let plan = self.inventory.plan(self.intent, Some(&target))?;
        Ok((target, plan))
    }

    /// The processes run at the target.
    pub(super) async fn commit(&self) {
        if let Some(luggage) = &self.luggage {
            luggage.commit().await;
        }
    }

    /// The plan of a move as it was carried out. Blocks.
    pub(super) fn review(mut self, mut target: Target) -> Option<Plan> {
        self.inventory.review();
        target.carried = self.carried();
        self.inventory.plan(self.intent, Some(&target)).ok()
    }
}

/// The part of a request that says where the processes run: their sessions and their floating address. Blocks.
fn surroundings(
    Tree {
        selection, pids, ..
    }: &Tree,
) -> Prepare {
    // Each program of a convoy keeps its own session.
    let session = match selection.companions.is_empty() {
        true => sessions::of(pids),
        false => sessions::of(&proc::family(selection.pid)),
    };
    Prepare {
        session: session.map(Box::new),
        companions: selection.companions.describe(selection.pid),
        address: network::address_of(selection.pid).map(Into::into),
        ..Prepare::default()
    }
}

/// Adds to a request who the processes are, and their clocks.
async fn identify(
    request: Prepare,
    selection: Selection,
    seen: &Mark,
    is_admin: bool,
) -> Result<Prepare, Failure> {
    let Selection { pid, intent, .. } = selection;
    let is_parked = intent.accepts == Accepts::Anything;
    let (user, pids) = blocking(move || (tree_user::of(pid), selection.processes())).await?;
    let user = user.ok_or(Failure::NoProcess(pid))?;
    let (owner, mut others) = members::owner(pids.clone(), is_admin, is_parked).await?;
    if !intent.forwards {
        others = other_users::with_logins(others, pids, is_parked).await?;
    }
    if let Some(others) = &mut others {
        others.asks_sudoers = !intent.is_last_chance;
    }
    // The clocks are read last, because at the target they lag by the time that the request takes.
    let clocks = clocks::of(pid);
    Ok(Prepare {
        pid,
        home: NodeId::of_pid(pid).unwrap_or(selection.from).get().into(),
        comm: proc::comm(pid),
        monotonic_ns: clocks.monotonic_ns,
        boottime_ns: clocks.boottime_ns,
        uids: wrappers::user_of(pid)
            .into_iter()
            .chain(seen.acts_as.clone())
            .collect(),
        fsuid: user.uid,
        fsgid: user.gid,
        groups: user.groups,
        owner: Some(Box::new(owner.into())),
        needs: Some(Box::new(Needs {
            others,
            for_good: !intent.forwards,
            ..Needs::default()
        })),
        ..request
    })
}

impl OutgoingMigrations {
    /// Completes an inventory, and makes the request.
    async fn survey(
        &self,
        selection: Selection,
        inventory: Inventory,
        seen: &Mark,
        is_admin: bool,
        mapped: Vec<(FileId, File)>,
        luggage: Option<Arc<Luggage>>,
    ) -> Result<Survey, Failure> {
        let intent = selection.intent;

        let carried = luggage.as_ref().map(|luggage| luggage.outcome().open);
        let surveyed = self.file_hashes.job(move |_| {
            let mut tree = Tree::of(selection);
            tree.mapped = mapped;
            tree.carried = carried.unwrap_or_default();
            // The sessions are read first, so that the survey checks the bindings that are sent.
            let request = surroundings(&tree);
            inventory
                .survey(&tree, Stage::Full)
                .map(|inventory| (inventory, request))
        });
        let (inventory, request) = surveyed.await.ok_or_else(busy)??;
        let mut request = identify(request, selection, seen, is_admin).await?;
        inventory.request(&mut request);
        Ok(Survey {
            intent,
            inventory,
            request,
            luggage,
        })
    }

    /// Surveys for a live move to `peer`, which first gets the temporary files that go along.
    pub(super) async fn survey_for(
        &self,
        order: &Order,
        mut inventory: Inventory,
        token: u64,
        peer: &Peer,
    ) -> Result<Survey, Failure> {
        let selection = order.selection;
        let mapped = mapped_files(&self.file_hashes, selection)
            .await
            .ok_or_else(busy)??;
        let mut luggage = None;
        if let Some(scope) = selection.files {
            // A quick refusal spares the copying.
            inventory = inventory.check(selection, Stage::Quick).await?;
            let pids = blocking(move || selection.processes()).await?;
            luggage =
                Some(Luggage::pack(pids, scope, order.home, token, peer, selection.is_dry).await?);
        }
        let surveyed = self
            .survey(
                selection,
                inventory,
                &order.seen,
                order.limited.is_none(),
                mapped,
                luggage.clone(),
            )
            .await;
        if let Some(luggage) = luggage.filter(|_| surveyed.is_err() && !selection.is_dry) {
            luggage.undo().await;
        }
        let mut survey = surveyed?;
        let request = &mut survey.request;
        request.token = token;
        request.series = order.series;
        request.needs.get_or_insert_default().memory_first = order.is_far && !selection.is_dry;
        if !peer.knows_openers() {
            tree_user::guard_older_module(request);
        }
        Ok(survey)
    }

    /// Plans an image, once all memory of the processes is here. Also returns the request that a restart makes.
    pub(crate) async fn plan_image(
        &self,
        selection: Selection,
        is_admin: bool,
    ) -> Result<(Prepare, Plan), Failure> {
        let seen = Mark::now(selection.pid).ok_or(Failure::NoProcess(selection.pid))?;
        self.wait_whole(selection, &drop).await?;
        let mapped = mapped_files(&self.file_hashes, selection)
            .await
            .ok_or_else(busy)??;
        let mut survey = self
            .survey(
                selection,
                Inventory::default(),
                &seen,
                is_admin,
                mapped,
                None,
            )
            .await?;
        // Its PID says nothing about its home.
        let is_older = self.module.is_older(selection.pid).await;
        if is_older.map_err(|e| failure(selection.pid, e))? {
            survey.request.home = NodeId::ALONE.get().into();
        }
        Ok((
            survey.request,
            survey.inventory.plan(selection.intent, None)?,
        ))
    }
}
