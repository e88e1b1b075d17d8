// SPDX-License-Identifier: GPL-2.0-only

//! The system call from which the caller returns, and transfers between its memory and its files. They have the errors of the
//! system calls that do the same. Those are not exported, so these functions call what is below them, with the same checks.

use crate::sys::c;
use crate::sys::fs::file::{length, user_read};
use crate::sys::mm::caller::Caller;
use crate::sys::prelude::*;
use crate::sys::probe::syscall;
use crate::sys::task::{current, user_write, TaskRef};
use core::mem::offset_of;
use core::ptr::null_mut;
use core::sync::atomic::{AtomicI32, Ordering::SeqCst};
use kernel::error::to_result;
use kernel::fs::LocalFile;
use kernel::sync::aref::ARef;
use zerocopy::{FromBytes, IntoBytes};

/// A system call from which the caller is about to return.
#[derive(Clone, Copy, Default)]
#[allow(missing_docs)]
pub struct Returning {
    pub number: u64,
    pub result: u64,
    pub arguments: [u64; 6],
    /// For recvmsg(2): `msg_controllen` before the call, or 0 if that is not known.
    pub control_room: u64,
}

impl Returning {
    /// Counts further bytes or messages in its result.
    pub fn add(&mut self, more: u64) {
        self.result = self.result.saturating_add(more);
    }
}

/// An open file.
#[derive(Clone, Copy, Default)]
#[allow(missing_docs)]
pub struct Descriptor {
    pub mode: u32,
    pub flags: u32,
    pub device: u32,
    pub socket_family: u32,
    pub socket_type: u32,
    /// A read waits for so many bytes: `SO_RCVLOWAT`.
    pub least: u32,
}

/// `count` bytes of the caller's memory, or as many `struct iovec`.
#[derive(Clone, Copy, Default)]
#[allow(missing_docs)]
pub struct Buffers {
    pub at: u64,
    pub count: u64,
    pub is_vector: bool,
    /// The address of the `struct msghdr` that names them, or 0. A read stores its flags and control messages there.
    pub header: u64,
    pub control_room: u64,
}

/// A descriptor, and what is done with it.
#[derive(Clone, Copy)]
#[allow(missing_docs)]
pub struct Channel {
    pub fd: u32,
    pub is_write: bool,
    /// Those of send(2) and recv(2).
    pub flags: u32,
}

/// A descriptor, and the address of an offset, which is 0 for the position of the file.
pub type FileAt = (u32, u64);

fn count(r: isize) -> Result<u64> {
    length(r).map(|n| n as u64)
}

fn get<T: FromBytes + IntoBytes>(at: u64) -> Result<T> {
    let mut value = T::new_zeroed();
    user_read(value.as_mut_bytes(), at).map(|()| value)
}

/// The address of a field of the caller's `struct msghdr`.
macro_rules! field {
    ($header:expr, $name:ident) => {
        $header.wrapping_add(offset_of!(c::user_msghdr, $name) as u64)
    };
}

/// An open file of the caller.
struct Open(ARef<LocalFile>);

impl Open {
    fn new(fd: u32) -> Result<Self> {
        Ok(Self(LocalFile::fget(fd)?))
    }

    /// One that was opened with this `FMODE_*`.
    fn with(fd: u32, mode: c::fmode_t) -> Result<Self> {
        Some(Self::new(fd)?).filter(|f| f.can(mode)).ok_or(EBADF)
    }

    fn can(&self, mode: c::fmode_t) -> bool {
        // SAFETY: The file is referenced.
        unsafe { (*self.0.as_ptr()).f_mode & mode != 0 }
    }

    fn mode(&self) -> u32 {
        // SAFETY: The file is referenced.
        unsafe { (*(*self.0.as_ptr()).f_inode).i_mode.into() }
    }

    fn socket(&self) -> Option<*mut c::socket> {
        // SAFETY: The file is referenced.
        Some(unsafe { c::sock_from_file(self.0.as_ptr()) }).filter(|s| !s.is_null())
    }

