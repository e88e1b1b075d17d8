// SPDX-License-Identifier: GPL-2.0-only

//! System calls on memory, such as fork(2), which wait until all memory of a guest has arrived.
//!
//! While pages are missing, mappings belong to the pager, which knows their pages by address. The missing pages would
//! never arrive in a child made by fork(2). madvise(2), mremap(2) and the like would discard or move pages that are
//! still on their way, or would fail on the pager's mappings. So a guest that makes such a call requests all of its
//! memory, and makes the call again when all of it is there. Meanwhile it handles signals, as before any call.
//!
//! The pager of a [`shared`] file knows its pages by their offsets, so a fork does not wait for it. The other calls wait only for
//! the pagers of the mappings that they concern.

use crate::memory::pager::{self, Pager};
use crate::memory::private;
use crate::memory::shared::{self, ANYWHERE};
use crate::sys::mm::vma::{self, MmapGuard};
use crate::sys::probe::{calls::Delays, syscall};
use crate::sys::sync::wait::Until;
use crate::sys::{mm, nr, task};
use core::ops::Range;
use kernel::sync::Arc;

/// Maximum time of one wait, ms. After that the call is made again, and delayed again.
const WAIT_MS: u32 = 10_000;
const CLONE_VM: u64 = 0x100;

/// The addresses whose mappings the caller's system call `number` would fail on, or would treat differently, if they had a pager.
fn concerned(number: u64) -> Option<Range<u64>> {
    match number {
        nr::MREMAP
        | nr::MINCORE
        | nr::MADVISE
        | nr::MLOCK
        | nr::MLOCK2
        | nr::MUNLOCK
        | nr::REMAP_FILE_PAGES
        | nr::MBIND
        | nr::SET_MEMPOLICY_HOME_NODE => {
            let [start, bytes, ..] = syscall::arguments();
            // With a length of 0, mremap(2) maps the same pages once more.
            Some(start..start.saturating_add(bytes.max(1)))
        }
        nr::MLOCKALL
        | nr::MUNLOCKALL
        | nr::MIGRATE_PAGES
        | nr::MOVE_PAGES
        | nr::USERFAULTFD
        | nr::PROCESS_MADVISE => Some(ANYWHERE),
        // That file counts the pages of all mappings, and would show the flags of the pager.
        nr::READ | nr::PREAD64 | nr::READV => {
            mm::is_smaps(syscall::arguments()[0] as u32).then_some(ANYWHERE)
        }
        _ => None,
    }
}

/// Whether it copies the memory. A thread, or a vfork child, shares that.
fn forks(number: u64) -> bool {
    match number {
        nr::CLONE => syscall::arguments()[0] & CLONE_VM == 0,
        nr::CLONE3 => syscall::peek(syscall::arguments()[0]).is_none_or(|f: u64| f & CLONE_VM == 0),
        _ => number == nr::FORK,
    }
}

fn own_pager() -> Option<Arc<Pager>> {
    pager::of_process(task::tgid()).filter(|p| p.is_filling())
}

/// The pager for which the caller's system call `number` must wait; when in doubt, because `lock` has failed, its own. Runs before
/// every system call of the machine while there is a pager.
fn awaited(number: u64, lock: fn() -> Option<MmapGuard<'static>>) -> Option<Arc<Pager>> {
    if forks(number) {
        return own_pager();
    }
    if number == nr::SHMDT {
        return shared::attached();
    }
    let range = concerned(number)?;
    let of_file = match number {
        nr::MUNLOCK | nr::MUNLOCKALL => None,
        _ => shared::mapped_at(&range),
    };
    let is_concerned =
        |own: &Arc<Pager>| lock().is_none_or(|m| private::is_hooked(&m, &range, own));
    of_file.or_else(|| own_pager().filter(is_concerned))
}

/// The delays of these calls.
pub struct Missing;

impl Delays for Missing {
    fn holds(number: u64) -> bool {
        awaited(number, vma::try_lock_current).is_some()
    }

    /// Waits until the memory is complete for which the caller's system call `number` was delayed, a signal arrives, or the time is over.
    fn wait(number: u64) {
        if let Some(p) = awaited(number, vma::lock_current) {
            // In each case the call is made again, and delayed again if necessary.
            let _ = p.wait_filled(Until::Signal, WAIT_MS);
        }
    }
}
