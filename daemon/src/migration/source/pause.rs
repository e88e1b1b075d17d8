// SPDX-License-Identifier: MIT OR Apache-2.0

//! The pause of a move: what this daemon does while the processes stand still, before their image is written.

use std::time::Duration;

use ssi::proto::uapi::{Attr, PAUSE_MS};
use tokio::time::timeout;
use unum_api::failure::Failure;

use super::Order;
use super::survey::Survey;
use crate::migration::carry::Scope;
use crate::migration::harmless::{Unasked, judge_again};
use crate::migration::plan::Plan;
use crate::migration::split_files::must_reopen_temporary;
use crate::module::{Kmod, failure};
use crate::this_node::blocking;

/// Longest time for the work. The module waits a little longer.
const WORK_IN: Duration = Duration::from_millis(PAUSE_MS as u64 - 2_000);

/// A move whose processes stand still. It pauses again if the module has to stop them again.
pub(super) struct Paused<'a> {
    pub(super) order: &'a Order,
    pub(super) survey: &'a Survey,
    pub(super) plan: &'a Plan,
}

/// Whether a move has work for a pause.
pub(super) fn is_needed(order: &Order, plan: &Plan) -> bool {
    order.selection.files.is_some()
        || matches!(order.unasked, Some(Unasked::Running(_)))
        || !plan.directions.new_names.is_empty()
}

/// Does the work. Returns attributes for the module.
async fn work(paused: &Paused<'_>) -> Result<Vec<(Attr, Vec<u8>)>, Failure> {
    let order = paused.order;
    let selection = order.selection;
    tracing::debug!(pid = selection.pid, to = %order.to, "move pauses");
    if let Some(Unasked::Running(since)) = order.unasked {
        // It has run on since it was found harmless.
        blocking(move || judge_again(&selection.processes(), since)).await??;
    }
    if selection.files == Some(Scope::All) && !selection.intent.is_last_chance {
        blocking(move || must_reopen_temporary(&selection.processes())).await??;
    }
    let mut findings = vec![(Attr::NewNames, paused.plan.directions.new_names.clone())];
    if let Some(luggage) = &paused.survey.luggage {
        luggage.pass(move || selection.processes(), true).await?;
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
                let told = module.proceed(self.survey.request.token, &findings).await;
                told.map_err(|e| failure(self.order.selection.pid, e))
            }
            Err(f) => Err(f),
        };
        if done.is_err() {
            let errno = (Attr::Errno, libc::ECANCELED.to_ne_bytes().to_vec());
            // Otherwise the module gives up at its deadline.
            let _ = module.proceed(self.survey.request.token, &[errno]).await;
        }
        done
    }
}