    fn sock(&self) -> Option<*mut c::sock> {
        // SAFETY: The file keeps its socket.
        Some(unsafe { (*self.socket()?).sk.cast::<c::sock>() }).filter(|sk| !sk.is_null())
    }

    fn replace_error(&self, old: u32, new: u32) {
        if let Some(sk) = self.sock() {
            // SAFETY: The file keeps its socket, and the kernel changes this field without a lock, too.
            let error = unsafe { AtomicI32::from_ptr(&raw mut (*sk).sk_err) };
            let _ = error.compare_exchange(old as i32, new as i32, SeqCst, SeqCst);
        }
    }

    /// The offset at an address of the caller, or the position of the file if that is 0.
    fn offset(&self, at: u64) -> Result<i64> {
        match at {
            // SAFETY: The file is referenced.
            0 => Ok(unsafe { (*self.0.as_ptr()).f_pos }),
            _ => get(at),
        }
    }

    fn set_offset(&self, at: u64, offset: i64) -> Result {
        match at {
            // SAFETY: The file is referenced. These system calls take no lock for it either.
            0 => unsafe { (*self.0.as_ptr()).f_pos = offset },
            _ => user_write(at, offset.as_bytes())?,
        }
        Ok(())
    }
}

/// A message whose data is in the caller's memory.
struct Message {
    header: c::msghdr,
    vector: *mut c::iovec,
}

impl Message {
    /// Also returns the number of bytes.
    fn new(b: &Buffers, is_write: bool) -> Result<(Self, u64)> {
        let single = match (b.is_vector, b.count) {
            (false, bytes) => Some([b.at, bytes]),
            (true, 0) => Some([0, 0]),
            (true, 1) => Some(get(b.at)?),
            (true, n) if n > c::UIO_MAXIOV.into() => return Err(EMSGSIZE),
            _ => None,
        };
        let mut m = Self {
            header: Default::default(),
            vector: null_mut(),
        };
        let way = if is_write {
            c::ITER_SOURCE
        } else {
            c::ITER_DEST
        } as c_int;
        // The length of a vector fits. Kernels take it as an int or as a long.
        let (iter, n) = (&raw mut m.header.msg_iter, b.count as u16);
        // SAFETY: The addresses are checked. The iterator points only to them and to the new vector, so it may move.
        let bytes = unsafe {
            count(match single {
                Some([at, bytes]) => {
                    c::import_ubuf(way, at as *mut c_void, bytes as usize, iter) as isize
                }
                None => c::import_iovec(way, b.at as *const _, n.into(), 0, &mut m.vector, iter),
            })?;
            c::iov_iter_count(iter)
        };
        Ok((m, bytes as u64))
    }

    /// Sends or receives it.
    fn pass(&mut self, file: &Open, is_write: bool, flags: u32) -> Result<u64> {
        let (socket, m) = (file.socket().ok_or(ENOTSOCK)?, &mut self.header);
        let flags = flags & !(c::MSG_INTERNAL_SENDMSG_FLAGS | c::MSG_CMSG_COMPAT);
        m.msg_flags = flags & if is_write { !0 } else { c::MSG_CMSG_CLOEXEC };
        // SAFETY: The file keeps its socket. The caller keeps the buffers for name and control messages.
        let r = unsafe {
            match is_write {
                true => c::sock_sendmsg(socket, m),
                false => c::sock_recvmsg(socket, m, flags as c_int),
            }
        };
        // A call that has transferred something leaves the error of the connection to the next one.
        let lasting = [
            c::ECONNRESET,
            c::ETIMEDOUT,
            c::ECONNREFUSED,
            c::EHOSTUNREACH,
        ];
        if r < 0 && lasting.contains(&r.unsigned_abs()) {
            file.replace_error(0, r.unsigned_abs());
        }
        count(r as isize)
    }

