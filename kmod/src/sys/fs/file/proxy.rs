// SPDX-License-Identifier: GPL-2.0-only

//! Files that represent a file on another node: their tables of operations, which lead to [`Forwarded`].

use super::forwarded::{show_node, Forwarded, Iter, POSITION};
use super::inode::{device, Inode, MAY_READ, MAY_WRITE};
use super::proxy_inode::{parts, Object, INODE, PAGES};
use super::{count, raise, status, zero_ended, Held, Table};
use crate::linux::SIGPIPE;
use crate::proto::file::{can, Lock, Op};
use crate::sys::fs::pseudo;
use crate::sys::prelude::*;
use crate::sys::probe::syscall;
use crate::sys::task::landlock;
use crate::sys::{c, net, nr, task};
use core::any::{Any, TypeId};
use core::mem::zeroed;
use core::ptr::{self, NonNull};
use kernel::mm::virt::VmaRef;
use kernel::seq_file::SeqFile;
use kernel::str::CString;
use kernel::sync::Arc;

static REGULAR: Table<c::file_operations> = Table(c::file_operations {
    llseek: Some(seek),
    fallocate: Some(fallocate),
    setlease: Some(set_lease),
    mmap: Some(mmap),
    poll: None,
    fasync: None,
    ..STREAM.0
});

static STREAM: Table<c::file_operations> = Table(c::file_operations {
    owner: &raw mut c::__this_module,
    read_iter: Some(read),
    write_iter: Some(write),
    poll: Some(poll),
    fasync: Some(fasync),
    unlocked_ioctl: Some(ioctl),
    fsync: Some(fsync),
    lock: Some(lock),
    flock: Some(lock),
    flush: Some(flush),
    splice_read: Some(c::copy_splice_read),
    splice_write: Some(c::iter_file_splice_write),
    release: Some(release),
    show_fdinfo: Some(fdinfo),
    // SAFETY: All fields may be zero.
    ..unsafe { zeroed() }
});

static REOPEN: Table<c::file_operations> = Table(c::file_operations {
    owner: &raw mut c::__this_module,
    open: Some(open),
    // SAFETY: All fields may be zero.
    ..unsafe { zeroed() }
});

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

impl Held {
    /// Whether it represents a regular file of another node.
    pub fn is_regular_proxy(&self) -> bool {
        ptr::eq(self.operations(), &REGULAR.0)
    }

    pub(in crate::sys) fn object(&self) -> Option<&Object> {
        // SAFETY: The file is referenced, and its table tells what it is.
        unsafe {
            match self.is_regular_proxy() || ptr::eq(self.operations(), &STREAM.0) {
                true => (*self.raw()).private_data.cast::<Object>().as_ref(),
                false => net::proxy::object_of(self.raw()),
            }
        }
    }

    /// The object that represents the file here, if it is open on another node.
    pub fn forwarded<P: Forwarded>(&self) -> Option<Arc<P>> {
        let object = self.object()?;
        let is_that = <dyn Forwarded as Any>::type_id(&**object) == TypeId::of::<P>();
        // SAFETY: It has this type.
        is_that.then(|| unsafe { Arc::from_raw(Arc::into_raw(object.clone()).cast::<P>()) })
    }

    /// The caller has changed the content or the size of the file. If it is a proxy, its mappings must show that.
    pub(super) fn show_change(&self) {
        if let Some(proxy) = self.object().filter(|_| self.is_regular_proxy()) {
            // SAFETY: The proxy keeps its inode.
            let inode = unsafe { Inode::from_raw((*self.raw()).f_inode) };
            if let Some(Ok(now)) = inode.is_mapped().then(|| proxy.getattr()) {
                inode.catch_up(now.size.get());
            }
        }
    }

    /// Where a transfer at `pos` begins; negative for the position at home, and for a file that has none.
    pub(super) fn start_at(&self, pos: i64) -> i64 {
        match self.is_regular_proxy() {
            // After a copy, the kernel has added the number of bytes to the position.
            true if pos >> 48 != POSITION >> 48 => pos,
            false if self.has_mode(c::FMODE_PREAD | c::FMODE_PWRITE) => pos,
            _ => Op::CURRENT,
        }
    }
}

/// # Safety
/// The file is referenced.
#[no_mangle]
pub(crate) unsafe extern "C" fn ssi_rs_is_proxy(f: *mut c::file) -> bool {
    // SAFETY: The caller keeps the file.
    unsafe { Held::lent(f) }.object().is_some()
}

