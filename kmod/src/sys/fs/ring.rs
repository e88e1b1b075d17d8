// SPDX-License-Identifier: GPL-2.0-only

//! Rings of io_uring(7), and what a task has to do with them.

use super::file::{length, Held};
use crate::image::{OwnKind, RingState};
use crate::sys::c;
use crate::sys::mm::caller::Caller;
use crate::sys::mm::PAGE;
use crate::sys::prelude::*;
use crate::sys::probe::syscall;
use crate::sys::task::TaskRef;

/// The flags of rings that move. The others tie a ring to a task, a device or memory of the program.
pub const PLAIN_FLAGS: u32 = c::IORING_SETUP_CQSIZE
    | c::IORING_SETUP_CLAMP
    | c::IORING_SETUP_SUBMIT_ALL
    | c::IORING_SETUP_COOP_TASKRUN
    | c::IORING_SETUP_TASKRUN_FLAG
    | c::IORING_SETUP_SQE128
    | c::IORING_SETUP_CQE32
    | c::IORING_SETUP_NO_SQARRAY;

/// The offsets for mmap(2) of the two parts of a ring's memory.
pub const PARTS: [u64; 2] = [c::IORING_OFF_SQ_RING, c::IORING_OFF_SQES];

/// Whether a mapping with this offset shows one of them from its start.
pub fn begins_part(offset: u64) -> bool {
    PARTS.contains(&offset) || offset == c::IORING_OFF_CQ_RING
}

/// A ring with only [`PLAIN_FLAGS`]. Its memory stays in place as long as it is open.
pub struct PlainRing<'a>(&'a Held);

impl<'a> PlainRing<'a> {
    /// # Errors
    /// `EOPNOTSUPP` for another file.
    pub fn of(file: &'a Held) -> Result<Self> {
        // SAFETY: The file is a referenced ring.
        let is_plain =
            file.is_ring() && unsafe { c::ssi_ring_flags(file.raw()) } & !PLAIN_FLAGS == 0;
        is_plain.then_some(Self(file)).ok_or(EOPNOTSUPP)
    }

    /// Its state, if it is idle.
    ///
    /// # Errors
    /// `EOPNOTSUPP` when something is registered; `EBUSY` while it has requests or waiters; `EAGAIN` while it is locked.
    pub fn state(&self) -> Result<RingState> {
        let mut r = c::ssi_ring::default();
        // SAFETY: The file is a plain ring.
        match unsafe { c::ssi_ring_look(self.0.raw(), &mut r) } {
            false => Err(EAGAIN),
            true if r.has_registered => Err(EOPNOTSUPP),
            true if r.is_busy => Err(EBUSY),
            true => Ok(RingState {
                flags: r.flags,
                sq_entries: r.sq_entries,
                cq_entries: r.cq_entries,
                cq_offset: r.cq_offset,
                array_offset: r.array_offset,
                sq_head: r.sq_head,
                cq_tail: r.cq_tail,
                reserved: 0,
            }),
        }
    }

    /// Lets a new ring count on where another one has stopped.
    ///
    /// # Errors
    /// `EBUSY` when it has been used.
    pub fn resume(&self, old: &RingState) -> Result {
        // SAFETY: The file is a plain ring. The kernel masks both numbers before it uses them.
        let is_set = unsafe { c::ssi_ring_resume(self.0.raw(), old.sq_head, old.cq_tail) };
        is_set.then_some(()).ok_or(EBUSY)
    }

    fn page_at(&self, offset: u64) -> Option<*mut u8> {
        let (second, mut bytes) = (offset.checked_sub(PARTS[1]), 0);
        // SAFETY: The file is a plain ring.
        let start = unsafe { c::ssi_ring_memory(self.0.raw(), second.is_some(), &mut bytes) };
        let at = second.unwrap_or(offset) as usize;
        (at.checked_add(PAGE)? <= bytes).then(|| start.cast::<u8>().wrapping_add(at))
    }

    /// Reads a page of its memory. Returns false behind the end of a part.
    pub fn read(&self, offset: u64, to: &mut [u8]) -> bool {
        // SAFETY: Both have room for that many bytes.
        let copy = |from| unsafe { to.as_mut_ptr().copy_from(from, to.len().min(PAGE)) };
        self.page_at(offset)
            .map(<*mut u8>::cast_const)
            .map(copy)
            .is_some()
    }

    /// Writes a page of its memory.
    ///
    /// # Errors
    /// `EBADMSG` when it has no such page.
    pub fn write(&self, offset: u64, page: &[u8]) -> Result {
        let to = self
            .page_at(offset)
            .filter(|_| page.len() == PAGE)
            .ok_or(EBADMSG)?;
        // SAFETY: It has room for a page, and its program could write the same bytes there.
        unsafe { to.copy_from(page.as_ptr(), PAGE) };
        Ok(())
    }

    /// Maps exactly `[at, at + len)`, where nothing is mapped yet.
    pub(in crate::sys) fn map(
        &self,
        me: &Caller,
        (at, len): (u64, u64),
        prot: u32,
        offset: u64,
    ) -> Result {
        // SAFETY: The caller has memory, and the file is referenced. The kernel checks the place that it finds.
        let found =
            length(unsafe { c::ssi_ring_map(self.0.raw(), at, len, prot, offset) } as isize)?;
        match found as u64 {
            place if place == at => Ok(()),
            elsewhere => me.unmap(elsewhere, len).and(Err(EEXIST)),
        }
    }
}

impl Held {
    /// Whether it is a ring.
    pub fn is_ring(&self) -> bool {
        self.magic() == c::ANON_INODE_FS_MAGIC && self.own().kind == OwnKind::Ring as u32
    }

    /// The type of its file system.
    pub(super) fn magic(&self) -> u32 {
        // SAFETY: The file keeps its inode and its superblock.
        unsafe { (*(*self.raw_inode()).i_sb).s_magic as u32 }
    }
}

/// Whether the kernel has started this thread for io_uring. It never reaches user mode, and ends with the rings.
pub fn is_worker(tid: u32) -> bool {
    // SAFETY: The task is referenced.
    let flags = |t: TaskRef| unsafe { (&raw const (*t.as_ptr()).flags).read_volatile() };
    TaskRef::find(tid).is_some_and(|t| flags(t) & c::PF_IO_WORKER != 0)
}

/// Whether requests of the caller are under way, also on rings that it has closed.
pub fn has_requests() -> bool {
    // SAFETY: No preconditions.
    unsafe { c::ssi_has_ring_requests() }
}

/// Whether the caller runs its task work in the middle of a system call. io_uring does that, also when an exec cancels requests.
pub fn is_inside_call() -> bool {
    const CALLS: [u32; 4] = [
        c::__NR_io_uring_enter,
        c::__NR_io_uring_register,
        c::__NR_execve,
        c::__NR_execveat,
    ];
    let number = syscall::number() as u32;
    let has_other_numbers = syscall::is_compat() || number >> 30 == 1;
    syscall::result() == -i64::from(c::ENOSYS) && (CALLS.contains(&number) || has_other_numbers)
}
