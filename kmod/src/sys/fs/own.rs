// SPDX-License-Identifier: GPL-2.0-only

//! Files that only one family uses: their properties, what they contain, and how new ones are created.

use super::file::{length, zero_ended, Held, RawFile};
use crate::image::{EpollEntry, OwnKind, SocketEnd, MAX_QUEUED_FILES};
use crate::sys::c;
use crate::sys::compat;
use crate::sys::net::message::Returned;
use crate::sys::net::socket::Sock;
use crate::sys::prelude::*;
use core::ptr::{null_mut, NonNull};
use kernel::error::to_result;
use zerocopy::IntoBytes;

/// The properties that decide whether a family can own the file: struct ssi_own of the C side.
#[repr(C)]
#[derive(Clone, Copy, Default, Debug)]
pub struct Own {
    /// Identifies the file, as [`crate::sys::mm::Vma::file_key`].
    pub key: u64,
    /// Identifies the pipe, or the pair of sockets: both ends have the same.
    pub pair: u64,
    /// Size of a file in memory, capacity of a pipe.
    pub bytes: u64,
    /// For [`OwnKind::Named`]: the key of the open socket to which it is connected, or 0.
    pub peer: u64,
    /// For [`OwnKind::Named`]: how many sockets are connected to it, or are just sending to it.
    pub senders: u32,
    /// For [`OwnKind::Named`]: the file system of its name, as [`Inode::dev`].
    pub device: u32,
    /// An [`OwnKind`]; 0 if a family cannot own it.
    pub kind: u32,
    /// Number of references to it.
    pub uses: u32,
    /// Number of open files that lead to it, or to its inode if it is a file in memory.
    pub files: u32,
    /// 1 for the second end.
    pub end: u32,
    /// For a pidfd: the process, 0 if somebody has waited for it.
    pub process: u32,
    /// For memory: 1 if the file is on a disk. It is memory only where it is mapped.
    pub on_disk: u32,
    /// For a named pipe: grows with each open(2).
    pub opens: u32,
    /// For System V shared memory: its ID.
    pub segment: u32,
    /// The user who owns the file.
    pub owner: u32,
    /// For a file that is opened by its path: how often it is open for writing on this node.
    pub writers: u32,
    /// For a named pipe: 1 if data waits in it.
    pub has_data: u32,
    /// For a pipe: 1 if it has a name. For a unix socket: 1 if it needs a [`SocketName`](crate::image::SocketName).
    pub has_name: u32,
}

/// The inode of a file, as the text of an epoll file names it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[allow(missing_docs)]
pub struct Inode {
    pub ino: u64,
    pub dev: u32,
}

const SYSV_INO: u64 = c::SSI_SYSV_INO;

impl Inode {
    /// Whether it is that of the System V memory with this ID.
    pub fn is_sysv(&self, id: u32) -> bool {
        self.ino == u64::from(id) | SYSV_INO
    }

    /// Major and minor number of its file system's device.
    pub fn device(&self) -> (u32, u32) {
        const MINOR_BITS: u32 = 20;
        (self.dev >> MINOR_BITS, self.dev & ((1 << MINOR_BITS) - 1))
    }
}

/// Maximum number of messages in a socket in which files wait.
const MAX_MESSAGES: usize = 4096;
/// Maximum size of their data. A sender may exceed its buffer, `SSI_SOCKET_BYTES` at most, by one message.
const MAX_QUEUED_BYTES: usize = 64 << 20;
/// The largest buffer that a socket may have.
pub const MAX_SOCKET_BUFFER_BYTES: u32 = c::SSI_SOCKET_BYTES;

/// A message that waits in a unix socket: struct ssi_message of the C side.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct Message {
    /// Length of its data.
    pub bytes: u32,
    /// Number of its files.
    pub files: u32,
}

/// What waits in a unix socket.
#[derive(Default)]
pub struct Queued {
    /// The messages, the oldest first.
    pub messages: KVVec<Message>,
    /// Their files, in the same order.
    pub files: KVVec<Held>,
    /// Their data, in the same order, if they were asked for.
    pub data: KVVec<u8>,
}

