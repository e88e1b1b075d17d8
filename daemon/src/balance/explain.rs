// SPDX-License-Identifier: MIT OR Apache-2.0

//! Tells people what balancing does, and why a job is where it is.

use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{STATE_AWAY, STATE_GUEST};
use tokio::time::{sleep, timeout};
use unum_api::balance::{BalanceNode, BalanceReply};
use unum_api::failure::{Failure, bounded};

use super::jobs::Survey;
use super::running::{about, reason};
use super::{Balancer, ledger, lock};
use crate::load::part;
use crate::migration::harmless::stays;
use crate::migration::intent::Intent;
use crate::placement::rule::{self, BUSY, Cause, GAIN, Source};
use crate::process::proc;
use crate::this_node::{ASK_IN, blocking};
use crate::transport::messages::balance::{Ask, Step, Told};
use crate::transport::messages::{Answer, Request};
use crate::transport::scatter_gather::ask_all;

/// Time between the two samples for an answer.
const SAMPLE_FOR: Duration = Duration::from_millis(500);
/// Notes that are taken from one node.
const MAX_NOTES: usize = 64;

impl Balancer {
    pub(crate) async fn status(&self) -> BalanceReply {
        let request = Request::Balance(Box::new(Ask::new(Step::Status, 0, 0)));
        let (own, mut others) = tokio::join!(
            self.own_status(),
            ask_all(self.node.peer_table(), &request, 2 * ASK_IN)
        );
        let nodes = self.placement.loads.all().into_iter().map(|(node, load)| {
            let told = match others.remove(&node).map(|asked| Some(asked?.answer)) {
                None => own.clone(),
                Some(Some(Answer::Balance(told))) => *told,
                Some(_) => Told {
                    notes: vec![format!("{node} does not answer, or runs an older release")],
                    ..Told::default()
                },
            };
            let load = load.unwrap_or_default().0;
            BalanceNode {
                node: node.get().into(),
                cpus: load.processors,
                tasks: part(load.demand),
                available_bytes: load.available_bytes,
                moved: told.moved,
                placed: told.placed,
                notes: told
                    .notes
                    .into_iter()
                    .take(MAX_NOTES)
                    .map(bounded)
                    .collect(),
            }
        });
        let policy = self.policy().map(|policy| policy.name().to_owned());
        BalanceReply {
            on: policy.is_some(),
            policy,
            nodes: nodes.collect(),
        }
    }

    pub(super) async fn own_status(&self) -> Told {
        let (own, (moved, placed)) = (self.node.own(), self.counts());
        let look = async {
            let mut notes = Vec::from_iter(self.is_open().await.err().map(|f| f.to_string()));
            if self.source().lack(0.0) > 0.0 {
                notes.push(format!("{own} has less than a tenth of its memory left"));
            }
            let compare = async {
                for peer in self
                    .node
                    .peers()
                    .iter()
                    .filter(|peer| self.node.is_up(peer.node))
                {
                    let compared = self.compare(peer.node, true).await;
                    notes.extend(
                        compared
                            .err()
                            .map(|f| format!("no job of {own} goes to {}: {f}", peer.node)),
                    );
                }
            };
            let _ = timeout(ASK_IN, compare).await;
            notes
        };
        Told {
            notes: self.noted.get(look).await,
            moved,
            placed,
            ..Told::default()
        }
    }

    /// The CPUs of this node and of those that would take its jobs.
    pub(crate) async fn cpus(&self) -> u32 {
        let ranked = self
            .placement
            .ranked(None, self.policy().unwrap_or_default());
        let mut cpus = crate::load::measure::now().processors;
        for peer in ranked
            .unwrap_or_default()
            .iter()
            .filter_map(|one| self.node.peer(one.node))
        {
            if self.compare(peer.node, false).await.is_ok() {
                cpus += peer.load().map_or(0, |load| load.0.processors);
            }
        }
        cpus
    }

    fn source(&self) -> Source {
        Source {
            node: self.measured(),
            loss: 0.0,
            has_owner: false,
        }
    }

