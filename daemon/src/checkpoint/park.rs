// SPDX-License-Identifier: MIT OR Apache-2.0

//! Puts programs on the disk for a reboot, and resumes them afterwards.

pub(super) mod ahead;
pub(super) mod barrier;
mod forecast;
mod queue;
mod report;
mod resume;
pub(super) mod roster;
pub(super) mod temporary;

use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use super::{Images, lock};
use crate::base::machine;
use crate::base::turns::Turns;

/// How long a program that cannot be resumed after a boot is tried again: file servers and directory services may be late.
const RESUME_IN: Duration = Duration::from_mins(3);
/// For how long a program holds up the next one of its user, or the next one that needs more than its first share.
const ALONE_FOR: Duration = Duration::from_mins(1);
const REPORT_EVERY: Duration = Duration::from_secs(1);

/// How many programs are parked or resumed at a time. Each waits for the disk about as long as it computes.
fn at_once() -> usize {
    2 * machine::processors()
}

/// The queue for that.
fn new_turns() -> Turns {
    Turns::new(at_once(), Duration::from_secs(20))
}

impl Images {
    /// Nothing is restarted any more. Waits for what is, so that it is parked again.
    pub(crate) async fn shut_down(&self) {
        self.is_shutting_down.store(true, SeqCst);
        let until = Instant::now() + RESUME_IN;
        while !lock(&self.ids.starting).is_empty() && Instant::now() < until {
            tokio::time::sleep(REPORT_EVERY).await;
        }
    }
}
