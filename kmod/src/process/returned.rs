// SPDX-License-Identifier: GPL-2.0-only

//! Processes of this node that were away and are home again.
//!
//! Frames from the last host may still be on their way: a signal that arrived there while the process left, or the
//! report that it was killed. The next migration also continues the count of moves, see
//! [`location`](crate::proto::location). A record exists until its process ends, and does not keep the module loaded.

use super::start::Start;
use crate::image::Machine;
use crate::proto::id::NodeId;
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use kernel::sync::Arc;

table! {
    /// Records by PID.
    records: Returned
}

/// The record of one such process.
pub struct Returned {
    /// The node from which it came home.
    pub from: NodeId,
    /// How often it has moved.
    pub hops: u32,
    pub(super) start: Start,
}

/// All records, which exist while the module is loaded.
pub struct Records(());

impl Records {
    /// Starts without any record.
    #[expect(clippy::new_without_default, reason = "there is one, and no default")]
    pub fn new() -> Self {
        records::init();
        Self(())
    }
}

impl Drop for Records {
    fn drop(&mut self) {
        while let Some((pid, _)) = records::next(None) {
            forget(pid as u32);
        }
    }
}

/// Records that a process has come home, whose program was started on the machine `started_on`.
///
/// # Errors
/// `ENOMEM`.
pub fn note(pid: u32, from: NodeId, hops: u32, started_on: Machine) -> Result {
    forget(pid);
    let start = Start::new(started_on);
    let record = Returned { from, hops, start };
    records::insert(u64::from(pid), Arc::new(record, GFP_KERNEL)?)
}

/// The process has executed another program on this node. Does not sleep.
pub(super) fn executed(pid: u32) {
    records::peek(u64::from(pid), |r| r.start.renew());
}

/// The record of a process, if it has one.
pub fn of(pid: u32) -> Option<Arc<Returned>> {
    records::get(u64::from(pid))
}

/// The first process with a record and a PID above `after`.
pub(super) fn next(after: Option<u32>) -> Option<u32> {
    let (pid, _) = records::next(after.map(u64::from))?;
    Some(pid as u32)
}

/// Removes the record of a process that has ended.
pub fn forget(pid: u32) {
    drop(records::remove(u64::from(pid)));
}
