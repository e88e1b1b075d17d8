// SPDX-License-Identifier: GPL-2.0-only

//! Which missing pages a call on a range of the caller's memory has to wait for.

use super::hooks::{hooked, unhook};
use super::pager::spaces::{by_memory, Space};
use super::pager::Pager;
use super::shared::{self, ANYWHERE};
use crate::sys::mm::vm_flags::{VM_GROWSDOWN, VM_LOCKED};
use crate::sys::mm::vma::{lock_current, try_lock_current, MmapGuard};
use crate::sys::mm::weak::current_key;
use crate::sys::mm::PAGE64;
use crate::sys::nr;
use crate::sys::numbers::Length;
use crate::sys::sync::wait::Until;
use core::ops::Range;
use kernel::sync::Arc;

/// Maximum time of one wait, ms. After that the call is made again, and delayed again.
const WAIT_MS: u32 = 10_000;
const MADV_DONTFORK: u32 = 10;
const MADV_COLLAPSE: u32 = 25;
const MREMAP_DONTUNMAP: u64 = 4;

/// What has to happen before a call.
pub enum Need {
    /// All pages of this pager arrive.
    All(Arc<Pager>),
    /// It learns of forks, and of advice through io_uring.
    Forks(Arc<Pager>),
    /// These pages arrive. If they are those of a hooked mapping, it becomes an ordinary one.
    Range(Arc<Space>, Range<u64>),
    /// The caller has to sleep to find that out, such as for the lock of its memory.
    Lock,
}

impl Need {
    /// Ends early at a signal, or after some time.
    pub fn wait(self) {
        match self {
            Self::Forks(pager) if pager.follow_forks().is_ok() => {}
            Self::All(pager) | Self::Forks(pager) => {
                let _ = pager.wait_filled(Until::Signal, WAIT_MS);
            }
            Self::Range(space, range) if space.pager.fetch(&range) => unhook(&space, range.start),
            Self::Range(..) | Self::Lock => {}
        }
    }
}

/// The caller's memory, if it lacks pages.
pub fn own() -> Option<Arc<Space>> {
    by_memory::get(current_key()).filter(|space| space.pager.is_filling())
}

/// The whole pages that have these bytes.
pub fn pages(start: u64, bytes: u64) -> Range<u64> {
    start & !(PAGE64 - 1)..start.saturating_add(bytes).saturating_add(PAGE64 - 1) & !(PAGE64 - 1)
}

/// Whether this advice leaves the contents alone: from `MADV_NORMAL` to `MADV_WILLNEED`, from `MADV_DONTFORK` to `MADV_DODUMP`, and
/// from `MADV_KEEPONFORK` to `MADV_POPULATE_WRITE`.
fn is_hint(advice: u64) -> bool {
    matches!(advice as u32, 0..=3 | 10..=17 | 19..=23)
}

/// What a call on a range needs of the caller's own pager.
fn need_in(
    space: Arc<Space>,
    memory: &MmapGuard<'_>,
    number: u64,
    range: &Range<u64>,
    [third, fourth]: [u64; 2],
    may_sleep: bool,
) -> Option<Need> {
    let pager = &space.pager;
    if let Some(area) = hooked(memory, range, pager).filter(|_| number != nr::MPROTECT) {
        return Some(Need::Range(space, area.start()..area.end()));
    }
    for area in memory.missing(range.start, range.end) {
        let start = range.start.max(area.start());
        let own_bytes = (start..range.end.min(area.end())).length();
        let bytes = match number {
            // The stack of a child can grow to where this range was.
            nr::MADVISE if third as u32 == MADV_DONTFORK && area.has(VM_GROWSDOWN) => own_bytes,
            nr::MADVISE if is_hint(third) => continue,
            nr::MADVISE if third as u32 == MADV_COLLAPSE => return Some(Need::All(pager.clone())),
            nr::MUNLOCK => return None,
            // It would fault locked pages in, with the lock that their installer needs.
            nr::MPROTECT if !area.has(VM_LOCKED) => continue,
            nr::MREMAP if !may_sleep && !area.has_own_pages() => return Some(Need::Lock),
            nr::MREMAP => {
                // The kernel moves such a mapping only alone. And its pages must keep their origins.
                let is_alone = own_bytes == range.length();
                if !is_alone || fourth & MREMAP_DONTUNMAP != 0 || area.prepare().is_err() {
                    return Some(Need::All(pager.clone()));
                }
                // What it grows by has the origins of the mappings that were behind it.
                own_bytes.max(third)
            }
            _ => own_bytes,
        };
        let origins = pages(area.origin(start), bytes);
        if !pager.is_settled(&origins) {
            return Some(Need::Range(space, origins));
        }
    }
    None
}

/// What the call `number` on `range` needs, with its third and fourth `arguments`.
pub fn of_range(
    number: u64,
    range: &Range<u64>,
    arguments: [u64; 2],
    may_sleep: bool,
) -> Option<Need> {
    let lock = if may_sleep {
        lock_current
    } else {
        try_lock_current
    };
    let of_file = match number {
        nr::MUNLOCK | nr::MUNLOCKALL | nr::MPROTECT => None,
        _ => shared::mapped_at(range, may_sleep),
    };
    of_file.map(Need::All).or_else(|| match own()? {
        space if *range == ANYWHERE => Some(Need::All(space.pager.clone())),
        space => lock().map_or(Some(Need::Lock), |memory| {
            need_in(space, &memory, number, range, arguments, may_sleep)
        }),
    })
}
