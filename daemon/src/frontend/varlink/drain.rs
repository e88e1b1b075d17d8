// SPDX-License-Identifier: MIT OR Apache-2.0

//! The methods that move the programs of users away from a node, and back to it.

use std::time::Duration;

use unum_api::admin::{BringBackParameters, DrainParameters, DrainReply, DrainedProgram};
use unum_api::failure::Failure;
use unum_api::varlink::{self, Reply};

use super::{Connection, Outcome};
use crate::drain::Plan;
use crate::placement::reports::Reports;
use crate::transport::messages::Drained;

impl Connection {
    pub(super) async fn drain(
        &mut self,
        p: DrainParameters,
        more: bool,
    ) -> Result<Outcome, varlink::Error> {
        let found = self.administrator().and_then(|()| {
            let cluster = self.lifecycle.cluster()?;
            let node = match &p.node {
                Some(name) => cluster.node.find(name)?,
                None => cluster.node.own(),
            };
            Ok((cluster, node))
        });
        let subject = p.node.clone().unwrap_or_default();
        let (cluster, node) = match found {
            Ok(found) => found,
            Err(f) => return Ok(self.done("Drain", subject, Err::<DrainReply, _>(f))),
        };
        let plan = Plan {
            dry_run: p.dry_run.unwrap_or(false),
            strict: p.strict.unwrap_or(false),
            spare: p.spare.unwrap_or(0),
            until_boot: p.until_boot.unwrap_or(false),
            within: p.seconds.map(|s| Duration::from_secs(s.into())),
            services: p.services.unwrap_or_default(),
        };
        let subject = format!("{node}{}", if plan.dry_run { " dry run" } else { "" });
        let reports = cluster.drainer.drain(self.user, node, plan);
        let done = self.pass_on(reports, more).await?;
        Ok(self.done("Drain", subject, done))
    }

    pub(super) async fn detach(&mut self, more: bool) -> Result<Outcome, varlink::Error> {
        let found = self.administrator().and_then(|()| self.lifecycle.cluster());
        let done = match found {
            Ok(cluster) => {
                self.pass_on(cluster.drainer.detach_for_shutdown(), more)
                    .await?
            }
            Err(f) => Err(f),
        };
        Ok(self.done("Detach", String::new(), done))
    }

    pub(super) async fn bring_back(
        &mut self,
        p: BringBackParameters,
        more: bool,
    ) -> Result<Outcome, varlink::Error> {
        let found = self.administrator().and_then(|()| {
            let cluster = self.lifecycle.cluster()?;
            Ok((cluster.node.find(&p.node)?, cluster))
        });
        let done = match found {
            Ok((node, cluster)) => {
                let reports = cluster.drainer.bring_back(self.user, node);
                self.pass_on(reports, more).await?
            }
            Err(f) => Err(f),
        };
        Ok(self.done("BringBack", p.node, done))
    }

    /// Sends each program to the caller as soon as it is reported. Returns the last answer.
    async fn pass_on(
        &mut self,
        mut reports: Reports,
        more: bool,
    ) -> Result<Result<DrainReply, Failure>, varlink::Error> {
        let mut done = Ok(DrainReply::default());
        while let Some(report) = reports.recv().await {
            match report {
                Ok(progress) if more => {
                    let reply = DrainReply {
                        program: progress.program.map(from_message),
                        loss: (!progress.loss.is_empty()).then_some(progress.loss),
                        warning: (!progress.warning.is_empty()).then_some(progress.warning),
                    };
                    self.send(&Reply {
                        parameters: Some(serde_json::to_value(reply)?),
                        continues: Some(true),
                        error: None,
                    })
                    .await?;
                }
                Ok(_) => {}
                Err(f) => done = Err(f),
            }
        }
        Ok(done)
    }
}

fn from_message(p: Drained) -> DrainedProgram {
    DrainedProgram {
        pid: p.pid,
        comm: p.comm,
        uid: p.uid,
        to: (p.to != 0).then_some(p.to),
        ended: p.ended.then_some(true),
        stopped_us: p.stopped_us,
        why: (!p.why.is_empty()).then_some(p.why),
        note: (!p.note.is_empty()).then_some(p.note),
        memory_bytes: (p.memory_bytes != 0).then_some(p.memory_bytes),
    }
}
