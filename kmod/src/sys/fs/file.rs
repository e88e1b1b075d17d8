// SPDX-License-Identifier: GPL-2.0-only

//! Open files and the descriptors of a process. [`operation`] has the operations on files of this node for
//! processes of other nodes. [`proxy`] has the files that represent a file on another node, and [`forwarded`] what user
//! space can call on them.

mod caller;
mod detour;
mod fasync;
mod forwarded;
mod inode;
mod operation;
pub(in crate::sys) mod proxy;
pub(in crate::sys) mod proxy_inode;
mod watch;

pub use self::caller::*;
pub use self::detour::*;
pub use self::fasync::*;
pub use self::forwarded::*;
pub use self::inode::*;
pub use self::operation::*;
pub use self::proxy::*;
pub(in crate::sys) use self::proxy_inode::mount_pseudo;
pub use self::watch::*;

use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use core::ptr::NonNull;
use kernel::error::from_err_ptr;
use kernel::sync::atomic::{atomic_store, Release};

pub(in crate::sys) type RawFile = c::file;

/// The properties of a file.
#[repr(C)]
#[derive(Clone, Copy, Default, Debug)]
#[allow(missing_docs)]
pub struct Facts {
    pub pos: u64,
    pub mode: u32,
    pub rdev_major: u32,
    pub rdev_minor: u32,
    pub uid: u32,
    pub gid: u32,
    pub flags: u32,
    pub can: u32,
    pub anonymous: u32,
    pub internal: u32,
    pub unlinked: u32,
    pub path_only: u32,
    pub plain_io: u32,
    pub locked: u32,
    /// Those of inotify.
    pub watches: u32,
    pub reserved: [u32; 2],
}

/// A reference to an open file. It may be dropped anywhere; if it is the last one, the kernel releases the file a
/// little later. A parked task does not get to that. So such a task must use [`Held::put_now`], and so must a caller
/// that needs the file to be closed at once.
///
/// It is no `ARef<File>`, which rules out an unlocked `fdget_pos`: the file may come from the table of a running process.
/// Also, C takes slices of these as arrays of pointers.
///
/// # Invariants
///
/// The pointer is valid and a reference is owned.
#[repr(transparent)]
pub struct Held(NonNull<RawFile>);

// SAFETY: Any task may use a file and release references to it.
unsafe impl Send for Held {}
// SAFETY: As above.
unsafe impl Sync for Held {}

impl Clone for Held {
    fn clone(&self) -> Self {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_filp_get(self.0.as_ptr()) };
        Self(self.0)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        unsafe { c::ssi_filp_put(self.0.as_ptr()) }
    }
}

impl Held {
    /// Borrows the file of a call from the kernel, to which we own no reference.
    ///
    /// # Safety
    /// `f` is a file to which somebody else holds a reference for as long as the result lives.
    pub(in crate::sys) unsafe fn lent(f: *mut RawFile) -> core::mem::ManuallyDrop<Self> {
        // SAFETY: The caller guarantees this: it is not null.
        core::mem::ManuallyDrop::new(Self(unsafe { NonNull::new_unchecked(f) }))
    }

    /// Takes over a reference to a file.
    ///
    /// # Safety
    /// `f` is a file, and the caller owns a reference to it, which it gives up.
    pub(in crate::sys) unsafe fn from_raw(f: NonNull<RawFile>) -> Self {
        // INVARIANT: The caller guarantees this.
        Self(f)
    }

    /// The same, for the result of a function that returns a file or an errno.
    ///
    /// # Safety
    /// As for [`Held::from_raw`], if it is a file.
    pub(in crate::sys) unsafe fn from_result(f: *mut RawFile) -> Result<Self> {
        NonNull::new(from_err_ptr(f)?).map(Self).ok_or(ENOMEM)
    }

    pub(in crate::sys) fn raw(&self) -> *mut RawFile {
        self.0.as_ptr()
    }

    /// Whether it has one of these `FMODE_*`.
    pub(in crate::sys) fn has_mode(&self, bits: u32) -> bool {
        // SAFETY: The file is referenced.
        unsafe { (*self.raw()).f_mode & bits != 0 }
    }

    fn operations(&self) -> &c::file_operations {
        // SAFETY: The file is referenced, and keeps the owner of its table.
        unsafe { &*(&raw const (*self.raw()).f_op).read_volatile() }
    }

