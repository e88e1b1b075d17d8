// SPDX-License-Identifier: MIT OR Apache-2.0

//! The steps of a drain or a park take turns at the processors. A program that stands still for its step would wait for those of others.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Notify, Semaphore};
use tokio::time::{sleep, timeout};

/// How often a step that does not fit asks again.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// A queue of steps, of which only some run at a time.
#[derive(Debug)]
pub(crate) struct Turns {
    free: Arc<Semaphore>,
    at_once: usize,
    longest: Duration,
    /// Says how many steps fit now. The first in the queue has the lock.
    fitting: Mutex<fn() -> usize>,
}

/// A turn. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Turn(Arc<Notify>);

impl Turns {
    /// After the time `longest` a turn is over, although its step goes on: a user can make his step take long.
    pub(crate) fn new(at_once: usize, longest: Duration) -> Self {
        Self::within(at_once, longest, || usize::MAX)
    }

    /// The same with fewer turns at a time while `fitting` says so. There is always one.
    pub(crate) fn within(at_once: usize, longest: Duration, fitting: fn() -> usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(at_once)),
            at_once,
            longest,
            fitting: Mutex::new(fitting),
        }
    }

    /// Waits for a turn.
    pub(crate) async fn take(&self) -> Turn {
        let fitting = self.fitting.lock().await;
        let permit = Arc::clone(&self.free).acquire_owned().await;
        while self.at_once - self.free.available_permits() > fitting().max(1) {
            sleep(LOOK_EVERY).await;
        }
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
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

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

    #[tokio::test(start_paused = true)]
    async fn only_as_many_steps_run_as_fit_and_at_least_one() {
        static FITTING: AtomicUsize = AtomicUsize::new(3);
        let turns = Turns::within(512, Duration::from_secs(20), || FITTING.load(Relaxed));
        let all_that_begin = async || {
            let mut all = Vec::new();
            while let Ok(turn) = timeout(Duration::from_secs(1), turns.take()).await {
                all.push(turn);
            }
            all
        };
        for (fitting, begin) in [(3, 3), (0, 1), (600, 512)] {
            FITTING.store(fitting, Relaxed);
            assert_eq!(all_that_begin().await.len(), begin);
        }
    }
}
