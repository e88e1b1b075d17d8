// SPDX-License-Identifier: MIT OR Apache-2.0

//! Drains a node for a reboot of the cluster, and judges what the drain reports.

use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::time::sleep;
use unum_api::admin::NOT_SAFE;
use unum_api::failure::Failure;

use super::decide::Outcome;
use super::record::{Accept, Options};
use crate::base::user::User;
use crate::drain::{Drainer, Plan};
use crate::transport::messages::Drained;

/// A short job may be in the way of one drain, and gone before the next.
const ATTEMPTS: usize = 3;
const PAUSE: Duration = Duration::from_secs(3);
/// So many programs and so many warnings of a node are named.
const MAX_NAMED: usize = 20;

/// What a drain has reported.
#[derive(Debug, Default)]
pub(super) struct Harm {
    pub(super) moved: usize,
    /// The programs that stay or have ended.
    lost: Vec<Drained>,
    warnings: Vec<String>,
    failure: Option<Failure>,
}

impl Harm {
    pub(super) async fn of_drain(
        drainer: &Arc<Drainer>,
        node: NodeId,
        options: &Options,
        dry_run: bool,
    ) -> Self {
        let plan = Plan {
            dry_run,
            strict: !dry_run && options.accept == Accept::Nothing,
            services: options.services.clone(),
            rolling: true,
            park: options.park,
            ..Plan::default()
        };
        let user = User {
            uid: options.uid,
            is_admin: true,
        };
        let (mut reports, mut harm) = (drainer.drain(user, node, plan), Self::default());
        while let Some(report) = reports.recv().await {
            match report {
                Ok(report) => {
                    harm.warnings
                        .extend(Some(report.warning).filter(|w| !w.is_empty()));
                    match report.program {
                        Some(program) if program.to != 0 => harm.moved += 1,
                        program => harm.lost.extend(program),
                    }
                }
                Err(f) => harm.failure = Some(f),
            }
        }
        harm
    }

    /// What is not accepted, for administrators. A drain that has failed is never accepted: its harm is unknown.
    pub(super) fn obstacles(&self, accept: Accept) -> Vec<String> {
        let lost = self
            .lost
            .iter()
            .filter(|_| accept != Accept::Losses)
            .take(MAX_NAMED);
        let lost = lost.map(|p| {
            format!(
                "{} {} (user {}) would be lost: {}",
                p.pid, p.comm, p.uid, p.why
            )
        });
        let warnings = self
            .warnings
            .iter()
            .filter(|_| accept == Accept::Nothing)
            .take(MAX_NAMED);
        lost.chain(warnings.cloned())
            .chain(self.failure.iter().map(Failure::to_string))
            .collect()
    }

    /// All of it in a line that every user may read.
    pub(super) fn summary(&self) -> Option<String> {
        let lost = self.lost.iter().take(MAX_NAMED).map(|p| {
            let fate = if p.ended { "has ended" } else { "cannot move" };
            format!("{} {} {fate}", p.pid, p.comm.escape_debug())
        });
        let mut parts = Vec::from_iter(self.failure.iter().map(Failure::to_string).chain(lost));
        if !self.warnings.is_empty() {
            parts.push(format!("warnings of the drain: {}", self.warnings.len()));
        }
        (!parts.is_empty()).then(|| parts.join("; "))
    }

    /// Whether another drain would name all of it again, as far as it is still true.
    fn is_repeatable(&self, accept: Accept) -> bool {
        match &self.failure {
            Some(failure) => matches!(failure, Failure::Declined { code, .. } if code == NOT_SAFE),
            None => self.warnings.is_empty() || accept != Accept::Nothing,
        }
    }
}

/// Refuses a service that none of `nodes` runs. Their drains would pass over a mistyped name.
pub(crate) async fn must_run(
    drainer: &Arc<Drainer>,
    nodes: &[NodeId],
    service: &str,
) -> Result<(), Failure> {
    let mut unknown = None;
    for node in nodes {
        let plan = Plan {
            dry_run: true,
            services: vec![service.to_owned()],
            ..Plan::default()
        };
        let (mut reports, mut runs) = (drainer.drain(User::ROOT, *node, plan), true);
        while let Some(report) = reports.recv().await {
            runs &= report.is_ok();
            let other = report
                .err()
                .filter(|f| f.declined_as() != Some("no-service"));
            unknown = unknown.or(other);
        }
        if runs {
            return Ok(());
        }
    }
    let text = format!("no node runs a service {service:?} that a drain could move");
    Err(unknown.unwrap_or_else(|| Failure::declined("no-service", text)))
}

/// Drains this node. Nothing moves if a dry run finds an obstacle.
pub(super) async fn drain(drainer: &Arc<Drainer>, own: NodeId, options: &Options) -> Outcome {
    let (accept, mut attempts) = (options.accept, 1..ATTEMPTS);
    loop {
        // A strict drain has a dry run of its own.
        let mut harm = match accept {
            Accept::Warnings => Harm::of_drain(drainer, own, options, true).await,
            Accept::Nothing | Accept::Losses => Harm::default(),
        };
        if harm.obstacles(accept).is_empty() {
            harm = Harm::of_drain(drainer, own, options, false).await;
        }
        for text in harm.obstacles(Accept::Nothing) {
            tracing::warn!("drain for a reboot: {}", text.escape_debug());
        }
        if harm.obstacles(accept).is_empty() {
            return Outcome::Drained(harm.summary());
        }
        if accept != Accept::Losses && harm.lost.iter().any(|p| p.ended) {
            return Outcome::Lost(harm.summary().unwrap_or_default());
        }
        if !harm.is_repeatable(accept) || attempts.next().is_none() {
            return Outcome::NotDrained(harm.summary().unwrap_or_default());
        }
        sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_named_is_accepted_and_files_stay_private() {
        let harm = Harm {
            moved: 0,
            lost: vec![Drained {
                why: "/home/secret".to_owned(),
                ..Drained::default()
            }],
            warnings: vec!["loses /tmp/secret".to_owned()],
            failure: Some(Failure::Unavailable("no answer".to_owned())),
        };
        let levels = [Accept::Nothing, Accept::Warnings, Accept::Losses];
        assert_eq!(levels.map(|accept| harm.obstacles(accept).len()), [3, 2, 1]);
        assert!(!harm.summary().unwrap().contains("secret"));
    }
}
