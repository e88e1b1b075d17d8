// SPDX-License-Identifier: MIT OR Apache-2.0

//! Asks all nodes for what a check judges.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::time::{Instant, timeout, timeout_at};
use unum_api::check::{CheckLine, CheckReply};
use unum_api::failure::Failure;
use unum_state::health::Problem;

use super::findings::{FAILED, Findings, OK, WARNING};
use super::inspect::inspect;
use super::judge::{self, Seen};
use crate::base::accounts::Accounts;
use crate::base::user::User;
use crate::drain::{Drainer, Plan};
use crate::migration::shared_mounts::MAX_MOUNTS;
use crate::placement::reports::Reports;
use crate::ports::servers::Ports;
use crate::this_node::{ASK_IN, ThisNode, blocking};
use crate::transport::messages::check::{Inspect, Inspected};
use crate::transport::messages::{Answer, Look, Progress, Request};
use crate::transport::scatter_gather::ask_all;

/// Longer than all waits of [`inspect`] together.
const INSPECT_IN: Duration = Duration::from_secs(40);
/// Longest wait for the dry runs of all nodes.
const REHEARSE_IN: Duration = Duration::from_secs(900);
/// Warnings, and programs that would stay, after which the dry run of a node counts as failed.
const MAX_REPORTS: usize = 10_000;

/// Checks a cluster that has these `problems`, for the administrator `user`.
pub(crate) async fn run(
    node: &ThisNode,
    ports: &Ports,
    drainer: &Arc<Drainer>,
    problems: Vec<Problem>,
    user: User,
    services: Vec<String>,
) -> Result<CheckReply, Failure> {
    let asked = Inspect {
        host_keys: true,
        setup: true,
        ..Inspect::default()
    };
    let mut seen = Seen {
        state: node.membership()?.state().seen_from(node.own()).into(),
        problems,
        machines: inspect_all(node, ports, asked, INSPECT_IN).await,
        accounts: accounts(node).await?,
        ..Seen::default()
    };
    for mount in seen.machines.values().flat_map(|m| &m.mounts) {
        if !seen.mounts.contains(mount) && seen.mounts.len() < MAX_MOUNTS {
            seen.mounts.push(mount.clone());
        }
    }
    let asked = Inspect {
        mounts: seen.mounts.clone(),
        ..Inspect::default()
    };
    for (id, answer) in inspect_all(node, ports, asked, INSPECT_IN).await {
        seen.machines
            .entry(id)
            .and_modify(|m| m.mounted = answer.mounted);
    }
    let plan = Plan {
        dry_run: true,
        rolling: true,
        services,
        ..Plan::default()
    };
    let until = Instant::now() + REHEARSE_IN;
    // One after the other, as in a reboot: a busy target refuses.
    for id in seen.accounts.keys() {
        let Ok(harm) = timeout_at(until, harm(drainer.drain(user, *id, plan.clone()))).await else {
            break;
        };
        seen.drains.insert(*id, harm);
    }
    let (mut reply, volumes) = (judge::judge(&seen), volumes(&seen.state));
    reply.ready &= volumes.iter().all(|line| line.result != FAILED);
    reply.checks.extend(volumes);
    Ok(reply)
}

fn volumes(state: &unum_state::State) -> Vec<CheckLine> {
    let mut found = Findings::of("volumes");
    for volume in crate::volumes::status::all(state) {
        for problem in &volume.problems {
            found.add(
                FAILED,
                crate::transport::messages::node(problem.node),
                &problem.text,
                "watch `ssictl volume ls`; `ssictl volume repair` replaces a lost copy",
            );
        }
        for shortage in crate::volumes::status::shortages(&volume) {
            let text = format!("volume {}: {shortage}", volume.name);
            found.add(
                WARNING,
                None,
                &text,
                "see `ssictl volume quota` and `resize`",
            );
        }
        if volume.problems.is_empty() {
            let waits = if volume.copies.len() == 1 {
                ", and stands still while its server boots"
            } else {
                ""
            };
            found.add(
                OK,
                None,
                &format!("volume {} is mounted on all nodes{waits}", volume.name),
                "",
            );
        }
    }
    found.lines
}

/// The nodes that have the host key of another machine.
pub(crate) async fn cloned_host_keys(
    node: &ThisNode,
    ports: &Ports,
) -> Result<Vec<CheckLine>, Failure> {
    let asked = Inspect {
        host_keys: true,
        ..Inspect::default()
    };
    let seen = Seen {
        machines: inspect_all(node, ports, asked, ASK_IN).await,
        state: node.membership()?.state().seen_from(node.own()).into(),
        ..Seen::default()
    };
    Ok(judge::cloned_host_keys(&seen))
}

async fn inspect_all(
    node: &ThisNode,
    ports: &Ports,
    asked: Inspect,
    within: Duration,
) -> BTreeMap<NodeId, Inspected> {
    let request = Request::Inspect(asked.clone());
    let (own, others) = tokio::join!(
        timeout(within, inspect(node, ports, asked)),
        ask_all(node.peer_table(), &request, within)
    );
    let others = others
        .into_iter()
        .filter_map(|(id, asked)| match asked?.answer {
            Answer::Inspected(answer) => Some((id, *answer)),
            _ => None,
        });
    others
        .chain(own.into_iter().flatten().map(|own| (node.own(), own)))
        .collect()
}

async fn accounts(node: &ThisNode) -> Result<BTreeMap<NodeId, Accounts>, Failure> {
    let request = Request::Look(Look {
        accounts: true,
        without_cluster: false,
    });
    let own = blocking(Accounts::here).await?;
    let others = ask_all(node.peer_table(), &request, ASK_IN).await;
    let others = others
        .into_iter()
        .filter_map(|(id, asked)| match asked?.answer {
            Answer::Seen(seen) => Some((id, seen.accounts?.into())),
            _ => None,
        });
    Ok(others.chain([(node.own(), own)]).collect())
}

/// The reports of a dry run, without the programs that would move.
async fn harm(mut reports: Reports) -> Result<Vec<Progress>, Failure> {
    let mut harm = Vec::new();
    while let Some(report) = reports.recv().await {
        harm.extend(Some(report?).filter(|r| r.program.as_ref().is_none_or(|p| p.to == 0)));
        if harm.len() > MAX_REPORTS {
            return Err(Failure::Unavailable(format!(
                "it has over {MAX_REPORTS} findings"
            )));
        }
    }
    Ok(harm)
}
