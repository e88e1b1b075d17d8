// SPDX-License-Identifier: GPL-2.0-only

//! The open files and the locks of a process that has moved.

use super::Process;
use crate::puppet::{act_of, Next, Puppet, Syscall};
use crate::sys::fs::file_lock::close_unlocked;
use crate::sys::nr;
use crate::sys::prelude::*;
use core::sync::atomic::Ordering;

impl Process {
    /// It has locks on files that are on another node than the process.
    pub fn note_locks(&self) {
        self.locks.store(true, Ordering::Relaxed);
    }

    /// It is ending, and its locks end with its deputies.
    pub fn forget_locks(&self) {
        self.locks.store(false, Ordering::Relaxed);
    }

    /// Whether it may have locks on files that are on another node than the process.
    pub fn may_have_locks(&self) -> bool {
        self.locks.load(Ordering::Relaxed)
    }

    /// Has a deputy close the files of its process, which uses them elsewhere. Those on which it has locks stay open.
    ///
    /// # Errors
    /// `ESRCH` when the deputy has ended; `ENOMEM`.
    pub fn close_files(&self, deputy: &Puppet) -> Result {
        if self.may_have_locks() {
            deputy.post(act_of(|_| {
                close_unlocked();
                Ok(Next::Breathe)
            })?)?;
            return Ok(());
        }
        let close = Syscall::new(nr::CLOSE_RANGE, &[0, u64::from(u32::MAX), 0]);
        deputy.post_call(close, 0).map(drop)
    }
}
