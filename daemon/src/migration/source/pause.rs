// SPDX-License-Identifier: MIT OR Apache-2.0

//! The pause of a move: what this daemon does while the processes stand still, before their image is written.

use std::time::Duration;

use ssi::proto::uapi::{Attr, PAUSE_MS};
use tokio::time::timeout;
use unum_api::failure::Failure;

use super::{Order, Surroundings};
use crate::migration::harmless::{Unasked, judge_again};
use crate::module::{Kmod, failure};
use crate::this_node::blocking;

/// Longest time for the work. The module waits a little longer.
const WORK_IN: Duration = Duration::from_millis(PAUSE_MS as u64 - 2_000);

/// A move whose processes stand still. It pauses again if the module has to stop them again.
pub(super) struct Paused<'a> {
    pub(super) order: Order,
    pub(super) token: u64,
    pub(super) around: &'a Surroundings,
}

/// Whether a move has work for a pause.
pub(super) fn is_needed(order: Order, around: &Surroundings) -> bool {
    order.files.is_some()
        || matches!(order.unasked, Some(Unasked::Running(_)))
        || !around.ports.new_names().is_empty()
}

/// Does the work. Returns attributes for the module.
async fn work(paused: &Paused<'_>) -> Result<Vec<(Attr, Vec<u8>)>, Failure> {
    let order = paused.order;
    tracing::debug!(pid = order.pid, to = %order.to, "move pauses");
    if let Some(Unasked::Running(since)) = order.unasked {
        // It has run on since it was found harmless.
        blocking(move || judge_again(&order.find_processes(), since)).await??;
    }
    let mut findings = vec![(Attr::NewNames, paused.around.ports.new_names())];
    if let Some(luggage) = &paused.around.luggage {
        luggage.pass(move || order.find_processes(), true).await?;
        findings.push((Attr::Carried, luggage.outcome().copies));
    }
    Ok(findings)
}

impl Paused<'_> {
    /// Does the work, and has the module go on. After an error, the module gives the move up.
    pub(super) async fn finish(self, module: &Kmod) -> Result<(), Failure> {
        let late = || Failure::Unavailable("it would be frozen for too long".to_owned());
        let done = match timeout(WORK_IN, work(&self))
            .await
            .map_err(|_| late())
            .flatten()
        {
            Ok(findings) => {
                let told = module.proceed(self.token, &findings).await;
                told.map_err(|e| failure(self.order.pid, e))
            }
            Err(f) => Err(f),
        };
        if done.is_err() {
            let errno = (Attr::Errno, libc::ECANCELED.to_ne_bytes().to_vec());
            // Otherwise the module gives up at its deadline.
            let _ = module.proceed(self.token, &[errno]).await;
        }
        done
    }
}