    /// Receives it, with room for control messages in the caller's memory.
    fn receive(&mut self, file: &Open, control: u64, room: u64, flags: u32) -> Result<u64> {
        self.header.set_msg_control_is_user(true);
        self.header.__bindgen_anon_1.msg_control_user = control as *mut c_void;
        self.header.msg_controllen = room as usize;
        self.pass(file, false, flags)
    }

    /// Stores its flags, and the length of the control messages, in the caller's header.
    fn report(&self, at: u64, control: u64) -> Result {
        // SAFETY: Both variants are addresses.
        let end = unsafe { self.header.__bindgen_anon_1.msg_control_user } as u64;
        user_write(field!(at, msg_flags), self.header.msg_flags.as_bytes())?;
        user_write(
            field!(at, msg_controllen),
            end.wrapping_sub(control).as_bytes(),
        )
    }
}

impl Drop for Message {
    fn drop(&mut self) {
        // SAFETY: It is null, or import_iovec() has allocated it.
        unsafe { c::kfree(self.vector.cast()) }
    }
}

impl TaskRef {
    /// If its last system call is recvmsg(2): the address of the header, and the `msg_controllen` in it unless that is 0.
    pub fn control_room(&self) -> Option<(u64, u64)> {
        let mut header = 0;
        // SAFETY: The task is referenced.
        let room = unsafe { c::ssi_control_room(self.as_ptr(), &mut header) };
        (room != 0).then_some((header, room))
    }
}

impl Caller {
    /// The 64-bit system call from which it is about to return.
    pub fn returning(&self) -> Option<Returning> {
        // SAFETY: The registers are the caller's own.
        let r = unsafe { &*syscall::registers() };
        // Before a restart, ax has the number again. A count may be equal to that: then ip is still in cx, except with FRED.
        let returns = r.orig_ax as isize >= 0 && (r.ax != r.orig_ax || r.cx == r.ip);
        (returns && !syscall::is_compat()).then(|| Returning {
            number: r.orig_ax as u64,
            result: r.ax as u64,
            arguments: syscall::arguments(),
            control_room: 0,
        })
    }

    /// Sets the number and the result of that call.
    pub fn set_returning(&self, r: &Returning) {
        // SAFETY: This changes only its user-mode registers.
        unsafe { (*syscall::registers()).orig_ax = r.number as usize };
        syscall::set_result(r.result as i64);
    }

    /// The task work that is queued so far does not interrupt its waits. It must be running task work, so that none is left out.
    pub fn clear_interrupt(&self) {
        // SAFETY: This is a flag of its own task.
        unsafe { c::clear_notify_signal() }
    }

    /// Whether a signal is pending that it neither blocks nor ignores. Drops those that it ignores.
    pub fn has_signal(&self) -> bool {
        // SAFETY: The caller is a user task.
        unsafe { c::ssi_has_signal() }
    }

    /// One of its open files. All is 0 if there is none.
    pub fn descriptor(&self, fd: u32) -> Descriptor {
        // SAFETY: The file keeps its inode and its socket.
        let describe = |f: Open| unsafe {
            Descriptor {
                mode: f.mode(),
                flags: f.0.flags(),
                device: c::new_encode_dev((*(*f.0.as_ptr()).f_inode).i_rdev),
                socket_family: f.sock().map_or(0, |sk| (*sk).__sk_common.skc_family.into()),
                socket_type: f.socket().map_or(0, |s| (*s).type_ as u32),
                least: f.sock().map_or(0, |sk| (*sk).sk_rcvlowat as u32),
            }
        };
        Open::new(fd).map(describe).unwrap_or_default()
    }

    /// Removes the error that an interrupted recvmmsg(2) has left in a socket.
    pub fn clear_socket_interrupt(&self, fd: u32) {
        if let Ok(file) = Open::new(fd) {
            file.replace_error(c::ERESTARTSYS, 0);
            file.replace_error(c::EINTR, 0);
        }
    }

