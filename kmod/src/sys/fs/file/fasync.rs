// SPDX-License-Identifier: GPL-2.0-only

//! The signals of a proxy file that has the flag `O_ASYNC`.

use crate::linux::{POLLERR, POLLHUP, POLLIN, POLLOUT};
use crate::sys::c;
use core::ptr::null_mut;
use core::sync::atomic::{AtomicPtr, Ordering};
use kernel::sync::rcu;

/// Who gets the signals of a file.
#[derive(Default)]
pub struct Fasync {
    /// The list of fasync_helper().
    pub(super) list: AtomicPtr<c::fasync_struct>,
    /// That of the socket, if the file is one.
    of_socket: AtomicPtr<*mut c::fasync_struct>,
}

impl Fasync {
    /// Uses the list of this socket from now on, or that of none.
    ///
    /// # Safety
    /// The socket is not freed until a grace period after the next call.
    pub(in crate::sys) unsafe fn set_socket(&self, socket: *mut c::socket) {
        let list = match socket.is_null() {
            true => null_mut(),
            // SAFETY: The caller guarantees this.
            false => unsafe { &raw mut (*socket).wq.fasync_list },
        };
        self.of_socket.store(list, Ordering::Release);
    }

    fn current(&self, _: &rcu::Guard) -> *mut *mut c::fasync_struct {
        let list = Some(self.of_socket.load(Ordering::Acquire));
        list.filter(|l| !l.is_null()).unwrap_or(self.list.as_ptr())
    }

    /// Whether the file has `O_ASYNC`.
    pub fn is_on(&self) -> bool {
        let rcu = rcu::read_lock();
        // SAFETY: RCU keeps a socket.
        !unsafe { self.current(&rcu).read_volatile() }.is_null()
    }

    /// Tells the owner of the file about these events of poll(2), if the file has `O_ASYNC`.
    pub fn send(&self, events: u32) {
        let rcu = rcu::read_lock();
        let list = self.current(&rcu);
        let bands: &[_] = match events & (POLLERR | POLLHUP) {
            // A pipe reports the end of its writers like data, and that of its readers like room.
            _ if list == self.list.as_ptr() => &[
                (POLLIN | POLLHUP, c::POLL_IN),
                (POLLOUT | POLLERR, c::POLL_OUT),
            ],
            0 | POLLERR => &[
                (POLLERR, c::POLL_ERR),
                (POLLIN, c::POLL_IN),
                (POLLOUT, c::POLL_OUT),
            ],
            POLLHUP => &[(POLLHUP, c::POLL_HUP)],
            _ => &[(POLLERR, c::POLL_ERR)],
        };
        for (_, band) in bands.iter().filter(|(mask, _)| events & mask != 0) {
            // SAFETY: RCU keeps a socket.
            unsafe { c::kill_fasync(list, c::SIGIO as i32, *band as i32) };
        }
    }
}
