// SPDX-License-Identifier: GPL-2.0-only

//! A file in memory whose pages are still on another node.
//!
//! It is an ordinary file of a tmpfs, in which these pages are holes. So nobody may look at it by himself: the mappings with which
//! the processes have arrived ask for each page, and everything else waits for all pages at a [`Gate`].

use super::pager::{Found, Load, Pager, Parcel, Place};
use super::reservation::Reservation;
use crate::sys::fs::file::Held;
use crate::sys::mm::charge::{with_swapping, Payer};
use crate::sys::mm::fault::{Fault, Outcome};
use crate::sys::mm::gate::Gate;
use crate::sys::mm::hook::{Hook, Hooks};
use crate::sys::mm::tmpfs::{LockedPage, Tmpfs};
use crate::sys::mm::vma::AreaMut;
use crate::sys::mm::{PAGE, PAGE64};
use crate::sys::prelude::*;
use crate::sys::sync::rwsem::RwSem;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::{fatal_signal_pending, Until, WaitQueue, Woken};
use crate::sys::task::TaskRef;
use core::ops::Range;
use core::sync::atomic::{AtomicU8, Ordering::SeqCst};
use kernel::sync::Arc;

table! {
    /// The files whose operations wait, by the keys of their inodes.
    fillings: Contents
}

static HOOKS: Hooks<Contents> = Hooks::NEW;

/// How often a task that waits asks for all pages, ms. The link may have had no room.
const ASK_MS: u32 = 1000;

#[derive(Clone, Copy)]
enum State {
    Arriving,
    Whole,
    Lost,
}

/// What a [`Filling`] shares with its mappings, and with the tasks that wait for it.
#[pin_data]
pub struct Contents {
    /// Provides the pages, by their offsets.
    pager: Arc<Pager>,
    /// The size of the file, rounded up to pages.
    bytes: u64,
    payer: Payer,
    room: Reservation,
    /// A [`State`]. It changes once.
    state: AtomicU8,
    #[pin]
    changed: WaitQueue,
}

impl Contents {
    fn is(&self, state: State) -> bool {
        self.state.load(SeqCst) == state as u8
    }

    /// Returns whether it was still arriving.
    fn end_as(&self, state: State) -> bool {
        let (old, new) = (State::Arriving as u8, state as u8);
        self.state.compare_exchange(old, new, SeqCst, SeqCst) == Ok(old)
    }

    fn offsets(&self, part: &Range<u64>) -> impl Iterator<Item = u64> {
        (part.start..part.end.min(self.bytes)).step_by(PAGE)
    }

    fn page(&self, inode: &Tmpfs, offset: u64) -> Result<LockedPage> {
        self.payer.pay_for(|| self.room.page(inode, offset))
    }

    /// Puts a kept page into the file. That must happen once: processes may change it as soon as it is there.
    /// The lock of the page decides who does it.
    fn place(&self, inode: &Tmpfs, offset: u64, parcel: &Parcel) -> Result {
        let page = self.page(inode, offset)?;
        if let Some(data) = parcel.take(offset) {
            page.write(data.bytes());
        }
        Ok(())
    }
}

impl Hook for Contents {
    const IS_SHARED: bool = true;

    fn fault(&self, fault: Fault<'_>) -> Outcome {
        let offset = fault.pgoff().wrapping_mul(PAGE64);
        if offset >= self.bytes {
            return fault.with_file();
        }
        let is_interruptible = fault.is_interruptible();
        loop {
            match (self.pager.lookup(offset), self.is(State::Lost)) {
                (Found::Lost, _) | (_, true) => {
                    // It ends like all others that have the file mapped.
                    if fault.is_in_own_memory() {
                        fault.kill_caller();
                    }
                    return Outcome::SIGBUS;
                }
                (Found::Absent, _) if fault.may_retry() => {
                    let wait = || self.pager.request(offset, self.bytes, is_interruptible);
                    return fault.retry_after(wait);
                }
                (Found::Absent, _) if fatal_signal_pending() => return Outcome::SIGBUS,
                (Found::Absent, _) => self.pager.request(offset, self.bytes, false),
                (Found::Data(parcel), _) => {
                    let inode = fault.area().tmpfs().ok_or(EFAULT);
                    let placed = inode.and_then(|inode| self.place(inode, offset, &parcel));
                    return placed.map_or_else(Outcome::from, |()| fault.with_file());
                }
                (Found::Rest, _) => return fault.with_file(),
            }
        }
    }
}

/// Requests all pages of a file, and waits until they are there.
fn wait_whole(inode: u64, nowait: bool) -> Result {
    let Some(file) = fillings::get(inode) else {
        return Ok(());
    };
    let is_over = || !file.is(State::Arriving);
    let mut result = Ok(());
    while result.is_ok() && !is_over() {
        file.pager.ask_all();
        if nowait {
            result = Err(EAGAIN);
        } else if file.changed.wait(Until::KillHoldingLock, ASK_MS, is_over) == Woken::Signal {
            result = Err(EINTR);
        }
    }
    if file.is(State::Lost) {
        return Err(EIO);
    }
    result
}

