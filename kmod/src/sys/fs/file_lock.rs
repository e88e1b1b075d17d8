// SPDX-License-Identifier: GPL-2.0-only

//! Locks of flock(2) and fcntl(2) on files of this node, and the signals that such files send.

use super::file::Held;
use crate::image::FileSignals;
use crate::proto::file::Lock;
use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::task::tables::FileTable;
use crate::sys::task::TaskRef;
use kernel::error::to_result;

/// In [`super::file::Facts::locked`]: the open file has locks.
pub const BY_FILE: u32 = c::SSI_LOCKED_BY_FILE;
/// In [`super::file::Facts::locked`]: the process has locks on the file.
pub const BY_PROCESS: u32 = c::SSI_LOCKED_BY_PROCESS;
/// In [`super::file::Facts::locked`]: the open file has the flag `O_ASYNC`.
pub const ASYNC: u32 = c::SSI_LOCKED_ASYNC;
/// In [`super::file::Facts::locked`]: the open file has a lease.
pub const LEASE: u32 = c::SSI_LOCKED_LEASE;

impl TaskRef {
    /// Whether the process of the task has locks on files that it has open.
    pub fn has_locks(&self) -> bool {
        // SAFETY: The task is referenced.
        unsafe { c::ssi_task_has_locks(self.as_ptr()) != 0 }
    }
}

impl FileTable {
    /// Sets, removes or looks for a lock of the process `pid`, whose locks this table owns.
    pub fn lock(&self, file: &Held, lock: &mut Lock, pid: u32) -> Result {
        // SAFETY: The file and the table are referenced, and the values are checked.
        to_result(unsafe { c::ssi_file_lock_for(file.raw(), lock, self.0.as_ptr(), pid) })
    }

    /// Whether it owns a lock that was set through this open file. The file must stay open until that lock has ended.
    pub fn has_locks_through(&self, file: &Held) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_locks_refer_to(file.raw(), self.0.as_ptr()) != 0 }
    }

    /// Ends all locks that it owns on the file, through whichever open file they were set.
    pub fn end_locks(&self, file: &Held) {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_locks_end(file.raw(), self.0.as_ptr()) }
    }
}

impl Held {
    /// Who gets which signal from the file. The descriptor is 0, and `pid` is the owner even if that has ended.
    pub fn signals(&self) -> FileSignals {
        let mut r = FileSignals::default();
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_signals_get(self.raw(), &mut r) };
        r
    }

    /// Like `F_SETSIG`.
    pub fn set_signal(&self, signal: u32) -> Result {
        // SAFETY: The file is referenced, and the number is checked.
        to_result(unsafe { c::ssi_file_set_signal(self.raw(), signal) })
    }

    /// Like `F_SETOWN_EX`. The signals are sent with the rights that the caller has now.
    pub fn set_signal_owner(&self, kind: u32, owner: u32) -> Result {
        // SAFETY: The file is referenced.
        to_result(unsafe { c::ssi_file_set_owner(self.raw(), kind, owner) })
    }

    /// Sets an owner that gets no signals from this kernel, and need not be on this node.
    pub fn name_signal_owner(&self, kind: u32, owner: u32) -> Result {
        // SAFETY: The file is referenced.
        to_result(unsafe { c::ssi_file_name_owner(self.raw(), kind, owner) })
    }

    /// From now on, nobody gets signals from the file.
    pub fn end_signals(&self) {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_signals_end(self.raw()) }
    }

    /// Sets, removes or looks for a lock. A lock of a process belongs to the caller's.
    pub fn lock(&self, lock: &mut Lock) -> Result {
        // SAFETY: The file is referenced, and the values are checked.
        to_result(unsafe { c::ssi_file_lock(self.raw(), lock) })
    }

    /// Whether the caller has a descriptor of the file.
    pub fn has_descriptor(&self) -> bool {
        // SAFETY: The file is referenced, and the caller is a user task.
        unsafe { c::ssi_fd_exists(self.raw()) != 0 }
    }

    /// The caller, a deputy, keeps the file open from now on, because it is about to get locks there.
    pub fn keep_open(&self) -> Result {
        // SAFETY: The file is referenced, and the caller is a user task.
        to_result(unsafe { c::ssi_fd_keep(self.raw()) })
    }

    /// The process of the caller, a deputy, has closed a descriptor of the file, its last one if `last`. That ends its locks.
    pub fn was_closed(&self, last: bool) {
        // SAFETY: The file is referenced, and the caller is a user task.
        unsafe { c::ssi_fd_closed(self.raw(), last.into()) }
    }
}

/// Closes all descriptors of the caller, except for those files on which it has locks.
pub fn close_unlocked() {
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_fds_close_unlocked() }
}

/// Closes all descriptors of the caller, but flushes no file and ends no lock. Somebody else must keep the locked files open.
pub fn close_keeping_locks() {
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_fds_close_keeping_locks() }
}
