// SPDX-License-Identifier: GPL-2.0-only

//! Operations on files of this node for processes of other nodes, and events on such files.

use super::{length, zero_ended, Held};
use crate::proto::file::{Attr, Property, SetAttr};
use crate::sys::c;
use crate::sys::prelude::*;
use core::ptr::NonNull;
use kernel::error::to_result;

/// Size of a `struct termios2`.
pub const TERMIOS2_BYTES: usize = size_of::<c::termios2>();

impl Held {
    /// Reads at `pos`, or at the file's own position if `pos` is negative.
    pub fn read(&self, to: &mut [u8], pos: i64) -> Result<usize> {
        // SAFETY: The file is referenced; the buffer has the length given.
        length(unsafe { c::ssi_file_read(self.raw(), to.as_mut_ptr().cast(), to.len(), pos) })
    }

    /// Reads to an address in the caller's memory.
    pub fn read_to(&self, to: u64, n: usize) -> Result<usize> {
        // SAFETY: The file is referenced; its own code checks the address.
        length(unsafe { c::ssi_file_read_to(self.raw(), to, n) })
    }

    /// Writes at `pos`, or at the file's own position if `pos` is negative.
    pub fn write(&self, from: &[u8], pos: i64, how: u16) -> Result<usize> {
        // SAFETY: The file is referenced; the buffer has the length given.
        length(unsafe {
            c::ssi_file_write(
                self.raw(),
                from.as_ptr().cast(),
                from.len(),
                pos,
                how.into(),
            )
        })
    }

    /// Copies to another regular file, like sendfile(2).
    pub fn send_to(&self, from: i64, output: &Self, to: i64, bytes: usize) -> Result<usize> {
        // SAFETY: The files are referenced; the kernel checks the numbers.
        length(unsafe { c::ssi_file_send(self.raw(), from, output.raw(), to, bytes) })
    }

    /// Changes it as a write does whose data cannot be read.
    pub fn touch(&self, pos: i64, how: u16) -> Result {
        // SAFETY: The file is referenced.
        to_result(unsafe { c::ssi_file_touch(self.raw(), pos, how.into()) })
    }

