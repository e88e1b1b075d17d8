// SPDX-License-Identifier: GPL-2.0-only

//! Files of inotify(7): their watches, and the events that wait in them.

use super::file::{length, zero_ended, Held};
use crate::image::{InotifyEntry, OwnKind};
use crate::sys::c;
use crate::sys::prelude::*;
use kernel::error::to_result;

/// An inotify file of this node.
pub struct Inotify<'a>(&'a Held);

impl<'a> Inotify<'a> {
    /// Wraps such a file.
    ///
    /// # Errors
    /// `EINVAL` for another file.
    pub fn of(file: &'a Held) -> Result<Self> {
        let is_it = file.own().kind == OwnKind::Inotify as u32;
        is_it.then_some(Self(file)).ok_or(EINVAL)
    }

    /// The first watch from the descriptor `from` on. If it is at or below `top`, `path` gets its path; otherwise it has no name.
    pub fn watch(&self, from: u32, top: Option<&Held>, path: &mut [u8]) -> Option<InotifyEntry> {
        let mut e = InotifyEntry::default();
        let top = top.map_or(core::ptr::null_mut(), |top| top.raw());
        let (to, max) = (path.as_mut_ptr(), path.len() as c_int);
        // SAFETY: The file is one of inotify; `top` is referenced or null; the buffer has the length given.
        unsafe { c::ssi_inotify_watch(self.0.raw(), from, top, &mut e, to, max) };
        (e.wd != 0).then_some(e)
    }

    /// The events that wait, which stay there: entries, each followed by its name.
    ///
    /// # Errors
    /// `E2BIG` when they need more than about `max` bytes; `ENOMEM`.
    pub fn events(&self, max: usize) -> Result<KVVec<u8>> {
        let mut room = 4096usize;
        loop {
            let mut v = KVVec::of_zeros(room)?;
            // SAFETY: The file is one of inotify; the buffer has the length given.
            let n = unsafe { c::ssi_inotify_events(self.0.raw(), v.as_mut_ptr(), room as c_int) };
            match length(n as isize) {
                Err(e) if e == E2BIG && room < max => room = room.saturating_mul(4),
                n => {
                    v.truncate(n?);
                    return Ok(v);
                }
            }
        }
    }

    /// Appends an event.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn queue(&self, event: &InotifyEntry, name: &[u8]) -> Result {
        let name = zero_ended(name)?;
        // SAFETY: The file is one of inotify; the name ends with a zero.
        to_result(unsafe { c::ssi_inotify_queue(self.0.raw(), event, name.as_ptr()) })
    }

    /// Where the search for the next free watch descriptor begins.
    pub fn next_wd(&self) -> u32 {
        // SAFETY: The file is one of inotify.
        unsafe { c::ssi_inotify_next(self.0.raw()) }
    }

    /// Sets that.
    pub fn set_next_wd(&self, wd: u32) {
        // SAFETY: The file is one of inotify.
        unsafe { c::ssi_inotify_set_next(self.0.raw(), wd) }
    }

    /// Swaps the users against whose limits this file and `other` count.
    ///
    /// # Errors
    /// `EBUSY` when one of them has had a watch, or somebody else has `other`.
    pub fn swap_users(&self, other: &Inotify<'_>) -> Result {
        // SAFETY: Both are files of inotify.
        to_result(unsafe { c::ssi_inotify_swap_users(self.0.raw(), other.0.raw()) })
    }
}
