// SPDX-License-Identifier: GPL-2.0-only

//! Pidfds of processes on other nodes. Such a file has only its key in a table.

use crate::proto::id::PID_BITS;
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::WaitQueue;
use crate::sys::{c, task};
use core::ptr::NonNull;
use core::sync::atomic::{
    AtomicBool, AtomicU64,
    Ordering::{Relaxed, SeqCst},
};
use kernel::error::from_err_ptr;
use kernel::fs::file::{File, FileDescriptorReservation};
use kernel::sync::{aref::ARef, rcu, Arc};

table! {
    /// The open ones, by PID and serial number.
    pidfds: Watch
}

const SERIAL_BITS: u32 = 40;
static SERIAL: AtomicU64 = AtomicU64::new(0);

/// What a pidfd waits for.
#[pin_data]
pub struct Watch {
    pid: u32,
    has_ended: AtomicBool,
    /// Whether no node will report the end, so that this one has to ask.
    pub is_polled: AtomicBool,
    /// Since when the answer is that there is no such process, ns, or 0.
    pub missing_since_ns: AtomicU64,
    #[pin]
    waiters: WaitQueue,
}

impl Watch {
    /// Reports on the pidfd that its process has ended.
    pub fn end(&self) {
        if !self.has_ended.swap(true, SeqCst) {
            self.waiters.wake();
        }
    }

    /// The PID of its process, unless that has ended.
    pub fn living(&self) -> Option<u32> {
        (!self.has_ended.load(SeqCst)).then_some(self.pid)
    }

    /// After its end, the PID may be given to another process. The first PID of the node's range never is.
    fn shown(&self) -> u32 {
        self.living().unwrap_or(self.pid >> PID_BITS << PID_BITS)
    }
}

static mut OPERATIONS: c::file_operations = c::file_operations {
    owner: &raw mut c::__this_module,
    poll: Some(poll),
    release: Some(release),
    show_fdinfo: Some(show),
    // SAFETY: The others may be null.
    ..unsafe { core::mem::zeroed() }
};

/// # Safety
/// The memory of the file stays.
unsafe fn key(file: *mut c::file) -> Option<u64> {
    // SAFETY: The caller guarantees this.
    unsafe {
        let is_ours = (&raw const (*file).f_op).read_volatile() == &raw const OPERATIONS;
        is_ours.then(|| (&raw const (*file).private_data).read_volatile() as u64)
    }
}

/// # Safety
/// Only the kernel calls this.
unsafe extern "C" fn poll(file: *mut c::file, table: *mut c::poll_table) -> c_uint {
    // SAFETY: The kernel passes an open file, whose queue stays until it is released.
    let watch = unsafe {
        key(file)
            .and_then(pidfds::get)
            .inspect(|w| c::poll_wait(file, w.waiters.as_ptr(), table))
    };
    watch
        .and_then(|w| w.living())
        .map_or(c::EPOLLIN | c::EPOLLRDNORM | c::EPOLLHUP, |_| 0)
}

/// # Safety
/// Only the kernel calls this.
unsafe extern "C" fn release(_: *mut c::inode, file: *mut c::file) -> c_int {
    // SAFETY: The kernel passes a file.
    drop(unsafe { key(file) }.and_then(pidfds::remove));
    0
}

/// # Safety
/// Only the kernel calls this.
unsafe extern "C" fn show(text: *mut c::seq_file, file: *mut c::file) {
    // SAFETY: The kernel passes both, and the format suits its arguments.
    unsafe {
        let pid = key(file)
            .and_then(|key| pidfds::peek(key, Watch::shown))
            .unwrap_or(0);
        c::seq_printf(text, c"Pid:\t%u\nNSpid:\t%u\n".as_char_ptr(), pid, pid);
    }
}

/// If this is such a file: its process, or 0 if that has ended.
///
/// # Safety
/// The file is referenced.
pub(in crate::sys) unsafe fn remote(file: *mut c::file) -> Option<u32> {
    // SAFETY: The caller guarantees this.
    pidfds::peek(unsafe { key(file) }?, |w| w.living().unwrap_or(0))
}

/// The process on another node that a descriptor of the caller stands for, or 0. The caller makes a system call. Does not sleep.
pub(in crate::sys) fn process_of(fd: u32) -> u32 {
    let _rcu = rcu::read_lock();
    // SAFETY: Under this lock, the memory stays that of a file. Another thread may close it and open another one in its place
    // meanwhile; then the fields of that one are read.
    unsafe {
        let file = c::files_lookup_fd_raw((*task::current()).files.cast(), fd);
        if file.is_null() {
            return 0;
        }
        match key(file) {
            Some(key) => pidfds::peek(key, Watch::shown).unwrap_or(0),
            // killall(1) uses directories of /proc as pidfds.
            None => crate::sys::task::mounts::directory_of(file),
        }
    }
}

/// A pidfd that the caller does not have yet.
pub struct Pidfd(FileDescriptorReservation, ARef<File>, Arc<Watch>);

impl Pidfd {
    /// Creates one, with the flags of pidfd_open(2).
    ///
    /// # Errors
    /// `EMFILE`, `ENOMEM`.
    pub fn new(pid: u32, flags: u32) -> Result<Self> {
        let fd = FileDescriptorReservation::get_unused_fd_flags(c::O_CLOEXEC)?;
        let key =
            (u64::from(pid) << SERIAL_BITS) | (SERIAL.fetch_add(1, Relaxed) % (1 << SERIAL_BITS));
        let (name, flags) = (
            c"[pidfd]".as_char_ptr(),
            c::O_RDWR | (flags & c::O_NONBLOCK),
        );
        // SAFETY: The table never changes. The reference to the new file is ours.
        let file = unsafe {
            let new = c::anon_inode_getfile(
                name,
                &raw const OPERATIONS,
                key as *mut c_void,
                flags as c_int,
            );
            ARef::from_raw(NonNull::new_unchecked(from_err_ptr(new)?).cast())
        };
        let watch = pin_init!(Watch {
            pid,
            has_ended: AtomicBool::new(false),
            is_polled: AtomicBool::new(false),
            missing_since_ns: AtomicU64::new(0),
            waiters <- WaitQueue::new(),
        });
        let watch = Arc::pin_init(watch, GFP_KERNEL)?;
        pidfds::insert(key, watch.clone())?;
        Ok(Self(fd, file, watch))
    }

    /// What it waits for.
    pub fn watch(&self) -> &Watch {
        &self.2
    }

    /// Installs it in the caller; returns its number.
    pub fn install(self) -> i64 {
        let number = self.0.reserved_fd();
        self.0.fd_install(self.1);
        number.into()
    }
}

/// Calls `f` for the pidfds of the processes with these PIDs, in their order.
pub fn for_each(pids: core::ops::Range<u32>, mut f: impl FnMut(&Watch)) {
    let mut after = (u64::from(pids.start) << SERIAL_BITS).checked_sub(1);
    while let Some((key, watch)) = pidfds::next(after).filter(|(_, w)| w.pid < pids.end) {
        f(&watch);
        after = Some(key);
        kernel::task::might_sleep();
    }
}
