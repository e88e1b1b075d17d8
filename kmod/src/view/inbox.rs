// SPDX-License-Identifier: GPL-2.0-only

//! Parts of the process list of another node, until a job takes them in. Each node has one such job at a time, so its parts
//! stay in order.
//!
//! Lock order: `taking` > `waiting`. The second is held only briefly.

use crate::sys::prelude::*;
use crate::sys::task::now_ns;
use kernel::sync::{new_mutex, Arc, Mutex};

/// Maximum size of the parts that wait. A node sends no more than a few at a time.
const MAX_BYTES: usize = 32 << 20;

/// A part, and when it has arrived.
pub(super) struct Arrived {
    pub(super) part: KVVec<u8>,
    pub(super) at_ns: u64,
}

#[derive(Default)]
struct Waiting {
    parts: KVec<Arrived>,
    bytes: usize,
    has_job: bool,
}

/// The parts of one node.
#[pin_data]
pub(super) struct Inbox {
    #[pin]
    waiting: Mutex<Waiting>,
    /// Held while the records of the node are changed.
    #[pin]
    taking: Mutex<()>,
}

impl Inbox {
    pub(super) fn new() -> Result<Arc<Self>> {
        Arc::pin_init(
            pin_init!(Self {
                waiting <- new_mutex!(Waiting::default()),
                taking <- new_mutex!(()),
            }),
            GFP_KERNEL,
        )
    }

    /// Adds a part. Returns whether the caller must start the job that calls [`Inbox::take_all`].
    ///
    /// # Errors
    /// `ENOBUFS` when too much waits; `ENOMEM`.
    pub(super) fn add(&self, part: KVVec<u8>) -> Result<bool> {
        let mut w = self.waiting.lock();
        let bytes = w.bytes.saturating_add(part.len());
        if bytes > MAX_BYTES {
            return Err(ENOBUFS);
        }
        let at_ns = now_ns();
        w.parts.push(Arrived { part, at_ns }, GFP_KERNEL)?;
        w.bytes = bytes;
        Ok(!core::mem::replace(&mut w.has_job, true))
    }

    /// The job of that name could not be started.
    pub(super) fn has_no_job(&self) {
        self.waiting.lock().has_job = false;
    }

    /// Passes each part to `take`, until there is none.
    pub(super) fn take_all(&self, mut take: impl FnMut(Arrived)) {
        loop {
            let _taking = self.taking.lock();
            let next = {
                let mut w = self.waiting.lock();
                let next = (!w.parts.is_empty()).then(|| w.parts.remove(0).ok());
                w.has_job = next.is_some();
                next.flatten()
            };
            let Some(arrived) = next else { return };
            let mut w = self.waiting.lock();
            w.bytes = w.bytes.saturating_sub(arrived.part.len());
            drop(w);
            take(arrived);
        }
    }

    /// Drops all parts that wait, and runs `f` while no other is taken in.
    pub(super) fn clear<R>(&self, f: impl FnOnce() -> R) -> R {
        let _taking = self.taking.lock();
        let old = {
            let mut w = self.waiting.lock();
            w.bytes = 0;
            core::mem::take(&mut w.parts)
        };
        drop(old);
        f()
    }
}
