// SPDX-License-Identifier: MIT OR Apache-2.0

//! The cluster as a tree of files, served with 9P2000.L. It decides nothing: each request becomes a call of the daemon, on a
//! connection that has the credentials of the user.
#![forbid(unsafe_code)]

mod connection;
mod daemon;
mod error;
mod file;
pub mod fuzzing;
mod place;
pub mod server;
mod session;
#[cfg(test)]
mod tests;
mod user;
mod waiter;
mod wire;

use std::sync::{Mutex, MutexGuard, PoisonError};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