/// Keeps an entry that the caller has just added to an epoll file from repeating what it has reported before the move.
pub fn silence(w: &EpollEntry) {
    // SAFETY: The caller is a user task. The C side checks the descriptors.
    unsafe { c::ssi_epoll_silence(w.epoll, w.file, w.fd, w.is_spent(), w.reported) }
}

impl Held {
    /// Valid as long as `self`.
    pub(in crate::sys) fn raw_inode(&self) -> *mut c::inode {
        // SAFETY: The file is referenced.
        unsafe { (*self.raw()).f_inode }
    }

    fn has_format(&self, format: u32) -> bool {
        // SAFETY: The file keeps its inode.
        u32::from(unsafe { (*self.raw_inode()).i_mode }) & c::S_IFMT == format
    }

    /// Whether it is a directory that anybody watches.
    pub fn is_watched_directory(&self) -> bool {
        // SAFETY: The file keeps its inode.
        self.has_format(c::S_IFDIR) && unsafe { (*self.raw_inode()).i_fsnotify_mask } != 0
    }

    /// Checks that this is a named pipe that nobody on this node has open or waits to open. `O_PATH` does not count.
    ///
    /// # Errors
    /// `EBUSY`; `ESTALE` for another kind of file.
    pub fn must_be_unused_fifo(&self) -> Result {
        if !self.has_format(c::S_IFIFO) {
            return Err(ESTALE);
        }
        // SAFETY: The file is a referenced FIFO.
        let pipe = unsafe { c::ssi_fifo_pipe(self.raw()) };
        pipe.is_null().then_some(()).ok_or(EBUSY)
    }

    /// What a pipe contains, which stays there.
    ///
    /// # Errors
    /// `ENOMEM`; `E2BIG` when somebody fills the pipe.
    pub fn peek(&self) -> Result<KVVec<u8>> {
        let room = self.pipe_bytes()?;
        let mut v = KVVec::of_zeros(room as usize)?;
        // SAFETY: The file is a pipe, because it has a number of bytes; the buffer has the length given.
        let n = unsafe { c::ssi_pipe_peek(self.raw(), v.as_mut_ptr(), room as c_int) };
        v.truncate(length(n as isize)?);
        Ok(v)
    }

    /// What `/proc/PID/fdinfo` says about files of its kind, at most `max` bytes.
    ///
    /// # Errors
    /// `E2BIG` when there is more; `EOPNOTSUPP` when it says nothing; `ENOMEM`.
    #[inline(never)]
    pub fn text(&self, max: usize) -> Result<KVVec<u8>> {
        // SAFETY: The file keeps its operations.
        let show = unsafe { (*(*self.raw()).f_op).show_fdinfo }.ok_or(EOPNOTSUPP)?;
        let mut size = 4096usize;
        loop {
            let mut v = KVVec::of_zeros(size)?;
            let mut text = c::seq_file {
                buf: v.as_mut_ptr(),
                size,
                ..Default::default()
            };
            // SAFETY: It only prints to the buffer, which has this size.
            unsafe { show(&mut text, self.raw()) };
            if text.count < size {
                v.truncate(text.count);
                return Ok(v);
            }
            if size >= max {
                return Err(E2BIG);
            }
            size = size.saturating_mul(4);
        }
    }

    /// The description of all System V shared memory of this machine, of at most `max` bytes.
    ///
    /// # Errors
    /// `E2BIG` when there is more; `ENOMEM`; the errors of open(2).
    #[inline(never)]
    pub fn segments(max: usize) -> Result<KVVec<u8>> {
        Self::table(b"/proc/sysvipc/shm", max)
    }

    /// The same for a table in the directory of a task, such as `mountinfo`.
    pub fn table_of(tid: u32, name: &'static str) -> Result<KVVec<u8>> {
        let path = kernel::str::CString::try_from_fmt(fmt!("/proc/{tid}/{name}"))?;
        Self::table(path.to_bytes(), 1 << 20)
    }

