// SPDX-License-Identifier: MIT OR Apache-2.0

//! The time between the preparation of the checks and their verdicts, in which the program is suspended or moved.

use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow};
use rustix::thread::futex;

/// Compares some state with what it was before that time.
pub(crate) type Check = Box<dyn FnOnce() -> Result<()>>;

/// A futex that is 0 until that time ends.
pub(crate) static ENDED: AtomicU32 = AtomicU32::new(0);

pub(crate) fn end() -> Result<()> {
    ENDED.store(1, Ordering::SeqCst);
    futex::wake(&ENDED, futex::Flags::PRIVATE, i32::MAX.unsigned_abs())?;
    Ok(())
}

/// Sleeps for a moment, and says whether the time goes on.
pub(crate) fn goes_on() -> bool {
    thread::sleep(Duration::from_millis(10));
    ENDED.load(Ordering::SeqCst) == 0
}

/// Starts a thread whose result is a check.
pub(crate) fn in_thread(work: impl FnOnce() -> Result<()> + Send + 'static) -> Check {
    let thread = thread::spawn(work);
    Box::new(|| thread.join().map_err(|_| anyhow!("a thread has failed"))?)
}

/// Starts a thread that prepares some state, and waits until it has. The thread then runs the closure that it has returned.
pub(crate) fn prepared_in_thread<W: FnOnce() -> Result<()>>(
    prepare: impl FnOnce() -> Result<W> + Send + 'static,
) -> Check {
    let (is_ready, ready) = std::sync::mpsc::channel::<()>();
    let check = in_thread(move || {
        let work = prepare()?;
        drop(is_ready);
        work()
    });
    ready.recv().ok();
    check
}