    /// The number of references to this open file.
    pub fn references(&self) -> usize {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_count(self.raw()) }
    }

    /// Identifies the file in comparisons.
    pub fn identity(&self) -> usize {
        self.0.as_ptr() as usize
    }

    /// Releases the reference. If it is the last one, the file is released too, and this may sleep.
    pub fn put_now(self) {
        let raw = self.raw();
        core::mem::forget(self);
        // SAFETY: The reference is ours and was not dropped.
        unsafe { c::ssi_filp_put_now(raw) }
    }

    /// Gives the file a free descriptor of the caller, which an exec closes if `cloexec`.
    ///
    /// # Errors
    /// `EMFILE`.
    pub fn install(self, cloexec: bool) -> Result<u32> {
        // SAFETY: The caller is a user task.
        let fd = unsafe { c::ssi_fd_take(cloexec.into()) };
        let free = u32::try_from(fd).map_err(|_| Error::from_errno(fd))?;
        let raw = self.raw();
        core::mem::forget(self);
        // SAFETY: The descriptor was taken just now; the reference goes to it.
        unsafe { c::ssi_fd_install(fd, raw) };
        Ok(free)
    }

    /// Lets `new` have the caller's descriptor `fd` of this file, like dup2(2). Returns false if anything else leads to this file,
    /// watches it, has locked it, or may get signals from it.
    pub fn give_way(&self, fd: u32, new: Self) -> bool {
        // SAFETY: The caller is a user task with a table, whose lock keeps the array in place. Readers without the lock see either
        // file. The table takes the reference of `new`, and its old one is closed.
        unsafe {
            let files = (*c::get_current()).files.cast::<c::files_struct>();
            c::spin_lock(&raw mut (*files).file_lock);
            let (table, old) = ((*files).fdt, self.raw());
            let slot = (*table).fd.wrapping_add(fd as usize);
            let is_alone = fd < (*table).max_fds
                && *slot == old
                && self.references() == 2
                && (*old).f_ep.is_null()
                && (*old).f_owner.is_null()
                && (*(*old).f_inode).i_flctx.is_null()
                && (*old).f_flags & c::FASYNC == 0;
            if is_alone {
                atomic_store(slot.cast::<usize>(), new.identity(), Release);
            }
            c::spin_unlock(&raw mut (*files).file_lock);
            if is_alone {
                core::mem::forget(new);
                // This removes a lock that another thread has just set, which would outlive the file.
                c::filp_close(old, files.cast());
            }
            is_alone
        }
    }

    /// Like [`Held::open`], for a file that exists.
    ///
    /// # Errors
    /// `ESTALE` when the path leads through a symbolic link; the errors of open(2).
    pub fn open_without_links(path: &[u8], flags: u32) -> Result<Self> {
        let p = zero_ended(path)?;
        // SAFETY: `p` ends in a zero. The reference is ours.
        unsafe { Self::from_result(c::ssi_filp_open_without_links(p.as_ptr(), flags as c_int)) }
    }

    /// Opens `path` with the caller's credentials and the `flags` of open(2).
    pub fn open(path: &[u8], flags: u32) -> Result<Self> {
        let p = zero_ended(path)?;
        // SAFETY: `p` ends in a zero.
        let f = from_err_ptr(unsafe { c::ssi_filp_open(p.as_ptr(), flags as c_int) })?;
        NonNull::new(f).map(Self).ok_or(ENOENT)
    }

    /// The same for a thread of the module, which finds the files of this machine.
    ///
    /// # Errors
    /// The errors of open(2).
    pub fn open_here(path: &[u8], flags: u32) -> Result<Self> {
        let p = zero_ended(path)?;
        // SAFETY: `p` ends in a zero.
        let f = from_err_ptr(unsafe { c::ssi_filp_open_here(p.as_ptr(), flags as c_int) })?;
        NonNull::new(f).map(Self).ok_or(ENOENT)
    }

    /// The properties of the file as `task` (`None`: the caller) has it open, and its path or name.
    pub fn look(&self, task: Option<&TaskRef>, path: &mut [u8]) -> Result<(Facts, usize)> {
        let mut f = Facts::default();
        let t = task.map_or(core::ptr::null_mut(), |t| t.as_ptr());
        // SAFETY: All are valid for the call, the buffer has the length given.
        let n = unsafe {
            c::ssi_file_look(
                t,
                self.raw(),
                &mut f,
                path.as_mut_ptr(),
                path.len() as c_int,
            )
        };
        if let Some(socket) = self.as_socket() {
            (f.rdev_major, f.rdev_minor) = socket.device();
        }
        Ok((f, length(n as isize)?))
    }

    /// Whether this `environ` or `auxv` of `/proc` was opened for the memory that a task has now.
    pub fn shows_memory_of(&self, task: &TaskRef) -> bool {
        // SAFETY: Both are referenced, and the pointers are only compared.
        unsafe {
            (*self.raw()).private_data == (&raw const (*task.as_ptr()).mm).read_volatile().cast()
        }
    }

    /// Its flags.
    pub fn flags(&self) -> u32 {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_flags(self.raw()) }
    }

    /// The ID of the user who has opened it.
    pub fn user(&self) -> u32 {
        // SAFETY: The file is referenced, and keeps its credentials.
        unsafe { c::ssi_file_user(self.raw()) }
    }

    /// Sets the flags in `mask` to their state in `value`; returns all flags.
    pub fn set_flags(&self, value: u32, mask: u32) -> u32 {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_set_flags(self.raw(), value, mask) }
    }
}

/// Converts the result of a call: a length, or a negative errno.
pub(in crate::sys) fn length(r: isize) -> Result<usize> {
    usize::try_from(r).map_err(|_| Error::from_errno(r as c_int))
}

