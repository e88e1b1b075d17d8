// SPDX-License-Identifier: MIT OR Apache-2.0

//! Asks the other nodes what a reboot of this one would cost their processes, and whether the programs of a drain still live.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ssi::proto::id::NodeId;
use tokio::time::sleep;
use unum_api::failure::Failure;

use super::Drainer;
use super::moves_of_drain::Moves;
use crate::migration::state::directories::lost_directories;
use crate::placement::reports::{ToCaller, describe, send_all, warns};
use crate::process::object::Object;
use crate::process::{proc, programs};
use crate::this_node::{ASK_IN, blocking};
use crate::transport::messages::ties::{AskTies, Dependent, Dependents};
use crate::transport::messages::{Answer, Progress, Request};
use crate::transport::scatter_gather::ask_all;

/// Longest wait until a node has looked at the files of all its processes.
const SEARCH_IN: Duration = Duration::from_secs(60);
/// Time in which a home hears that one of its processes has moved on or ended.
const SETTLED_IN: Duration = Duration::from_secs(1);

/// The warning about a process on another node: it loses the files that it has open here, and `more`.
///
/// # Errors
/// Only if it has ended.
pub(super) async fn of_moved(
    drainer: &Drainer,
    moves: &Moves,
    (pid, comm): (u32, &str),
    mut more: BTreeSet<Object>,
) -> Result<Option<Progress>, Failure> {
    let mut ties = drainer.placement.ties(moves.about(pid)).await;
    if matches!(ties, Err(Failure::Unavailable(_))) {
        sleep(SETTLED_IN).await;
        ties = drainer.placement.ties(moves.about(pid)).await;
    }
    match ties {
        // Its parent has not waited for it yet.
        Ok(ties) if ties.node == u32::from(drainer.node.own().get()) && !proc::is_alive(pid) => {
            Err(Failure::NoProcess(pid))
        }
        Ok(mut ties) => {
            if let Some(kept) = drainer.terminals_to_keep(vec![pid]).await.get(&pid) {
                ties.ties
                    .retain(|t| t.name != *kept || !t.descriptors.is_empty());
            }
            let mut ledger = moves.ledger();
            if drainer.node.own().allocates(pid) {
                ledger.concerns(ties.uid);
            }
            more.extend(ledger.files_here(ties));
            Ok(ledger.loss(pid, comm, "loses", &more))
        }
        Err(f @ Failure::NoProcess(_)) => Err(f),
        Err(f) => {
            let comm = comm.escape_debug();
            Ok(Some(warns(format!(
                "it is not known what {pid} {comm} loses: {f}"
            ))))
        }
    }
}

/// The time for questions. After the deadline it is that for one ordinary answer.
fn patience(moves: &Moves) -> Duration {
    moves
        .until
        .as_ref()
        .map_or(SEARCH_IN, |until| until.left().clamp(ASK_IN, SEARCH_IN))
}

fn silence(node: NodeId) -> Progress {
    warns(format!("{node} does not say what its programs lose"))
}

/// Asks all nodes at once. Returns their answers, and warnings about those that are missing or not whole.
pub(super) async fn ask_nodes(
    drainer: &Drainer,
    moves: &Moves,
) -> (BTreeMap<NodeId, Dependents>, Vec<Progress>) {
    let request = Request::AskTies(AskTies {
        of_all: true,
        ..AskTies::default()
    });
    let (mut told, mut warnings) = (BTreeMap::new(), Vec::new());
    for (node, asked) in ask_all(drainer.node.peer_table(), &request, patience(moves)).await {
        let answer = match asked.map(|asked| asked.answer) {
            Some(Answer::Ties(ties)) => ties.dependents,
            _ => None,
        };
        let may_live = drainer.node.may_live(node);
        if may_live && answer.as_ref().is_none_or(|a| a.is_cut) {
            warnings.push(silence(node));
        }
        told.extend(answer.map(|answer| (node, answer)));
    }
    (told, warnings)
}

/// Reports what these programs of other nodes lose, unless that was done.
pub(super) async fn report_dependents(
    drainer: &Drainer,
    moves: &Moves,
    all: Vec<Dependent>,
    to: &ToCaller,
) -> Result<(), Failure> {
    let kept = drainer
        .terminals_to_keep(all.iter().map(|p| p.pid).collect())
        .await;
    let look = move |program: Dependent| {
        let lost = lost_directories(&program.directories, 1).into_iter();
        let mut more = BTreeSet::from_iter(lost.map(Object::WorkingDirectory));
        // That of its deputy.
        more.extend(
            proc::terminal(program.pid)
                .map(Object::File)
                .filter(|_| !kept.contains_key(&program.pid)),
        );
        (program, more)
    };
    for (program, more) in blocking(move || Vec::from_iter(all.into_iter().map(look))).await? {
        let warning = moves.ledger().dependent(&program, more);
        send_all(to, warning).await;
    }
    Ok(())
}

/// Reports what the programs of other nodes lose. They may have left this node long ago, or in an earlier drain. Those that
/// have deputies here are returned instead, because the drain may still move them.
pub(super) async fn report_earlier(
    drainer: &Drainer,
    moves: &Moves,
    to: &ToCaller,
) -> Result<Vec<Dependent>, Failure> {
    let deputies = drainer.node.roles().await?.deputies;
    let tops = blocking(move || programs::tops_among(&deputies)).await?;
    let away = Vec::from_iter(tops.iter().copied().map(describe));
    let (told, warnings) = ask_nodes(drainer, moves).await;
    // A drain asks again at its end.
    if moves.dry_run {
        send_all(to, warnings).await;
    }
    let mut all = Vec::from_iter(told.into_values().flat_map(|node| node.programs));
    // Those that this drain moves get their warnings then.
    all.retain(|program| !moves.ledger().watches(program.pid));
    for program in &away {
        let mut ledger = moves.ledger();
        if !ledger.watches(program.pid) {
            ledger.watch(program);
        }
    }
    let (own, others) = all.into_iter().partition(|p| tops.contains(&p.pid));
    report_dependents(drainer, moves, others, to).await?;
    Ok(own)
}

/// Reports the processes that have ended since the drain has found them, and the losses that it has not named yet.
pub(super) async fn report_ended(
    drainer: &Drainer,
    moves: &Moves,
    to: &ToCaller,
) -> Result<(), Failure> {
    let lists = [drainer.node.list().await?, drainer.node.list().await?];
    let (told, mut reports) = ask_nodes(drainer, moves).await;
    reports.extend(moves.ledger().missing(&lists, &told));
    send_all(to, reports).await;
    let all = told.into_values().flat_map(|node| node.programs).collect();
    report_dependents(drainer, moves, all, to).await
}
