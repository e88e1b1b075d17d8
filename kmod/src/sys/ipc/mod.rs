// SPDX-License-Identifier: GPL-2.0-only

//! System V semaphores and message queues of this node.

pub mod askers;
mod orphans;

use super::fs::file::length;
use super::task::TaskRef;
use crate::image::ipc::{IpcKind, IpcObject, Semaphore, MAX_OBJECT_BYTES};
use crate::sys::c;
use crate::sys::prelude::*;
use c::task_struct;
use kernel::error::to_result;
pub use orphans::may_be_heirs;

/// What some processes have to do with an object: struct ssi_ipc_use of the C side. The answers to questions are 0 or 1.
#[repr(C)]
#[derive(Clone, Copy, Default, Debug)]
pub struct Use {
    /// Its ID.
    pub id: u32,
    /// Its key.
    pub key: u32,
    /// Whether one of them has asked for its ID or may have inherited that, has used it last, or has to adjust it when it ends.
    pub theirs: u32,
    /// The same for another process that lives.
    pub others: u32,
    /// Whether some process waits for it.
    pub waits: u32,
    /// Whether their user has created it, and owns it.
    pub is_of_user: u32,
    /// Whether it is theirs, and another process may have inherited its ID from one of them.
    pub is_inherited: u32,
    /// When it was created or set last, s since 1970.
    pub changed: i64,
    /// When the first of them has started, or the process from which it has inherited the ID.
    pub started: i64,
    /// When the oldest of their programs may have started, in ns of `CLOCK_BOOTTIME`. The maximum if they cannot have got its ID as its owners.
    pub first_start_ns: i64,
}

impl Use {
    /// Whether they may have created it. The times are rounded, and may be those of another node.
    pub fn may_be_made(&self) -> bool {
        self.is_of_user != 0 && self.changed >= self.started.saturating_sub(2)
    }

    /// Whether no process is known to use it, but they may have got its ID before the module began to note that.
    pub fn may_be_known(&self, kind: IpcKind) -> bool {
        let is_older =
            askers::noted_since(kind, self.id).is_some_and(|ns| self.first_start_ns <= ns);
        is_older && self.theirs | self.others | self.waits == 0
    }
}

/// Processes, of which there is at least one.
pub struct Users<'a>(KVVec<*mut task_struct>, &'a TaskRef);

impl<'a> Users<'a> {
    /// The processes of these threads, their root first.
    ///
    /// # Errors
    /// `ESRCH` when there is none; `ENOMEM`.
    pub fn new(threads: impl Iterator<Item = &'a TaskRef>) -> Result<Self> {
        let (mut tasks, mut threads) = (KVVec::new(), threads.peekable());
        let root = *threads.peek().ok_or(ESRCH)?;
        for t in threads {
            tasks.push(t.as_ptr(), GFP_KERNEL)?;
        }
        Ok(Self(tasks, root))
    }

    /// What they have to do with each object of a kind.
    pub fn uses(&self, kind: IpcKind) -> impl Iterator<Item = Use> + '_ {
        let mut index = 0;
        core::iter::from_fn(move || {
            let (mut found, n) = (Use::default(), self.0.len() as c_int);
            // SAFETY: There are as many tasks, which are referenced.
            let at = unsafe { c::ssi_ipc_next(kind as u32, index, self.0.as_ptr(), n, &mut found) };
            index = at.saturating_add(1);
            let earlier = askers::head_start(kind, found.id, self.1);
            found.started = found.started.saturating_sub(earlier);
            (at >= 0).then_some(found)
        })
    }

    /// An [`IpcObject`], then all that is in it.
    ///
    /// # Errors
    /// `EIDRM`; `E2BIG`; `ENOMEM`.
    pub fn describe(&self, kind: IpcKind, id: u32) -> Result<KVVec<u8>> {
        let (tasks, n) = (self.0.as_ptr(), self.0.len() as c_int);
        let mut max = 4096usize;
        loop {
            let mut room = KVVec::of_zeros(max)?;
            let to = room.as_mut_ptr();
            // SAFETY: As above; the buffer has that size.
            let bytes = unsafe { c::ssi_ipc_describe(kind as u32, id, tasks, n, to, max as c_int) };
            match length(bytes as isize) {
                Err(e) if e == E2BIG && max < MAX_OBJECT_BYTES => max = max.saturating_mul(2),
                bytes => {
                    room.truncate(bytes?);
                    return Ok(room);
                }
            }
        }
    }
}

/// Gives an object that the caller has created what no system call can give it. A set gets these values.
///
/// # Errors
/// `EIDRM` when there is no such object of the caller; `EBADMSG`.
pub fn restore(o: &IpcObject, values: &[Semaphore]) -> Result {
    let kind = IpcKind::from_u32(o.kind).ok_or(EBADMSG)?;
    if kind == IpcKind::Set && values.len() != o.count as usize {
        return Err(EBADMSG);
    }
    // SAFETY: The kind is known, and there are as many values as a set is said to have.
    to_result(unsafe { c::ssi_ipc_restore(o, values.as_ptr()) })
}
