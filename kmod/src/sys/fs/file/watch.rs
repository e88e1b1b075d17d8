// SPDX-License-Identifier: GPL-2.0-only

//! Events on a file of this node.

use super::Held;
use crate::sys::c;
use crate::sys::prelude::*;
use core::mem::offset_of;

const MAX_QUEUES: usize = 3;

#[repr(C)]
#[derive(Default)]
struct Waiter {
    table: c::poll_table_struct,
    work: c::work_struct,
    ready: Option<(fn(u64), u64)>,
    heads: [Option<*mut c::wait_queue_head>; MAX_QUEUES],
    entries: [c::wait_queue_entry; MAX_QUEUES],
}

/// While a `Watch` exists, every event on its file has a worker call a function. Dropping it may sleep, and must not happen there.
pub struct Watch {
    waiter: *mut Waiter,
    /// Keeps the file, whose wait queues contain entries of the watch.
    _file: Held,
}

// SAFETY: The queues have their own locks.
unsafe impl Send for Watch {}
// SAFETY: `&self` offers nothing.
unsafe impl Sync for Watch {}

/// # Safety
/// Only as a callback of a [`Waiter`].
unsafe extern "C" fn work(work: *mut c::work_struct) {
    // SAFETY: The work is in a `Waiter`, which is freed only after it.
    let ready = unsafe { (*work.byte_sub(offset_of!(Waiter, work)).cast::<Waiter>()).ready };
    if let Some((ready, id)) = ready {
        ready(id);
    }
}

/// # Safety
/// Only as a callback of a [`Waiter`].
unsafe extern "C" fn wake(entry: *mut c::wait_queue_entry, _: u32, _: i32, _: *mut c_void) -> i32 {
    // SAFETY: `enqueue` has stored the work there.
    unsafe { c::queue_work(c::system_dfl_wq, (*entry).private.cast()) };
    0
}

/// # Safety
/// Only as a callback of a [`Waiter`].
unsafe extern "C" fn enqueue(
    _: *mut c::file,
    head: *mut c::wait_queue_head,
    table: *mut c::poll_table_struct,
) {
    let w = table.cast::<Waiter>();
    // SAFETY: The table is the first field of a `Waiter`. An entry without a head is zero, and in no queue.
    unsafe {
        if let Some((k, free)) = (*w).heads.iter_mut().enumerate().find(|h| h.1.is_none()) {
            *free = Some(head);
            let entry = entry(w, k);
            (*entry).func = Some(wake);
            (*entry).private = (&raw mut (*w).work).cast();
            c::add_wait_queue(head, entry);
        }
    }
}

/// The entry that belongs to the head number `k`. Other processors may be changing the entries, so there is no reference.
///
/// # Safety
/// The waiter is valid, and has such a head.
unsafe fn entry(w: *mut Waiter, k: usize) -> *mut c::wait_queue_entry {
    // SAFETY: It has as many entries as heads.
    unsafe { (&raw mut (*w).entries).cast::<c::wait_queue_entry>().add(k) }
}

impl Watch {
    /// Starts calling `ready` with this ID.
    pub fn new(file: &Held, id: u64, ready: fn(u64)) -> Result<Self> {
        let mut new = KBox::new(Waiter::default(), GFP_KERNEL)?;
        new.table._qproc = Some(enqueue);
        new.table._key = !0;
        new.ready = Some((ready, id));
        let (waiter, _file) = (KBox::into_raw(new), file.clone());
        // SAFETY: The waiter stays in its place, and the file open, until the drop.
        unsafe {
            c::ssi_watch_work_init(&raw mut (*waiter).work, Some(work));
            c::vfs_poll(file.raw(), waiter.cast());
        }
        Ok(Self { waiter, _file })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        let w = self.waiter;
        // SAFETY: The waiter is ours. It is freed when it is in no queue, and its work is done.
        unsafe {
            for (k, head) in (*w).heads.into_iter().flatten().enumerate() {
                c::remove_wait_queue(head, entry(w, k));
            }
            c::cancel_work_sync(&raw mut (*w).work);
            drop(KBox::from_raw(w));
        }
    }
}
