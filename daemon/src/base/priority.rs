// SPDX-License-Identifier: MIT OR Apache-2.0

//! Marks the work that saves programs from a reboot: drains, parks, and the resumes after a boot.
//!
//! Urgent work needs no place among the threads and requests that users can fill. It limits itself how much it does at a time.

tokio::task_local! {
    static IS_URGENT: bool;
}

/// Makes a future urgent, but not the tasks that it spawns.
pub(crate) fn urgent<F: Future>(work: F) -> impl Future<Output = F::Output> {
    IS_URGENT.scope(true, work)
}

/// Whether the caller is part of urgent work.
pub(crate) fn is_urgent() -> bool {
    IS_URGENT.try_with(|is_urgent| *is_urgent).unwrap_or(false)
}

/// Makes the future of a new task as urgent as the caller is.
pub(crate) fn like_caller<F: Future>(work: F) -> impl Future<Output = F::Output> {
    IS_URGENT.scope(is_urgent(), work)
}

/// Makes work for another thread as urgent as the caller is.
pub(crate) fn inherited<T>(work: impl FnOnce() -> T) -> impl FnOnce() -> T {
    let is_urgent = is_urgent();
    move || IS_URGENT.sync_scope(is_urgent, work)
}
