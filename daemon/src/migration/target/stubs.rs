// SPDX-License-Identifier: MIT OR Apache-2.0

//! Starts the stubs in which admitted processes arrive.

use std::time::Duration;

use ssi::proto::id::NodeId;
use ssi::proto::uapi::{FileMark, Reason};
use tokio::time::Instant;
use unum_api::failure::Failure;

use super::IncomingMigrations;
use super::companions::Admitted;
use crate::migration::stub::{self, NewStub};
use crate::process::proc;

/// Longest wait until an earlier guest or stub with the same process number is gone.
const LEAVE_IN: Duration = Duration::from_secs(20);
/// Pause between checks for that.
pub(super) const LOOK_EVERY: Duration = Duration::from_millis(20);

impl IncomingMigrations {
    /// Announces the process to the module, and starts `stub` if it needs one.
    pub(super) async fn let_in(
        &self,
        token: u64,
        (pid, companions, from): (u32, &[Admitted], NodeId),
        owner: (&[u32], &[u32], Option<&[u32]>),
        marks: &[FileMark],
        memory_first: bool,
        stub: Option<NewStub>,
    ) -> Result<(), Failure> {
        let others = Vec::from_iter(companions.iter().map(|one| one.pid));
        let told = self
            .module
            .expect(token, (pid, &others, from), owner, marks, memory_first)
            .await;
        told.map_err(|e| {
            let text = format!("{:#}", anyhow::Error::from(e));
            Failure::refused(Reason::TargetRefused, text)
        })?;
        let Some(first) = stub else { return Ok(()) };
        let mut stubs = Vec::from_iter(companions.iter().map(|one| one.stub(&first)));
        stubs.insert(0, first);
        if self.own.allocates(pid)
            && let Err(e) = self.stubs.kept.avoid(self.own)
        {
            tracing::warn!(pid, "a new task may take one of its IDs: {e}");
        }
        for stub in stubs {
            if self.own.allocates(stub.pid) {
                // Its number becomes free for the stub.
                let ended = self.module.unkeep(stub.pid, Some(from)).await;
                if from != self.own {
                    ended.map_err(|e| Failure::refused(Reason::TargetRefused, e.to_string()))?;
                }
            }
            self.start_stub(&stub).await?;
        }
        Ok(())
    }

    async fn start_stub(&self, new: &NewStub) -> Result<(), Failure> {
        let deadline = Instant::now() + LEAVE_IN;
        // The earlier process may be reaped between the failed start and the check below.
        let mut once_more = true;
        let text = loop {
            match self.stubs.start(new).await {
                Ok(()) => return Ok(()),
                // A stub or guest that was here before has just ended, or members of its family are about to: they keep the
                // number of their session. It becomes free in a moment.
                Err(stub::Error::Taken(_))
                    if (self.stubs.has(new.pid) || !proc::exists(new.pid))
                        && Instant::now() < deadline =>
                {
                    tokio::time::sleep(LOOK_EVERY).await;
                }
                Err(stub::Error::Taken(_)) if core::mem::take(&mut once_more) => {}
                // Nothing is wrong with this node.
                Err(
                    e @ (stub::Error::Taken(_) | stub::Error::Full { .. } | stub::Error::Frozen(_)),
                ) => break format!("{}: {e}", self.own),
                Err(e) => {
                    let text = format!("{:#}", anyhow::Error::from(e));
                    tracing::error!(pid = new.pid, "{text}");
                    break text;
                }
            }
        };
        Err(Failure::refused(Reason::TargetRefused, text))
    }
}
