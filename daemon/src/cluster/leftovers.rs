// SPDX-License-Identifier: MIT OR Apache-2.0

//! The end of a drain: waits for memory that other nodes still need, and names all that would end with this node.
//!
//! What a drain has done does not tell that. Meanwhile users start programs, and move theirs away and back.

use std::collections::BTreeSet;
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::time::{Instant, sleep};
use unum_api::failure::Failure;

use super::reports::{ToCaller, describe, stays};
use super::{Cluster, blocking};
use crate::module::failure;
use crate::process::proc;
use crate::process::programs::{self, Here, Program};
use crate::process::service::Service;
use crate::transport::liveness::State;
use crate::transport::messages::{Drained, Process};

/// Longest wait for memory that is on its way.
const MEMORY_IN: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_millis(200);

/// What a drain has dealt with.
#[derive(Debug)]
pub(super) struct Settled {
    /// A process whose program stays; 0 if there is none.
    pub(super) spare: u32,
    /// The services of the machine that count as programs.
    pub(super) named: Vec<Service>,
    /// The services that have left.
    pub(super) left: BTreeSet<Service>,
    /// The programs that were reported as staying.
    pub(super) staying: BTreeSet<u32>,
}

impl Cluster {
    /// Waits until no other node needs memory of this one. Then reports what would end with it, and was not reported yet.
    pub(super) async fn report_leftovers(
        &self,
        settled: Settled,
        to: &ToCaller,
    ) -> Result<(), Failure> {
        self.wait_for_memory().await?;
        self.wait_for_segments().await?;
        let Settled {
            spare,
            named,
            left,
            staying,
        } = settled;
        let (roles, reported) = (self.roles().await?, staying.clone());
        let look = move || {
            let mut tied = programs::tops_among(&roles.deputies);
            tied.retain(|pid| proc::ancestors(*pid).is_disjoint(&reported));
            let tied = Vec::from_iter(tied.into_iter().map(describe));
            (roles.here(named), tied, proc::ancestors(spare))
        };
        let (here, tied, callers) = blocking(look).await?;
        let is_new = |program: &Program| {
            // systemd runs commands in a service that it believes to have ended.
            let is_epilogue = program.service.as_ref().is_some_and(|s| left.contains(s));
            !staying.contains(&program.pid) && !callers.contains(&program.pid) && !is_epilogue
        };
        for program in self.running(here, is_new).await {
            let why = "it has started or come here meanwhile: drain the node again";
            let _ = to.send(Ok(stays(program, why).into())).await;
        }
        for process in tied {
            let why = "it has left meanwhile, and still needs this node: drain it again".to_owned();
            let _ = to.send(Ok(Drained { why, ..process }.into())).await;
        }
        self.must_be_cordoned()
    }

    /// The programs that are meant, without tasks that only remain of a process which has ended or moved on. Those end soon, unless
    /// their user has stopped them.
    async fn running(&self, mut here: Here, is_meant: impl Fn(&Program) -> bool) -> Vec<Program> {
        let (mut running, mut asked) = (Vec::new(), BTreeSet::new());
        loop {
            let mut programs = here.programs();
            programs.retain(|program| is_meant(program) && asked.insert(program.pid));
            if programs.is_empty() {
                return running;
            }
            for program in programs {
                let answer = self.module.why(program.pid, None, false, &[]).await;
                match answer.map_err(|e| failure(program.pid, e)) {
                    // Its children are programs of their own then.
                    Err(Failure::NoProcess(_)) => here.leave_out(program.pid),
                    _ => running.push(program),
                }
            }
        }
    }

    /// Waits until the memory that programs share between nodes has followed them.
    async fn wait_for_segments(&self) -> Result<(), Failure> {
        let until = Instant::now() + MEMORY_IN;
        while let left @ 1.. = self
            .module
            .leaving_segments()
            .await
            .map_err(|e| failure(0, e))?
        {
            if Instant::now() >= until {
                let text =
                    format!("{left} files in /dev/shm still have pages here that other nodes need");
                return Err(Failure::Unavailable(text));
            }
            sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Waits until no process on another node lacks memory that is still here, also of guests that have left.
    async fn wait_for_memory(&self) -> Result<(), Failure> {
        let until = Instant::now() + MEMORY_IN;
        loop {
            let all = self.list().await?;
            let own = u32::from(self.own().get());
            let is_here = |p: &&Process| p.memory_at == own || p.memory_at == 0;
            let lacks = |p: &&Process| p.missing_pages > 0 && p.node != own && is_here(p);
            let is_up = |node: &&NodeId| {
                let peer = self.peer_table().peer(**node);
                peer.is_some_and(|p| p.state() == State::Up)
            };
            let text = match (
                all.processes.iter().find(lacks),
                all.missing.iter().find(is_up),
            ) {
                (Some(one), _) => format!("process {} still lacks memory", one.pid),
                (None, Some(node)) => {
                    format!("{node} does not say whether its guests have all their memory")
                }
                (None, None) => return Ok(()),
            };
            if Instant::now() >= until {
                return Err(Failure::Unavailable(text));
            }
            sleep(PAUSE).await;
        }
    }
}
