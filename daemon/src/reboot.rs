// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reboots all nodes, one after the other: each is drained, boots, and gets its programs back.
//!
//! No node coordinates this. A record in the replicated state says whose turn it is, and that node takes its own steps. The others
//! only halt the run if it takes too long. The record is changed by compare-and-swap, and each step can be repeated after a crash.

mod decide;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzzing;
mod harm;
mod machine;
mod record;
mod requests;
#[cfg(test)]
mod tests;
mod window;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use unum_api::failure::Failure;
use unum_state::State;
use unum_state::health::Problem;

use self::decide::{Action, Local, Outcome, Seen};
pub(crate) use self::harm::must_run;
use self::machine::Machine;
use self::record::{Record, Run, Turn, revision};
use crate::base::audit::{DONE, Event};
use crate::base::clock::now_ms;
use crate::base::config::Config;
use crate::drain::Drainer;
use crate::this_node::{ThisNode, blocking};

/// Pause between two looks of the node whose turn it is.
const IN_TURN: Duration = Duration::from_secs(2);
/// The same for the other nodes.
const IN_RUN: Duration = Duration::from_secs(15);
/// The same if there is only a window.
const WITH_WINDOW: Duration = Duration::from_secs(60);

/// This node's part in the reboots of the cluster.
#[derive(Debug)]
pub struct Rebooter {
    node: Arc<ThisNode>,
    drainer: Arc<Drainer>,
    machine: Option<Machine>,
}

/// What a node keeps from one look to the next.
struct Memory {
    revision: u64,
    waits_since: Instant,
    outcome: Option<Outcome>,
}

impl Rebooter {
    pub(crate) fn new(node: &Arc<ThisNode>, drainer: &Arc<Drainer>, config: &Config) -> Self {
        Self {
            node: Arc::clone(node),
            drainer: Arc::clone(drainer),
            machine: Machine::of(config),
        }
    }

    /// Runs for as long as the node does. `problems` asks all nodes what is wrong with the cluster.
    pub(crate) async fn tend<F>(&self, problems: impl Fn() -> F)
    where
        F: Future<Output = Result<Vec<Problem>, Failure>>,
    {
        let Ok(mut states) = self.node.membership().map(|m| m.watch()) else {
            return;
        };
        let mut memory = Memory {
            revision: 0,
            waits_since: Instant::now(),
            outcome: None,
        };
        let mut complaint = None;
        loop {
            let before = memory.outcome.clone();
            let pause = self.look(&mut memory, problems()).await;
            if pause.is_err() {
                // Only a successful drain goes out of date.
                memory.outcome = before.filter(|outcome| !matches!(outcome, Outcome::Drained(_)));
            }
            let said = pause.as_ref().err().map(Failure::to_string);
            if let Some(text) = said.as_ref().filter(|_| said != complaint) {
                tracing::info!("the reboot of the cluster is delayed: {text}");
            }
            complaint = said;
            let changed = states.wait_for(|state| revision(state) != memory.revision);
            if let Ok(Err(_)) = timeout(pause.unwrap_or(IN_TURN), changed).await {
                return;
            }
        }
    }

