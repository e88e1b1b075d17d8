// SPDX-License-Identifier: MIT OR Apache-2.0

//! A node that may not have the log asks other nodes instead.

use std::pin::Pin;
use std::sync::Arc;

use tokio::sync::watch;
use unum_state::{Command, Outcome, State};

use super::{Error, Status};

/// An answer that is on its way.
pub type Coming<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + 'a>>;

/// Stands in for the methods of [`crate::Consensus`] with the same names.
pub trait Upstream: Send + Sync {
    /// The part of the state that this node was told.
    fn watch(&self) -> watch::Receiver<Arc<State>>;
    /// Who leads and votes.
    fn status(&self) -> Status;
    /// Returns when that part is current.
    fn read(&self) -> Coming<'_, ()>;
    /// Has the leader make a change.
    fn propose(&self, command: Command) -> Coming<'_, Outcome>;
}
