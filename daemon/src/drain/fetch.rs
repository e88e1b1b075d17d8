// SPDX-License-Identifier: MIT OR Apache-2.0

//! A program that has left earlier may still have files open here. Only a move for good takes them along, so a drain fetches the
//! program, and moves it again.

use std::collections::{BTreeMap, BTreeSet};

use unum_api::failure::Failure;

use super::ledger::files_of;
use super::moves_of_drain::Moves;
use super::{Drainer, losses};
use crate::base::user::User;
use crate::migration::route::Route;
use crate::migration::split_files::logs_on_nfs;
use crate::placement::reports::{ToCaller, notes, send_all, stays, warns};
use crate::process::object::Object;
use crate::process::proc;
use crate::process::programs::{Here, Program};
use crate::process::service::Service;
use crate::this_node::blocking;
use crate::transport::messages::Drained;
use crate::transport::messages::ties::Dependent;

/// Whether an open file may go along. Pipes, devices and connections have stayed because they lead to others.
fn may_go_along(file: &Object) -> bool {
    match file {
        Object::File(path) => !path.starts_with("/dev/") || path.starts_with("/dev/shm/"),
        Object::Socket { own, peer, .. } => own.is_some() && peer.is_none(),
        _ => false,
    }
}

impl Drainer {
    /// Brings the programs home that append to a file on NFS together with programs on another node. This node makes all their appends,
    /// and only a convoy can do without it.
    pub(super) async fn fetch_appenders(
        &self,
        moves: &Moves,
        named: &[Service],
        to: &ToCaller,
    ) -> Result<(), Failure> {
        let (own, roles) = (self.node.own(), self.node.roles().await?);
        if moves.until.is_some() || roles.deputies.is_empty() {
            return Ok(());
        }
        let here = move || Vec::from_iter(proc::all().filter(|pid| !roles.away.contains(pid)));
        let (told, _) = losses::ask_nodes(self, moves).await;
        let mut logs = BTreeMap::from([(own, blocking(move || logs_on_nfs(&here())).await?)]);
        for (node, told) in &told {
            let all = told.programs.iter().flat_map(|program| &program.logs);
            logs.insert(*node, all.cloned().collect());
        }
        let mut shared = BTreeMap::new();
        for (host, told) in &told {
            let is_shared = |path: &&String| {
                logs.iter()
                    .any(|(node, logs)| node != host && logs.contains(*path))
            };
            for program in &told.programs {
                let log = program.logs.iter().chain(&program.files).find(is_shared);
                shared.extend(log.map(|log| (program.pid, log.escape_debug().to_string())));
            }
        }
        for program in self
            .programs_among(shared.keys().copied().collect(), named)
            .await?
        {
            let (pid, comm, about) = (
                program.pid,
                program.comm.escape_debug(),
                moves.about(program.pid),
            );
            let came = match moves.dry_run {
                true => self.placement.why(about, Some(own)).await.map(drop),
                false => self
                    .placement
                    .migrate(about, own, true, &|_| {})
                    .await
                    .map(drop),
            };
            let what = format!(
                "{pid} {comm} appends to {} with programs on other nodes",
                shared[&pid]
            );
            let report = match came {
                Ok(()) => notes(format!("{what}, so it first comes to {own}")),
                Err(Failure::NoProcess(_)) => continue,
                Err(f) => warns(format!(
                    "{what}, and may lose lines, because it cannot join them: {f}"
                )),
            };
            send_all(to, [report]).await;
        }
        Ok(())
    }

    /// Moves those of the programs that are `away` again for which that may help, and reports what the others lose.
    pub(super) async fn settle_earlier(
        &self,
        moves: &Moves,
        mut away: Vec<Dependent>,
        named: &[Service],
        to: &ToCaller,
    ) -> Result<(), Failure> {
        // A program that is at home when the time is over would lose more than a file.
        let is_worth =
            |p: &&Dependent| moves.until.is_none() && files_of(p).iter().any(may_go_along);
        let wanted = BTreeSet::from_iter(away.iter().filter(is_worth).map(|p| p.pid));
        for program in self.programs_among(wanted, named).await? {
            let Some(report) = self.fetch(moves, program, to).await else {
                continue;
            };
            let its = away.extract_if(.., |p| p.pid == report.pid).next();
            if let Some(its) = its.filter(|_| moves.dry_run) {
                // Only a program that is here can be rehearsed.
                let warning = moves
                    .ledger()
                    .loss(its.pid, &its.comm, "may lose", &files_of(&its));
                send_all(to, warning).await;
            }
            send_all(to, [report.into()]).await;
        }
        // These were gathered, and have had their warnings with their programs.
        away.retain(|p| !moves.ledger().has_moved(p.pid));
        losses::report_dependents(self, moves, away, to).await
    }

    /// Those of these processes that have deputies here, and that no other program has started.
    async fn programs_among(
        &self,
        pids: BTreeSet<u32>,
        named: &[Service],
    ) -> Result<Vec<Program>, Failure> {
        if pids.is_empty() {
            return Ok(Vec::new());
        }
        let (roles, named) = (self.node.roles().await?, named.to_vec());
        let find = move || {
            let mut all =
                Here::look(&(&roles.away - &roles.deputies), &roles.guests, named).programs();
            all.retain(|p| pids.contains(&p.pid) && roles.deputies.contains(&p.pid));
            all
        };
        blocking(find).await
    }

    /// Returns nothing if the program is where it was, or has ended.
    async fn fetch(&self, moves: &Moves, program: Program, to: &ToCaller) -> Option<Drained> {
        let (pid, own) = (program.pid, self.node.own());
        let Ok(Route::Node(host)) = self.placement.route(pid).await else {
            return None;
        };
        // It must be able to go back, and this node must take it.
        let user = User {
            uid: program.uid,
            is_admin: false,
        };
        self.placement.would_take(host, user, None).await.ok()?;
        self.placement.why(moves.about(pid), Some(own)).await.ok()?;
        let before = stays(program.clone(), "");
        if moves.dry_run {
            return Some(Drained {
                to: host.get().into(),
                note: format!("it runs there, and first comes to {own} for its files"),
                ..before
            });
        }
        self.may_begin(moves).ok()?;
        let go = |node| {
            self.placement
                .migrate(moves.about(pid), node, true, &|_| {})
        };
        go(own).await.ok()?;
        moves.ledger().fetched_from.insert(pid, host);
        let report = self.drain_one(moves, program, to).await?;
        if report.to == 0 && go(host).await.is_ok() {
            moves.ledger().watch(&before);
            return None;
        }
        Some(report)
    }
}
