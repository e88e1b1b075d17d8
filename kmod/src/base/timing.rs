// SPDX-License-Identifier: GPL-2.0-only

//! The report of a migration while it is being written.

use crate::proto::uapi::Report;
use crate::sys::prelude::*;
use crate::sys::task;
use core::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use kernel::sync::{new_spinlock, Arc, SpinLock};
use zerocopy::little_endian::U64;

/// The report of a migration so far. Each step adds its measurements, and the last step sends the report to ssid.
#[pin_data]
pub struct Timing {
    #[pin]
    report: SpinLock<Report>,
    /// When the module began to stop the threads.
    started_ns: AtomicU64,
    /// Number of processes whose memory has not reached the target.
    filling: AtomicU32,
}

impl Timing {
    /// An empty report.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn new() -> Result<Arc<Self>> {
        Arc::pin_init(
            pin_init!(Self {
                report <- new_spinlock!(Report::default()),
                started_ns: AtomicU64::new(0),
                filling: AtomicU32::new(0),
            }),
            GFP_KERNEL,
        )
    }

    fn since_us(&self) -> U64 {
        U64::new(task::now_ns().saturating_sub(self.started_ns.load(Ordering::Relaxed)) / 1000)
    }

    /// Starts the clock of the report: the module begins to stop the threads.
    pub fn start(&self) {
        self.started_ns.store(task::now_ns(), Ordering::Relaxed);
    }

    /// The memory of one more process follows it.
    pub fn fills(&self) {
        self.filling.fetch_add(1, Ordering::Relaxed);
    }

    /// The memory of one of these processes is at the target, or is not needed any more: so many bytes were sent on request, and without one.
    /// Returns whether it was the last one.
    pub fn filled(&self, (fetched, pushed): (u64, u64)) -> bool {
        let is_last = self.filling.fetch_sub(1, Ordering::AcqRel) == 1;
        self.took(|r, us| {
            r.fetched_bytes = r.fetched_bytes.get().saturating_add(fetched).into();
            r.pushed_bytes = r.pushed_bytes.get().saturating_add(pushed).into();
            if is_last {
                r.filled_us = us;
            }
        });
        is_last
    }

    /// The report as it is now.
    pub fn report(&self) -> Report {
        *self.report.lock()
    }

    /// Has `note` write the time since [`Self::start`], in µs, to the report.
    pub fn took(&self, note: impl FnOnce(&mut Report, U64)) {
        let us = self.since_us();
        note(&mut self.report.lock(), us);
    }
}
