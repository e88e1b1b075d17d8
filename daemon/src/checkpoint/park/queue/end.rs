// SPDX-License-Identifier: MIT OR Apache-2.0

//! The end of a park: the programs whose images are written stand still, and then end together.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Park, Stored};
use crate::base::priority::like_caller;
use crate::checkpoint::error::Result;
use crate::checkpoint::take::Taken;
use crate::checkpoint::units::leave;
use crate::checkpoint::{Images, connections, lock};
use crate::placement::reports::{send_all, warns_user};
use crate::process::{job, proc, wrappers};

/// How often the images are checked, and stored again, before the programs end.
const CONFIRMATIONS: usize = 3;

/// A last step for a program that stands still.
#[derive(Clone, Copy, PartialEq)]
enum Last {
    Confirm,
    End,
    /// The images of all programs have just been confirmed.
    EndConfirmed,
}

/// Kills those of these wrappers whose jobs are parked without them. atd would delete the output of a job that it sees end. Blocks.
fn kill_schedulers(images: &Images, mut wrappers: Vec<u32>) {
    let heads = images.store.heads();
    let is_parked = |job| {
        heads
            .iter()
            .any(|head| head.is_once() && head.ids.binary_search(&job).is_ok())
    };
    wrappers.retain(|pid| wrappers::child_of(*pid).is_some_and(is_parked));
    job::kill_together(&wrappers);
}

impl Park {
    /// Has programs wait for the others. They end at once if those have ended meanwhile.
    pub(super) async fn freeze(&self, stored: Stored) {
        let late = {
            let state = &mut *lock(&self.state);
            for program in &stored.convoy {
                state.due.remove(&program.pid);
            }
            match &mut state.frozen {
                Some(frozen) => return frozen.push(stored),
                None => stored,
            }
        };
        let Stored { convoy, taken } = late;
        self.report(convoy, self.finish(taken, Last::End).await)
            .await;
    }

    async fn finish(&self, mut taken: Taken, last: Last) -> Result<Taken> {
        let finish = move |images: &Images| {
            match last {
                Last::Confirm => taken.confirm(images),
                Last::End | Last::EndConfirmed => taken.end(images, last == Last::EndConfirmed),
            }
            .map(|()| taken)
        };
        self.step(finish).await
    }

    /// Ends the programs that stand still. One whose image others have outdated is first stored again, while those stand still.
    /// Returns the UIDs of such programs.
    pub(super) async fn end_all(self: &Arc<Self>) -> BTreeSet<u32> {
        let (mut retried, mut last) = (BTreeSet::new(), Last::End);
        for _ in 0..CONFIRMATIONS {
            let again = self.finish_all(Last::Confirm).await;
            if again.is_empty() {
                last = Last::EndConfirmed;
                break;
            }
            retried.extend(again);
        }
        if !self.is_dry {
            let (units, roster) = (Arc::clone(&self.units), Arc::clone(&self.roster));
            let schedulers = lock(&self.state).schedulers.clone();
            let kill = move |images: &Images| {
                kill_schedulers(images, schedulers);
                let spared = roster.programs.iter().flat_map(|one| proc::family(one.pid));
                leave::kill_spawners(&images.units, &images.store, &units, spared);
                Ok(())
            };
            drop(self.step(kill).await);
        }
        retried.extend(self.finish_all(last).await);
        self.warn_of_lost_peers().await;
        retried
    }

    async fn warn_of_lost_peers(&self) {
        let (peers, began_ms) = (Arc::clone(&self.peers), self.began_ms);
        let find =
            move |images: &Images| Ok(connections::without_peer(&images.store, &peers, began_ms));
        for (head, lost) in self.step(find).await.unwrap_or_default() {
            let text = format!("{} {}: it loses {lost}", head.pid, head.comm.escape_debug());
            send_all(&self.to, [warns_user(head.uid, text)]).await;
        }
    }

    /// Does a last step for all programs that stand still. Those for which it fails are stored again, and their UIDs are returned.
    async fn finish_all(self: &Arc<Self>, last: Last) -> Vec<u32> {
        let frozen = {
            let frozen = &mut lock(&self.state).frozen;
            match last {
                Last::Confirm => frozen.as_mut().map(std::mem::take),
                Last::End | Last::EndConfirmed => frozen.take(),
            }
        };
        let finish = |Stored { convoy, taken }| {
            let park = Arc::clone(self);
            like_caller(async move {
                let (uid, files) = (convoy[0].uid, taken.head.files.clone());
                match park.finish(taken, last).await {
                    Ok(taken) if taken.frozen.is_some() => {
                        park.freeze(Stored { convoy, taken }).await
                    }
                    Ok(taken) => park.report(convoy, Ok(taken)).await,
                    Err(e) => {
                        tracing::info!(pid = convoy[0].pid, "it is stored again: {}", e.0);
                        let again = convoy.iter().map(|one| (one.pid, (one.clone(), 0)));
                        lock(&park.state).due.extend(again);
                        park.convoy(convoy, files).await;
                        return Some(uid);
                    }
                }
                None
            })
        };
        let retried = self
            .follow(frozen.into_iter().flatten().map(finish).collect())
            .await;
        retried.into_iter().flatten().collect()
    }
}