    async fn survey(&self) -> Result<Arc<Survey>, Failure> {
        let look = async {
            let before = self.sample().await?;
            sleep(SAMPLE_FOR).await;
            Ok(Arc::new(self.sample().await?.since(
                &before,
                self.node.own(),
                self.measured().share(0.0),
            )))
        };
        self.surveyed.get(look).await
    }

    /// Tells why a process of this node is where it is.
    pub(super) async fn explain(&self, pid: u32) -> Result<Told, Failure> {
        let (records, lineage) = (
            self.node.records().await?,
            blocking(move || proc::ancestors(pid)).await?,
        );
        let away = records
            .iter()
            .find(|r| r.pid.get() == pid && r.state.get() == STATE_AWAY);
        let node = away
            .and_then(|r| NodeId::new(r.node.get()))
            .unwrap_or(self.node.own());
        let last = lineage.iter().find_map(|pid| self.ledger.last_move(*pid));
        let mut notes = Vec::from_iter(last.iter().map(|last| {
            let seconds = ledger::seconds_since(last);
            format!(
                "balancing moved it from n{} to n{} {seconds:.0} s ago: {}",
                last.from, last.to, last.why
            )
        }));
        if let Some(parent) = lock(&self.parents).get(&pid) {
            notes.push(format!(
                "{} of its jobs have started on other nodes",
                parent.placed
            ));
            notes.extend(
                (!parent.why.is_empty())
                    .then(|| format!("the last one that stayed: {}", parent.why)),
            );
        }
        let free = self.ledger.must_be_free(pid).await;
        let guest = records
            .iter()
            .find(|r| r.state.get() == STATE_GUEST && lineage.contains(&r.pid.get()));
        if let Err(f) = &free {
            notes.push(format!("it stays: {f}"));
        } else if let Some(guest) = guest {
            notes.push(format!(
                "it belongs to process {}, which has come from n{}",
                guest.pid, guest.home
            ));
        } else if away.is_none() {
            notes.push(
                self.prospect(pid)
                    .await
                    .unwrap_or_else(|f| format!("it stays: {f}")),
            );
        } else if last.is_none_or(|last| last.to != node.get()) {
            notes.push("a user or a drain has moved it there".to_owned());
        }
        notes.extend(
            self.policy()
                .is_none()
                .then(|| "balancing is off".to_owned()),
        );
        Ok(Told {
            notes,
            node: node.get().into(),
            is_pinned: free.is_err(),
            ..Told::default()
        })
    }

    /// Tells where a process that runs here would go, or why it stays.
    async fn prospect(&self, pid: u32) -> Result<String, Failure> {
        let survey = self.survey().await?;
        let root = survey.roots.get(&pid).copied();
        let root =
            root.ok_or_else(|| stays("it starts jobs, or does not belong to an ordinary user"))?;
        let (measured, here) = (survey.jobs[&root], self.source());
        self.consent(here.node.id, &Ask::new(Step::Consent, root, 0))
            .await?;
        self.must_be_harmless(measured, Cause::Cpu).await?;
        let mut about = about(root, measured.uid);
        about.intent = Intent::BALANCE;
        self.placement.why(about, None).await?;
        if let Some(last) = lock(&self.refused).get(&root) {
            return Ok(format!("it stayed at the last attempt: {}", last.why));
        }
        let (job, others) = (
            measured.job,
            self.others(self.policy().unwrap_or_default(), false),
        );
        let is_faster = |to: &rule::Node| to.share(job.demand) >= GAIN * here.node.share(0.0);
        Err(stays(
            match rule::decide(&here, &others, &[job], &self.costs()) {
                Some(next) => {
                    return Ok(format!(
                        "it can move to {}: {}",
                        next.to.id,
                        reason(&here, &next)
                    ));
                }
                None if job.demand < BUSY => "it hardly uses a CPU",
                None if others.is_empty() => {
                    "no other node takes jobs: see `ssictl balance status`"
                }
                None if others.iter().any(is_faster) => {
                    "it has too much memory, or has not run long enough to be worth a move"
                }
                None => "it would not run a quarter faster on any other node",
            },
        ))
    }
}
