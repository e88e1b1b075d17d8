// SPDX-License-Identifier: MIT OR Apache-2.0

//! The points of a move at which the local files of its user are looked after.

use unum_api::failure::Failure;

use super::{Order, OutgoingMigrations, Surroundings};
use crate::migration::carry::outgoing::{Luggage, Outcome};
use crate::migration::steps::Place;
use crate::process::proc;
use crate::transport::peer::Peer;

impl Surroundings {
    /// Copies the files while the processes run, if they go along.
    pub(super) async fn pack(
        &mut self,
        order: Order,
        token: u64,
        target: &Peer,
        is_dry: bool,
    ) -> Result<(), Failure> {
        if let Some(scope) = order.files {
            let pids = order.processes().await;
            self.luggage =
                Some(Luggage::pack(pids, scope, order.home, token, target, is_dry).await?);
        }
        Ok(())
    }

    pub(super) fn carried(&self) -> Outcome {
        self.luggage
            .as_ref()
            .map(|l| l.outcome())
            .unwrap_or_default()
    }

    /// Takes the directories that go along out of those which the target must have.
    pub(super) fn omit_carried(&self, directories: &mut Vec<Vec<u8>>) {
        let carried = self.carried().open;
        directories.retain(|path| !carried.contains(&proc::path(path)));
    }

    pub(super) async fn commit(&self) {
        if let Some(luggage) = &self.luggage {
            luggage.commit().await;
        }
    }
}

impl OutgoingMigrations {
    /// A move has failed. The copies are removed only if the processes are certainly not at the target.
    pub(super) async fn unpack(&self, order: Order, around: &Surroundings) {
        if let Some(luggage) = &around.luggage
            && self.look(order).await == Place::Here
        {
            luggage.undo().await;
        }
    }
}
