// SPDX-License-Identifier: GPL-2.0-only

//! System calls on memory that wait for pages which are still on another node.
//!
//! A pager knows pages by address. madvise(2), mremap(2) and the like would discard or move pages that are still on their way. So
//! such a call first fetches its own range, and is then made again. Meanwhile signals are handled, as before any call.
//!
//! A call on the mapping of a [`shared`] file waits for the whole file.

use crate::memory::pager::spaces::{by_memory, Space};
use crate::memory::pager::Pager;
use crate::memory::private;
use crate::memory::shared::{self, ANYWHERE};
use crate::sys::mm::vm_flags::{VM_GROWSDOWN, VM_LOCKED};
use crate::sys::mm::vma::{self, MmapGuard};
use crate::sys::mm::weak::current_key;
use crate::sys::mm::PAGE64;
use crate::sys::probe::{calls::Delays, syscall};
use crate::sys::sync::wait::Until;
use crate::sys::{mm, nr};
use core::ops::Range;
use kernel::sync::Arc;

/// Maximum time of one wait, ms. After that the call is made again, and delayed again.
const WAIT_MS: u32 = 10_000;
const CLONE_VM: u64 = 0x100;
const MADV_DONTFORK: u32 = 10;
const MADV_COLLAPSE: u32 = 25;
const UFFDIO_REGISTER: u32 = 0xc020_aa00;
const SHM_REMAP: u64 = 0o40_000;
const MREMAP_FIXED: u64 = 2;
const MREMAP_DONTUNMAP: u64 = 4;

/// What has to happen before a call.
enum Need {
    /// All pages of this pager arrive.
    All(Arc<Pager>),
    /// It learns of forks, and of advice through io_uring.
    Forks(Arc<Pager>),
    /// These pages arrive. If they are those of a hooked mapping, it becomes an ordinary one.
    Range(Arc<Space>, Range<u64>),
    /// The caller gets the lock of its memory, to find that out.
    Lock,
}

fn pages(start: u64, bytes: u64) -> Range<u64> {
    start & !(PAGE64 - 1)..start.saturating_add(bytes).saturating_add(PAGE64 - 1) & !(PAGE64 - 1)
}

/// The addresses whose mappings the caller's system call `number` may treat differently if they have a pager.
fn concerned(number: u64) -> Option<Range<u64>> {
    match number {
        nr::MREMAP
        | nr::MINCORE
        | nr::MADVISE
        | nr::MPROTECT
        | nr::MLOCK
        | nr::MLOCK2
        | nr::MUNLOCK
        | nr::REMAP_FILE_PAGES
        | nr::MBIND
        | nr::SET_MEMPOLICY_HOME_NODE => {
            let [start, bytes, ..] = syscall::arguments();
            // With a length of 0, mremap(2) maps the same pages once more.
            Some(pages(start, bytes.max(1)))
        }
        nr::MLOCKALL
        | nr::MUNLOCKALL
        | nr::MIGRATE_PAGES
        | nr::MOVE_PAGES
        | nr::USERFAULTFD
        | nr::PROCESS_MADVISE => Some(ANYWHERE),
        nr::IOCTL if syscall::arguments()[1] as u32 == UFFDIO_REGISTER => Some(ANYWHERE),
        nr::READ | nr::PREAD64 | nr::READV | nr::IOCTL => {
            mm::shows_pages(syscall::arguments()[0] as u32).then_some(ANYWHERE)
        }
        _ => None,
    }
}

/// The addresses whose mappings it may remove or replace.
fn unmapped(number: u64) -> Option<Range<u64>> {
    let argument = |n: usize| syscall::arguments().get(n).copied().unwrap_or(0);
    match number {
        nr::MUNMAP | nr::MMAP => Some(pages(argument(0), argument(1))),
        nr::MREMAP if argument(3) & MREMAP_FIXED != 0 => Some(pages(argument(4), argument(2))),
        nr::SHMAT if argument(2) & SHM_REMAP != 0 => {
            Some(pages(argument(1), 0).start..mm::task_size())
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
) -> Option<Need> {
    let (pager, [_, _, third, fourth, ..]) = (&space.pager, syscall::arguments());
    if let Some(area) = private::hooked(memory, range, pager).filter(|_| number != nr::MPROTECT) {
        return Some(Need::Range(space, area.start()..area.end()));
    }
    for area in memory.missing(range.start, range.end) {
        let start = range.start.max(area.start());
        let own_bytes = range.end.min(area.end()) - start;
        let bytes = match number {
            // The stack of a child can grow to where this range was.
            nr::MADVISE if third as u32 == MADV_DONTFORK && area.has(VM_GROWSDOWN) => own_bytes,
            nr::MADVISE if is_hint(third) => continue,
            nr::MADVISE if third as u32 == MADV_COLLAPSE => return Some(Need::All(pager.clone())),
            nr::MUNLOCK => return None,
            // It would fault locked pages in, with the lock that their installer needs.
            nr::MPROTECT if !area.has(VM_LOCKED) => continue,
            nr::MREMAP => {
                // The kernel moves such a mapping only alone. And its pages must keep their origins.
                let is_alone = own_bytes == range.end - range.start;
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

/// What the caller's system call `number` needs. Runs before every system call of the machine while there is a pager.
fn need(number: u64, lock: fn() -> Option<MmapGuard<'static>>) -> Option<Need> {
    let own = || by_memory::get(current_key()).filter(|space| space.pager.is_filling());
    // Its number means another call.
    if syscall::is_compat() {
        return Some(Need::All(own()?.pager.clone()));
    }
    // A stack can grow back to where it was.
    if let Some((range, space)) = unmapped(number).and_then(|range| Some((range, own()?))) {
        let part = space
            .pager
            .stack_in(&range)
            .map(|stack| stack.start..range.end);
        if let Some(part) = part.filter(|part| !space.pager.is_settled(part)) {
            return Some(Need::Range(space, part));
        }
    }
    if forks(number) || matches!(number, nr::IO_URING_SETUP | nr::IO_URING_ENTER) {
        let pager = own()?.pager.clone();
        return (!pager.follows_forks()).then_some(Need::Forks(pager));
    }
    if number == nr::SHMDT {
        return shared::attached().map(Need::All);
    }
    let number = match number {
        nr::PKEY_MPROTECT => nr::MPROTECT,
        other => other,
    };
    let range = concerned(number)?;
    let of_file = match number {
        nr::MUNLOCK | nr::MUNLOCKALL | nr::MPROTECT => None,
        _ => shared::mapped_at(&range),
    };
    of_file.map(Need::All).or_else(|| match own()? {
        space if range == ANYWHERE => Some(Need::All(space.pager.clone())),
        space => lock().map_or(Some(Need::Lock), |memory| {
            need_in(space, &memory, number, &range)
        }),
    })
}

/// The delays of these calls.
pub struct Missing;

impl Delays for Missing {
    fn holds(number: u64) -> bool {
        need(number, vma::try_lock_current).is_some()
    }

    /// Ends early at a signal, or after some time. In each case the call is made again, and delayed again if necessary.
    fn wait(number: u64) {
        match need(number, vma::lock_current) {
            Some(Need::Forks(pager)) if pager.follow_forks().is_ok() => {}
            Some(Need::All(pager) | Need::Forks(pager)) => {
                let _ = pager.wait_filled(Until::Signal, WAIT_MS);
            }
            Some(Need::Range(space, range)) if space.pager.fetch(&range) => {
                private::unhook(&space, range.start)
            }
            Some(Need::Range(..) | Need::Lock) | None => {}
        }
    }
}