    fn table(path: &[u8], max: usize) -> Result<KVVec<u8>> {
        const PART_BYTES: usize = 64 * 1024;
        let file = Some(Self::open_here(path, 0)?)
            .filter(Self::is_in_proc)
            .ok_or(EINVAL)?;
        let (mut text, mut part) = (KVVec::new(), KVVec::<u8>::of_zeros(PART_BYTES)?);
        loop {
            let room = c::kvec {
                iov_base: part.as_mut_ptr().cast(),
                iov_len: PART_BYTES,
            };
            let (mut call, mut to) = (c::kiocb::default(), c::iov_iter::default());
            // SAFETY: The kernel describes it line by line; the buffer has the length given.
            let n = length(unsafe {
                c::init_sync_kiocb(&mut call, file.raw());
                call.ki_pos = text.len() as i64;
                c::iov_iter_kvec(&mut to, c::ITER_DEST, &room, 1, PART_BYTES);
                c::seq_read_iter(&mut call, &mut to)
            })?;
            if n == 0 {
                return Ok(text);
            }
            if text.len().saturating_add(n) > max {
                return Err(E2BIG);
            }
            text.extend_from_slice(part.get(..n).unwrap_or_default(), GFP_KERNEL)?;
        }
    }

    /// How many entries in epoll files it has.
    pub fn watchers(&self) -> u32 {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_watchers(self.raw()) }
    }

    /// The events that are ready, and that its entry with descriptor `fd` in `epoll` will not report.
    pub fn reported_by(&self, epoll: &Self, fd: u32) -> u32 {
        // SAFETY: Both files are referenced. The C side checks the kind of the first.
        unsafe { c::ssi_epoll_reported(epoll.raw(), self.raw(), fd) }
    }

    /// Whether it is a regular file.
    pub fn is_regular(&self) -> bool {
        self.has_format(c::S_IFREG)
    }

    /// Whether it is a socket or a character device.
    pub fn is_socket_or_device(&self) -> bool {
        self.has_format(c::S_IFSOCK) || self.has_format(c::S_IFCHR)
    }

    /// Whether it is a directory that exists, and not one of NFS, `/proc` or `/sys`.
    pub fn is_plain_directory(&self) -> bool {
        self.has_format(c::S_IFDIR)
            && !(self.is_deleted_directory() || self.is_on_nfs() || self.is_of_kernel())
    }

    /// Whether an image can have locks on such a file.
    pub fn is_lockable(&self) -> bool {
        self.is_regular() || self.is_plain_directory()
    }

    /// Its inode.
    pub fn inode(&self) -> Inode {
        let inode = self.raw_inode();
        // SAFETY: The file keeps its inode.
        let (ino, dev) = unsafe { (compat::number_of(inode), (*(*inode).i_sb).s_dev) };
        // SAFETY: The file is referenced.
        let is_sysv = unsafe { c::ssi_is_attached(self.raw()) };
        let ino = if is_sysv { ino | SYSV_INO } else { ino };
        Inode { ino, dev }
    }

    /// For a timerfd that has yet to fire: for how long it has been due, ns. `/proc` shows a late one like one that is not armed.
    pub fn timer_lateness(&self) -> Option<u64> {
        (self.own().kind == OwnKind::Timer as u32).then_some(())?;
        // SAFETY: Such a file keeps this struct, unless it is only a path. The clock says which timer that has.
        unsafe {
            let state = NonNull::new((*self.raw()).private_data.cast::<c::timerfd_ctx>())?.as_ptr();
            let either = &raw const (*state).t;
            let timer: *const _ = match (*state).clockid as u32 {
                c::CLOCK_REALTIME_ALARM | c::CLOCK_BOOTTIME_ALARM => {
                    (&raw const (*either.cast::<c::alarm>()).timer).cast()
                }
                _ => either.cast(),
            };
            while c::hrtimer_active(timer) {
                if c::hrtimer_is_queued(timer.cast_mut()) {
                    return Some(
                        c::__hrtimer_get_remaining(timer, false)
                            .min(0)
                            .unsigned_abs(),
                    );
                }
                // Its interrupt is running on another CPU.
                core::hint::spin_loop();
            }
            None
        }
    }

    /// Whether its file system is NFS.
    pub fn is_on_nfs(&self) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_is_on_nfs(self.raw()) }
    }

    /// Creates a file that exists only in memory. `/proc` shows its `path`, without the first `/`.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn in_memory(path: &[u8], bytes: u64) -> Result<Self> {
        let path = zero_ended(path)?;
        // SAFETY: The path ends with a zero.
        let f = unsafe { c::ssi_file_in_memory(path.as_ptr(), bytes) };
        // SAFETY: The reference is ours.
        unsafe { Self::from_result(f) }
    }

    /// Opens the inode of the file once more, also if it has no name any more.
    ///
    /// # Errors
    /// The errors of open(2).
    pub fn again(&self, flags: u32) -> Result<Self> {
        // SAFETY: The file is referenced.
        let f =
            unsafe { c::dentry_open(self.vfs_path(), flags as c_int, (*c::get_current()).cred) };
        // SAFETY: The reference is ours.
        unsafe { Self::from_result(f) }
    }

    /// The same for a user on another node, whose rights were checked there, as far as the mode of the file tells them. With the
    /// credentials with which it was opened, he may get more access only if these are his own.
    ///
    /// # Errors
    /// The errors of open(2).
    pub fn reopen(&self, flags: u32, user: u32) -> Result<Self> {
        let (f, inode, mode) = (self.raw(), self.raw_inode(), flags & c::O_ACCMODE);
        let (reads, writes) = (mode != c::O_WRONLY, mode != c::O_RDONLY);
        // SAFETY: The file keeps its credentials and its inode.
        let (has, opener, marks) =
            unsafe { ((*f).f_mode, (*(*f).f_cred).fsuid.val, (*inode).i_flags) };
        if reads && has & c::FMODE_READ == 0 || writes && has & c::FMODE_WRITE == 0 {
            if opener != user {
                return Err(EACCES);
            }
            let wanted = c::MAY_OPEN
                | if reads { c::MAY_READ } else { 0 }
                | if writes { c::MAY_WRITE } else { 0 };
            // SAFETY: As above.
            to_result(unsafe {
                c::inode_permission(c::file_mnt_idmap(f), inode, wanted as c_int)
            })?;
        }
        let must_append = marks & c::S_APPEND != 0 && flags & c::O_APPEND == 0;
        if writes && (marks & c::S_IMMUTABLE != 0 || must_append) {
            return Err(EPERM);
        }
        self.again(flags)
    }

    /// What fcntl(F_ADD_SEALS) has forbidden for a file in memory.
    pub fn seals(&self) -> u32 {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_seals(self.raw()) }
    }

    /// Forbids exactly this.
    pub fn seal(&self, seals: u32) {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_file_seal(self.raw(), seals) }
    }

    /// If this is a file in memory, nobody may write to it any more through this file.
    pub fn only_read(&self) {
        // SAFETY: The file is referenced, and nobody writes to it now.
        unsafe { c::ssi_file_only_read(self.raw()) }
    }

    /// Takes the file of a descriptor of the caller, and whether an exec would close that. The descriptor is free then, but no
    /// locks end. `None` if it was free already.
    pub fn take(fd: u32) -> Option<(Self, bool)> {
        let mut cloexec = 0;
        // SAFETY: The caller is a user task; the reference is ours.
        let f = NonNull::new(unsafe { c::ssi_fd_remove(fd, &mut cloexec) })?;
        // SAFETY: As above.
        Some((unsafe { Self::from_raw(f) }, cloexec != 0))
    }

    /// The same for a descriptor that the module has opened.
    ///
    /// # Errors
    /// `EBADF`.
    pub fn remove(fd: u32) -> Result<Self> {
        Self::take(fd).map(|(file, _)| file).ok_or(EBADF)
    }

    /// Whether it is a unix socket of this node in which descriptors wait to be received.
    pub fn has_queued_files(&self) -> bool {
        // SAFETY: The file is referenced.
        unsafe { c::ssi_socket_has_files(self.raw()) }
    }

    /// The messages that wait in such a socket, and stay there. Any other file has none.
    ///
    /// # Errors
    /// `EBUSY` while somebody reads, or keeps writing; `EOPNOTSUPP` when this kernel does not show them; `E2BIG`; `ENOMEM`.
    pub fn queued(&self, with_data: bool) -> Result<Queued> {
        match self.has_queued_files() {
            true => self.queue(with_data),
            false => Ok(Queued::default()),
        }
    }

    /// The file must be a unix socket of this node.
    #[inline(never)]
    fn queue(&self, with_data: bool) -> Result<Queued> {
        /// The first attempt only finds the size. The queue may grow before the next one.
        const ATTEMPTS: u32 = 4;
        let mut size = c::ssi_queue_size::default();
        for _ in 0..ATTEMPTS {
            let mut messages = KVVec::from_elem(Message::default(), size.messages, GFP_KERNEL)?;
            let mut raw = KVVec::from_elem(null_mut::<RawFile>(), size.files, GFP_KERNEL)?;
            let mut files = KVVec::with_capacity(size.files, GFP_KERNEL)?;
            let mut data = KVVec::<u8>::of_zeros(size.bytes)?;
            let to = if with_data {
                data.as_mut_ptr()
            } else {
                null_mut()
            };
            // SAFETY: The file is a unix socket, and the three buffers have the room that `size` says.
            let done = to_result(unsafe {
                c::ssi_socket_queue(
                    self.raw(),
                    &mut size,
                    messages.as_mut_ptr(),
                    raw.as_mut_ptr(),
                    to,
                )
            });
            for f in raw.iter().copied().filter_map(NonNull::new) {
                // SAFETY: The reference is ours.
                files.push(unsafe { Self::from_raw(f) }, GFP_KERNEL)?;
            }
            if done != Err(ENOSPC) {
                messages.truncate(size.messages);
                return done.map(|()| Queued {
                    messages,
                    files,
                    data,
                });
            }
            if size.messages > MAX_MESSAGES
                || size.files > MAX_QUEUED_FILES
                || size.bytes > MAX_QUEUED_BYTES
            {
                return Err(E2BIG);
            }
        }
        Err(EBUSY)
    }
}

