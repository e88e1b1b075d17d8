// SPDX-License-Identifier: MIT OR Apache-2.0

//! Moves one program of a drain to another node.

use std::collections::VecDeque;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::Reason;
use tokio::time::Instant;
use unum_api::choice::Policy;
use unum_api::failure::Failure;

use super::reports::{ToCaller, stays, warns};
use super::{About, Cluster, blocking};
use crate::base::user::User;
use crate::load::room::Room;
use crate::migration::steps::Phase;
use crate::process::proc;
use crate::process::programs::{self, Program};
use crate::transport::messages::{Drained, Migrated};

/// What the moves of one drain have in common.
#[derive(Debug)]
pub(super) struct Moves {
    /// The administrator who drains the node.
    pub(super) user: User,
    /// Only say where programs would move.
    pub(super) dry_run: bool,
    /// When no other move begins.
    until: Option<Instant>,
    /// The memory that other nodes have left.
    pub(super) room: Room,
}

impl Moves {
    pub(super) fn new(user: User, dry_run: bool, until: Option<Instant>) -> Self {
        Self {
            user,
            dry_run,
            until,
            room: Room::default(),
        }
    }

    /// The request of the administrator about a process.
    pub(super) fn about(&self, pid: u32) -> About {
        About::new(pid, self.user, false)
    }
}

pub(super) fn no_other_node() -> Failure {
    Failure::Unavailable("no other node takes programs".to_owned())
}

/// Whether a move has failed because the target cannot bind a listening socket.
fn cannot_listen(failure: &Failure) -> bool {
    let errno = u64::from(libc::EADDRNOTAVAIL.unsigned_abs());
    matches!(failure, Failure::Refused(r) if r.reason == Reason::TargetRefused && r.detail == errno)
}

/// Has `migrate` move a program that runs here to the first of these nodes that takes it with its listening unix sockets. If there is
/// none, these stay here: it is better to lose them than the program.
pub(super) async fn move_for_good<F>(
    about: About,
    nodes: &[NodeId],
    migrate: impl Fn(About, NodeId) -> F,
) -> Result<(NodeId, Migrated), Failure>
where
    F: Future<Output = Result<Migrated, Failure>>,
{
    let with_sockets = About {
        for_good: true,
        ..about
    };
    let mut attempts: VecDeque<_> = nodes.iter().map(|node| (*node, with_sockets)).collect();
    let mut refused = no_other_node();
    while let Some((node, attempt)) = attempts.pop_front() {
        match migrate(attempt, node).await {
            Ok(moved) => return Ok((node, moved)),
            Err(f) => refused = f,
        }
        if attempt.for_good && cannot_listen(&refused) {
            attempts.push_back((node, about));
        }
    }
    Err(refused)
}

impl Cluster {
    /// Moves a program away, or says where it would go. Returns nothing for one that has ended.
    pub(super) async fn drain_one(
        &self,
        moves: &Moves,
        program: Program,
        to: &ToCaller,
    ) -> Option<Drained> {
        let about = moves.about(program.pid);
        let done = match moves.dry_run {
            true => self.would_move(moves, about).await,
            false => self.move_away(moves, &program).await,
        };
        match done {
            Ok(report) => {
                let warning = match moves.dry_run {
                    true => self.likely_losses(program.pid).await,
                    false => self.losses(about, &program.comm).await,
                };
                if let Some(warning) = warning {
                    let _ = to.send(Ok(warns(warning))).await;
                }
                Some(Drained {
                    pid: program.pid,
                    comm: program.comm,
                    uid: program.uid,
                    ..report
                })
            }
            Err(Failure::NoProcess(_)) => None,
            Err(f) => Some(stays(program, &f.to_string())),
        }
    }

    /// The other nodes that may take a program, the best first.
    async fn others_for(&self, about: About) -> Result<Vec<NodeId>, Failure> {
        let nodes = self
            .choose(about.user, Some(about), Policy::default())
            .await?;
        let nodes = nodes.iter().map(|c| c.node);
        Ok(nodes.filter(|n| *n != self.own()).collect())
    }

    /// Takes room for a program on a node. Without room, the kernel there would end programs.
    pub(super) fn take_room(&self, room: &Room, node: NodeId, bytes: u64) -> Result<(), Failure> {
        let load = self
            .loads()
            .into_iter()
            .find_map(|(of, load)| load.filter(|_| of == node));
        if load.is_some_and(|(load, _)| room.take(node, bytes, load.available_bytes)) {
            return Ok(());
        }
        let text = format!(
            "{node} has no room for its {} MiB of memory",
            bytes.div_ceil(1 << 20)
        );
        Err(Failure::Unavailable(text))
    }

    /// Takes room, and keeps it if `attempt` succeeds.
    async fn with_room<T>(
        &self,
        room: &Room,
        (node, bytes): (NodeId, u64),
        attempt: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.take_room(room, node, bytes)?;
        attempt.await.inspect_err(|_| room.give_back(node, bytes))
    }

    /// Where a program would move, and with how much memory.
    async fn would_move(&self, moves: &Moves, about: About) -> Result<Drained, Failure> {
        let memory_bytes = blocking(move || programs::memory_bytes(about.pid)).await?;
        let mut refused = no_other_node();
        for node in self.others_for(about).await? {
            let ask = self.why(about, Some(node));
            match self.with_room(&moves.room, (node, memory_bytes), ask).await {
                Ok(_) => {
                    return Ok(Drained {
                        to: node.get().into(),
                        memory_bytes,
                        ..Drained::default()
                    });
                }
                Err(f) => refused = f,
            }
        }
        Err(refused)
    }

    /// Checks whether another move may begin.
    pub(super) fn may_begin(&self, moves: &Moves) -> Result<(), Failure> {
        if moves.until.is_some_and(|until| Instant::now() >= until) {
            return Err(Failure::Unavailable("no time was left for it".to_owned()));
        }
        self.must_be_cordoned()
    }

    /// Moves a program to the best other node that has room, and detaches it unless it is a service. Returns that node, and how long
    /// the program stood still.
    async fn move_away(&self, moves: &Moves, program: &Program) -> Result<Drained, Failure> {
        let turn = self.turns.take().await;
        // The next program can move while the memory of this one follows.
        let on_phase = |phase: &str| {
            if phase == Phase::Filling.name() {
                turn.end();
            }
        };
        self.may_begin(moves)?;
        let about = moves.about(program.pid);
        let others = self.others_for(about).await?;
        let look = move || (proc::family(about.pid), programs::memory_bytes(about.pid));
        let (family, bytes) = blocking(look).await?;
        let migrate = |attempt, node| {
            let migration = self.migrate(attempt, node, true, &on_phase);
            self.with_room(&moves.room, (node, bytes), migration)
        };
        let (node, moved) = move_for_good(about, &others, migrate).await?;
        turn.end();
        // A service may have several programs, and is detached as a whole.
        if program.service.is_none() {
            let _turn = self.turns.take().await;
            let own = family.into_iter().filter(|pid| self.own().allocates(*pid));
            self.detach(&own.collect::<Vec<_>>()).await?;
        }
        Ok(Drained {
            to: node.get().into(),
            stopped_us: moved.committed_us,
            ..Drained::default()
        })
    }
}
