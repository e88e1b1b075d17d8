// SPDX-License-Identifier: GPL-2.0-only

//! System calls on memory that wait for pages which are still on another node.
//!
//! A pager knows pages by address. madvise(2), mremap(2) and the like would discard or move pages that are still on their way. So
//! such a call first fetches its own range, and is then made again. Meanwhile signals are handled, as before any call.
//!
//! A call on the mapping of a [`shared`] file waits for the whole file.

use crate::memory::needs::{of_range, own, pages, Need};
use crate::memory::shared::{self, ANYWHERE};
use crate::sys::probe::{calls::Delays, syscall};
use crate::sys::{mm, nr};
use core::ops::Range;

const CLONE_VM: u64 = 0x100;
const UFFDIO_REGISTER: u32 = 0xc020_aa00;
const SHM_REMAP: u64 = 0o40_000;
const MREMAP_FIXED: u64 = 2;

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

/// What the caller's system call `number` needs. Runs before every system call of the machine while there is a pager. Unless it
/// `may_sleep`, it can name a need that a second look does not find.
fn need(number: u64, may_sleep: bool) -> Option<Need> {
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
    let may_advise = matches!(number, nr::IO_URING_SETUP | nr::IO_URING_ENTER);
    if may_advise || forks(number) {
        let of_file = || may_advise.then(|| shared::mapped_at(&ANYWHERE, may_sleep))?;
        let pager = own().map(|space| space.pager.clone()).or_else(of_file)?;
        return (!pager.follows_forks()).then_some(Need::Forks(pager));
    }
    if number == nr::SHMDT {
        return shared::attached(may_sleep).map(Need::All);
    }
    let number = match number {
        nr::PKEY_MPROTECT => nr::MPROTECT,
        other => other,
    };
    let (range, [_, _, third, fourth, ..]) = (concerned(number)?, syscall::arguments());
    of_range(number, &range, [third, fourth], may_sleep)
}

/// The delays of these calls.
pub struct Missing;

impl Delays for Missing {
    fn holds(number: u64) -> bool {
        need(number, false).is_some()
    }

    /// Ends early at a signal, or after some time. In each case the call is made again, and delayed again if necessary.
    fn wait(number: u64) {
        if let Some(need) = need(number, true) {
            need.wait();
        }
    }
}
