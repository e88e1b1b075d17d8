// SPDX-License-Identifier: MIT OR Apache-2.0

//! The steps of a drain or a park take turns at the processors. A program that stands still for its step would wait for those of others.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;

/// A queue of steps, of which only some run at a time.
#[derive(Debug)]
pub(crate) struct Turns {
    free: Arc<Semaphore>,
    longest: Duration,
}

/// A turn. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Turn(Arc<Notify>);

impl Turns {
    /// After the time `longest` a turn is over, although its step goes on: a user can make his step take long.
    pub(crate) fn new(at_once: usize, longest: Duration) -> Self {
        let free = Arc::new(Semaphore::new(at_once));
        Self { free, longest }
    }

    /// Waits for a turn.
    pub(crate) async fn take(&self) -> Turn {
        let permit = Arc::clone(&self.free).acquire_owned().await;
        let end = Arc::new(Notify::new());
        let turn = Turn(Arc::clone(&end));
        let longest = self.longest;
        tokio::spawn(async move {
            let _ = timeout(longest, end.notified()).await;
            drop(permit);
        });
        turn
    }
}

impl Turn {
    /// Lets the next step begin.
    pub(crate) fn end(&self) {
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
        const LONGEST: Duration = Duration::from_secs(2);
        let (turns, began) = (Turns::new(1, LONGEST), Instant::now());
        let _hangs = turns.take().await;
        for _ in 0..3 {
            drop(turns.take().await);
            assert_eq!(began.elapsed(), LONGEST);
        }
    }
}
