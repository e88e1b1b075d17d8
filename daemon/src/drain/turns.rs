// SPDX-License-Identifier: MIT OR Apache-2.0

//! The steps of a drain take turns at the processors. A program that stands still for its move would wait for the steps of others.

use std::num::NonZero;
use std::sync::Arc;
use std::thread::available_parallelism;
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;

/// A move keeps this many processors busy.
const PROCESSORS_OF_MOVE: usize = 2;
/// After this time a turn is over, although its step goes on: a user can make his move take long.
const LONGEST: Duration = Duration::from_secs(2);

/// The turns of this node.
#[derive(Debug)]
pub(super) struct Turns(Arc<Semaphore>);

/// A turn. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct Turn(Arc<Notify>);

impl Default for Turns {
    fn default() -> Self {
        let processors = available_parallelism().map_or(1, NonZero::get);
        Self(Arc::new(Semaphore::new(
            processors.div_ceil(PROCESSORS_OF_MOVE),
        )))
    }
}

impl Turns {
    /// Waits for a turn.
    pub(super) async fn take(&self) -> Turn {
        let permit = Arc::clone(&self.0).acquire_owned().await;
        let end = Arc::new(Notify::new());
        let turn = Turn(Arc::clone(&end));
        tokio::spawn(async move {
            let _ = timeout(LONGEST, end.notified()).await;
            drop(permit);
        });
        turn
    }
}

impl Turn {
    /// Lets the next step begin.
    pub(super) fn end(&self) {
        self.0.notify_one();
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_step_that_hangs_delays_the_next_one_only_once() {
        let (turns, began) = (Turns(Arc::new(Semaphore::new(1))), Instant::now());
        let _hangs = turns.take().await;
        for _ in 0..3 {
            drop(turns.take().await);
            assert_eq!(began.elapsed(), LONGEST);
        }
    }
}