/// Makes a proxy of a new file.
///
/// # Safety
/// Nobody uses the file yet. It has the inode of a proxy, and a reference to this module.
unsafe fn attach(f: *mut c::file, object: KBox<Object>, is_regular: bool) {
    // SAFETY: The caller guarantees this.
    unsafe {
        (*f).private_data = KBox::into_raw(object).cast();
        if is_regular {
            ((*f).f_op, (*f).f_pos) = (&raw const REGULAR.0, POSITION);
            (*f).f_mode |= c::FMODE_CAN_ODIRECT;
        } else {
            (*f).f_op = &STREAM.0;
            c::stream_open((*f).f_inode, f);
        }
        Inode::from_raw((*f).f_inode).locked(|inode| {
            (*inode).i_generation = (*inode).i_generation.wrapping_add(1);
            if (*inode).i_private.is_null() {
                (*inode).i_private = (*f).private_data;
            }
        });
    }
}

/// A proxy for a file that is no socket. The caller has checked the shape.
pub(super) fn create(object: Object, name: &[u8], s: &Shape) -> Result<Held> {
    let (object, name) = (KBox::new(object, GFP_KERNEL)?, zero_ended(name)?);
    let is_regular = s.mode & c::S_IFMT == c::S_IFREG;
    let table = if is_regular { &REGULAR.0 } else { &STREAM.0 };
    let (flags, only_path) = match s.flags & c::O_PATH {
        0 => (s.flags & (c::O_ACCMODE | c::O_APPEND | c::O_NONBLOCK), 0),
        // Neither for reading nor for writing.
        _ => (c::O_ACCMODE, c::FMODE_PATH),
    };
    let mode = |can: u32, mode: u32| if s.can & can != 0 { mode } else { 0 };
    // SAFETY: The inode and the file are new, and the file takes the inode over. The name ends in a zero.
    unsafe {
        let inode = pseudo::inode(s.mode as u16)?.as_ptr();
        ((*inode).i_uid.val, (*inode).i_gid.val) = (s.uid, s.gid);
        (*inode).i_rdev = device(s.rdev.0, s.rdev.1);
        (*inode).i_op = &INODE.0;
        (*inode).__bindgen_anon_3.i_fop = &REOPEN.0;
        (*inode).i_generation = 0;
        (*inode).i_data.a_ops = &PAGES.0;
        let f = pseudo::file(inode, name.as_ptr(), flags as i32, table)?;
        (*f).f_flags = s.flags;
        (*f).f_mode &= !(c::FMODE_LSEEK | c::FMODE_PREAD | c::FMODE_PWRITE);
        (*f).f_mode |= mode(can::SEEK, c::FMODE_LSEEK) | only_path;
        (*f).f_mode |= mode(can::PREAD, c::FMODE_PREAD) | mode(can::PWRITE, c::FMODE_PWRITE);
        attach(f, object, is_regular);
        Ok(Held::from_raw(NonNull::new_unchecked(f)))
    }
}

/// Opens the file once more, like /dev/stdout. The new one has its own position and flags, also at home.
///
/// # Safety
/// Only as this operation of a file with the inode of a proxy.
unsafe extern "C" fn open(inode: *mut c::inode, f: *mut c::file) -> c_int {
    // SAFETY: The kernel passes a new file with the inode of a proxy.
    let (inode, file, flags) = unsafe { (Inode::from_raw(inode), Held::lent(f), (*f).f_flags) };
    let is_regular = file.format() == c::S_IFREG;
    let needs = |mode, access| if file.has_mode(mode) { access } else { 0 };
    let access = needs(c::FMODE_READ, MAY_READ) | needs(c::FMODE_WRITE, MAY_WRITE);
    status(inode.object().ok_or(ENXIO).and_then(|first| {
        // Its file system may forbid that.
        if flags & c::__FMODE_EXEC != 0 {
            return Err(EACCES);
        }
        // Landlock allows everything on an internal file system.
        if landlock::restricts(landlock::OPEN)
            || flags & c::O_TRUNC != 0 && is_regular && landlock::restricts(landlock::TRUNCATE)
        {
            return Err(EACCES);
        }
        for right in [landlock::TRUNCATE, landlock::IOCTL] {
            if landlock::restricts(right) {
                file.deny_rights(right[0])?;
            }
        }
        first.permits(inode, access)?;
        let object = KBox::write(KBox::new_uninit(GFP_KERNEL)?, first.again(flags)?);
        // SAFETY: As above. This module owns the table that the file has so far.
        unsafe { attach(f, object, is_regular) };
        Ok(())
    }))
}

