// SPDX-License-Identifier: MIT OR Apache-2.0

//! Answers for a move that is only rehearsed.

use std::sync::Arc;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::Reason;
use unum_api::failure::Failure;

use super::IncomingMigrations;
use crate::migration::plan::objects;
use crate::module::failure;
use crate::this_node::blocking;
use crate::transport::messages::{Prepare, Prepared};

impl IncomingMigrations {
    /// Answers as [`Self::prepare`] and the module would, but prepares nothing.
    ///
    /// # Errors
    /// Returns a refusal with the reason.
    pub async fn rehearse(
        self: &Arc<Self>,
        from: NodeId,
        request: Prepare,
    ) -> Result<Prepared, Failure> {
        let answer = self
            .receive_with_limits(from, request.clone(), true)
            .await?;
        let records = self.module.processes().await;
        let records = records.map_err(|e| failure(request.pid, e))?;
        match blocking(move || objects::obstacle(&request, &records)).await? {
            Some(why) => Err(Failure::refused(
                Reason::TargetRefused,
                format!("{}: {why}", self.own),
            )),
            None => Ok(answer),
        }
    }
}
