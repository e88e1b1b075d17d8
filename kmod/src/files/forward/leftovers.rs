// SPDX-License-Identifier: GPL-2.0-only

//! The descriptors that arrived processes still have at their source.
//!
//! The source closes them only after the commit, because the processes go on there if that fails. Until then no close(2) here
//! would be the last one: a port would stay taken, and a reader would see no end.

use super::request::ask_unattended;
use crate::link;
use crate::link::rpc::{Heir, Reply};
use crate::proto::file::{Op, What};
use crate::proto::id::NodeId;
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::{Until, WaitQueue};
use crate::sys::task;
use kernel::sync::atomic::{Atomic, Full, Relaxed};
use kernel::sync::Arc;

/// How long to wait for the source, ms. The user may have frozen the old threads.
const CLOSING_MS: u32 = 2_000;

/// The leftovers of one migration to this node.
#[pin_data]
pub struct Leftovers {
    token: u64,
    source: NodeId,
    /// Whether the report of the source is due.
    is_due: Atomic<bool>,
    /// Number of files of this node that the source has given up, and that a thread has yet to close.
    closing: Atomic<i32>,
    /// Whether nobody waits any more, whatever is still open.
    is_over: Atomic<bool>,
    /// Whether a file has come home, where nothing can delay its close.
    has_local: Atomic<bool>,
    #[pin]
    changed: WaitQueue,
}

table! {
    /// Those whose report is due, by token.
    due: Leftovers
}

impl Leftovers {
    /// For the migration `token`. Nobody waits before [`Leftovers::expect`].
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn new(token: u64, source: NodeId) -> Result<Arc<Self>> {
        let new = pin_init!(Self {
            token,
            source,
            is_due: Atomic::new(false),
            closing: Atomic::new(0),
            is_over: Atomic::new(false),
            has_local: Atomic::new(false),
            changed <- WaitQueue::new(),
        });
        Arc::pin_init(new, GFP_KERNEL)
    }

    /// One of the files is open on this node.
    pub fn note_local(&self) {
        self.has_local.store(true, Relaxed);
    }

    /// The commit is about to be confirmed. [`Leftovers::finish`] must follow.
    pub fn expect(self: &Arc<Self>) {
        if link::me() != Some(self.source) {
            let listed = due::insert(self.token, self.clone());
            self.is_due.store(listed.is_ok(), Relaxed);
        }
    }

    /// Waits until the processes may run.
    pub fn wait_for_local(&self) {
        if self.has_local.load(Relaxed) {
            self.finish();
        }
    }

    /// Waits until they are closed, or the time is over.
    pub(super) fn wait(&self) {
        let are_closed = || !self.is_due.load(Relaxed) && self.closing.load(Relaxed) == 0;
        let may_go_on = || self.is_over.load(Relaxed) || are_closed();
        self.changed.wait(Until::Kill, CLOSING_MS, may_go_on);
    }

    /// Waits for the report, and then lets nobody wait for it any more.
    pub fn finish(&self) {
        self.wait();
        self.is_over.store(true, Relaxed);
        self.end();
    }

    fn end(&self) {
        due::remove(self.token);
        self.is_due.xchg(false, Full);
        self.changed.wake();
    }
}

/// Handles the report that `peer` has closed the leftovers of the migration `token`.
pub fn reported(peer: NodeId, token: u64) {
    if let Some(left) = due::get(token).filter(|left| left.source == peer) {
        left.end();
    }
}

/// Keeps an arrival waiting until it is dropped.
pub(super) struct Closing(Arc<Leftovers>);

/// For a file that `host` has given up. It may be a leftover of any arrival from there.
pub(super) fn closing(host: NodeId) -> KVec<Closing> {
    let mut all = KVec::new();
    for (_, left) in due::all().filter(|(_, left)| left.source == host) {
        left.closing.fetch_add(1, Full);
        // Without memory, the arrival does not wait for this file.
        let _ = all.push(Closing(left), GFP_KERNEL);
    }
    all
}

impl Drop for Closing {
    fn drop(&mut self) {
        if self.0.closing.fetch_sub(1, Full) == 1 {
            self.0.changed.wake();
        }
    }
}

table! {
    /// At the source: the leftovers whose homes have yet to confirm their close. Each is its own key, which begins with its PID.
    unconfirmed: Unconfirmed
}

/// One of them.
pub struct Unconfirmed(u64);

impl Heir for Unconfirmed {
    fn answered(self: Arc<Self>, _reply: Reply) {
        unconfirmed::remove(self.0);
        unconfirmed::UNLOCKED.notify();
    }
}

/// Has `home` close a leftover of the caller. All of them together take one round trip, for which [`await_homes`] waits.
pub(super) fn close(home: NodeId, id: u64) -> Result {
    let key = u64::from(task::tgid()) << 32 | u64::from(id as u32);
    let one = Arc::new(Unconfirmed(key), GFP_KERNEL)?;
    unconfirmed::insert(key, one.clone())?;
    ask_unattended(home, Op::new(What::Release, id), one)
        .inspect_err(|_| drop(unconfirmed::remove(key)))
}

/// Waits until the leftovers of the caller are closed at their homes, or the target does not wait any more.
pub fn await_homes() {
    let pid = u64::from(task::tgid());
    let are_closed =
        || unconfirmed::next((pid << 32).checked_sub(1)).is_none_or(|(key, _)| key >> 32 != pid);
    let _ = unconfirmed::UNLOCKED.wait(Until::Kill, CLOSING_MS, are_closed);
}
