// SPDX-License-Identifier: MIT OR Apache-2.0

//! Drains a program of which some processes run on other nodes, such as a shell with a job of `ssictl run`. A family moves only as a
//! whole, so these come home first.

use std::collections::BTreeSet;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::Reason;
use unum_api::choice::Policy;
use unum_api::failure::Failure;

use super::Drainer;
use super::move_away::no_other_node;
use super::moves_of_drain::Moves;
use crate::base::user::User;
use crate::migration::plan::memory;
use crate::migration::route::Route;
use crate::placement::moves::REHEARSE_IN;
use crate::placement::reports::{ToCaller, stays, stays_for, warns};
use crate::placement::room::Room;
use crate::process::proc;
use crate::process::programs::{self, Program};
use crate::this_node::blocking;
use crate::transport::messages::plan::Fit;
use crate::transport::messages::{Answer, Drained, Request};

/// A process of a program that has moved without the others, with its descendants.
#[derive(Clone, Copy, Debug)]
struct Part {
    pid: u32,
    host: NodeId,
    memory_bytes: u64,
}

fn cannot_come(pid: u32, why: &Failure) -> Failure {
    let text = format!(
        "its process {pid} runs on another node, and cannot come home to move with it: {why}"
    );
    match why.declined_as() {
        Some(code) => Failure::declined(code, text),
        None => Failure::Unavailable(text),
    }
}

impl Drainer {
    /// Whether a program was refused because some of its processes run on other nodes.
    pub(super) async fn is_scattered(&self, pid: u32, refusal: &Failure) -> bool {
        matches!(refusal, Failure::Refused(r) if r.reason == Reason::Moving)
            && self
                .away_below(pid)
                .await
                .is_ok_and(|away| !away.is_empty())
    }

    /// Like [`Drainer::drain_one`], for such a program. If it stays, its parts go back to where they were, while moves may begin.
    /// One such program may be drained at a time: this node needs room for it.
    pub(super) async fn drain_scattered(
        &self,
        moves: &Moves,
        program: Program,
        to: &ToCaller,
    ) -> Option<Drained> {
        let (parts, node, memory_bytes) = match self.plan_gathering(moves, &program).await {
            Ok(plan) => plan,
            Err(f) => return Some(stays_for(program, &f)),
        };
        if moves.dry_run {
            let (pid, comm) = (program.pid, program.comm.escape_debug());
            let warning = format!(
                "{pid} {comm} has processes on other nodes: whether it can move shows only when they have come home"
            );
            let _ = to.send(Ok(warns(warning))).await;
            let to = node.get().into();
            return Some(Drained {
                to,
                memory_bytes,
                ..stays(program, "")
            });
        }
        // Its move takes room by itself.
        moves.room.give_back(node, program.uid, memory_bytes);
        let mut at_home = Vec::new();
        let report = match self.gather(moves, &parts, &mut at_home).await {
            Ok(()) => self.drain_one(moves, program, to).await,
            Err(f) => Some(stays_for(program, &f)),
        };
        if report.as_ref().is_none_or(|report| report.to == 0) {
            for Part { pid, host, .. } in at_home {
                if self.may_begin(moves).is_err() {
                    break;
                }
                // If that fails, it stays as a part of its program.
                let about = moves.about(pid);
                let _ = self.placement.migrate(about, host, true, &|_| {}).await;
            }
        }
        report
    }

    /// Takes room by the last load of a node. A program that is not in one place cannot be rehearsed.
    fn take_room(&self, room: &Room, node: NodeId, uid: u32, bytes: u64) -> Result<(), Failure> {
        let mut loads = self.placement.loads.all().into_iter();
        let load = loads.find_map(|(of, load)| load.filter(|_| of == node));
        let machine_room = load.map_or(0, |load| load.0.available_bytes);
        room.take(
            node,
            uid,
            &Fit {
                bytes,
                machine_room,
                ..Fit::default()
            },
        )
    }

    /// The descendants of a process that have moved without their parents.
    async fn away_below(&self, pid: u32) -> Result<Vec<u32>, Failure> {
        let deputies = self.node.roles().await?.deputies;
        let find =
            move || programs::tops_among(&(&BTreeSet::from_iter(proc::family(pid)) & &deputies));
        blocking(find).await
    }

    /// Checks that the parts of a program can come home, and takes room for all of it on another node. Returns the parts, that node,
    /// and the bytes.
    async fn plan_gathering(
        &self,
        moves: &Moves,
        program: &Program,
    ) -> Result<(Vec<Part>, NodeId, u64), Failure> {
        let (mut parts, here) = (Vec::new(), Room::default());
        let root = program.pid;
        let mut bytes = blocking(move || memory::of_tree(root)).await?;
        for pid in self.away_below(root).await? {
            match self.part(moves, pid, &here).await {
                Ok(part) => {
                    bytes = bytes.saturating_add(part.memory_bytes);
                    parts.push(part);
                }
                // It has ended meanwhile.
                Err(Failure::NoProcess(_)) => {}
                Err(f) => return Err(cannot_come(pid, &f)),
            }
        }
        let user = User {
            uid: program.uid,
            is_admin: false,
        };
        let nodes = self.placement.choose(user, None, Policy::default()).await?;
        let mut refused = no_other_node();
        let nodes = nodes.iter().map(|c| c.node);
        for node in nodes.filter(|node| *node != self.node.own()) {
            match self.take_room(&moves.room, node, program.uid, bytes) {
                Ok(()) => return Ok((parts, node, bytes)),
                Err(f) => refused = f,
            }
        }
        Err(refused)
    }

    /// Asks the host of a process whether it could come home, and takes room for it `here`.
    async fn part(&self, moves: &Moves, pid: u32, here: &Room) -> Result<Part, Failure> {
        let Route::Node(host) = self.placement.route(pid).await? else {
            return Err(Failure::NoProcess(pid));
        };
        let about = moves.about(pid);
        let request = Request::Why(about.pass_on(Some(self.node.own()), false));
        let peer = self.placement.next(about, host)?;
        let Answer::Movable(movable) = peer.ask_once(request, REHEARSE_IN).await? else {
            return Err(Failure::unreachable(host));
        };
        let memory_bytes = movable.memory_bytes;
        self.take_room(here, self.node.own(), moves.user.uid, memory_bytes)?;
        Ok(Part {
            pid,
            host,
            memory_bytes,
        })
    }

    /// Moves these parts home. Adds each that has come to `at_home`.
    async fn gather(
        &self,
        moves: &Moves,
        parts: &[Part],
        at_home: &mut Vec<Part>,
    ) -> Result<(), Failure> {
        for part in parts {
            self.may_begin(moves)?;
            let (about, own) = (moves.about(part.pid), self.node.own());
            match self.placement.migrate(about, own, true, &|_| {}).await {
                Ok(_) => at_home.push(*part),
                Err(Failure::NoProcess(_)) => {}
                Err(f) => return Err(cannot_come(part.pid, &f)),
            }
        }
        Ok(())
    }
}
