// SPDX-License-Identifier: GPL-2.0-only

//! What was changed in a process when it stopped, and is undone if it continues on this node.

use crate::image::{self, PosixTimer};
use crate::sys::mm::caller::Caller;
use crate::sys::prelude::*;
use crate::sys::task;
use crate::sys::task::later::resume_timers;

/// These changes. Each one is noted when it is made, because the next one may fail.
#[derive(Default)]
pub(super) struct Changes {
    /// Address and size of its park area.
    pub(super) area: Option<(u64, u64)>,
    /// Its interval timer, and when that was stopped, ns.
    pub(super) itimer: ([u64; 2], u64),
    /// The timers of timer_create(2) that were stopped.
    pub(super) timers: KVVec<PosixTimer>,
}

impl Changes {
    /// Undoes them. Runs in the main thread of the process.
    pub(super) fn undo(self) {
        let (itimer, stopped_ns) = self.itimer;
        let rest_ns = task::now_ns().saturating_sub(stopped_ns);
        task::put_itimer(image::itimer_after(itimer, rest_ns));
        if let Some((base, bytes)) = self.area {
            let _ = Caller::new().and_then(|me| me.unmap(base, bytes));
        }
        resume_timers(&self.timers);
    }
}
