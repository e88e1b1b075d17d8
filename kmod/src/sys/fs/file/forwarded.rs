// SPDX-License-Identifier: GPL-2.0-only

//! What user space can call on a file that represents one of another node.

use super::{Change, Held, Inode};
use crate::proto::file::{Attr, Lock, Property};
use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::sync::wait::WaitQueue;
use kernel::seq_file::{seq_print, SeqFile};
use kernel::sync::Arc;
use kernel::types::Opaque;

pub(in crate::sys) type RawIter = c::iov_iter;
pub(in crate::sys) type RawHead = c::wait_queue_head;

/// The position of every proxy file, because the real one is at home. No real file reaches it, and no program chooses it.
pub const POSITION: i64 = 0x1d5e << 48;

/// Where a lock is, as given to fcntl(2): `l_whence`, `l_start` and `l_len`. The kernel has not checked these.
pub type LockRange = (i32, i64, i64);

/// Says in /proc/PID/fdinfo on which node a file is open.
///
/// # Safety
/// `m` is the argument of `show_fdinfo`.
pub(in crate::sys) unsafe fn show_node(m: *mut c::seq_file, proxy: &dyn Forwarded) {
    // SAFETY: The caller guarantees this.
    let m = unsafe { SeqFile::from_raw(m) };
    seq_print!(m, "ssi-node:\t{}\n", proxy.node());
}

