// SPDX-License-Identifier: GPL-2.0-only

//! Work for each member of a family, which several processors do at the same time.

use crate::sys::prelude::*;
use crate::sys::sync::wait::{Until, WaitQueue};
use crate::sys::sync::work::{self, Queue};
use kernel::sync::{new_spinlock, Arc, SpinLock};

/// Maximum number of threads that work for one migration.
const MAX_THREADS: usize = 8;
/// How many members are woken at a time. Among thousands, each would get so little CPU time that it seems to hang, and so would ssid.
pub(super) const AT_ONCE: usize = 32;

#[pin_data]
struct Shared<F, T> {
    #[pin]
    state: SpinLock<State<F, T>>,
    #[pin]
    changed: WaitQueue,
}

struct State<F, T> {
    jobs: KVVec<Option<F>>,
    results: KVVec<Option<Result<T>>>,
    /// The number of jobs that were begun, and of those that have ended.
    begun: usize,
    ended: usize,
    has_failed: bool,
}

impl<F: FnOnce() -> Result<T> + Unpin, T: Unpin> Shared<F, T> {
    fn next(&self) -> Option<(usize, F)> {
        let mut s = self.state.lock();
        let k = Some(s.begun).filter(|_| !s.has_failed)?;
        let job = s.jobs.get_mut(k)?.take()?;
        s.begun = s.begun.saturating_add(1);
        Some((k, job))
    }

    #[inline(never)]
    fn work(&self) {
        while let Some((k, job)) = self.next() {
            let result = job();
            let mut s = self.state.lock();
            s.has_failed |= result.is_err();
            s.ended = s.ended.saturating_add(1);
            if let Some(place) = s.results.get_mut(k) {
                *place = Some(result);
            }
            drop(s);
            self.changed.wake();
        }
    }
}

/// Runs the jobs, each of which ends by itself, and returns their results in the same order. After one has failed, no further one
/// is begun.
///
/// # Errors
/// `ENOMEM`. No job was begun then.
#[inline(never)]
pub(super) fn side_by_side<F, T>(jobs: KVVec<Option<F>>) -> Result<impl Iterator<Item = Result<T>>>
where
    F: FnOnce() -> Result<T> + Send + Unpin + 'static,
    T: Send + Unpin + 'static,
{
    let mut results = KVVec::with_capacity(jobs.len(), GFP_KERNEL)?;
    for _ in &jobs {
        results.push(None, GFP_KERNEL)?;
    }
    let threads = jobs.len().min(MAX_THREADS).min(work::processors());
    let state = State {
        jobs,
        results,
        begun: 0,
        ended: 0,
        has_failed: false,
    };
    let shared = Arc::pin_init(
        pin_init!(Shared {
            state <- new_spinlock!(state),
            changed <- WaitQueue::new(),
        }),
        GFP_KERNEL,
    )?;
    for _ in 1..threads {
        let shared = shared.clone();
        // Without it, the others do more.
        let _ = work::spawn_in(Queue::Migrations, move || shared.work());
    }
    shared.work();
    let is_over = || {
        let s = shared.state.lock();
        s.ended == s.begun
    };
    while !is_over() {
        let _ = shared.changed.wait(Until::Kill, u32::MAX / 2, is_over);
    }
    let (_not_begun, results) = {
        let mut s = shared.state.lock();
        (
            core::mem::take(&mut s.jobs),
            core::mem::take(&mut s.results),
        )
    };
    Ok(results.into_iter().flatten())
}
