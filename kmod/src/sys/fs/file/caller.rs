// SPDX-License-Identifier: GPL-2.0-only

//! What the operations of a file need of their caller.

use super::Held;
use crate::sys::prelude::*;
use crate::sys::probe::syscall;
use crate::sys::{c, task};
use core::ptr::NonNull;
use kernel::uaccess::{UserPtr, UserSlice};

/// The PID of the caller's process.
pub fn tgid() -> u32 {
    // SAFETY: The task is running.
    unsafe { (*task::current()).tgid as u32 }
}

/// Whether the caller is in poll(2) or select(2).
pub fn caller_polls() -> bool {
    let calls = [
        c::__NR_poll,
        c::__NR_ppoll,
        c::__NR_select,
        c::__NR_pselect6,
    ];
    syscall::is_from_user() && !syscall::is_compat() && calls.contains(&(syscall::number() as u32))
}

/// Reads from the caller's memory.
pub fn user_read(to: &mut [u8], from: u64) -> Result {
    let from = UserSlice::new(UserPtr::from_addr(from as usize), to.len());
    from.reader().read_slice(to)
}

/// Sends the caller a signal as the kernel does, for something that the caller did itself.
pub fn raise(sig: i32) {
    // SAFETY: The caller checks the number.
    unsafe { c::send_sig(sig, task::current(), 0) };
}

/// [`crate::proto::file::Op::NO_TTIN`] and `NO_TTOU`, if the caller blocks or ignores these signals.
pub fn tty_signals() -> u16 {
    // SAFETY: The caller is a task with signal handlers.
    unsafe { c::ssi_tty_signals() as u16 }
}

/// Reads text of the caller that ends with a zero, of at most `max` bytes.
///
/// # Errors
/// `ENAMETOOLONG`, `EFAULT`, `ENOMEM`.
pub fn user_text(from: u64, max: usize) -> Result<KVec<u8>> {
    let mut text = KVec::of_zeros(max.saturating_add(1))?;
    // SAFETY: The buffer has the length given; the copy checks the address.
    let n =
        unsafe { c::strncpy_from_user(text.as_mut_ptr(), from as *const u8, text.len() as isize) };
    let n = usize::try_from(n).map_err(|_| EFAULT)?;
    if n > max {
        return Err(ENAMETOOLONG);
    }
    text.truncate(n);
    Ok(text)
}

impl Held {
    /// The file of a descriptor of the caller.
    pub fn of_caller(fd: u32) -> Option<Self> {
        // SAFETY: The caller is a user task; the reference is ours.
        unsafe { NonNull::new(c::fget(fd)).map(|f| Self::from_raw(f)) }
    }
}