/// Represents a file that is open on another node: the operations that user space can call on it.
///
/// A negative position means the file's own position.
pub trait Forwarded: core::any::Any + Send + Sync {
    /// read(2), with flags like those of a write.
    fn read(&self, file: &Held, pos: i64, how: u16, to: &mut Iter<'_>) -> Result<usize>;
    /// write(2), with the flags of [`crate::proto::file::Op::how`].
    fn write(&self, file: &Held, pos: i64, how: u16, from: &mut Iter<'_>) -> Result<usize>;
    /// Which of `events` are ready. With `notify`, tasks that wait at [`Self::poll_head`] are woken when one becomes
    /// ready.
    fn poll(self: Arc<Self>, file: &Held, events: u32, notify: bool) -> u32;
    /// Where tasks wait that poll the file.
    fn poll_head(&self) -> &PollHead;
    /// Who gets the signals of `O_ASYNC`.
    fn fasync(&self) -> &super::Fasync;
    /// The caller has set `O_ASYNC`.
    fn start_signals(&self);
    /// The caller could not write all. With `O_ASYNC`, a signal tells when it can go on.
    fn signal_room(&self);
    /// Number of the node where the file is open; 0 if that node is dead.
    fn node(&self) -> u16;
    /// ioctl(2).
    fn ioctl(&self, file: &Held, cmd: u32, arg: u64) -> Result<i64>;
    /// A command of fcntl(2) that calls no operation of a file. `here` is its result, if this kernel has carried it out.
    fn fcntl(&self, file: &Held, command: u32, arg: u64, here: i64) -> Result<i64>;
    /// lseek(2).
    fn seek(&self, file: &Held, offset: i64, whence: i32) -> Result<i64>;
    /// The position, for `/proc`. Its reader may be any process, and must not wait for long.
    fn position(&self) -> Result<i64>;
    /// Lists its locks for `/proc`, until the text `is_full`.
    fn show_locks(&self, to: &SeqFile, is_full: &dyn Fn() -> bool);
    /// Gives `file` the flags that other processes have set at home.
    fn fetch_flags(&self, file: &Held);
    /// The caller begins fcntl(2). Does not sleep.
    fn fcntl_begins(&self, file: &Held, command: u32, arg: u64);
    /// The caller begins ioctl(2). Returns whether [`Self::ioctl`] must answer in place of the kernel. Does not sleep.
    fn ioctl_begins(&self, file: &Held, command: u32) -> bool;
    /// The lock at [`POSITION`] that the caller is about to set is meant for this range. Does not sleep.
    fn lock_begins(self: Arc<Self>, range: LockRange) -> Result;
    /// Like [`Self::lock`], for a range from `SEEK_CUR` or `SEEK_END`.
    fn lock_from(&self, file: &Held, range: LockRange, lock: &mut Lock) -> Result;
    /// copy_file_range(2) if `is_range`, or else sendfile(2), between two files at these positions. One of them is this one.
    fn copy(
        &self,
        from: (&Held, i64),
        to: (&Held, i64),
        bytes: usize,
        is_range: bool,
    ) -> Result<usize>;
    /// Whether it is a pipe for [`Self::splice`]. Does not sleep.
    fn can_splice(&self) -> bool;
    /// splice(2), tee(2) or vmsplice(2), one of whose files is this one. The kernel has checked nothing.
    fn splice(&self, number: u64, arguments: [u64; 6]) -> Result<usize>;
    /// fsync(2) of a range.
    fn fsync(&self, file: &Held, start: i64, end: i64, datasync: bool) -> Result;
    /// fallocate(2).
    fn fallocate(&self, file: &Held, mode: i32, offset: i64, len: i64) -> Result;
    /// flock(2) and the locks of fcntl(2).
    fn lock(&self, file: &Held, lock: &mut Lock) -> Result;
    /// The caller is closing a descriptor, which is the last one here if `last`. close(2) returns the error.
    fn flush(&self, file: &Held, last: bool) -> Result;
    /// stat(2).
    fn getattr(&self) -> Result<Attr>;
    /// chmod(2), chown(2), utimensat(2), ftruncate(2).
    fn setattr(&self, inode: &Inode, change: &mut Change<'_>) -> Result;
    /// Checks the caller's access with the attributes that the file has now. The kernel has used what was known before.
    fn permits(&self, inode: &Inode, access: u32) -> Result;
    /// Gets a property into `to`, or changes it. `data` is a name and a value.
    fn property(
        &self,
        which: Property,
        data: [&[u8]; 2],
        flags: u32,
        to: &mut [u8],
    ) -> Result<usize>;
    /// The last user of the file has closed it.
    fn closed(self: Arc<Self>);
    /// Opens the file once more with these flags. Returns the object that represents the new file.
    ///
    /// # Errors
    /// The errors of open(2).
    fn again(&self, flags: u32) -> Result<Arc<dyn Forwarded>>;
}

/// Wakes the tasks that poll a file of the module.
#[pin_data]
pub struct PollHead {
    #[pin]
    queue: WaitQueue,
}

impl PollHead {
    /// A head at which no task waits.
    pub fn new() -> impl PinInit<Self> {
        pin_init!(Self {
            queue <- WaitQueue::new(),
        })
    }

    pub(in crate::sys) fn as_ptr(&self) -> *mut RawHead {
        self.queue.as_ptr()
    }

    /// Wakes the tasks that wait for these events, which are ready now.
    pub fn wake(&self, events: u32) {
        // SAFETY: The head is valid.
        unsafe { c::__wake_up(self.as_ptr(), c::TASK_NORMAL, 1, events as *mut c_void) };
    }
}

/// The source or the destination of data when the caller writes or reads.
pub struct Iter<'a>(&'a mut Opaque<RawIter>);

impl Iter<'_> {
    /// Wraps the iterator of a call from the kernel.
    ///
    /// # Safety
    /// `i` is valid, and nothing else uses it, for as long as the result lives.
    pub(in crate::sys) unsafe fn from_raw(i: *mut RawIter) -> Self {
        // SAFETY: The caller guarantees this.
        Self(unsafe { &mut *i.cast::<Opaque<RawIter>>() })
    }

    fn raw(&self) -> *mut RawIter {
        self.0.get()
    }

    /// Number of bytes left.
    pub fn count(&self) -> usize {
        // SAFETY: Valid while it is borrowed.
        unsafe { c::iov_iter_count(self.raw()) }
    }

    /// Whether they are in the memory of a process.
    pub fn is_of_user(&self) -> bool {
        // SAFETY: Valid while it is borrowed.
        unsafe { c::user_backed_iter(self.raw()) }
    }

    /// Copies the next bytes to `to`. Returns how many could be copied.
    pub fn take(&mut self, to: &mut [u8]) -> usize {
        // SAFETY: Valid while it is borrowed; the buffer has the length given.
        unsafe { c::copy_from_iter(to.as_mut_ptr().cast(), to.len(), self.raw()) }
    }

    /// Copies `from` to the next bytes. Returns how many could be copied.
    pub fn put(&mut self, from: &[u8]) -> usize {
        // SAFETY: Valid while it is borrowed; the buffer has the length given.
        unsafe { c::copy_to_iter(from.as_ptr().cast(), from.len(), self.raw()) }
    }

    /// Goes back by `n` bytes.
    pub fn revert(&mut self, n: usize) {
        // SAFETY: Valid while it is borrowed; callers have copied at least that many bytes.
        unsafe { c::iov_iter_revert(self.raw(), n) }
    }

    /// Whether the next `n` bytes can probably be written.
    pub fn is_writable(&self, n: usize) -> bool {
        // SAFETY: Valid while it is borrowed.
        unsafe { c::fault_in_iov_iter_writeable(self.raw(), n) != n }
    }
}