    /// How much of these buffers one system call transfers.
    pub fn bytes_of(&self, b: &Buffers) -> Result<u64> {
        Message::new(b, true).map(|(_, bytes)| bytes)
    }

    /// Reads or writes a file that has no position, with the bytes of the buffers from `skip` to `end`.
    pub fn transfer(&self, c: Channel, b: &Buffers, skip: u64, end: u64) -> Result<u64> {
        let (mut m, _) = Message::new(b, c.is_write)?;
        let file = Open::new(c.fd)?;
        if file.mode() & c::S_IFMT == c::S_IFREG {
            return Err(EBADF);
        }
        let (f, iter) = (file.0.as_ptr(), &raw mut m.header.msg_iter);
        // SAFETY: The iterator is valid, and goes no further than its end. The file is referenced.
        unsafe {
            c::iov_iter_truncate(iter, end);
            c::iov_iter_advance(iter, skip as usize);
            if file.socket().is_none() {
                let quiet = c::RWF_NOSIGNAL.saturating_mul((c.flags & c::MSG_NOSIGNAL != 0).into());
                return match c.is_write {
                    true => count(c::vfs_iter_write(f, iter, null_mut(), quiet as c_int))
                        .inspect(|n| c::add_wchar(current(), *n as isize)),
                    false => count(c::vfs_iter_read(f, iter, null_mut(), 0))
                        .inspect(|n| c::add_rchar(current(), *n as isize)),
                };
            }
        }
        if b.header == 0 || c.is_write {
            return m.pass(&file, c.is_write, c.flags);
        }
        // The control messages of recvmsg(2) take the place of those that it has got so far.
        let control = get(field!(b.header, msg_control))?;
        match m.receive(&file, control, b.control_room, c.flags)? {
            0 => Ok(0),
            n => m.report(b.header, control).map(|()| n),
        }
    }

    /// Like sendmsg(2) or recvmsg(2).
    pub fn transfer_message(&self, c: Channel, at: u64) -> Result<u64> {
        let file = Open::new(c.fd).ok().filter(|f| f.socket().is_some());
        let file = file.ok_or(ENOTSOCK)?;
        let [name_at, name_room, vector, count, control, room, flags]: [u64; 7] = get(at)?;
        let name_room = if name_at == 0 { 0 } else { name_room as i32 };
        // A struct sockaddr_storage.
        let mut storage = [0u64; 16];
        let name = storage.as_mut_bytes();
        let name_room = usize::try_from(name_room)
            .map_err(|_| EINVAL)?
            .min(name.len());
        let data = Buffers {
            at: vector,
            count,
            is_vector: true,
            ..Buffers::default()
        };
        let (mut m, _) = Message::new(&data, c.is_write)?;
        if !c.is_write {
            m.header.msg_name = name.as_mut_ptr().cast();
            let n = m.receive(&file, control, room, c.flags)?;
            if name_at != 0 {
                let length = m.header.msg_namelen;
                user_write(
                    name_at,
                    name.get(..name_room.min(length as usize)).ok_or(EINVAL)?,
                )?;
                user_write(field!(at, msg_namelen), length.as_bytes())?;
            }
            return m.report(at, control).map(|()| n);
        }
        if name_room != 0 {
            user_read(name.get_mut(..name_room).ok_or(EINVAL)?, name_at)?;
            (m.header.msg_name, m.header.msg_namelen) =
                (name.as_mut_ptr().cast(), name_room as i32);
        }
        if room > kernel::page::PAGE_SIZE as u64 {
            return Err(ENOBUFS);
        }
        let mut copy = KVec::from_elem(0u8, room as usize, GFP_KERNEL)?;
        if room != 0 {
            user_read(&mut copy, control)?;
            m.header.__bindgen_anon_1.msg_control = copy.as_mut_ptr().cast();
            m.header.msg_controllen = copy.len();
        }
        m.pass(&file, true, c.flags | (flags as u32 & c::MSG_EOR))
    }

