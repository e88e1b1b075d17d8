// SPDX-License-Identifier: GPL-2.0-only

//! Rings of io_uring(7), and what a task has to do with them.

use super::file::Held;
use crate::image::{OwnKind, RingState};
use crate::sys::c;
use crate::sys::mm::caller::Caller;
use crate::sys::mm::PAGE;
use crate::sys::prelude::*;
use crate::sys::probe::syscall;
use crate::sys::task::{self, TaskRef};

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
pub struct PlainRing<'a>(&'a Held, *mut c::io_ring_ctx);

impl<'a> PlainRing<'a> {
    /// # Errors
    /// `EOPNOTSUPP` for another file.
    pub fn of(file: &'a Held) -> Result<Self> {
        // SAFETY: The file is referenced, and a ring keeps its context.
        unsafe {
            let ctx = (*file.raw()).private_data.cast::<c::io_ring_ctx>();
            let is_plain = file.is_ring() && (*ctx).__bindgen_anon_1.flags & !PLAIN_FLAGS == 0;
            is_plain.then_some(Self(file, ctx)).ok_or(EOPNOTSUPP)
        }
    }

    /// Does not wait for the lock: its user can hold that for any time.
    fn locked<T>(&self, f: impl FnOnce(*mut c::io_ring_ctx) -> Result<T>) -> Result<T> {
        // SAFETY: The file keeps the context.
        unsafe {
            let lock = &raw mut (*self.1).__bindgen_anon_2.uring_lock;
            if c::mutex_trylock(lock) == 0 {
                return Err(EAGAIN);
            }
            let done = f(self.1);
            c::mutex_unlock(lock);
            done
        }
    }

    /// Its state, if it is idle.
    ///
    /// # Errors
    /// `EOPNOTSUPP` when something is registered; `EBUSY` while it has requests; `EAGAIN` while it is locked.
    pub fn state(&self) -> Result<RingState> {
        // SAFETY: The ring is locked.
        self.locked(|ctx| unsafe {
            if c::ssi_ring_has_registered(ctx) {
                return Err(EOPNOTSUPP);
            }
            if is_busy(ctx) {
                return Err(EBUSY);
            }
            let (sq, cq) = (
                &raw const (*ctx).__bindgen_anon_2,
                &raw const (*ctx).__bindgen_anon_3,
            );
            let start = (*ctx).__bindgen_anon_1.rings.addr();
            Ok(RingState {
                flags: (*ctx).__bindgen_anon_1.flags,
                sq_entries: (*sq).sq_entries,
                cq_entries: (*cq).cq_entries,
                cq_offset: core::mem::offset_of!(c::io_rings, cqes) as u32,
                array_offset: (*sq).sq_array.addr().saturating_sub(start) as u32,
                sq_head: (*sq).cached_sq_head,
                cq_tail: (*cq).cached_cq_tail,
                reserved: 0,
            })
        })
    }

    /// Whether a thread waits for its completions.
    pub fn has_waiters(&self) -> bool {
        // SAFETY: The file keeps the context.
        unsafe { c::wq_has_sleeper(&raw mut (*self.1).__bindgen_anon_4.cq_wait) }
    }

    /// Lets a new ring count on where another one has stopped.
    ///
    /// # Errors
    /// `EBUSY` when it has been used.
    pub fn resume(&self, old: &RingState) -> Result {
        // SAFETY: Both locks are held. The kernel masks the two numbers before it uses them.
        self.locked(|ctx| unsafe {
            c::spin_lock(&raw mut (*ctx).completion_lock);
            let is_new =
                c::ssi_ring_allocated(ctx) == 0 && (*ctx).__bindgen_anon_3.cqe_cached.is_null();
            if is_new {
                c::ssi_ring_count_from(ctx, old.sq_head, old.cq_tail);
            }
            c::spin_unlock(&raw mut (*ctx).completion_lock);
            is_new.then_some(()).ok_or(EBUSY)
        })
    }

    fn page_at(&self, offset: u64) -> Option<*mut u8> {
        let (in_entries, mut pages) = (offset.checked_sub(PARTS[1]), 0);
        // SAFETY: A plain ring cannot be resized, so its parts are constant.
        let part = unsafe { c::ssi_ring_part(self.1, in_entries.is_some(), &mut pages) };
        let at = in_entries.unwrap_or(offset) as usize;
        let fits = at.checked_add(PAGE)? <= pages.checked_mul(PAGE)?;
        fits.then(|| part.cast::<u8>().wrapping_add(at))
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
        // SAFETY: The caller has memory. The kernel checks each place that it finds from these two.
        let search_from = |[down, up]: [usize; 2]| unsafe {
            let mm = &raw mut (*(*task::current()).mm).__bindgen_anon_1;
            [
                (&raw mut (*mm).mmap_base).replace(down),
                (&raw mut (*mm).mmap_legacy_base).replace(up),
            ]
        };
        // The kernel takes no address for a ring. So its search begins at the wanted one, in either direction.
        let before = search_from([at.saturating_add(len) as usize, at as usize]);
        let found = me.mmap(Some(self.0), (0, len), prot, c::MAP_SHARED, offset);
        search_from(before);
        match found? {
            place if place == at => Ok(()),
            elsewhere => me.unmap(elsewhere, len).and(Err(EEXIST)),
        }
    }
}

/// Whether it has requests, or completions that have found no room.
///
/// # Safety
/// The ring is locked.
unsafe fn is_busy(ctx: *mut c::io_ring_ctx) -> bool {
    // SAFETY: The lock also protects the list of unused requests.
    unsafe {
        let mut one = (*ctx).__bindgen_anon_2.submit_state.free_list.next;
        let mut used = c::ssi_ring_allocated(ctx);
        while !one.is_null() {
            (one, used) = ((*one).next, used.wrapping_sub(1));
            c::_cond_resched();
        }
        let waits = &raw mut (*ctx).__bindgen_anon_4;
        used != 0 || (&raw const (*waits).check_cq).read_volatile() != 0
    }
}

/// Whether a thread has registered the descriptor of a ring. That is certain only if it stands still: its exec frees what is read here.
pub fn has_registered_rings(tid: u32) -> bool {
    let Some(t) = TaskRef::find(tid) else {
        return false;
    };
    let context =
        // SAFETY: The task is referenced.
        || unsafe { (&raw const (*t.as_ptr()).io_uring).read_volatile() }.cast::<c_void>();
    let (before, mut rings) = (context(), [0usize; c::IO_RINGFD_REG_MAX as usize]);
    let from = before.wrapping_byte_add(core::mem::offset_of!(c::io_uring_task, registered_rings));
    let is_read = !before.is_null()
        // SAFETY: Any address may be given, and the array has this size.
        && unsafe {
            c::copy_from_kernel_nofault(rings.as_mut_ptr().cast(), from, size_of_val(&rings))
        } == 0;
    is_read && rings.iter().any(|ring| *ring != 0) && context() == before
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
    // SAFETY: Only the caller frees its context.
    unsafe {
        let own = (*task::current()).io_uring.cast::<c::io_uring_task>();
        !own.is_null()
            && c::percpu_counter_sum(&raw mut (*own).inflight) != i64::from((*own).cached_refs)
    }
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
    syscall::result() == i64::from(ENOSYS.to_errno())
        && (CALLS.contains(&number) || has_other_numbers)
}
