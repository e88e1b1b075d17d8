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
use crate::process::proc;
use crate::process::programs::{self, Program};
use crate::transport::messages::{Drained, Migrated};

fn no_other_node() -> Failure {
    Failure::Unavailable("no other node takes programs".to_owned())
}

/// Whether a move has failed because the target cannot bind a listening socket.
fn cannot_listen(failure: &Failure) -> bool {
    let errno = u64::from(libc::EADDRNOTAVAIL.unsigned_abs());
    matches!(failure, Failure::Refused(r) if r.reason == Reason::TargetRefused && r.detail == errno)
}

impl Cluster {
    /// Moves a program away, or says where it would go. Returns nothing for one that has ended.
    pub(super) async fn drain_one(
        &self,
        user: User,
        program: Program,
        dry_run: bool,
        until: Option<Instant>,
        to: &ToCaller,
    ) -> Option<Drained> {
        let about = About::new(program.pid, user, false);
        let done = match dry_run {
            true => self.would_move(about).await,
            false => self.move_away(&program, about, until).await,
        };
        match done {
            Ok(report) => {
                let warning = match dry_run {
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
        Ok(nodes
            .iter()
            .map(|c| c.node)
            .filter(|n| *n != self.own())
            .collect())
    }

    /// Where a program would move, and with how much memory.
    async fn would_move(&self, about: About) -> Result<Drained, Failure> {
        let mut refused = no_other_node();
        for node in self.others_for(about).await? {
            match self.why(about, Some(node)).await {
                Ok(_) => {
                    return Ok(Drained {
                        to: node.get().into(),
                        memory_bytes: blocking(move || programs::memory_bytes(about.pid)).await?,
                        ..Drained::default()
                    });
                }
                Err(f) => refused = f,
            }
        }
        Err(refused)
    }

    /// Moves a program to the best other node, and detaches it unless it is a service. Returns that node, and how long the
    /// program stood still.
    async fn move_away(
        &self,
        program: &Program,
        about: About,
        until: Option<Instant>,
    ) -> Result<Drained, Failure> {
        if until.is_some_and(|until| Instant::now() >= until) {
            return Err(Failure::Unavailable("no time was left for it".to_owned()));
        }
        self.must_be_cordoned()?;
        let others = self.others_for(about).await?;
        let family = blocking(move || proc::family(about.pid)).await?;
        let (node, moved) = self.move_for_good(about, &others, true).await?;
        // A service may have several programs, and is detached as a whole.
        if program.service.is_none() {
            let own = family.into_iter().filter(|pid| self.own().allocates(*pid));
            self.detach(&own.collect::<Vec<_>>()).await?;
        }
        Ok(Drained {
            to: node.get().into(),
            stopped_us: moved.committed_us,
            ..Drained::default()
        })
    }

    /// Moves a program that runs here to the first of these nodes that takes it with its listening unix sockets. If there is none,
    /// these stay here: it is better to lose them than the program.
    pub(super) async fn move_for_good(
        &self,
        about: About,
        nodes: &[NodeId],
        wait: bool,
    ) -> Result<(NodeId, Migrated), Failure> {
        let with_sockets = About {
            for_good: true,
            ..about
        };
        let mut attempts: VecDeque<_> = nodes.iter().map(|node| (*node, with_sockets)).collect();
        let mut refused = no_other_node();
        while let Some((node, attempt)) = attempts.pop_front() {
            match self.migrate(attempt, node, wait, &|_| {}).await {
                Ok(moved) => return Ok((node, moved)),
                Err(f) => refused = f,
            }
            if attempt.for_good && cannot_listen(&refused) {
                attempts.push_back((node, about));
            }
        }
        Err(refused)
    }
}
