// SPDX-License-Identifier: GPL-2.0-only

//! System calls on memory, such as fork(2), which wait until all memory of a guest has arrived.
//!
//! While pages are missing, mappings belong to the pager, which knows their pages by address. The missing pages would
//! never arrive in a child made by fork(2). madvise(2), mremap(2) and the like would discard or move pages that are
//! still on their way, or would fail on the pager's mappings. So a guest that makes such a call requests all of its
//! memory, and makes the call again when all of it is there. Meanwhile it handles signals, as before any call.
//!
//! The pager of a [`shared`] file knows its pages by their offsets, so a fork does not wait for it. The other calls wait if they
//! concern one of its mappings.

use crate::memory::pager::{self, Pager};
use crate::memory::shared;
use crate::sys::probe::{calls::Delays, syscall};
use crate::sys::sync::wait::Until;
use crate::sys::{mm, nr, task};
use kernel::sync::Arc;

/// Maximum time of one wait, ms. After that the call is made again, and delayed again.
const WAIT_MS: u32 = 10_000;
const CLONE_VM: u64 = 0x100;

/// Whether the caller's system call `number` must wait. Runs before every system call of the machine while there is a
/// pager.
fn holds(number: u64) -> bool {
    let wide = match number {
        nr::MREMAP
        | nr::MINCORE
        | nr::MADVISE
        | nr::FORK
        | nr::MLOCK
        | nr::MUNLOCK
        | nr::MLOCKALL
        | nr::MUNLOCKALL
        | nr::REMAP_FILE_PAGES
        | nr::MBIND
        | nr::MIGRATE_PAGES
        | nr::MOVE_PAGES
        | nr::USERFAULTFD
        | nr::MLOCK2
        | nr::PROCESS_MADVISE
        | nr::SET_MEMPOLICY_HOME_NODE => true,
        // A thread, or a vfork child, shares the memory.
        nr::CLONE => syscall::arguments()[0] & CLONE_VM == 0,
        nr::CLONE3 => syscall::peek(syscall::arguments()[0]).is_none_or(|f: u64| f & CLONE_VM == 0),
        _ => reads_smaps(number),
    };
    wide && own_pager().is_some() || shared_pager(number).is_some()
}

/// That file counts the pages of all mappings, and would show the flags of the pager.
fn reads_smaps(number: u64) -> bool {
    matches!(number, nr::READ | nr::PREAD64 | nr::READV)
        && mm::is_smaps(syscall::arguments()[0] as u32)
}

fn own_pager() -> Option<Arc<Pager>> {
    pager::of_process(task::tgid()).filter(|p| p.is_filling())
}

/// The pager of a file in memory on whose mappings the caller's system call would fail, or would have no effect.
fn shared_pager(number: u64) -> Option<Arc<Pager>> {
    shared::mapped_at(&match number {
        nr::MREMAP
        | nr::MINCORE
        | nr::MADVISE
        | nr::MLOCK
        | nr::MLOCK2
        | nr::REMAP_FILE_PAGES
        | nr::MBIND
        | nr::SET_MEMPOLICY_HOME_NODE => {
            let [start, bytes, ..] = syscall::arguments();
            // With a length of 0, mremap(2) maps the same pages once more.
            start..start.saturating_add(bytes.max(1))
        }
        nr::SHMDT => return shared::attached(),
        nr::MLOCKALL
        | nr::MIGRATE_PAGES
        | nr::MOVE_PAGES
        | nr::USERFAULTFD
        | nr::PROCESS_MADVISE => shared::ANYWHERE,
        _ if reads_smaps(number) => shared::ANYWHERE,
        _ => return None,
    })
}

/// The delays of these calls.
pub struct Missing;

impl Delays for Missing {
    fn holds(number: u64) -> bool {
        holds(number)
    }

    /// Waits until the memory is complete for which the caller's system call `number` was delayed, a signal arrives, or the time is over.
    fn wait(number: u64) {
        if let Some(p) = shared_pager(number).or_else(own_pager) {
            // In each case the call is made again, and delayed again if necessary.
            let _ = p.wait_filled(Until::Signal, WAIT_MS);
        }
    }
}