/// # Safety
/// Only as this operation of a file with the inode of a proxy.
unsafe extern "C" fn release(inode: *mut c::inode, f: *mut c::file) -> c_int {
    // SAFETY: The kernel passes a proxy that nobody uses. A box is freed when neither a file nor the inode points to it.
    unsafe {
        let close = |object: *mut c_void| {
            KBox::into_inner(KBox::<Object>::from_raw(object.cast())).closed()
        };
        let (first, is_last) = Inode::from_raw(inode).locked(|inode| {
            (*inode).i_generation = (*inode).i_generation.wrapping_sub(1);
            match (*inode).i_generation {
                0 => ((&raw mut (*inode).i_private).replace(ptr::null_mut()), true),
                _ => ((*inode).i_private, false),
            }
        });
        if (*f).private_data != first {
            close((*f).private_data);
        }
        if is_last {
            close(first);
        }
    }
    0
}

/// Calls `transfer` with the position of a request, and advances that.
fn advancing(file: &Held, k: &mut c::kiocb, transfer: impl FnOnce(i64) -> Result<usize>) -> isize {
    let start = file.start_at(k.ki_pos);
    let done = count(transfer(start));
    if start >= 0 {
        k.ki_pos = start.wrapping_add(done.max(0) as i64);
    } else if file.is_regular_proxy() {
        k.ki_pos = POSITION;
    }
    done
}

/// # Safety
/// Only as this operation of a file with the inode of a proxy.
unsafe extern "C" fn read(k: *mut c::kiocb, to: *mut c::iov_iter) -> isize {
    // SAFETY: The kernel passes a request for a proxy, with its iterator.
    let ((proxy, file), k, mut to) = unsafe { (parts((*k).ki_filp), &mut *k, Iter::from_raw(to)) };
    advancing(&file, k, |pos| proxy.read(&file, pos, 0, &mut to))
}

/// Whether the caller is in a pwritev2(2) that overrides `O_APPEND`.
fn call_chooses_append() -> bool {
    const RWF_APPEND: u64 = 0x10;
    const RWF_NOAPPEND: u64 = 0x20;
    syscall::is_from_user()
        && syscall::number() == nr::PWRITEV2 as i32
        && syscall::arguments()[5] & (RWF_APPEND | RWF_NOAPPEND) != 0
}

/// # Safety
/// Only as this operation of a file with the inode of a proxy.
unsafe extern "C" fn write(k: *mut c::kiocb, from: *mut c::iov_iter) -> isize {
    // SAFETY: The kernel passes a request for a proxy, with its iterator.
    let ((proxy, file), k, mut from) =
        unsafe { (parts((*k).ki_filp), &mut *k, Iter::from_raw(from)) };
    let flags = k.ki_flags as u32;
    let bit = |flag: u32, bit: u16| if flags & flag != 0 { bit } else { 0 };
    let sync = bit(c::IOCB_DSYNC, Op::DSYNC) | bit(c::IOCB_SYNC, Op::SYNC);
    // Another process may have changed `O_APPEND` at home. So this says only what the call itself asks for.
    let how = match flags & c::IOCB_APPEND != 0 {
        appends if appends == (file.flags() & c::O_APPEND != 0) && !call_chooses_append() => sync,
        true => Op::APPEND | sync,
        false => Op::NO_APPEND | sync,
    };
    advancing(&file, k, |pos| {
        let written = proxy.write(&file, pos, how, &mut from);
        match (written, file.is_regular_proxy()) {
            (Ok(1..), true) => file.show_change(),
            (Ok(1..), false) if from.count() != 0 => proxy.signal_room(),
            (Err(e), false) if e == EAGAIN => proxy.signal_room(),
            _ => {}
        }
        if written == Err(EPIPE) && file.format() == c::S_IFIFO && flags & c::IOCB_NOSIGNAL == 0 {
            raise(SIGPIPE);
        }
        written
    })
}

