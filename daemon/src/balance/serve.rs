// SPDX-License-Identifier: MIT OR Apache-2.0

//! Answers the requests about balancing: as a target, and as the home of a job.

use ssi::proto::id::NodeId;
use unum_api::failure::{Failure, bounded};

use super::ledger::is_resting;
use super::slots::Kind;
use super::targets::NO_SLOT;
use super::{Balancer, lock};
use crate::base::clock::now_ms;
use crate::base::user::User;
use crate::load::measure;
use crate::membership::local_state::LastMove;
use crate::migration::harmless::stays;
use crate::migration::logins;
use crate::placement::About;
use crate::placement::admission::admit_arrival;
use crate::process::proc;
use crate::transport::messages::balance::{Ask, Step, Told};
use crate::transport::messages::node;

impl Balancer {
    /// Answers `from`, which may be this node. `user` is the one who asks, as he counts here.
    pub(crate) async fn serve(&self, from: NodeId, user: User, ask: Ask) -> Result<Told, Failure> {
        let is_sound = [ask.demand, ask.bytes, ask.share, ask.rest_s]
            .iter()
            .all(|n| (0.0..1e18).contains(n));
        let step = Step::try_from(ask.step).ok().filter(|_| is_sound);
        let step = step.ok_or_else(|| {
            Failure::declined("bad-request", "no such step, or an impossible number")
        })?;
        let pid = ask.about.pid;
        if matches!(step, Step::Pin | Step::Unpin | Step::Explain) {
            About::new(pid, user, false).must_be_permitted()?;
        }
        match step {
            Step::Status => return Ok(self.own_status().await),
            Step::Explain => return self.explain(pid).await,
            Step::Software => {
                self.takes_part()?;
                let own = self.own_software().await?;
                return Ok(Told {
                    software: own.versions.clone(),
                    hash: own.hash,
                    ..Told::default()
                });
            }
            Step::Slot | Step::StartSlot => self.grant(&ask, step == Step::StartSlot).await?,
            Step::Consent => self.consent(from, &ask).await?,
            Step::SendHome => self.send_home(from, ask).await?,
            Step::Moved => self.note_move(from, ask),
            Step::Pin | Step::Unpin => self.ledger.pin(pid, user, step == Step::Pin).await?,
        }
        Ok(Told::default())
    }

    /// Asks the home of a process.
    pub(crate) async fn ask_home(&self, user: User, mut ask: Ask) -> Result<Told, Failure> {
        (ask.about.uid, ask.about.is_admin) = (user.uid, user.is_admin);
        match NodeId::of_pid(ask.about.pid).filter(|home| self.node.peer(*home).is_some()) {
            Some(home) => self.ask(home, ask).await,
            None => self.serve(self.node.own(), user, ask).await,
        }
    }

    /// Checks that this node takes the jobs of others.
    pub(super) async fn is_open(&self) -> Result<(), Failure> {
        self.takes_part()?;
        match logins::is_seat_in_use().await {
            true => Err(stays(format!(
                "somebody works at the keyboard of {}",
                self.node.own()
            ))),
            false => Ok(()),
        }
    }

    async fn grant(&self, ask: &Ask, is_start: bool) -> Result<(), Failure> {
        let (own, pid) = (self.node.own(), ask.about.pid);
        let home = NodeId::of_pid(pid).ok_or(Failure::NoProcess(pid))?;
        self.may_send()?;
        admit_arrival(
            &self.placement.incoming,
            Some(&self.node),
            home,
            &[ask.about.uid],
        )
        .await?;
        if home != own {
            self.is_open().await?;
            if self.own_software().await?.hash != ask.software {
                return Err(stays(format!("the software of {own} has changed")));
            }
        }
        let (load, mut slots) = (measure::now(), lock(&self.slots));
        slots.sweep();
        let (here, Ask { demand, bytes, .. }) = (slots.node(own, &load, is_start), ask.clone());
        let (fits, kind) = match is_start {
            true => (here.takes_start(ask.share), Kind::Coming),
            false => (
                here.share(demand) >= ask.share && here.room() >= bytes,
                Kind::Running { demand, bytes },
            ),
        };
        let full = || Failure::declined(NO_SLOT, format!("{own} has no room"));
        (fits && slots.add(pid, own, kind))
            .then_some(())
            .ok_or_else(full)
    }

    /// Whether a new job with this PID has got a slot here.
    pub(crate) fn expects_start(&self, pid: u32) -> bool {
        lock(&self.slots).kind(pid) == Some(Kind::Coming)
    }

    /// That job has its task now, or does not come.
    pub(crate) fn start_prepared(&self, pid: u32) {
        lock(&self.slots).add(pid, self.node.own(), Kind::Started);
    }

    /// Checks that a job of this node may leave `host`.
    pub(super) async fn consent(&self, host: NodeId, ask: &Ask) -> Result<(), Failure> {
        let pid = ask.about.pid;
        self.takes_part()?;
        self.ledger.must_be_free(pid).await?;
        let last = self.ledger.last_move(pid);
        if last.is_none() && host != self.node.own() && !ask.for_memory {
            return Err(stays(format!("a user or a drain has moved it to {host}")));
        }
        match last.filter(|last| !ask.is_urgent && is_resting(last)) {
            Some(last) => Err(stays(format!(
                "it stays for {:.0} s after its last move",
                last.rest_s
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn note_move(&self, from: NodeId, ask: Ask) {
        if let Some(to) = node(ask.about.to).filter(|_| proc::exists(ask.about.pid)) {
            let last = LastMove {
                from: from.get(),
                to: to.get(),
                at_ms: now_ms(),
                rest_s: ask.rest_s,
                for_memory: ask.for_memory,
                why: bounded(ask.why),
            };
            self.ledger.note(ask.about.pid, last);
        }
    }
}
