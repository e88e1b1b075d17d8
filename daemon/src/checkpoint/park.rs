// SPDX-License-Identifier: MIT OR Apache-2.0

//! Puts programs on the disk for a reboot, and resumes them afterwards.

pub(super) mod ahead;
pub(super) mod barrier;
mod forecast;
pub(super) mod low_ids;
mod queue;
mod report;
mod resume;
pub(super) mod roster;
pub(super) mod temporary;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use super::{Images, lock};
use crate::base::machine;
use crate::base::turns::Turns;
use crate::migration::plan::capacity::room_of;
use crate::this_node::blocking;

/// How long a program that cannot be resumed after a boot is tried again: file servers and directory services may be late.
const RESUME_IN: Duration = Duration::from_mins(3);
/// For how long a program holds up the next one of its user, or the next one that needs more than its first share.
const ALONE_FOR: Duration = Duration::from_mins(1);
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// The memory that one step takes: the buffers of its tape and its file, its threads, and its worker.
const STEP_BYTES: u64 = 12 << 20;
/// How long a park waits while the daemon still clears up after the last one.
const RECOVERED_IN: Duration = Duration::from_mins(1);

/// The parks of this daemon.
#[derive(Debug, Default)]
pub(super) struct Parks {
    /// Whether it has undone what a park of the last daemon has left. That would undo parts of a new park, too.
    pub(super) is_recovered: AtomicBool,
    /// Each one that is under way has a clone.
    under_way: Arc<()>,
}

/// How many programs are parked or resumed at a time, at most. Each waits for the disk about as long as it computes.
fn at_once() -> usize {
    2 * machine::processors()
}

/// The queue for that. Its steps together get half of the memory that is available when the next one begins.
fn new_turns() -> Turns {
    let fitting = || usize::try_from(room_of(std::process::id()) / 2 / STEP_BYTES).unwrap_or(0);
    Turns::within(at_once(), Duration::from_secs(20), fitting)
}

impl Images {
    /// Waits until a park may begin. It is under way until the result is dropped.
    async fn begin_park(&self) -> Arc<()> {
        let (under_way, began) = (Arc::clone(&self.parks.under_way), Instant::now());
        while !self.parks.is_recovered.load(SeqCst) && began.elapsed() < RECOVERED_IN {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        under_way
    }

    /// Whether a park is under way, or the machine shuts down.
    pub(crate) fn is_parking(&self) -> bool {
        Arc::strong_count(&self.parks.under_way) > 1 || self.is_shutting_down.load(SeqCst)
    }

    /// Whether a shutdown is to park the programs that are still here.
    pub(crate) fn parks_at_shutdown(&self) -> bool {
        self.store.settings.park_at_shutdown
    }

    /// Nothing is restarted any more. Waits for what is, so that it is parked again.
    pub(crate) async fn shut_down(self: &Arc<Self>) {
        self.is_shutting_down.store(true, SeqCst);
        // The next boot must not take this for a crash in the self-test.
        let this = Arc::clone(self);
        drop(blocking(move || this.proof.end_test(None)).await);
        let until = Instant::now() + RESUME_IN;
        while !lock(&self.ids.starting).is_empty() && Instant::now() < until {
            tokio::time::sleep(REPORT_EVERY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::checkpoint::{on_thread, wait};
    use crate::this_node::blocking;

    #[test]
    fn a_step_leaves_the_pool_to_what_it_waits_for() {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder
            .max_blocking_threads(1)
            .enable_time()
            .build()
            .unwrap();
        let step = on_thread(|| Ok(wait(blocking(|| ()))?));
        let done = runtime.block_on(async { tokio::time::timeout(super::ALONE_FOR, step).await });
        runtime.shutdown_background();
        assert!(matches!(done, Ok(Ok(()))));
    }
}
