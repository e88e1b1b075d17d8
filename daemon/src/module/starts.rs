// SPDX-License-Identifier: MIT OR Apache-2.0

//! Has the module hold new jobs, and let them run.

use std::time::Duration;

use ssi::proto::uapi::{Attr, Cmd};

use super::Kmod;

/// A job that waits before its first instruction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Held {
    /// Its PID.
    pub pid: u32,
    /// That of its parent.
    pub parent: u32,
    /// See [`Attr::Starts`].
    pub starts: u32,
}

fn ms(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

impl Kmod {
    /// Has new jobs held for the next `time`. If that fails, they run here.
    pub async fn hold_jobs(&self, time: Duration) {
        let _ = self
            .call(Cmd::Hold, &|w| w.u32(Attr::ForMs, ms(time)))
            .await;
    }

    /// Lets a job run here, and all that its parent starts in the next `time`. If that fails, it runs a little later.
    pub async fn release(&self, job: Held, time: Duration) {
        let _ = self
            .call(Cmd::Release, &|w| {
                w.u32(Attr::Pid, job.pid)?;
                w.u32(Attr::Parent, job.parent)?;
                w.u32(Attr::ForMs, ms(time))
            })
            .await;
    }
}
