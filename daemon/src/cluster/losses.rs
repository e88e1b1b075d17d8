// SPDX-License-Identifier: MIT OR Apache-2.0

//! Asks the other nodes what a reboot of this one would cost their processes, and whether the programs of a drain still live.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;
use unum_api::failure::Failure;

use super::moves_of_drain::Moves;
use super::reports::{ToCaller, describe, send_all, warns};
use super::{Cluster, blocking};
use crate::process::{proc, programs};
use crate::transport::liveness::State;
use crate::transport::messages::{Place, Progress};

/// Time in which a home hears that one of its processes has moved on or ended.
const SETTLED_IN: Duration = Duration::from_secs(1);

/// The warning about a process on another node: it loses the files that it has open here, and `more`.
///
/// # Errors
/// Only if it has ended.
pub(super) async fn of_moved(
    cluster: &Cluster,
    moves: &Moves,
    (pid, comm): (u32, &str),
    mut more: BTreeSet<String>,
) -> Result<Option<Progress>, Failure> {
    let mut ties = cluster.ties(moves.about(pid)).await;
    if matches!(ties, Err(Failure::Unavailable(_))) {
        sleep(SETTLED_IN).await;
        ties = cluster.ties(moves.about(pid)).await;
    }
    match ties {
        // Its parent has not waited for it yet.
        Ok(ties) if ties.node == u32::from(cluster.own().get()) && !proc::is_alive(pid) => {
            Err(Failure::NoProcess(pid))
        }
        Ok(ties) => {
            let mut ledger = moves.ledger();
            if cluster.own().allocates(pid) {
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

/// Reports what the guests of other nodes lose. They may have left this node long ago, or in an earlier drain.
pub(super) async fn report_earlier(
    cluster: &Cluster,
    moves: &Moves,
    to: &ToCaller,
) -> Result<(), Failure> {
    let deputies = cluster.roles().await?.deputies;
    let tops = blocking(move || programs::tops_among(&deputies)).await?;
    let all = cluster.list().await?;
    for node in Vec::from_iter(all.with_unlisted_guests()) {
        if cluster
            .peer_table()
            .peer(node)
            .is_some_and(|p| p.state() != State::Dead)
        {
            send_all(
                to,
                [warns(format!("{node} does not say what its guests lose"))],
            )
            .await;
        }
    }
    let mut guests = all.processes;
    guests.retain(|p| p.node != u32::from(cluster.own().get()) && p.place() != Place::Home);
    // The answer for a process includes its descendants.
    guests.sort_by_key(|p| (!tops.contains(&p.pid), p.pid));
    for guest in guests {
        if let Ok(warning) =
            of_moved(cluster, moves, (guest.pid, &guest.comm), BTreeSet::new()).await
        {
            if tops.contains(&guest.pid) {
                moves.ledger().watch(&describe(guest.pid));
            }
            send_all(to, warning).await;
        }
    }
    Ok(())
}

/// Reports the programs that have ended since the drain has found them.
pub(super) async fn report_ended(
    cluster: &Cluster,
    moves: &Moves,
    to: &ToCaller,
) -> Result<(), Failure> {
    let lists = [cluster.list().await?, cluster.list().await?];
    let reports = moves.ledger().missing(&lists);
    send_all(to, reports).await;
    Ok(())
}
