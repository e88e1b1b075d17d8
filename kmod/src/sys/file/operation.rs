// SPDX-License-Identifier: GPL-2.0-only

//! Operations on files of this node for processes of other nodes, and events on such files.

use super::{length, zero_ended, Held, RawFile};
use crate::proto::file::{Attr, Property, SetAttr};
use crate::sys::prelude::*;
use core::ptr::NonNull;
use kernel::bindings;
use kernel::error::to_result;

/// Size of a `struct termios2`.
pub const TERMIOS2_BYTES: usize = 44;

#[allow(
    improper_ctypes,
    reason = "only pointers to them cross, and their layout is bindgen's"
)]
unsafe extern "C" {
    fn ssi_file_read(f: *mut RawFile, buf: *mut c_void, n: usize, pos: i64) -> isize;
    fn ssi_file_read_to(f: *mut RawFile, to: u64, n: usize) -> isize;
    fn ssi_file_write(f: *mut RawFile, buf: *const c_void, n: usize, pos: i64, how: c_int)
        -> isize;
    fn ssi_file_send(f: *mut RawFile, from: i64, out: *mut RawFile, to: i64, n: usize) -> isize;
    fn ssi_file_splices(f: *mut RawFile, is_output: bool) -> bool;
    fn ssi_file_touch(f: *mut RawFile, pos: i64, how: c_int) -> c_int;
    fn ssi_file_seek(f: *mut RawFile, offset: i64, whence: c_int) -> i64;
    fn ssi_file_fsync(f: *mut RawFile, start: i64, end: i64, datasync: c_int) -> c_int;
    fn ssi_file_flush(f: *mut RawFile) -> c_int;
    fn ssi_file_fallocate(f: *mut RawFile, mode: c_int, offset: i64, len: i64) -> c_int;
    fn ssi_file_getattr(f: *mut RawFile, a: *mut Attr) -> c_int;
    fn ssi_file_setattr(f: *mut RawFile, a: *const SetAttr) -> c_int;
    fn ssi_file_property(
        f: *mut RawFile,
        which: u32,
        name: *const u8,
        to: *mut u8,
        room: usize,
    ) -> isize;
    fn ssi_file_set_xattr(
        f: *mut RawFile,
        name: *const u8,
        value: *const u8,
        n: usize,
        flags: u32,
    ) -> c_int;
    fn ssi_file_ioctl(f: *mut RawFile, cmd: u32, arg: u64) -> c_long;
    fn ssi_tty_termios(f: *mut RawFile, to: *mut u8) -> c_int;
    fn ssi_tty_winsize(f: *mut RawFile, to: *mut u8) -> c_int;
    fn ssi_pipe_bytes(f: *mut RawFile) -> c_int;
    fn ssi_pipe_size(f: *mut RawFile) -> c_long;
    fn ssi_creds_of_file(f: *mut RawFile) -> *const bindings::cred;
    fn ssi_creds_revert(old: *const bindings::cred);
    fn ssi_take_signal(sig: c_int) -> c_int;
    fn ssi_watch_new(f: *mut RawFile, id: u64) -> *mut c_void;
    fn ssi_watch_free(watch: *mut c_void);
    fn ssi_file_await(f: *mut RawFile, events: u32, ms: u32) -> c_int;
    fn ssi_terminal_unread(f: *mut RawFile) -> c_int;
    fn ssi_file_poll(f: *mut RawFile) -> u32;
}

impl Held {
    /// Reads at `pos`, or at the file's own position if `pos` is negative.
    pub fn read(&self, to: &mut [u8], pos: i64) -> Result<usize> {
        // SAFETY: The file is referenced; the buffer has the length given.
        length(unsafe { ssi_file_read(self.raw(), to.as_mut_ptr().cast(), to.len(), pos) })
    }

    /// Reads to an address in the caller's memory.
    pub fn read_to(&self, to: u64, n: usize) -> Result<usize> {
        // SAFETY: The file is referenced; its own code checks the address.
        length(unsafe { ssi_file_read_to(self.raw(), to, n) })
    }