    /// Takes the next step, if there is one. Returns the time until the next look.
    async fn look(
        &self,
        memory: &mut Memory,
        problems: impl Future<Output = Result<Vec<Problem>, Failure>>,
    ) -> Result<Duration, Failure> {
        let (membership, own) = (self.node.membership()?, self.node.own());
        let (mut state, outcome) = (membership.state(), memory.outcome.take());
        if revision(&state) != memory.revision {
            (memory.revision, memory.waits_since) = (revision(&state), Instant::now());
        }
        let record = Record::of(&state).unwrap_or_default();
        let active = record.active();
        if active.is_none() && record.schedule.is_none() {
            self.announce(None).await;
            return Ok(Duration::MAX);
        }
        let local = self.local().await?;
        self.announce(decide::notice(&record, own, local.need.is_some()))
            .await;
        let waited = memory.waits_since.elapsed();
        let in_turn = active.filter(|(_, turn)| turn.node == own);
        let is_late = active.is_some_and(|(run, _)| {
            run.halt.is_none() && waited.as_secs() >= run.options.timeout_s
        });
        let mut trouble = None;
        if in_turn.is_some() || is_late {
            trouble = trouble_among(&problems.await?);
            // A node that has just started knows only an old state.
            state = membership.read().await?;
            if revision(&state) != memory.revision {
                memory.outcome = outcome;
                return Ok(IN_TURN);
            }
        }
        let seen = Seen {
            own,
            state: &state,
            local,
            now_ms: now_ms(),
            trouble,
            waited,
            outcome,
        };
        memory.outcome = match (decide::decide(&record, &seen), in_turn) {
            (Action::Write(run), _) => {
                self.advance(&state, &record, run).await?;
                return Ok(IN_TURN);
            }
            (Action::Reboot(run), _) => {
                self.advance(&state, &record, run).await?;
                let machine = self.machine;
                blocking(move || machine?.reboot())
                    .await?
                    .map(Outcome::NotRebooted)
            }
            (Action::Drain, Some((run, turn))) => Some(self.drain(run, turn).await),
            (Action::Return, _) => Some(Outcome::Returned {
                all: self.drainer.take_back().await,
            }),
            (_, Some(_)) => return Ok(IN_TURN),
            (_, None) => return Ok(active.map_or(WITH_WINDOW, |_| IN_RUN)),
        };
        memory.waits_since = Instant::now();
        Ok(Duration::ZERO)
    }

    async fn local(&self) -> Result<Local, Failure> {
        let machine = self.machine;
        let local = blocking(move || machine::look(machine)).await?;
        local.map_err(|e| Failure::Unavailable(e.to_string()))
    }

    /// Drains this node. If the run is halted meanwhile, uncordoning the node ends the drain.
    async fn drain(&self, run: &Run, turn: &Turn) -> Outcome {
        let is_halted = || {
            let record = self.node.membership().and_then(|m| Record::of(&m.state()));
            record.is_ok_and(|record| record.run.is_none_or(|run| run.halt.is_some()))
        };
        let interrupt = async {
            loop {
                sleep(IN_TURN).await;
                if !turn.was_cordoned && is_halted() {
                    let _ = self.drainer.uncordon_this().await;
                }
            }
        };
        tokio::select! {
            outcome = harm::drain(&self.drainer, turn.node, &run.options) => outcome,
            never = interrupt => never,
        }
    }

    /// Stores the next version of the run, and logs the step.
    async fn advance(&self, state: &State, record: &Record, run: Run) -> Result<(), Failure> {
        let turn = record
            .run
            .as_ref()
            .and_then(|before| run.turns.get(before.position()?));
        let subject = turn.map_or("window".to_owned(), |turn| {
            format!("{} {}", turn.node, turn.step.name())
        });
        let outcome = run.halt.as_ref().map_or(DONE, |(_, why)| why).to_owned();
        let uid = run.options.uid;
        self.write(
            state,
            &Record {
                run: Some(run),
                ..record.clone()
            },
        )
        .await?;
        tracing::info!(outcome, "reboot of the cluster: {subject}");
        self.node.audit.record(Event::Governed {
            uid,
            action: "RebootStep",
            subject,
            outcome,
        });
        Ok(())
    }

    /// Replaces the record, if it still is that of `state`.
    async fn write(&self, state: &State, record: &Record) -> Result<(), Failure> {
        let bytes = serde_json::to_vec(record).map_err(|e| Failure::Unavailable(e.to_string()))?;
        let (name, expected) = (record::NAME.to_owned(), Some(revision(state)));
        self.node
            .membership()?
            .write(name, expected, Some(bytes))
            .await
            .map(drop)
    }

    async fn announce(&self, notice: Option<String>) {
        if let Some(machine) = self.machine
            && let Ok(Err(e)) = blocking(move || machine.announce(notice.as_deref())).await
        {
            tracing::warn!("cannot change the notice about reboots: {e}");
        }
    }
}

/// Why no node may go down now. A clock that is off is no reason: that is usual after a boot.
fn trouble_among(problems: &[Problem]) -> Option<String> {
    let matters = |problem: &&Problem| match problem {
        Problem::Node { .. }
        | Problem::NoAnswer(_)
        | Problem::NoMajority(_)
        | Problem::Volume { .. } => true,
        Problem::Accused { quarantined, .. } => *quarantined,
        Problem::ClockSkew { .. } | Problem::OtherTime { .. } => false,
    };
    problems.iter().find(matters).map(Problem::to_string)
}