/// A task that does nothing, and ends when this is dropped.
pub struct Idle(pub(in crate::sys) NonNull<c::task_struct>);

// SAFETY: Any task may stop it, and that needs the only reference.
unsafe impl Send for Idle {}
// SAFETY: As above.
unsafe impl Sync for Idle {}

impl Idle {
    /// Starts it.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn start() -> Result<Self> {
        // SAFETY: No preconditions.
        let t = kernel::error::from_err_ptr(unsafe { c::ssi_idle_start() })?;
        NonNull::new(t).map(Self).ok_or(ENOMEM)
    }

    /// Its PID.
    pub fn pid(&self) -> u32 {
        // SAFETY: It runs until it is told to stop.
        unsafe { (*self.0.as_ptr()).pid as u32 }
    }
}

impl Drop for Idle {
    fn drop(&mut self) {
        // SAFETY: As above, and nothing uses it afterwards.
        unsafe { c::kthread_stop(self.0.as_ptr()) };
    }
}

/// A unix socket that can move.
pub struct Socket<'a>(&'a Held, &'a Sock);

impl<'a> Socket<'a> {
    /// Wraps a file that is such a socket.
    ///
    /// # Errors
    /// `EINVAL` for another file.
    pub fn of(file: &'a Held) -> Result<Self> {
        let kind = OwnKind::from_u32(file.own().kind);
        let is_socket = matches!(
            kind,
            Some(OwnKind::Socket | OwnKind::Listener | OwnKind::Named)
        );
        let socket = file.as_socket().filter(|_| is_socket);
        Ok(Self(file, socket.ok_or(EINVAL)?))
    }

