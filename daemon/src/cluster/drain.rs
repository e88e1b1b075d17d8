// SPDX-License-Identifier: MIT OR Apache-2.0

//! Drains a node: the programs of users move to other nodes and live on there without it, so that it can be rebooted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::time::Instant;
use unum_api::failure::Failure;

use super::detach_rest::Occasion;
use super::leftovers::Settled;
use super::move_away::Moves;
use super::reports::{
    Reports, ToCaller, answer_with, move_each, noting_who_stays, reporting, stays, warns,
};
use super::{Cluster, blocking};
use crate::base::next_kernel;
use crate::base::user::User;
use crate::process::proc;
use crate::process::programs::{self, Program};
use crate::process::service::Service;
use crate::transport::messages::{Answer, Drain, Request};
use crate::transport::peer::Replies;

/// How a node is to be drained.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// Only say which programs would move.
    pub dry_run: bool,
    /// A process whose program stays; 0 if there is none.
    pub spare: u32,
    /// After this time, no other move begins.
    pub within: Option<Duration>,
    /// Whether the node takes programs again, and gets these back, when it has booted.
    pub until_boot: bool,
    /// Names of the services of the machine that move, too.
    pub services: Vec<String>,
}

impl Cluster {
    /// Drains a node on behalf of the administrator `user`. This continues if nobody receives the reports any more.
    pub fn drain(self: &Arc<Self>, user: User, node: NodeId, plan: Plan) -> Reports {
        let cluster = Arc::clone(self);
        reporting(|to| async move {
            match node == cluster.own() {
                true => cluster.drain_this(user, plan, &to).await,
                false => cluster.drain_other(user, node, plan, &to).await,
            }
        })
    }

    /// Has the processes that are away do without this node, which is shutting down, and waits for their memory. Reports those that
    /// end with it nevertheless. Nothing moves, and no majority is needed.
    pub fn detach_for_shutdown(self: &Arc<Self>) -> Reports {
        let cluster = Arc::clone(self);
        reporting(|to| async move {
            if cluster.roles().await?.away.is_empty() {
                return Ok(());
            }
            // A process is detached only when its host has all its private memory.
            let detached = cluster.detach_rest(&[], Occasion::Shutdown, &to).await;
            let followed = cluster.wait_for_segments().await;
            detached.and(followed)
        })
    }

    /// Drains this node for an administrator of another one.
    pub(super) async fn drain_for(
        self: &Arc<Self>,
        user: User,
        plan: Plan,
        replies: &Replies,
    ) -> Result<Answer, Failure> {
        answer_with(self.drain(user, self.own(), plan), replies).await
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
            spare: plan.spare,
            until_boot: plan.until_boot,
            seconds: u32::try_from(seconds).unwrap_or(u32::MAX),
            services: plan.services,
        };
        self.relay_reports(node, Request::Drain(request), to).await
    }

    async fn drain_this(
        self: &Arc<Self>,
        user: User,
        plan: Plan,
        to: &ToCaller,
    ) -> Result<(), Failure> {
        let until = plan.within.map(|within| Instant::now() + within);
        let moves = &Arc::new(Moves::new(user, plan.dry_run, until));
        let named = self.named_services(&plan.services).await?;
        if let Ok(Some(release)) = blocking(next_kernel::without_module).await {
            let own = self.own();
            let warning = format!(
                "{own} boots Linux {release} next, which has no module ssi: it will be no node until it has"
            );
            let _ = to.send(Ok(warns(warning))).await;
        }
        if !plan.dry_run {
            self.cordon_for_drain(&plan).await?;
        }
        let (plan, services) = (&plan, &named);
        let work = |to| async move {
            self.move_programs(moves, plan.spare, services, &to).await?;
            if plan.dry_run {
                return Ok(BTreeSet::new());
            }
            self.must_be_cordoned()?;
            self.detach_rest(services, Occasion::Drain, &to).await
        };
        let (left, staying) = noting_who_stays(to, work).await;
        let settled = Settled {
            spare: plan.spare,
            left: left?,
            named,
            staying,
        };
        match plan.dry_run {
            true => Ok(()),
            false => self.report_leftovers(settled, to).await,
        }
    }

    /// Moves the programs that run here now, and reports what becomes of each.
    async fn move_programs(
        self: &Arc<Self>,
        moves: &Arc<Moves>,
        spare: u32,
        named: &[Service],
        to: &ToCaller,
    ) -> Result<(), Failure> {
        let (programs, spared) = self.programs(spare, named).await?;
        for program in spared {
            let why = "the command that drains the node runs in it";
            let _ = to.send(Ok(stays(program, why).into())).await;
        }
        let away = self.roles().await?.deputies;
        for pid in blocking(move || programs::tops_among(&away)).await? {
            if let Some(warning) = self.losses(moves.about(pid), &proc::comm(pid)).await {
                let _ = to.send(Ok(warns(warning))).await;
            }
        }
        let (programs, scattered) = self.movable(moves, programs, to).await;
        let move_one = move |program: Program| {
            let (cluster, moves, to) = (Arc::clone(self), Arc::clone(moves), to.clone());
            async move { cluster.drain_one(&moves, program, &to).await }
        };
        move_each(programs, to, move_one).await;
        // Now this node has the most room for their parts.
        for program in scattered {
            if let Some(report) = self.drain_scattered(moves, program, to).await {
                let _ = to.send(Ok(report.into())).await;
            }
        }
        Ok(())
    }

    /// The programs that users run here, and the one to which the process `spare` belongs, unless it has only started that.
    async fn programs(
        &self,
        spare: u32,
        named: &[Service],
    ) -> Result<(Vec<Program>, Vec<Program>), Failure> {
        let (roles, named) = (self.roles().await?, named.to_vec());
        let find = move || {
            let all = roles.here(named).programs().into_iter();
            let is_spared = |p: &Program| spare != 0 && proc::family(p.pid).contains(&spare);
            let (mut spared, others): (Vec<_>, Vec<_>) = all.partition(is_spared);
            let callers = proc::ancestors(spare);
            spared.retain(|p| proc::family(p.pid).iter().any(|pid| !callers.contains(pid)));
            (others, spared)
        };
        blocking(find).await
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
            match self.why(moves.about(program.pid), None).await {
                Ok(node) if node == self.own() => movable.push(program),
                // It has left or ended meanwhile.
                Ok(_) | Err(Failure::NoProcess(_)) => {}
                Err(f) if self.is_scattered(program.pid, &f).await => scattered.push(program),
                Err(f) => drop(to.send(Ok(stays(program, &f.to_string()).into())).await),
            }
        }
        (movable, scattered)
    }
}