/// # Safety
/// Only as this operation of a file with the inode of a proxy.
unsafe extern "C" fn poll(f: *mut c::file, table: *mut c::poll_table_struct) -> u32 {
    // SAFETY: The kernel passes a proxy, which keeps its queue, and a table or none.
    unsafe {
        let (proxy, file) = parts(f);
        let (head, events) = (proxy.poll_head().as_ptr(), c::poll_requested_events(table));
        c::poll_wait(f, head, table);
        Arc::clone(proxy).poll(&file, events, c::waitqueue_active(head) != 0)
    }
}

/// # Safety
/// Only as this operation of a file with the inode of a proxy.
pub(super) unsafe extern "C" fn ioctl(f: *mut c::file, cmd: u32, arg: usize) -> isize {
    // SAFETY: The kernel passes a proxy.
    let (proxy, file) = unsafe { parts(f) };
    count(proxy.ioctl(&file, cmd, arg as u64).map(|n| n as usize))
}

/// # Safety
/// Only as this operation of a file with the inode of a proxy.
unsafe extern "C" fn seek(f: *mut c::file, offset: i64, whence: c_int) -> i64 {
    // SAFETY: The kernel passes a proxy.
    let (proxy, file) = unsafe { parts(f) };
    count(proxy.seek(&file, offset, whence).map(|n| n as usize)) as i64
}

/// # Safety
/// Only as this operation of a file with the inode of a proxy.
unsafe extern "C" fn fsync(f: *mut c::file, start: i64, end: i64, datasync: c_int) -> c_int {
    // SAFETY: The kernel passes a proxy.
    let (proxy, file) = unsafe { parts(f) };
    status(proxy.fsync(&file, start, end, datasync != 0))
}

/// # Safety
/// Only as this operation of a file with the inode of a proxy.
unsafe extern "C" fn fallocate(f: *mut c::file, mode: c_int, offset: i64, len: i64) -> isize {
    // SAFETY: The kernel passes a proxy.
    let (proxy, file) = unsafe { parts(f) };
    let r = status(proxy.fallocate(&file, mode, offset, len));
    file.show_change();
    r as isize
}

/// # Safety
/// Only as this operation of a file with the inode of a proxy.
unsafe extern "C" fn flush(f: *mut c::file, _: c::fl_owner_t) -> c_int {
    // SAFETY: The kernel passes a proxy.
    let (proxy, file) = unsafe { parts(f) };
    status(proxy.flush(&file, file.references() == 1))
}

/// # Safety
/// Only as this operation of a file with the inode of a proxy.
unsafe extern "C" fn mmap(f: *mut c::file, area: *mut c::vm_area_struct) -> c_int {
    // SAFETY: The kernel passes a proxy and its new mapping.
    unsafe {
        if VmaRef::from_raw(area).flags() & c::VM_MAYSHARE != 0 {
            return ENODEV.to_errno();
        }
        parts(f).0.getattr().map_or_else(Error::to_errno, |now| {
            Inode::from_raw((*f).f_inode).catch_up(now.size.get());
            c::generic_file_readonly_mmap(f, area)
        })
    }
}

/// The lock is at home. Here, only /proc/PID/fdinfo lists it.
///
/// # Safety
/// Only as this operation of a file with the inode of a proxy.
unsafe extern "C" fn lock(f: *mut c::file, cmd: c_int, given: *mut c::file_lock) -> c_int {
    // SAFETY: The kernel passes a proxy, and a lock that is in no list.
    let ((proxy, file), given) = unsafe { (parts(f), &mut *given.cast::<c::file_lock>()) };
    let cmd @ (Lock::GET | Lock::SET | Lock::SET_WAIT) = cmd as u32 else {
        return EINVAL.to_errno();
    };
    let mut lock = Lock::default();
    (lock.start, lock.end) = (given.fl_start.into(), given.fl_end.into());
    (lock.cmd, lock.kind) = (cmd.into(), u32::from(given.c.flc_type).into());
    lock.owner.set(match given.c.flc_flags {
        flags if flags & c::FL_FLOCK as u32 != 0 => Lock::OF_WHOLE_FILE,
        flags if flags & c::FL_OFDLCK as u32 != 0 => Lock::OF_OPEN_FILE,
        _ => Lock::OF_PROCESS,
    });
    let r = status(proxy.lock(&file, &mut lock));
    if r == 0 && cmd == Lock::GET {
        given.c.flc_type = lock.kind.get() as u8;
        if lock.kind.get() != Lock::UNLOCK {
            let pid = lock.pid.get() as i32;
            (given.fl_start, given.fl_end, given.c.flc_pid) =
                (lock.start.get(), lock.end.get(), pid);
            given.c.flc_flags =
                c::FL_POSIX as u32 | if pid == -1 { c::FL_OFDLCK as u32 } else { 0 };
        }
    }
    r
}

