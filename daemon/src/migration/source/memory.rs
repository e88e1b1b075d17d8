// SPDX-License-Identifier: MIT OR Apache-2.0

//! The waits for memory before and after a move.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use unum_api::failure::Failure;

use super::under_way::Departure;
use super::{OnProgress, OutgoingMigrations};
use crate::migration::progress::{LOOK_EVERY, Wait};
use crate::migration::state::Selection;
use crate::migration::steps::Input;
use crate::this_node::blocking;
use crate::transport::messages::{Progress, Transfer};

/// The first pause between checks for missing pages, which grows.
const FIRST_PAUSE: Duration = Duration::from_millis(20);

fn transfer(selection: Selection, done_bytes: u64, of_bytes: u64) -> Progress {
    Progress::from(Transfer {
        node: selection.from.get().into(),
        done_bytes,
        left_bytes: of_bytes.saturating_sub(done_bytes),
    })
}

impl OutgoingMigrations {
    /// Waits until all pages of the processes are on this node, so that the target does not have to wait for them. If they stall,
    /// the migration goes on, and the module reports an error if some are still missing.
    pub(super) async fn wait_whole(
        &self,
        selection: Selection,
        progress: OnProgress<'_>,
    ) -> Result<(), Failure> {
        let (mut wait, mut pause) = (Wait::arriving(&self.module), FIRST_PAUSE);
        while self
            .module
            .fetch(&blocking(move || selection.processes()).await?)
            .await
            && !wait.has_stalled().await
        {
            if pause == LOOK_EVERY {
                progress(transfer(selection, wait.bytes(0), 0));
            }
            sleep(pause).await;
            pause = LOOK_EVERY.min(pause + pause / 4);
        }
        Ok(())
    }

    /// Waits until the target has all memory, about so many `bytes`, or until that stalls.
    pub(super) async fn wait_filled(
        &self,
        selection: Selection,
        departure: &mut Departure<'_>,
        bytes: u64,
        progress: OnProgress<'_>,
    ) -> Input {
        let mut wait = Wait::leaving(&self.module);
        loop {
            match timeout(LOOK_EVERY, departure.inputs.recv()).await {
                Ok(Some(filled @ Input::Filled(_))) => return filled,
                Ok(Some(_)) | Err(_) if !wait.has_stalled().await => {
                    progress(transfer(selection, wait.bytes(departure.token), bytes));
                }
                _ => return Input::Doubt(true),
            }
        }
    }
}