/// The reverse, for a callback.
pub(in crate::sys) fn count(r: Result<usize>) -> isize {
    r.map_or_else(|e| e.to_errno() as isize, |n| n as isize)
}

/// What a callback returns: 0, or a negative errno.
pub(in crate::sys) fn status(r: Result) -> c_int {
    r.map_or_else(Error::to_errno, |()| 0)
}

/// A table of operations with a fixed address.
#[repr(transparent)]
pub(in crate::sys) struct Table<T>(pub(in crate::sys) T);

// SAFETY: Nothing changes a table, or follows its pointers without `unsafe`.
unsafe impl<T> Sync for Table<T> {}
// SAFETY: As above.
unsafe impl<T> Send for Table<T> {}

/// Gives a file other operations.
///
/// # Safety
/// The file is referenced, the operations suit it, and their module cannot be unloaded now.
pub(in crate::sys) unsafe fn replace_fops(file: *mut c::file, new: &'static c::file_operations) {
    // SAFETY: The caller guarantees this. A file keeps the module of its operations.
    unsafe {
        let old = (*(*file).f_op).owner;
        c::__module_get(new.owner);
        atomic_store(&raw mut (*file).f_op, new, Release);
        c::module_put(old);
    }
}

/// A copy of `text` with a zero at its end.
pub(in crate::sys) fn zero_ended(text: &[u8]) -> Result<KVec<u8>> {
    let mut v = KVec::with_capacity(text.len().saturating_add(1), GFP_KERNEL)?;
    v.extend_from_slice(text, GFP_KERNEL)?;
    v.push(0, GFP_KERNEL)?;
    Ok(v)
}

/// One descriptor and its file.
pub struct OpenFd {
    /// Its number.
    pub fd: u32,
    /// Whether exec closes it.
    pub cloexec: bool,
    /// The file.
    pub file: Held,
}

/// The open descriptors of `task` (`None`: the caller), in ascending order.
///
/// # Errors
/// `E2BIG` when there are more than `max`.
pub fn descriptors(task: Option<&TaskRef>, max: usize) -> Result<KVVec<OpenFd>> {
    let t = task.map_or(core::ptr::null_mut(), |t| t.as_ptr());
    let mut room = 64.min(max);
    loop {
        let mut raw = KVVec::from_elem(c::ssi_fd::default(), room, GFP_KERNEL)?;
        let mut out = KVVec::with_capacity(room, GFP_KERNEL)?;
        // SAFETY: `raw` has room for as many.
        let n = unsafe { c::ssi_fds_get(t, raw.as_mut_ptr(), room as c_int) } as usize;
        for r in raw.iter().take(n) {
            // INVARIANT: ssi_fds_get() has taken this reference.
            let Some(f) = NonNull::new(r.file as *mut RawFile) else {
                continue;
            };
            out.push(
                OpenFd {
                    fd: r.fd,
                    cloexec: r.cloexec != 0,
                    file: Held(f),
                },
                GFP_KERNEL,
            )?;
        }
        if n <= room {
            return Ok(out);
        }
        if n > max {
            return Err(E2BIG);
        }
        room = n.checked_add(16).ok_or(EOVERFLOW)?.min(max);
    }
}

/// Closes all descriptors of the caller, and installs `fds` in their place, which are in ascending order. Nothing else
/// may use the caller's descriptors meanwhile.
///
/// # Errors
/// `EMFILE`, `ENOMEM`: only some descriptors are installed then.
pub fn install(fds: KVVec<OpenFd>) -> Result {
    let Some(last) = fds.last().map(|d| d.fd) else {
        // SAFETY: The caller is a user task.
        unsafe { c::ssi_fds_close() };
        return Ok(());
    };
    let mut holes = KVVec::<c_int>::new();
    holes.reserve((last as usize).saturating_add(1), GFP_KERNEL)?;
    // SAFETY: The caller is a user task.
    let limit = unsafe {
        c::ssi_fds_close();
        c::ssi_fd_limit(u64::from(last).saturating_add(1))
    };
    let mut fds = fds.into_iter().peekable();
    let mut r = Ok(());
    for n in 0..=last as c_int {
        let wanted = fds.peek().filter(|d| d.fd as c_int == n);
        // SAFETY: As above.
        let got = unsafe { c::ssi_fd_take(wanted.is_some_and(|d| d.cloexec).into()) };
        if got < 0 {
            r = Err(Error::from_errno(got));
            break;
        }
        if got != n {
            // SAFETY: It was taken just now.
            unsafe { c::ssi_fd_drop(got) };
            r = Err(EMFILE);
            break;
        }
        if wanted.is_some() {
            let Some(d) = fds.next() else { break };
            let raw = d.file.raw();
            core::mem::forget(d.file);
            // SAFETY: The descriptor is taken and empty; the reference goes to it.
            unsafe { c::ssi_fd_install(n, raw) };
        } else {
            holes.push(n, GFP_KERNEL)?;
        }
    }
    for n in &holes {
        // SAFETY: Taken above and still empty.
        unsafe { c::ssi_fd_drop(*n) };
    }
    // SAFETY: As above.
    unsafe { c::ssi_fd_limit(limit) };
    r
}