/// Calls `change` for the mappings of a file, until no living process has a hooked one any more, or no other one. Only a process
/// with such mappings forks others that have some, so this ends.
fn change_mappings(
    inode: &Tmpfs,
    are_hooked: bool,
    mut change: impl FnMut(AreaMut<'_>) -> Result,
) -> Result {
    while let Some(memory) = inode.find_mapper(&HOOKS, are_hooked, |mapper| mapper.memory()) {
        let mut locked = memory.lock_write();
        // The memory of a fork that has failed must not be looked at.
        if !memory.is_unstable() {
            let is_meant =
                |area: &AreaMut<'_>| area.tmpfs().is_some_and(|i| core::ptr::eq(i, inode));
            locked
                .areas_mut(0)
                .filter(is_meant)
                .try_for_each(&mut change)?;
        }
    }
    Ok(())
}

/// What happens to the processes that have a file mapped when its pages are lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mappers {
    /// They are killed.
    End,
    /// They have never run, and are given up by somebody else.
    Stay,
}

/// A file that is being filled. When this is dropped, which may sleep, it is an ordinary file. So it must be whole then, or not
/// guarded yet, or nobody may use it.
pub struct Filling {
    contents: Arc<Contents>,
    gate: &'static Gate,
    /// Whether it is System V shared memory.
    pub is_segment: bool,
    /// All its open files. This is locked for writing only to give them up.
    files: Pin<KBox<RwSem<KVVec<Held>>>>,
}

fn inode_of(files: &[Held]) -> Option<&Tmpfs> {
    files.first()?.tmpfs()
}

/// How many other open files lead to the inode of these.
fn other_files(files: &[Held]) -> usize {
    let all = files.first().map_or(0, Held::files_of_inode);
    (all as usize).saturating_sub(files.len())
}

impl Filling {
    /// Begins to fill a new file with up to `pages` pages. `files` are all its open files, or the attachment of a segment. From now
    /// on, whoever opens the file waits.
    ///
    /// # Errors
    /// `EOPNOTSUPP` for another kind of file; `EBUSY` when somebody else has it open; `ENOSPC`, `ENOMEM`.
    pub fn new(files: &[Held], pages: u64, payer: Payer, pager: Arc<Pager>) -> Result<Self> {
        let first = files.first().filter(|f| f.pages_to_fill().is_some());
        let inode = first.and_then(Held::tmpfs).ok_or(EOPNOTSUPP)?;
        let gate = Gate::of(files, wait_whole).ok_or(EOPNOTSUPP)?;
        let behind = first.and_then(Held::behind_attachment);
        let is_segment = behind.is_some();
        let mut kept = KVVec::new();
        match behind {
            Some(_) if files.len() > 1 => return Err(EOPNOTSUPP),
            Some(file) => kept.push(file, GFP_KERNEL)?,
            None => kept.extend_from_slice(files, GFP_KERNEL)?,
        }
        let files = KBox::pin_init(RwSem::new(kept), GFP_KERNEL)?;
        let size_pages = inode.size().div_ceil(PAGE64);
        let contents = pin_init!(Contents {
            pager,
            bytes: size_pages.saturating_mul(PAGE64),
            payer,
            room: Reservation::default(),
            state: AtomicU8::new(State::Arriving as u8),
            changed <- WaitQueue::new(),
        });
        let contents = Arc::pin_init(contents, GFP_KERNEL)?;
        match fillings::insert(inode.identity(), contents.clone()) {
            Err(e) if e == EEXIST => return Err(EOPNOTSUPP),
            result => result?,
        }
        let this = Self {
            contents,
            gate,
            is_segment,
            files,
        };
        // A segment has no name to open. The module itself opens it, to write what follows its end.
        if !is_segment {
            gate.set(inode, &[], true);
        }
        if this.has_strangers(&this.files.read()) {
            return Err(EBUSY);
        }
        let pages = pages.min(size_pages) as i64;
        this.contents.room.take(inode, pages)?;
        Ok(this)
    }

    /// The processes have one more file of a segment.
    fn has_strangers(&self, files: &[Held]) -> bool {
        other_files(files) > usize::from(self.is_segment)
    }