    /// Creates two connected sockets of this type, which belong to the caller's user.
    ///
    /// # Errors
    /// The errors of socketpair(2).
    pub fn pair(kind: u32) -> Result<[Held; 2]> {
        Sock::pair(kind)
    }

    /// Its state.
    pub fn state(&self) -> SocketEnd {
        let mut e = SocketEnd::default();
        // SAFETY: The file is a socket.
        unsafe { c::ssi_socket_get(self.0.raw(), &mut e) };
        e
    }

    /// Sets its options, and shuts it down.
    ///
    /// # Errors
    /// The errors of shutdown(2).
    pub fn set_state(&self, e: &SocketEnd) -> Result {
        // SAFETY: The file is a socket.
        to_result(unsafe { c::ssi_socket_set(self.0.raw(), e) })
    }

    /// Sets what it says about the process that has created it.
    pub fn set_peer(&self, e: &SocketEnd) {
        // SAFETY: The file is a socket.
        unsafe { c::ssi_socket_set_peer(self.0.raw(), e) }
    }

    /// Passes the messages that wait to be read to `f`, and leaves them there. A stream keeps the pieces in which it was written,
    /// because they decide when it is full, unless there are more than [`MAX_MESSAGES`].
    ///
    /// # Errors
    /// `EOPNOTSUPP` when descriptors or credentials come with one; `E2BIG` for more than `max` bytes; the errors of `f`.
    pub fn messages(&self, max: usize, mut f: impl FnMut(&[u8]) -> Result) -> Result {
        // SAFETY: The file is a socket.
        let bytes = match length(unsafe { c::ssi_socket_bytes(self.0.raw()) } as isize) {
            Err(e) if e == EAGAIN => return Ok(()),
            bytes => bytes?,
        };
        if bytes > max {
            return Err(E2BIG);
        }
        // A peek skips an empty message that an earlier one has seen.
        if let Some(queued) = self.0.queue(true).ok().filter(|q| q.files.is_empty()) {
            let mut rest = queued.data.as_slice();
            return queued.messages.iter().try_for_each(|m| {
                let (data, later) = rest.split_at_checked(m.bytes as usize).ok_or(EINVAL)?;
                rest = later;
                f(data)
            });
        }
        let mut got = Returned::new(bytes.saturating_add(1), 0)?;
        let before = self.1.peek_from(0);
        let mut all = || loop {
            // The next message, or all that a stream contains.
            let n = match self.1.receive(&mut got, None, c::MSG_PEEK) {
                Err(e) if e == EAGAIN => return Ok(()),
                n => n?,
            };
            match got.head.flags_or_protocol.get() {
                flags if flags & c::MSG_CTRUNC != 0 => return Err(EOPNOTSUPP),
                flags if flags & c::MSG_TRUNC != 0 => return Err(E2BIG),
                _ => {}
            }
            // A socket whose other end was closed has no further message, which looks like an empty one.
            if n == 0 && self.state().shutdown & 1 != 0 {
                return Ok(());
            }
            f(got.data.get(..n).unwrap_or_default())?;
        };
        // A peek would take the error that waits.
        let error = self.1.take_error();
        let done = all();
        if let Err(e) = error {
            self.1.report_error(e.to_errno().wrapping_neg());
        }
        self.1.peek_from(before);
        done
    }

