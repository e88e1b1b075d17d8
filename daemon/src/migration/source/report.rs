// SPDX-License-Identifier: MIT OR Apache-2.0

//! The times and sizes of a move that has succeeded.

use ssi::proto::uapi::Report;
use tokio::time::Instant;

use super::Order;
use crate::migration::plan::Plan;
use crate::transport::messages::Migrated;

pub(super) fn micros(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_micros()).unwrap_or(u64::MAX)
}

/// Times that the daemon measured, in microseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Took {
    pub(super) digest_us: u64,
    pub(super) prepare_us: u64,
    /// Time until all memory was at the target. Used if the module's report does not include it.
    pub(super) filled_us: u64,
}

pub(super) fn migrated(order: &Order, took: Took, r: &Report, plan: &Plan) -> Migrated {
    // Only the target knows for certain which open files have stayed, so a drain asks it.
    let lost = plan
        .losses()
        .into_iter()
        .filter(|object| !plan.intent.forwards && !object.is_open());
    let filled_us = match r.filled_us.get() {
        0 => took.filled_us,
        us => us,
    };
    Migrated {
        pid: order.selection.pid,
        from: order.selection.from.get().into(),
        to: order.to.get().into(),
        digest_us: took.digest_us,
        prepare_us: took.prepare_us,
        frozen_us: r.frozen_us.get(),
        sent_us: r.sent_us.get(),
        ready_us: r.ready_us.get(),
        committed_us: r.committed_us.get(),
        filled_us,
        image_bytes: r.image_bytes.get(),
        fetched_bytes: r.fetched_bytes.get(),
        pushed_bytes: r.pushed_bytes.get(),
        note: plan.note(),
        files_left: lost.map(|object| object.to_string()).collect(),
    }
}
