// SPDX-License-Identifier: GPL-2.0-only

//! Files that represent a file on another node, and what their operations need of the caller.

use super::{zero_ended, Forwarded, Held};
use crate::sys::c;
use crate::sys::handlers::handlers;
use crate::sys::prelude::*;
use core::ptr::NonNull;
use kernel::error::{from_err_ptr, to_result};
use kernel::sync::Arc;

impl Held {
    /// The object that represents the file here, if it is open on another node.
    pub fn forwarded<P: Forwarded + 'static>(&self) -> Option<Arc<P>> {
        // SAFETY: The file is referenced.
        let p = unsafe { c::ssi_file_proxy(self.raw()) };
        if p.is_null() || !handlers().forwarded.is::<P>() {
            return None;
        }
        // SAFETY: Only new_forwarded() sets it, to an object of this type, to which the file owns a reference.
        let held =
            core::mem::ManuallyDrop::new(unsafe { Arc::from_raw(p.cast::<P>().cast_const()) });
        Some(Arc::clone(&held))
    }
}

/// Removes the probe of [`Detours::install`] when it is dropped.
pub struct Detours;

impl Detours {
    /// From now on, the kernel asks the module where it would compute with the fields of a proxy. The first call is slow.
    ///
    /// # Errors
    /// `ENOENT` when this kernel lacks one of the functions; `ENOMEM`.
    pub fn install() -> Result {
        // SAFETY: The C side has a lock.
        let installed = to_result(unsafe { c::ssi_detours_open() });
        installed.inspect_err(|e| pr_err!("files: cannot probe the kernel: {e:?}\n"))
    }
}

impl Drop for Detours {
    fn drop(&mut self) {
        // SAFETY: The C side has a lock.
        unsafe { c::ssi_detours_close() }
    }
}

/// The attributes of a file of the module.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub struct Shape {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub rdev: (u32, u32),
    pub flags: u32,
    pub can: u32,
}

/// Creates a file whose operations are those of `proxy`. /proc shows it by its `name`.
///
/// # Errors
/// `EINVAL` when `P` is not the type in the table of handlers; `ENOMEM`.
pub fn new_forwarded<P: Forwarded + 'static>(
    proxy: Arc<P>,
    name: &[u8],
    s: &Shape,
) -> Result<Held> {
    if !handlers().forwarded.is::<P>() {
        return Err(EINVAL);
    }
    Detours::install()?;
    let name = zero_ended(name)?;
    let raw = Arc::into_raw(proxy).cast_mut().cast::<c_void>();
    let (major, minor) = s.rdev;
    // SAFETY: The name ends in a zero. The reference to the proxy goes to the file, or stays ours on an error.
    let f = from_err_ptr(unsafe {
        c::ssi_proxy_new(
            name.as_ptr(),
            s.mode,
            s.uid,
            s.gid,
            major,
            minor,
            s.flags,
            s.can,
            raw,
        )
    });
    match f.map(NonNull::new) {
        // SAFETY: This is a new file with one reference.
        Ok(Some(f)) => Ok(unsafe { Held::from_raw(f) }),
        other => {
            // SAFETY: No file was created, so the reference is still ours.
            drop(unsafe { Arc::from_raw(raw.cast::<P>().cast_const()) });
            Err(other.err().unwrap_or(ENOMEM))
        }
    }
}

/// The PID of the caller's process.
pub fn tgid() -> u32 {
    // SAFETY: No preconditions.
    unsafe { c::ssi_caller_tgid() }
}

/// Whether the caller is in poll(2) or select(2).
pub fn caller_polls() -> bool {
    // SAFETY: No preconditions.
    unsafe { c::ssi_caller_polls() }
}

/// Reads from the caller's memory.
pub fn user_read(to: &mut [u8], from: u64) -> Result {
    // SAFETY: The copy checks the user address.
    to_result(unsafe { c::ssi_caller_read(to.as_mut_ptr().cast(), from, to.len()) })
}

/// Sends the caller a signal as the kernel does, for something that the caller did itself.
pub fn raise(sig: i32) {
    // SAFETY: The caller checks the number.
    unsafe { c::ssi_raise(sig) }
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
    let mut text = KVec::of_zeros(max + 1)?;
    // SAFETY: The buffer has the length given; the copy checks the address.
    let n = unsafe { c::ssi_caller_text(text.as_mut_ptr(), from, max as c_int + 1) };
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
        unsafe { NonNull::new(c::ssi_caller_file(fd)).map(|f| Self::from_raw(f)) }
    }
}