    fn arriving<'a>(&self, files: &'a [Held]) -> Option<&'a Tmpfs> {
        inode_of(files).filter(|_| self.contents.is(State::Arriving))
    }

    /// The processes are about to run. From now on, their mappings ask for their pages, and all else waits.
    ///
    /// # Errors
    /// `EBUSY` when somebody else has attached it; `EBADMSG` when it has a private mapping; `ECANCELED`, `ENOMEM`.
    pub fn guard(&self) -> Result {
        let files = self.files.read();
        let inode = self.arriving(&files).ok_or(ECANCELED)?;
        self.gate.set(inode, &files, true);
        if self.is_segment && self.has_strangers(&files) {
            return Err(EBUSY);
        }
        let mut plain = None;
        let result = change_mappings(inode, false, |area| match area.ops() {
            _ if HOOKS.has(&area, &self.contents) => Ok(()),
            ops if ops != *plain.get_or_insert(ops) => Err(EINVAL),
            _ => HOOKS.attach(area, self.contents.clone()),
        });
        // What was touched while the processes were built.
        inode.unmap();
        result.map_err(|e| if e == EINVAL { EBADMSG } else { e })
    }

    /// Unless it is whole, the missing pages will never come. What has waited for them fails with `EIO`. The file loses its name, so
    /// that a new one can get it.
    pub fn lose(&self, mappers: Mappers) {
        let files = self.files.read();
        let Some(inode) = inode_of(&files).filter(|_| self.contents.end_as(State::Lost)) else {
            return;
        };
        if mappers == Mappers::End {
            inode.find_mapper(&HOOKS, true, |mapper| {
                mapper.kill();
                None::<()>
            });
        }
        self.contents.changed.wake();
        self.contents.room.give_back(inode);
        if let Some(first) = files.first() {
            first.delete_name();
        }
    }

    /// Gives the files up. From now on, nothing waits.
    pub(super) fn release(&self) {
        self.files.write(|files| {
            let Some(inode) = inode_of(files) else { return };
            self.gate.set(inode, files, false);
            self.contents.room.give_back(inode);
            fillings::remove(inode.identity());
            // At once: the next move counts the references.
            while let Some(file) = files.pop() {
                file.put_now();
            }
        });
    }

    /// Whether it is not whole, and somebody has it open or mapped, or can find it.
    pub fn is_used(&self) -> bool {
        let files = self.files.read();
        // Twice, because a user may open it once more, and close what he had, in between.
        (0..2).any(|_| {
            inode_of(&files).is_some_and(|inode| inode.has_name())
                || other_files(&files) > 0
                || files.iter().any(|file| file.references() > 1)
        })
    }

    fn is_expected_and(&self, f: impl FnOnce(&Tmpfs) -> bool) -> bool {
        inode_of(&self.files.read()).is_some_and(|inode| !self.contents.is(State::Lost) && f(inode))
    }

    /// Whether pages are on their way, and this task has a descriptor of it.
    pub fn is_open_in(&self, task: &TaskRef) -> bool {
        self.is_expected_and(|inode| inode.is_open_in(task))
    }

    /// Whether pages are on their way, and this task has it mapped at one of these addresses.
    pub fn is_mapped_in(&self, task: &TaskRef, at: &Range<u64>) -> bool {
        self.is_expected_and(|inode| {
            let found = inode.find_mapper(&HOOKS, true, |m| m.is_in(task, at).then_some(()));
            found.is_some()
        })
    }

    /// The same without sleeping: it is also true while somebody has a lock that this needs.
    pub fn may_be_mapped_in(&self, task: &TaskRef, at: &Range<u64>) -> bool {
        let is_in = |inode: &Tmpfs| {
            inode.try_find_mapper(&HOOKS, |m| m.is_in(task, at).then_some(())) != Ok(None)
        };
        let may_be = |inode: &Tmpfs| !self.contents.is(State::Lost) && is_in(inode);
        self.files
            .try_read()
            .is_none_or(|files| inode_of(&files).is_some_and(may_be))
    }
}

impl Place for Filling {
    fn payer(&self, _pager: &Pager) -> Option<Payer> {
        Some(self.contents.payer.clone())
    }

    fn give(&self, part: &Range<u64>, load: &mut Load<'_>, _pager: &Pager) -> bool {
        let has_room = self.contents.payer.has_room_for(part.length());
        let Some(files) = has_room.then(|| self.files.try_read()).flatten() else {
            return false;
        };
        let write = |(offset, data)| {
            let page = self.contents.page(self.arriving(&files)?, offset);
            page.map(|page| page.write(data)).ok()
        };
        let mut pages = self
            .contents
            .offsets(part)
            .zip(load.bytes(part).chunks_exact(PAGE));
        with_swapping(|| pages.try_for_each(write).is_some())
    }

    fn install(&self, part: &Range<u64>, parcel: &Parcel, _pager: &Pager) -> Result {
        let files = self.files.read();
        let Some(inode) = self.arriving(&files) else {
            return Ok(());
        };
        self.contents
            .offsets(part)
            .try_for_each(|offset| self.contents.place(inode, offset, parcel))
    }

    fn complete(&self, _pager: &Pager) {
        let files = self.files.read();
        let Some(inode) = inode_of(&files).filter(|_| self.contents.end_as(State::Whole)) else {
            return;
        };
        self.gate.set(inode, &files, false);
        // First, because mmap(2) waits with the lock of its memory.
        self.contents.changed.wake();
        let _ = change_mappings(inode, true, |area| {
            HOOKS.detach(area, &self.contents);
            Ok(())
        });
        drop(files);
        self.release();
    }
}

impl Drop for Filling {
    fn drop(&mut self) {
        if self.contents.end_as(State::Lost) {
            self.contents.changed.wake();
        }
        self.release();
    }
}
