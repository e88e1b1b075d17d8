// SPDX-License-Identifier: MIT OR Apache-2.0

//! Gives a process the huge pages back that a move has split.

use std::fs;

use ssi::proto::runs::HUGE_BYTES;

use crate::sys::Watched;

/// Collapses the small pages from each of these addresses on. Blocks.
pub fn collapse(pid: u32, starts: &[u64]) {
    // The system call ignores this setting.
    let setting = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    let are_allowed = setting.is_ok_and(|text| !text.contains("[never]"));
    let Some(process) = Watched::open(pid).ok().filter(|_| are_allowed) else {
        return;
    };
    for &start in starts {
        let once = || process.collapse(start, HUGE_BYTES);
        // It fails while a page is locked.
        if let Err(e) = once().or_else(|_| once()) {
            tracing::debug!(pid, start, "pages stay small: {e}");
        }
    }
}