    /// Sends a message with files. The caller is a user task, which has descriptors of them meanwhile.
    ///
    /// # Errors
    /// `EMFILE`; those of [`Self::send`].
    pub fn send_with(&self, data: &[u8], files: &[Held]) -> Result {
        let mut fds = KVec::<u32>::with_capacity(files.len(), GFP_KERNEL)?;
        let mut send = || -> Result<usize> {
            for file in files {
                fds.push(file.clone().install(true)?, GFP_KERNEL)?;
            }
            let fds = fds.as_slice().as_bytes();
            let bytes = size_of::<c::cmsghdr>().saturating_add(fds.len());
            let mut control = KVec::new();
            for part in [
                bytes.as_bytes(),
                [c::SOL_SOCKET, c::SCM_RIGHTS].as_bytes(),
                fds,
            ] {
                control.extend_from_slice(part, GFP_KERNEL)?;
            }
            self.1.send(&[], &mut control, data, 0)
        };
        let sent = send();
        for fd in &fds {
            drop(Held::take(*fd));
        }
        match data.get(sent?..) {
            Some(rest) if !rest.is_empty() => self.send(rest),
            _ => Ok(()),
        }
    }

    /// Sends a message, which the other end gets.
    ///
    /// # Errors
    /// `EAGAIN` when there is no room for it; the errors of sendmsg(2).
    pub fn send(&self, mut data: &[u8]) -> Result {
        loop {
            let n = self.1.send(&[], &mut [], data, 0)?;
            data = data.get(n..).unwrap_or_default();
            if data.is_empty() {
                return Ok(());
            }
        }
    }
}

/// The time of one of the caller's clocks, ns.
pub fn clock_ns(clock: u32) -> u64 {
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_clock_ns(clock as c_int) }
}
