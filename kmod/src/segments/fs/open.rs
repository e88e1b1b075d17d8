// SPDX-License-Identifier: GPL-2.0-only

//! What programs do with an open segment.
//!
//! The seals of one that was a file of memfd_create(2) never change: fcntl(2) knows seals only for a tmpfs. The leader enforces
//! those of the size and the mode. The checks here come before anything is written.

use crate::dsm::wire::{Change, MAX_BYTES};
use crate::segments::leader::{self, patiently};
use crate::segments::segment::{Mount, Phase, Segment};
use crate::segments::{append, files, holes, pages, users};
use crate::sys::fs::file::Iter;
use crate::sys::fs::segment::{OpenSegment, Write, SEAL_GROW, SEAL_WRITE};
use crate::sys::mm::segment::{free_pages, real_time_ns, Locked, Need};
use crate::sys::mm::{PAGE, PAGE64};
use crate::sys::prelude::*;
use crate::sys::sync::wait::{fatal_signal_pending, Until};
use crate::sys::sync::work::cond_resched;
use kernel::sync::Arc;

/// Changes a segment, and the time of its last modification with its contents. Returns the offset that was reserved, if any.
pub(super) fn change(id: u64, mut change: Change) -> Result<u64> {
    change.now_ns.set(real_time_ns());
    if change.has(Change::RESIZE | Change::EXTEND | Change::PUNCH) && !change.has(Change::MTIME) {
        change.what |= Change::MTIME;
        change.mtime_ns = change.now_ns;
    }
    files::change(id, &change)
}

/// The same for a change that has only a range.
pub(super) fn change_range(id: u64, what: u32, start: u64, end: u64) -> Result<u64> {
    let mut range = Change::default();
    (range.what, range.start, range.end) = (what.into(), start.into(), end.into());
    change(id, range)
}

fn must_live() -> Result {
    (!fatal_signal_pending()).then_some(()).ok_or(EINTR)
}

