// SPDX-License-Identifier: GPL-2.0-only

//! The processes that are at home here, and may have locks on files of other nodes. When one closes a proxy, the home of that file
//! must learn it: the process may have locked the same file through another proxy.

use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use kernel::sync::{new_spinlock, Arc, SpinLock};

/// The processes that may have locks through one proxy, and still have it open.
#[pin_data]
pub struct Lockers {
    #[pin]
    pids: SpinLock<KVec<u32>>,
}

table! {
    /// By the ID of the file, until its proxy is closed.
    lockers: Lockers
}

/// Stands for the processes that have come home with the file.
pub const RETURNED: u32 = 0;

/// The process `pid` may have locks through the file `id` from now on.
///
/// # Errors
/// `ENOMEM`.
pub fn note(id: u64, pid: u32) -> Result {
    if lockers::get(id).is_none() {
        let new = pin_init!(Lockers { pids <- new_spinlock!(KVec::new()) });
        // Another task may be faster.
        let _ = lockers::insert(id, Arc::pin_init(new, GFP_KERNEL)?);
    }
    let found = lockers::get(id).ok_or(ENOMEM)?;
    let mut pids = found.pids.lock();
    if !pids.contains(&pid) {
        pids.push(pid, GFP_ATOMIC)?;
    }
    Ok(())
}

/// Whether the process may have locks through any file.
pub(super) fn has(pid: u32) -> bool {
    lockers::all().any(|(_, found)| found.pids.lock().contains(&pid))
}

/// The process has closed its last descriptor of the file.
pub(super) fn forget(id: u64, pid: u32) {
    if let Some(found) = lockers::get(id) {
        found.pids.lock().retain(|other| *other != pid);
    }
}