    /// Like copy_file_range(2) or sendfile(2).
    pub fn transfer_files(&self, from: FileAt, to: FileAt, n: u64, is_copy: bool) -> Result<u64> {
        let source = Open::with(from.0, c::FMODE_READ)?;
        let sink = Open::with(to.0, c::FMODE_WRITE)?;
        if from.1 != 0 && !source.can(c::FMODE_PREAD) {
            return Err(ESPIPE);
        }
        let (mut read_at, mut write_at) = (source.offset(from.1)?, sink.offset(to.1)?);
        let (input, output, n) = (source.0.as_ptr(), sink.0.as_ptr(), n as usize);
        // SAFETY: The files are referenced, and open for this.
        let done = count(unsafe {
            if is_copy {
                c::vfs_copy_file_range(input, read_at, output, write_at, n, 0)
            } else {
                to_result(c::rw_verify_area(c::READ as c_int, input, &read_at, n))?;
                to_result(c::rw_verify_area(c::WRITE as c_int, output, &write_at, n))?;
                c::do_splice_direct(input, &mut read_at, output, &mut write_at, n, 0)
            }
        })?;
        if done == 0 {
            return Ok(0);
        }
        if is_copy {
            [read_at, write_at] = [read_at, write_at].map(|at| at.wrapping_add_unsigned(done));
        } else {
            // SAFETY: The task is the caller, and the file is referenced.
            unsafe {
                c::add_rchar(current(), done as isize);
                c::add_wchar(current(), done as isize);
                c::fsnotify_modify(output);
            }
        }
        source.set_offset(from.1, read_at)?;
        sink.set_offset(to.1, write_at).map(|()| done)
    }

    /// Like splice(2) from a pipe of this node to a file that is none.
    pub fn transfer_pipe(&self, from: u32, to: FileAt, bytes: u64, flags: u32) -> Result<u64> {
        let source = Open::with(from, c::FMODE_READ)?;
        let sink = Open::with(to.0, c::FMODE_WRITE)?;
        let is_unfit = sink.mode() & c::S_IFMT == c::S_IFIFO
            || sink.0.flags() & c::O_APPEND != 0
            || to.1 != 0 && !sink.can(c::FMODE_PWRITE);
        let (output, n) = (sink.0.as_ptr(), bytes as usize);
        // SAFETY: The files are referenced and open for this, and the first keeps its pipe.
        unsafe {
            let pipe = c::ssi_pipe_behind(source.0.as_ptr());
            if pipe.is_null() {
                return Err(EBADF);
            }
            let fits = !is_unfit && !c::pipe_has_watch_queue(pipe);
            let write = (*(*output).f_op)
                .splice_write
                .filter(|_| fits)
                .ok_or(EINVAL)?;
            let mut at = sink.offset(to.1)?;
            to_result(c::rw_verify_area(c::WRITE as c_int, output, &at, n))?;
            c::file_start_write(output);
            let done = write(pipe.cast(), output, &mut at, n, flags & c::SPLICE_F_ALL);
            c::file_end_write(output);
            if done > 0 {
                c::fsnotify_modify(output);
                sink.set_offset(to.1, at)?;
            }
            count(done)
        }
    }

    /// Like getrandom(2), but fills only the start of a large buffer.
    pub fn transfer_random(&self, at: u64, bytes: u64) -> Result<u64> {
        let mut block = [0u8; 256];
        let (from, n) = (block.as_mut_ptr().cast(), block.len().min(bytes as usize));
        // SAFETY: The block has that size, and the address is checked.
        let left = unsafe {
            c::get_random_bytes(from, n);
            let left = c::copy_to_user(at as *mut c_void, from, n);
            c::memzero_explicit(from, n);
            left
        };
        kernel::task::might_sleep();
        (left < n)
            .then(|| n.saturating_sub(left) as u64)
            .ok_or(EFAULT)
    }
}