    /// Writes at `pos`, or at the file's own position if `pos` is negative.
    pub fn write(&self, from: &[u8], pos: i64, how: u16) -> Result<usize> {
        // SAFETY: The file is referenced; the buffer has the length given.
        length(unsafe {
            ssi_file_write(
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
        length(unsafe { ssi_file_send(self.raw(), from, output.raw(), to, bytes) })
    }

    /// Changes it as a write does whose data cannot be read.
    pub fn touch(&self, pos: i64, how: u16) -> Result {
        // SAFETY: The file is referenced.
        to_result(unsafe { ssi_file_touch(self.raw(), pos, how.into()) })
    }

    /// Whether splice(2) takes it as the output, or as the input.
    pub fn splices(&self, is_output: bool) -> bool {
        // SAFETY: The file is referenced.
        unsafe { ssi_file_splices(self.raw(), is_output) }
    }

    /// Sets its position.
    pub fn seek(&self, offset: i64, whence: i32) -> Result<i64> {
        // SAFETY: The file is referenced.
        let r = unsafe { ssi_file_seek(self.raw(), offset, whence) };
        if r < 0 {
            return Err(Error::from_errno(r as c_int));
        }
        Ok(r)
    }

    /// Writes the file's data to its storage.
    pub fn fsync(&self, start: i64, end: i64, datasync: bool) -> Result {
        // SAFETY: The file is referenced.
        to_result(unsafe { ssi_file_fsync(self.raw(), start, end, datasync.into()) })
    }

    /// Has the file system do what it does at close(2). The file stays open, and keeps its locks.
    pub fn flush(&self) -> Result {
        // SAFETY: The file is referenced.
        to_result(unsafe { ssi_file_flush(self.raw()) })
    }

    /// See fallocate(2).
    pub fn fallocate(&self, mode: i32, offset: i64, len: i64) -> Result {
        // SAFETY: The file is referenced; the kernel checks the numbers.
        to_result(unsafe { ssi_file_fallocate(self.raw(), mode, offset, len) })
    }

    /// The attributes that stat(2) returns.
    pub fn getattr(&self) -> Result<Attr> {
        let mut a = Attr::default();
        // SAFETY: The file is referenced.
        to_result(unsafe { ssi_file_getattr(self.raw(), &mut a) })?;
        Ok(a)
    }

    /// Changes attributes with the caller's credentials.
    pub fn setattr(&self, a: &SetAttr) -> Result {
        // SAFETY: The file is referenced; the kernel checks the numbers.
        to_result(unsafe { ssi_file_setattr(self.raw(), a) })
    }

    /// Gets a property, and returns its size. `name` is that of an extended attribute.
    pub fn property(&self, which: Property, name: &[u8], to: &mut [u8]) -> Result<usize> {
        let (name, room) = (zero_ended(name)?, to.len());
        let (name, to) = (name.as_ptr(), to.as_mut_ptr());
        // SAFETY: The file is referenced; the name ends in a zero; the buffer has the length given.
        length(unsafe { ssi_file_property(self.raw(), which as u32, name, to, room) })
    }

    /// Sets or removes an extended attribute.
    pub fn set_xattr(&self, name: &[u8], value: Option<&[u8]>, flags: u32) -> Result {
        let name = zero_ended(name)?;
        let (value, n) = value.map_or((core::ptr::null(), 0), |v| (v.as_ptr(), v.len()));
        // SAFETY: The file is referenced; the name ends in a zero; the value has the length given.
        to_result(unsafe { ssi_file_set_xattr(self.raw(), name.as_ptr(), value, n, flags) })
    }

    /// An ioctl whose argument is a number, or an address in the caller's memory.
    pub fn ioctl(&self, cmd: u32, arg: u64) -> Result<i64> {
        // SAFETY: The file is referenced; the file's own code checks the address.
        let r = unsafe { ssi_file_ioctl(self.raw(), cmd, arg) };
        if r < 0 {
            return Err(Error::from_errno(r as c_int));
        }
        Ok(r as i64)
    }

    /// A terminal's settings as TCGETS2 returns them. TCGETS returns the beginning of them.
    pub fn termios(&self) -> Result<[u8; TERMIOS2_BYTES]> {
        let mut t = [0; TERMIOS2_BYTES];
        // SAFETY: The file is referenced, and the function checks that it is a terminal; `t` is a struct termios2.
        to_result(unsafe { ssi_tty_termios(self.raw(), t.as_mut_ptr()) })?;
        Ok(t)
    }

    /// How many bytes wait in a terminal of this node. Fails with `ENOTTY` for other files, and in canonical mode.
    pub fn unread(&self) -> Result<u32> {
        // SAFETY: The file is referenced, and the function checks that it is a terminal.
        Ok(length(unsafe { ssi_terminal_unread(self.raw()) } as isize)? as u32)
    }

    /// A terminal's size as TIOCGWINSZ returns it.
    pub fn winsize(&self) -> Result<[u8; 8]> {
        let mut t = [0; 8];
        // SAFETY: As in termios(); `t` is a struct winsize.
        to_result(unsafe { ssi_tty_winsize(self.raw(), t.as_mut_ptr()) })?;
        Ok(t)
    }

    /// Number of bytes in a pipe.
    pub fn pipe_bytes(&self) -> Result<u32> {
        // SAFETY: The file is referenced.
        Ok(length(unsafe { ssi_pipe_bytes(self.raw()) } as isize)? as u32)
    }

    /// The capacity of a pipe.
    pub fn pipe_size(&self) -> Result<u32> {
        // SAFETY: The file is referenced.
        Ok(length(unsafe { ssi_pipe_size(self.raw()) })? as u32)
    }

    /// The events that are ready.
    pub fn poll(&self) -> u32 {
        // SAFETY: The file is referenced.
        unsafe { ssi_file_poll(self.raw()) }
    }

    /// Sleeps until one of these events may be ready. Fails with `ERESTARTSYS` when the caller has a signal.
    pub fn wait_for(&self, events: u32) -> Result {
        self.wait_at_most(events, u32::MAX)
    }

    /// Like [`Self::wait_for`], but also returns after this time.
    pub fn wait_at_most(&self, events: u32, ms: u32) -> Result {
        // SAFETY: The file is referenced.
        to_result(unsafe { ssi_file_await(self.raw(), events, ms) })
    }

    /// Runs `f` with the credentials with which the file was opened.
    pub fn as_opener<R>(&self, f: impl FnOnce() -> R) -> R {
        // SAFETY: The file keeps its credentials, and `self` keeps the file, until the old ones are restored.
        let old = unsafe { ssi_creds_of_file(self.raw()) };
        let r = f();
        // SAFETY: These are the credentials that the same task had before.
        unsafe { ssi_creds_revert(old) };
        r
    }
}

/// Removes the pending signal `sig` that the caller has sent to itself. Returns whether there was one.
pub fn take_signal(sig: i32) -> bool {
    // SAFETY: The number is one of ours.
    unsafe { ssi_take_signal(sig) != 0 }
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
        let raw = NonNull::new(unsafe { ssi_watch_new(file.raw(), id) }).ok_or(ENOMEM)?;
        Ok(Self {
            raw,
            _file: file.clone(),
        })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // SAFETY: The watch is ours, and is freed once.
        unsafe { ssi_watch_free(self.raw.as_ptr()) }
    }
}