/// Lets `step` copy from `position` on, at most up to the end of each page, until it copies nothing. The data takes a detour,
/// because the program's buffer may lie in a segment too, for which it has to wait.
fn copy(
    position: &mut u64,
    buffer: &mut Iter<'_>,
    mut step: impl FnMut(u64, &mut Iter<'_>, &mut [u8]) -> Result<usize>,
) -> Result<usize> {
    let (mut detour, mut done) = (KVec::of_zeros(PAGE)?, 0usize);
    while buffer.count() != 0 {
        let rest_of_page = (*position as usize % PAGE..PAGE).len();
        let room = detour
            .get_mut(..buffer.count().min(rest_of_page))
            .ok_or(EIO)?;
        match step(*position, buffer, room) {
            Err(e) if done == 0 && e != ENXIO => return Err(e),
            Ok(0) | Err(_) => break,
            Ok(n) => {
                *position = position.checked_add(n as u64).ok_or(EOVERFLOW)?;
                done = done.saturating_add(n);
            }
        }
        cond_resched();
    }
    Ok(done)
}

/// An open file, and its number among the payers. It keeps this node a member.
pub(super) struct Use(Arc<Segment>, u64);

impl Use {
    fn new(mount: &Arc<Mount>, id: u64) -> Result<Self> {
        let mut new = Self(users::add(mount, id)?, 0);
        new.1 = new.0.state.lock().payers.add()?;
        Ok(new)
    }

    pub(super) fn open(id: u64) -> Result<Self> {
        let mount = Mount::get()?;
        let mut kept: Option<Use> = None;
        patiently(|| {
            let still_there = kept
                .take()
                .filter(|u| u.0.state.lock().phase != Phase::Gone);
            let open = kept.insert(still_there.map_or_else(|| Use::new(&mount, id), Ok)?);
            users::join(&open.0)
        })?;
        kept.ok_or(EIO)
    }

    /// Checks that the segment lacks these seals. That against growth matters only if it ends before `end`.
    fn must_lack(&self, seals: u32, end: u64) -> Result {
        let harmless = if end > self.0.inode.size() {
            0
        } else {
            SEAL_GROW
        };
        (self.0.inode.origin() & seals & !harmless == 0)
            .then_some(())
            .ok_or(EPERM)
    }

    /// Fills the bytes from `start` up to `end` with zeros. They lie in one page.
    pub(super) fn zero(&self, start: u64, end: u64) -> Result {
        if start < end.min(self.0.inode.size()) {
            let offset = start as usize % PAGE;
            match self.lock_page(start / PAGE64, Need::WRITE) {
                Err(e) if e == ENXIO => {}
                page => page?.write(
                    offset,
                    offset.saturating_add((start..end).length() as usize),
                    &[],
                ),
            }
        }
        Ok(())
    }

    fn write_part(&self, at: u64, from: &mut Iter<'_>, detour: &mut [u8]) -> Result<usize> {
        let (n, offset) = (from.take(detour), at as usize % PAGE);
        let data = detour.get(..n).filter(|_| n != 0).ok_or(EFAULT)?;
        let need = Need {
            may_extend: true,
            ..Need::WRITE
        };
        let page = must_live().and_then(|()| self.lock_page(at / PAGE64, need));
        page.inspect_err(|_| from.revert(n))?
            .write(offset, offset.saturating_add(n), data);
        Ok(n)
    }

    /// The size grows after the data was written, so that no reader finds zeros in its place.
    fn write_and_extend(&self, call: &mut Write<'_>) -> Result<usize> {
        let (inode, bytes) = (&self.0.inode, call.check()? as u64);
        if bytes == 0 {
            return Ok(0);
        }
        self.must_lack(SEAL_WRITE | SEAL_GROW, call.position.saturating_add(bytes))?;
        let mut appended_end = 0;
        if call.appends {
            let offset = change_range(self.0.id, Change::APPEND, 0, 0)?;
            (call.position, appended_end) = (offset.min(MAX_BYTES), offset.saturating_add(bytes));
        }
        let written = match appended_end > MAX_BYTES {
            true => Err(EFBIG),
            false => copy(&mut call.position, &mut call.from, |at, from, detour| {
                self.write_part(at, from, detour)
            }),
        };
        // All members are told of a change, so the time of the last one is only right to the second.
        if matches!(written, Ok(1..)) && (call.position > inode.size() || !inode.is_just_modified())
        {
            change_range(self.0.id, Change::EXTEND, appended_end, call.position)?;
        }
        if matches!(written, Ok(1..)) && call.syncs {
            self.sync()?;
        }
        written
    }
}

impl Drop for Use {
    fn drop(&mut self) {
        self.0.state.lock().payers.remove(self.1);
        if !self.0.drop_user() {
            return;
        }
        if let Some(_leading) = self.0.leading.try_lock() {
            leader::release(&self.0);
        }
        self.0.needs_upkeep();
    }
}

impl OpenSegment for Use {
    fn try_page(&self, index: u64, need: Need) -> Result<Locked<'_>> {
        let mut is_first = true;
        loop {
            let may_read_ahead = core::mem::take(&mut is_first);
            let Some(page) = self.0.inode.allocate(index)?.lock() else {
                continue;
            };
            if !(pages::try_page(&self.0, index, need)? && may_read_ahead) {
                return Ok(page);
            }
            // Not under the lock: the cgroup of the caller may delay each allocation.
            drop(page);
            pages::read_ahead(&self.0, index, need, |from| match need.skips_holes {
                true => holes::extent(&self.0, from),
                false => from..u64::MAX,
            });
        }
    }

    fn lock_page(&self, index: u64, need: Need) -> Result<Locked<'_>> {
        loop {
            match self.try_page(index, need) {
                Err(e) if e == EAGAIN => self.wait(index, need, Until::Kill)?,
                result => return result,
            }
        }
    }

    fn try_write(&self, index: u64) -> Result {
        pages::try_page(&self.0, index, Need::WRITE).map(drop)
    }

    fn wait(&self, index: u64, need: Need, until: Until) -> Result {
        pages::wait(&self.0, index, need, until)
    }

    fn seek(&self, offset: u64, is_hole: bool) -> u64 {
        let size = self.0.inode.size();
        let page = match is_hole {
            true => holes::next_hole(&self.0, offset / PAGE64),
            false => holes::next_data(&self.0, offset / PAGE64),
        };
        page.saturating_mul(PAGE64).max(offset).min(size)
    }

    fn read(&self, position: &mut u64, to: &mut Iter<'_>) -> Result<usize> {
        let need = Need {
            skips_holes: true,
            ..Need::default()
        };
        let mut hole_end = 0;
        copy(position, to, |at, to, detour| {
            let mut n = detour
                .len()
                .min(self.0.inode.size().saturating_sub(at) as usize);
            if n == 0 {
                return Ok(0);
            }
            if at >= hole_end {
                hole_end = self.seek(at, false);
            }
            must_live()?;
            if at < hole_end {
                // What lies behind `hole_end` may have been appended since.
                n = n.min((at..hole_end).length() as usize);
                detour.fill(0);
            } else {
                self.lock_page(at / PAGE64, need)?
                    .read(at as usize % PAGE, detour);
            }
            detour
                .get(..n)
                .map(|data| to.put(data))
                .filter(|n| *n != 0)
                .ok_or(EFAULT)
        })
    }

    fn write(&self, call: &mut Write<'_>) -> Result<usize> {
        if call.appends {
            append::begin(&self.0)?;
        }
        let written = self.write_and_extend(call);
        if call.appends {
            append::end(&self.0);
        }
        written
    }

    fn punch(&self, start: u64, end: u64) -> Result {
        self.must_lack(SEAL_WRITE, 0)?;
        let first_whole = start
            .checked_next_multiple_of(PAGE64)
            .ok_or(EFBIG)?
            .min(end);
        self.zero(start, first_whole)?;
        self.zero((end & !(PAGE64 - 1)).max(first_whole), end)?;
        change_range(self.0.id, Change::PUNCH, start, end).map(drop)
    }

    fn allocate(&self, start: u64, end: u64, extends: bool) -> Result {
        let (inode, first) = (&self.0.inode, start / PAGE64);
        let last = end.checked_sub(1).ok_or(EINVAL)? / PAGE64;
        self.must_lack(SEAL_GROW, end)?;
        inode.check_size(end)?;
        let lacking = (first..end.div_ceil(PAGE64))
            .length()
            .saturating_sub(inode.count_pages(first, last));
        if lacking > free_pages().saturating_add(inode.reserved()) {
            return Err(ENOSPC);
        }
        for index in first..=last {
            must_live()?;
            inode.allocate(index)?;
            cond_resched();
        }
        if extends {
            change_range(self.0.id, Change::EXTEND, start, end)?;
        }
        Ok(())
    }

    fn sync(&self) -> Result {
        pages::sync(&self.0)
    }
}