/// Makes the caller's process the owner of a file that has none.
fn adopt(file: &Held) {
    // SAFETY: The file is referenced, and has room for an owner after the first call.
    unsafe {
        if c::file_f_owner_allocate(file.raw()) == 0 {
            let pid = c::task_tgid(task::current());
            c::__f_setown(file.raw(), pid, c::PIDTYPE_TGID, 0);
        }
    }
}

/// The lease is at home, where others open the file. The kernel frees `*lease` and `*entry`.
///
/// # Safety
/// Only as this operation of a file with the inode of a proxy.
unsafe extern "C" fn set_lease(
    f: *mut c::file,
    kind: c_int,
    lease: *mut *mut c::file_lease,
    entry: *mut *mut c_void,
) -> c_int {
    let mut lock = Lock::default();
    (lock.cmd, lock.owner) = (Lock::SET.into(), Lock::LEASE.into());
    lock.kind.set(kind as u32);
    // SAFETY: The kernel passes a proxy. With a lease of fcntl(2), `entry` leads to the descriptor for its signal.
    let (proxy, file) = unsafe {
        if !lease.is_null() {
            if (*(*lease).cast::<c::file_lease>()).c.flc_flags != c::FL_LEASE as u32
                || entry.is_null()
            {
                return EINVAL.to_errno();
            }
            lock.start = i64::from((*(*entry).cast::<c::fasync_struct>()).fa_fd).into();
        }
        parts(f)
    };
    lock.end.set(file.signals().signal.into());
    let r = status(proxy.lock(&file, &mut lock));
    // As for any lease. Its deputy, which owns the file at home, may be gone when the process returns.
    if r == 0 && !lease.is_null() {
        adopt(&file);
    }
    r
}

/// # Safety
/// Only as this operation of a file with the inode of a proxy.
unsafe extern "C" fn fasync(fd: c_int, f: *mut c::file, on: c_int) -> c_int {
    // SAFETY: The kernel passes a proxy.
    let (proxy, file) = unsafe { parts(f) };
    let is_terminal = file.format() == c::S_IFCHR;
    // SAFETY: The proxy keeps its list, from which the kernel removes the file before it is released.
    let r = unsafe {
        if on != 0 && is_terminal && c::file_f_owner_allocate(f) != 0 {
            return ENOMEM.to_errno();
        }
        c::fasync_helper(fd, f, on, proxy.fasync().list.as_ptr())
    };
    if r > 0 && on != 0 {
        // A terminal without an owner takes its foreground group. That is at home, so the caller stands for it.
        if is_terminal {
            adopt(&file);
        }
        proxy.start_signals();
    }
    r
}

/// Replaces the first line, which has the position of the proxy, and returns the new length. No position has more digits.
fn show_position(text: &mut [u8], proxy: &Object) -> Option<usize> {
    let end = text.iter().position(|b| *b == b'\n');
    let end = end.filter(|_| text.starts_with(b"pos:"))?;
    let line = CString::try_from_fmt(fmt!("pos:\t{}", proxy.position().unwrap_or(0))).ok()?;
    let line = line.to_bytes();
    let saved = end.checked_sub(line.len())?;
    text.get_mut(..line.len())?.copy_from_slice(line);
    text.copy_within(end.., line.len());
    text.len().checked_sub(saved)
}

/// # Safety
/// Only as this operation of a file with the inode of a proxy.
unsafe extern "C" fn fdinfo(m: *mut c::seq_file, f: *mut c::file) {
    // SAFETY: The kernel passes a proxy, and a buffer to which it has written `count` bytes.
    unsafe {
        let (proxy, file) = parts(f);
        if file.is_regular_proxy() {
            let text = core::slice::from_raw_parts_mut((*m).buf, (*m).count);
            (*m).count = show_position(text, proxy).unwrap_or((*m).count);
        }
        proxy.show_locks(SeqFile::from_raw(m), &|| c::seq_has_overflowed(m));
        show_node(m, &**proxy);
    }
}