    /// Whether splice(2) takes it as the output, or as the input.
    pub fn splices(&self, is_output: bool) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_splices(self.raw(), is_output) }
    }

    /// Sets its position.
    pub fn seek(&self, offset: i64, whence: i32) -> Result<i64> {
        // SAFETY: The file is referenced.
        let r = unsafe { c::ssi_file_seek(self.raw(), offset, whence) };
        if r < 0 {
            return Err(Error::from_errno(r as c_int));
        }
        Ok(r)
    }

    /// Writes the file's data to its storage.
    pub fn fsync(&self, start: i64, end: i64, datasync: bool) -> Result {
        // SAFETY: The file is referenced.
        to_result(unsafe { c::ssi_file_fsync(self.raw(), start, end, datasync.into()) })
    }

    /// Has the file system do what it does at close(2). The file stays open, and keeps its locks.
    pub fn flush(&self) -> Result {
        // SAFETY: The file is referenced.
        to_result(unsafe { c::ssi_file_flush(self.raw()) })
    }

    /// See fallocate(2).
    pub fn fallocate(&self, mode: i32, offset: i64, len: i64) -> Result {
        // SAFETY: The file is referenced; the kernel checks the numbers.
        to_result(unsafe { c::ssi_file_fallocate(self.raw(), mode, offset, len) })
    }

    /// The attributes that stat(2) returns.
    pub fn getattr(&self) -> Result<Attr> {
        let mut a = Attr::default();
        // SAFETY: The file is referenced.
        to_result(unsafe { c::ssi_file_getattr(self.raw(), &mut a) })?;
        Ok(a)
    }

    /// Changes attributes with the caller's credentials.
    pub fn setattr(&self, a: &SetAttr) -> Result {
        // SAFETY: The file is referenced; the kernel checks the numbers.
        to_result(unsafe { c::ssi_file_setattr(self.raw(), a) })
    }

    /// Gets a property, and returns its size. `name` is that of an extended attribute.
    pub fn property(&self, which: Property, name: &[u8], to: &mut [u8]) -> Result<usize> {
        let (name, room) = (zero_ended(name)?, to.len());
        let (name, to) = (name.as_ptr(), to.as_mut_ptr());
        // SAFETY: The file is referenced; the name ends in a zero; the buffer has the length given.
        length(unsafe { c::ssi_file_property(self.raw(), which as u32, name, to.cast(), room) })
    }

    /// Sets or removes an extended attribute.
    pub fn set_xattr(&self, name: &[u8], value: Option<&[u8]>, flags: u32) -> Result {
        let name = zero_ended(name)?;
        let (value, n) = value.map_or((core::ptr::null(), 0), |v| (v.as_ptr(), v.len()));
        // SAFETY: The file is referenced; the name ends in a zero; the value has the length given.
        to_result(unsafe {
            c::ssi_file_set_xattr(self.raw(), name.as_ptr(), value.cast(), n, flags as c_int)
        })
    }

    /// An ioctl whose argument is a number, or an address in the caller's memory.
    pub fn ioctl(&self, cmd: u32, arg: u64) -> Result<i64> {
        // SAFETY: The file is referenced; the file's own code checks the address.
        let r = unsafe { c::ssi_file_ioctl(self.raw(), cmd, arg) };
        if r < 0 {
            return Err(Error::from_errno(r as c_int));
        }
        Ok(r as i64)
    }

    /// A terminal's settings as TCGETS2 returns them. TCGETS returns the beginning of them.
    pub fn termios(&self) -> Result<[u8; TERMIOS2_BYTES]> {
        let mut t = [0; TERMIOS2_BYTES];
        // SAFETY: The file is referenced, and the function checks that it is a terminal; `t` is a struct termios2.
        to_result(unsafe { c::ssi_tty_termios(self.raw(), t.as_mut_ptr().cast()) })?;
        Ok(t)
    }

    /// How many bytes wait in a terminal of this node. Fails with `ENOTTY` for other files, and in canonical mode.
    pub fn unread(&self) -> Result<u32> {
        // SAFETY: The file is referenced, and the function checks that it is a terminal.
        Ok(length(unsafe { c::ssi_terminal_unread(self.raw()) } as isize)? as u32)
    }

    /// A terminal's size as TIOCGWINSZ returns it.
    pub fn winsize(&self) -> Result<[u8; 8]> {
        let mut t = [0; 8];
        // SAFETY: As in termios(); `t` is a struct winsize.
        to_result(unsafe { c::ssi_tty_winsize(self.raw(), t.as_mut_ptr().cast()) })?;
        Ok(t)
    }

    /// Number of bytes in a pipe.
    pub fn pipe_bytes(&self) -> Result<u32> {
        // SAFETY: The file is referenced.
        Ok(length(unsafe { c::ssi_pipe_bytes(self.raw()) } as isize)? as u32)
    }

    /// The capacity of a pipe.
    pub fn pipe_size(&self) -> Result<u32> {
        // SAFETY: The file is referenced.
        Ok(length(unsafe { c::ssi_pipe_size(self.raw()) })? as u32)
    }

    /// The events that are ready.
    pub fn poll(&self) -> u32 {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_poll(self.raw()) }
    }

    /// Sleeps until one of these events may be ready. Fails with `ERESTARTSYS` when the caller has a signal.
    pub fn wait_for(&self, events: u32) -> Result {
        self.wait_at_most(events, u32::MAX)
    }

    /// Like [`Self::wait_for`], but also returns after this time.
    pub fn wait_at_most(&self, events: u32, ms: u32) -> Result {
        // SAFETY: The file is referenced.
        to_result(unsafe { c::ssi_file_await(self.raw(), events, ms) })
    }

    /// Runs `f` with the credentials with which the file was opened.
    pub fn as_opener<R>(&self, f: impl FnOnce() -> R) -> R {
        // SAFETY: The file keeps its credentials, and `self` keeps the file, until the old ones are restored.
        let old = unsafe { c::ssi_creds_of_file(self.raw()) };
        let r = f();
        // SAFETY: These are the credentials that the same task had before.
        unsafe { c::ssi_creds_revert(old) };
        r
    }
}

/// Removes the pending signal `sig` that the caller has sent to itself. Returns whether there was one.
pub fn take_signal(sig: i32) -> bool {
    // SAFETY: The number is one of ours.
    unsafe { c::ssi_take_signal(sig) != 0 }
}

/// While a `Watch` exists, every event on its file calls [`Handlers::file_ready`](crate::sys::handlers::Handlers::file_ready) with the ID of the
/// file. Dropping it may sleep, and must not happen in that handler.
pub struct Watch {
    raw: NonNull<c_void>,
    /// Keeps the file, whose wait queues contain entries of the watch.
    _file: Held,
}

// SAFETY: The C side uses its own locks.
unsafe impl Send for Watch {}
// SAFETY: `&self` offers nothing.
unsafe impl Sync for Watch {}

impl Watch {
    /// Starts watching.
    pub fn new(file: &Held, id: u64) -> Result<Self> {
        // SAFETY: The watch keeps the file.
        let raw = NonNull::new(unsafe { c::ssi_watch_new(file.raw(), id) }).ok_or(ENOMEM)?;
        Ok(Self {
            raw,
            _file: file.clone(),
        })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // SAFETY: The watch is ours, and is freed once.
        unsafe { c::ssi_watch_free(self.raw.as_ptr()) }
    }
}
