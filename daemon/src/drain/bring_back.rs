// SPDX-License-Identifier: MIT OR Apache-2.0

//! Brings programs back to the node on which they were started, after it was drained and has booted.

use std::collections::BTreeSet;
use std::sync::Arc;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{HOME_DEPUTIES, ProcRecord, STATE_GUEST};
use tokio::task::JoinSet;
use unum_api::failure::Failure;

use super::copies::Returning;
use super::ledger::Ledger;
use super::move_away::without_sockets;
use super::{Drainer, convoys};
use crate::base::user::User;
use crate::migration::plan::listed;
use crate::placement::About;
use crate::placement::one_node::OneNode;
use crate::placement::reports::{
    Reports, ToCaller, answer_with, describe, move_each, reporting, send_all, stays, warns,
};
use crate::process::proc;
use crate::process::programs::{self, Program};
use crate::this_node::blocking;
use crate::transport::liveness::State;
use crate::transport::messages::ties::SendHome;
use crate::transport::messages::{self, Answer, Drained, Progress, Request};
use crate::transport::peer::Replies;

impl Drainer {
    /// Moves the programs home that live on without their home `node`, on behalf of the administrator `user`. This continues if
    /// nobody receives the reports any more.
    pub fn bring_back(self: &Arc<Self>, user: User, node: NodeId) -> Reports {
        let drainer = Arc::clone(self);
        reporting(|sender| async move {
            let mut asked = JoinSet::new();
            for peer in drainer.node.peers() {
                // A node that is down has no programs. It is named if it is only silent: they may come back later.
                if peer.node == node || peer.state() == State::Dead {
                    continue;
                }
                let (drainer, sender, host) = (Arc::clone(&drainer), sender.clone(), peer.node);
                asked.spawn(async move {
                    let request = SendHome {
                        uid: user.uid,
                        home: node.get().into(),
                    };
                    let request = Request::SendHome(request);
                    drainer
                        .placement
                        .relay_reports(host, request, &sender)
                        .await
                });
            }
            let mut done = match node == drainer.node.own() {
                true => Ok(()),
                false => drainer.send_home(user, node, &sender).await,
            };
            while let Some(answer) = asked.join_next().await {
                let answer = answer.map_err(|e| Failure::Unavailable(e.to_string()));
                done = done.and(answer.flatten());
            }
            done
        })
    }

    /// Sends programs home for an administrator of another node.
    pub(crate) async fn send_home_for(
        self: &Arc<Self>,
        request: SendHome,
        replies: &Replies,
    ) -> Result<Answer, Failure> {
        let unknown = || Failure::NoNode(request.home.to_string());
        let home = messages::node(request.home).ok_or_else(unknown)?;
        // The node of the user has checked that he is an administrator.
        let user = User {
            uid: request.uid,
            is_admin: true,
        };
        let drainer = Arc::clone(self);
        let reports = reporting(|to| async move { drainer.send_home(user, home, &to).await });
        answer_with(reports, replies).await
    }

    /// The warning that a program which has gone home still has files open on this node.
    async fn left_behind(&self, user: User, program: &Drained) -> Option<Progress> {
        let (own, pid, comm) = (self.node.own(), program.pid, program.comm.escape_debug());
        let ties = self
            .placement
            .ties(About::new(pid, user, false))
            .await
            .ok()?;
        let names = listed(&Ledger::new(own).files_here(ties))?;
        Some(warns(format!("{pid} {comm} still needs {own} for {names}")))
    }

    /// Moves programs home, in one image. It waits for all their pages, because this node may be the next to reboot.
    async fn move_home(
        &self,
        user: User,
        convoy: Vec<Program>,
        home: NodeId,
        to: &ToCaller,
    ) -> Result<Vec<Drained>, Failure> {
        let mut about = convoys::about(user, &convoy)?;
        let roots = about.companions.roots(about.pid).into_iter();
        let seen =
            blocking(move || Vec::from_iter(roots.map(|root| OneNode::of(&proc::family(root)))))
                .await?;
        let mut moved = loop {
            match self.placement.migrate(about, home, true, &|_| {}).await {
                Ok(moved) => break moved,
                Err(f) => about = without_sockets(about, &f).ok_or(f)?,
            }
        };
        if let Some(names) = listed(&moved.files_left.iter().cloned().collect()) {
            let warning = format!("{} has left {} without {names}", about.pid, self.node.own());
            send_all(to, [warns(warning)]).await;
        }
        let mut reports = Vec::new();
        for (program, one_node) in convoy.into_iter().zip(seen) {
            self.placement
                .note_sharing(
                    &one_node,
                    About::new(program.pid, user, false),
                    home,
                    &mut moved.note,
                )
                .await;
            let report = Drained {
                to: home.get().into(),
                stopped_us: moved.committed_us,
                note: std::mem::take(&mut moved.note),
                ..stays(program, "")
            };
            send_all(to, self.left_behind(user, &report).await).await;
            reports.push(report);
        }
        Ok(reports)
    }

    /// Moves the programs that run here and live on without their home `home` to that node.
    async fn send_home(
        self: &Arc<Self>,
        user: User,
        home: NodeId,
        to: &ToCaller,
    ) -> Result<(), Failure> {
        let records = self.node.records().await?;
        let is_meant = |r: &&ProcRecord| {
            r.state.get() == STATE_GUEST
                && r.home.get() == home.get()
                && r.at_home.get() != HOME_DEPUTIES
        };
        let guests = records.iter().filter(is_meant);
        let guests: BTreeSet<u32> = guests.map(|r| r.pid.get()).collect();
        let returning = Returning::of(guests.clone()).await?;
        let tops = blocking(move || programs::tops_among(&guests)).await?;
        let program = |Drained { pid, uid, comm, .. }| Program {
            pid,
            uid,
            comm,
            service: None,
        };
        let programs = tops.into_iter().map(describe).map(program).collect();
        let (mut all, alone) = self.convoys(user, programs).await?;
        all.extend(alone.into_iter().map(|program| vec![program]));
        let move_one = move |(size, convoy)| {
            let (drainer, to) = (Arc::clone(self), to.clone());
            async move {
                let _size = size;
                convoys::or_one_by_one(convoy, convoys::is_impossible, |all| {
                    drainer.move_home(user, all, home, &to)
                })
                .await
            }
        };
        if !all.is_empty() {
            let work = move_each(self.placement.sized(all).await?, to, move_one);
            self.placement.metering(to, drop, work).await;
        }
        returning.tidy(&self.node, home).await
    }
}
