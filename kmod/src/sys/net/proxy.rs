// SPDX-License-Identifier: GPL-2.0-only

//! Sockets that stand for sockets of another node.

use super::filter::INSTRUCTION_BYTES;
use super::message::{bytes, Incoming, OptionValue, Outgoing, Returned};
use super::socket::{blank, into_file, Sock};
use super::timeout::{with_waiter, Sleep};
use crate::proto::file::{Attr, SocketFacts, SocketOp, MAX_NAME_BYTES};
use crate::sys::c;
use crate::sys::compat::{Ino, SocketAddress};
use crate::sys::fs::file::{show_node, Forwarded, Held, Table};
use crate::sys::prelude::*;
use crate::sys::probe::syscall;
use crate::sys::task;
use core::mem::{offset_of, zeroed};
use core::ops::Deref;
use core::ptr::{null_mut, NonNull};
use kernel::error::to_result;
use kernel::sync::atomic::{Atomic, Full, Relaxed};
use kernel::sync::Arc;
use kernel::types::Opaque;
use zerocopy::FromBytes;

type Raw = *mut c::socket;

/// `SIOCGSTAMP` and `SIOCGSTAMPNS`, with their old and their new numbers.
pub const STAMPS: [u32; 4] = [0x8906, 0x8907, 0x8010_8906, 0x8010_8907];

/// The system calls on a proxy socket. Their results and errors go to the process.
#[allow(missing_docs, clippy::missing_errors_doc)]
pub trait ForwardedSocket: Forwarded {
    fn bind(&self, s: &ProxySocket, name: &[u8]) -> Result<usize>;
    fn connect(&self, s: &ProxySocket, name: &[u8], nonblocking: bool) -> Result<usize>;
    fn accept(&self, s: &ProxySocket, new: Blank<'_>, nonblocking: bool) -> Result<usize>;
    /// A call that has only a plain argument, like listen(2).
    fn plain(&self, s: &ProxySocket, op: SocketOp, argument: u32) -> Result<usize>;
    fn name(&self, s: &ProxySocket, peer: u32, to: &mut [u8]) -> Result<usize>;
    /// Like [`Forwarded::poll`].
    fn events(&self, s: &ProxySocket, wanted: u32, notify: bool) -> u32;
    fn send(&self, s: &ProxySocket, m: Outgoing<'_>, length: usize) -> Result<usize>;
    fn receive(&self, s: &ProxySocket, m: Incoming<'_>, length: usize, flags: u32)
        -> Result<usize>;
    /// `option` has the level first.
    fn set_option(&self, s: &ProxySocket, option: (u32, u32), to: &OptionValue) -> Result<usize>;
    /// `at` has the addresses of the value and of its length.
    fn get_option(&self, s: &ProxySocket, option: (u32, u32), at: [u64; 2]) -> Result<usize>;
    /// getsockopt(2) of `SO_ERROR`.
    fn take_error(&self, s: &ProxySocket) -> Result;
    /// The whole value of `SO_GET_FILTER`, `SO_PEERGROUPS` or `SO_PEERSEC`.
    fn long_option(&self, s: &ProxySocket, option: u32) -> Result<KVVec<u8>>;
    /// Leaves an error for the next call: at home, where it outlives a move, or else here.
    fn keep_error(&self, s: &ProxySocket, error: Error);
    fn socket_ioctl(&self, s: &ProxySocket, cmd: u32, arg: u64) -> Result<usize>;
}

/// The `sk` of an open proxy socket.
#[repr(C)]
pub struct ProxySocket {
    /// Security modules look at fields behind `struct sock`, for which only the family counts. So there is room for them.
    sk: Opaque<[u8; c::SSI_SOCK_BYTES]>,
    socket: Raw,
    /// One object, as each of its traits.
    object: Arc<dyn Forwarded>,
    calls: Arc<dyn ForwardedSocket>,
    peer: [u8; MAX_NAME_BYTES],
    peer_bytes: Atomic<usize>,
    /// Whether it had `O_ASYNC` when it was last unlocked.
    is_async: Atomic<bool>,
    /// The task work that starts its signals, and whether that is queued. It then has a reference to the file.
    start: Opaque<c::callback_head>,
    is_starting: Atomic<bool>,
}

impl Deref for ProxySocket {
    type Target = Sock;

    fn deref(&self) -> &Sock {
        // SAFETY: The socket is open and has this `sk`. The type is transparent.
        unsafe { &*self.socket.cast() }
    }
}

impl ProxySocket {
    /// # Safety
    /// As for [`Sock::from_raw`].
    unsafe fn from_raw<'a>(s: Raw) -> Option<&'a Self> {
        // SAFETY: The caller guarantees this. Only `Blank::attach` gives an `sk` to a socket with these operations.
        unsafe {
            let s = Sock::from_raw(s).filter(|s| core::ptr::eq(s.ops(), &OPERATIONS.0))?;
            Some(&*s.sk().cast())
        }
    }

    /// Its file. One that the kernel has accepted for itself has none.
    pub fn file(&self) -> Option<impl Deref<Target = Held> + '_> {
        // SAFETY: The field is constant while the socket is open, and its user holds the file.
        unsafe { NonNull::new((*self.socket).file).map(|file| Held::lent(file.as_ptr())) }
    }

    /// [`Forwarded::poll`] of its file.
    pub fn poll(&self, wanted: u32, notify: bool) -> u32 {
        let poll = |file: &Held| self.object.clone().poll(file, wanted, notify);
        self.file().map_or(c::EPOLLERR, |file| poll(&file))
    }

    /// Calls `f` with a sleep that ends when those who poll the file are woken.
    pub fn polling<T>(&self, f: impl FnOnce(Sleep<'_>) -> T) -> T {
        // SAFETY: The head is part of the object.
        unsafe { with_waiter(self.object.poll_head().as_ptr(), f) }
    }

    /// The name of the peer, if it is known.
    pub fn peer(&self) -> Option<&[u8]> {
        let name = self.peer.get(..self.peer_bytes.load(Relaxed));
        name.filter(|name| !name.is_empty())
    }

    /// The peer may change.
    pub fn forget_peer(&self) {
        self.peer_bytes.store(0, Relaxed);
    }

    /// Notes what getsockopt(2) reads without asking the home.
    pub fn set_facts(&self, facts: &SocketFacts) {
        // SAFETY: It is open, and no protocol relies on these fields.
        unsafe { c::ssi_sock_set_facts(self.sk(), facts) }
    }

    /// Notes the protocol, and what fstat(2) reads, if the answer has them. That of an earlier release has no data.
    pub fn set_attributes(&self, got: &Returned) {
        let ([.., data], protocol) = (got.parts(), got.head.flags_or_protocol.get());
        let Ok(a) = Attr::ref_from_bytes(data) else {
            return;
        };
        // SAFETY: It is open, and so has its inode, which is in no hash table.
        unsafe {
            let inode = c::SOCK_INODE(self.socket);
            (*self.sk()).sk_protocol = protocol as u16;
            (*inode).i_ino = a.ino.get() as Ino;
            (*inode).i_mode = (c::S_IFSOCK | (a.mode.get() & 0o7777)) as u16;
            c::i_uid_write(inode, a.uid.get());
            c::i_gid_write(inode, a.gid.get());
        }
    }
}

impl Held {
    /// Its socket, if that is a proxy.
    pub fn proxy_socket(&self) -> Option<&ProxySocket> {
        // SAFETY: The file keeps its socket.
        unsafe { ProxySocket::from_raw(c::sock_from_file(self.raw())) }
    }

    /// If this is a proxy socket, gives its home an error that waits here, as recvmmsg(2) leaves it. Returns false if it still does.
    pub fn return_socket_error(&self) -> bool {
        self.proxy_socket().is_none_or(|s| {
            let taken = s.take_error().map_err(|e| s.calls.keep_error(s, e));
            taken.is_ok() || !s.has_error()
        })
    }
}

/// A new socket with [`OPERATIONS`] that has no `sk`, and that no other task uses.
pub struct Blank<'a>(&'a Opaque<c::socket>);

impl<'a> Blank<'a> {
    /// Makes it a proxy, whose release calls [`Forwarded::closed`]. `peer` may be empty.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn attach<P: ForwardedSocket + 'static>(
        self,
        object: Arc<P>,
        (family, protocol): (u32, u32),
        peer: &[u8],
    ) -> Result<&'a ProxySocket> {
        let (s, peer_bytes) = (self.0.get(), peer.len().min(MAX_NAME_BYTES));
        // SAFETY: An `sk` of this protocol is a zeroed `ProxySocket`, which is complete before anything else can use it. `release`
        // takes the socket away from the object.
        unsafe {
            let net = (&raw mut c::init_net).cast();
            let sk = c::sk_alloc(net, family as c_int, c::GFP_KERNEL, &raw mut PROTOCOL, 0);
            if sk.is_null() {
                return Err(ENOMEM);
            }
            let new = sk.cast::<ProxySocket>();
            (*new).socket = s;
            (&raw mut (*new).object).write(object.clone());
            (&raw mut (*new).calls).write(object);
            for (to, from) in (*new).peer.iter_mut().zip(peer) {
                *to = *from;
            }
            (*new).peer_bytes.store(peer_bytes, Relaxed);
            c::sock_init_data(s, sk);
            c::ssi_sock_init_unix_lock(sk);
            (*sk).sk_protocol = protocol as u16;
            // Options of the level SOL_SOCKET are set at home, too.
            (*s).flags |= 1 << c::SOCK_CUSTOM_SOCKOPT;
            (*s).state = c::SS_CONNECTED;
            (*new).object.fasync().set_socket(s);
            Ok(&*new)
        }
    }
}

/// A file for a socket of another node, with the numbers of [`Sock::device`]. It has none of the options of the real one yet.
pub(in crate::sys) fn new<P: ForwardedSocket + 'static>(
    object: Arc<P>,
    (family, rest): (u32, u32),
    flags: u32,
) -> Result<Held> {
    let (kind, protocol) = (rest & 15, rest >> 4);
    let s = blank(&OPERATIONS.0, [family, kind, protocol])?;
    // SAFETY: The new socket is ours until it has a file.
    unsafe {
        let new = Blank(&*s.cast()).attach(object, (family, protocol), &[]);
        new.inspect_err(|_| c::sock_release(s))?;
        into_file(s, flags)
    }
}

/// The object of a file that is a proxy socket. Does not sleep.
///
/// # Safety
/// The file is referenced during `'a`.
pub(in crate::sys) unsafe fn object_of<'a>(file: *mut c::file) -> Option<&'a Arc<dyn Forwarded>> {
    // SAFETY: The file keeps its socket.
    unsafe { ProxySocket::from_raw(c::sock_from_file(file)) }.map(|s| &s.object)
}

/// # Safety
/// `sk` is valid.
pub(in crate::sys) unsafe fn is_proxy(sk: *mut c::sock) -> bool {
    // SAFETY: The caller guarantees this.
    unsafe { (*sk).__sk_common.skc_prot == &raw mut PROTOCOL }
}

static mut PROTOCOL: c::proto = {
    // SAFETY: It has only numbers, raw pointers and optional functions.
    let mut p: c::proto = unsafe { zeroed() };
    [p.name[0], p.name[1], p.name[2], p.name[3]] = *b"UNUM";
    p.owner = &raw mut c::__this_module;
    p.release_cb = Some(unlocked);
    p.obj_size = size_of::<ProxySocket>() as u32;
    p
};

/// The protocol of sockets that stand for others. It exists until this is dropped.
pub struct Protocol(());

impl Protocol {
    /// Registers it, once.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn new() -> Result<Self> {
        // SAFETY: Only the root of the module calls this, when it is loaded.
        to_result(unsafe { c::proto_register(&raw mut PROTOCOL, 0) })?;
        Ok(Self(()))
    }
}

impl Drop for Protocol {
    fn drop(&mut self) {
        // SAFETY: It is registered. Its sockets keep the module loaded.
        unsafe { c::proto_unregister(&raw mut PROTOCOL) }
    }
}

/// No operation of a socket is told about `O_ASYNC`, but `sock_fasync` sets it with the socket locked. This is called when the
/// socket is unlocked, and must not sleep. So the home is asked when the system call returns. Nothing is allocated for that,
/// because no error would reach the caller.
///
/// # Safety
/// `sk` is valid.
unsafe extern "C" fn unlocked(sk: *mut c::sock) {
    // SAFETY: The kernel passes an `sk` that it has locked. Its socket is open, or null.
    let Some(s) = (unsafe { ProxySocket::from_raw((*sk).sk_socket) }) else {
        return;
    };
    let is_async = s.object.fasync().is_on();
    if s.is_async.xchg(is_async, Relaxed) || !is_async || task::has_flag(c::PF_KTHREAD) {
        return;
    }
    let Some(file) = s.file().filter(|_| !s.is_starting.xchg(true, Full)) else {
        return;
    };
    // SAFETY: The work is not queued. It runs in this task, so not before it has its reference, which also keeps the module.
    let added = unsafe {
        (*s.start.get()).func = Some(start_signals);
        c::task_work_add(task::current(), s.start.get(), c::TWA_RESUME)
    };
    match added {
        0 => core::mem::forget(Held::clone(&file)),
        // The task has ended.
        _ => s.is_starting.store(false, Relaxed),
    }
}

/// # Safety
/// Only as the work that [`unlocked`] has queued.
unsafe extern "C" fn start_signals(work: *mut c::callback_head) {
    // SAFETY: The work is part of a socket, and has a reference to its file.
    unsafe {
        let s: &ProxySocket = &*work.byte_sub(offset_of!(ProxySocket, start)).cast();
        s.is_starting.xchg(false, Full);
        s.object.start_signals();
        drop(Held::from_result((*s.socket).file));
    }
}

/// The kernel calls these with a socket that stays open meanwhile, and with arguments that are valid until they return. It has
/// checked the length of a name.
static OPERATIONS: Table<c::proto_ops> = Table(c::proto_ops {
    // Not PF_UNIX: the kernel would take the sockets for its own when it looks for lost ones.
    family: c::PF_UNSPEC as c_int,
    owner: &raw mut c::__this_module,
    release: Some(release),
    bind: Some(bind),
    connect: Some(connect),
    accept: Some(accept),
    getname: Some(getname),
    poll: Some(poll),
    ioctl: Some(ioctl),
    listen: Some(listen),
    shutdown: Some(shutdown),
    setsockopt: Some(setsockopt),
    getsockopt: Some(getsockopt),
    sendmsg: Some(sendmsg),
    recvmsg: Some(recvmsg),
    show_fdinfo: Some(show_fdinfo),
    set_peek_off: Some(set_peek_off),
    socketpair: Some(c::sock_no_socketpair),
    mmap: Some(c::sock_no_mmap),
    // SAFETY: The others are optional functions.
    ..unsafe { zeroed() }
});

/// # Safety
/// `s` stays open during the call.
unsafe fn serve(s: Raw, call: impl FnOnce(&ProxySocket) -> Result<usize>) -> c_int {
    // SAFETY: The caller guarantees this.
    let s = unsafe { ProxySocket::from_raw(s) }.ok_or(EBADF);
    s.and_then(call).map_or_else(Error::to_errno, |n| n as i32)
}

fn is_nonblocking(flags: c_int) -> bool {
    flags as u32 & c::O_NONBLOCK != 0
}

/// # Safety
/// See [`OPERATIONS`].
unsafe extern "C" fn release(s: Raw) -> c_int {
    // SAFETY: Nothing else uses the socket. Nothing reads the objects of an orphaned `sk`, so they are moved out.
    unsafe {
        let sk = (*s).sk.cast::<ProxySocket>();
        if !sk.is_null() {
            let object = (&raw const (*sk).object).read();
            object.fasync().set_socket(null_mut());
            c::sock_orphan(sk.cast());
            (&raw mut (*sk).calls).drop_in_place();
            (*s).sk = null_mut();
            c::sock_put(sk.cast());
            object.closed();
        }
    }
    0
}

/// Defines operations that only convert their arguments for a method of [`ForwardedSocket`].
macro_rules! operations {
    ($($name:ident$(<$opaque:ident>)?($($arg:ident: $type:ty),*) => $method:ident($($value:expr),*);)*) => {$(
        /// # Safety
        /// See [`OPERATIONS`].
        unsafe extern "C" fn $name$(<$opaque>)?(s: Raw, $($arg: $type),*) -> c_int {
            // SAFETY: See `OPERATIONS`.
            unsafe { serve(s, |s| s.calls.$method(s, $($value),*)) }
        }
    )*};
}

operations! {
    bind(name: *mut SocketAddress, length: c_int) => bind(bytes(name, length as usize));
    connect(name: *mut SocketAddress, length: c_int, flags: c_int)
        => connect(bytes(name, length as usize), is_nonblocking(flags));
    // The kernel has given `new` the operations of the listener. `A` is this struct without its fields.
    accept<A>(new: Raw, arg: *mut A)
        => accept(Blank(&*new.cast()), is_nonblocking((*arg.cast::<c::proto_accept_arg>()).flags));
    ioctl(cmd: u32, arg: c_ulong) => socket_ioctl(cmd, arg as u64);
    listen(backlog: c_int) => plain(SocketOp::Listen, backlog as u32);
    shutdown(how: c_int) => plain(SocketOp::Shutdown, how as u32);
    setsockopt(level: c_int, name: c_int, value: c::sockptr_t, length: u32)
        => set_option((level as u32, name as u32), &OptionValue(value, length as usize));
    getsockopt(level: c_int, name: c_int, value: *mut c_char, length: *mut c_int)
        => get_option((level as u32, name as u32), [value as u64, length as u64]);
    sendmsg(m: *mut c::msghdr, length: usize) => send(Outgoing::from_raw(m), length);
    recvmsg(m: *mut c::msghdr, length: usize, flags: c_int)
        => receive(Incoming::from_raw(m), length, flags as u32);
}

/// # Safety
/// See [`OPERATIONS`].
unsafe extern "C" fn getname(s: Raw, to: *mut c::sockaddr, peer: c_int) -> c_int {
    let mut name = [0; MAX_NAME_BYTES];
    // SAFETY: See `OPERATIONS`. There is room for a name of the socket's family.
    unsafe {
        let result = serve(s, |s| s.calls.name(s, peer as u32, &mut name));
        let name = name.get(..result as usize).unwrap_or_default();
        to.cast::<u8>().copy_from(name.as_ptr(), name.len());
        result
    }
}

/// # Safety
/// See [`OPERATIONS`].
unsafe extern "C" fn poll(file: *mut c::file, s: Raw, table: *mut c::poll_table) -> u32 {
    // SAFETY: See `OPERATIONS`. The head lives as long as the file.
    unsafe {
        ProxySocket::from_raw(s).map_or(c::EPOLLERR, |s| {
            let head = s.object.poll_head().as_ptr();
            c::poll_wait(file, head, table);
            let notify = c::waitqueue_active(head) != 0;
            s.calls.events(s, c::poll_requested_events(table), notify)
        })
    }
}

/// # Safety
/// See [`OPERATIONS`].
unsafe extern "C" fn show_fdinfo(m: *mut c::seq_file, s: Raw) {
    // SAFETY: See `OPERATIONS`.
    unsafe { ProxySocket::from_raw(s).inspect(|s| show_node(m, &*s.object)) };
}

/// Without this, the option `SO_PEEK_OFF` cannot be read.
///
/// # Safety
/// See [`OPERATIONS`].
unsafe extern "C" fn set_peek_off<S>(sk: *mut S, offset: c_int) -> c_int {
    // SAFETY: See `OPERATIONS`. `S` is `struct sock` without its fields.
    unsafe { c::sk_set_peek_off(sk.cast(), offset) }
}

/// Whether this is a proxy socket, and an ioctl that the kernel does not pass to its operation. Does not sleep.
pub(in crate::sys) fn misses_ioctl(file: &Held, cmd: u32) -> bool {
    let is_missed = (cmd == c::SIOCGIFCONF || STAMPS.contains(&cmd)) && !syscall::is_compat();
    // SAFETY: The file is referenced.
    is_missed && unsafe { object_of(file.raw()) }.is_some()
}

/// Stands for `do_vfs_ioctl` with such an ioctl. After `ENOIOCTLCMD`, this kernel answers.
///
/// # Safety
/// The arguments are those of that function.
pub(in crate::sys) unsafe extern "C" fn missed_ioctl(
    file: *mut c::file,
    _fd: u32,
    cmd: u32,
    arg: c_ulong,
) -> c_int {
    // SAFETY: The caller holds the file, which keeps its socket.
    unsafe { ioctl(c::sock_from_file(file), cmd, arg) }
}

/// Stands for `sk_getsockopt` with `SO_ERROR`, and with the options of [`ForwardedSocket::long_option`].
///
/// # Safety
/// The arguments are those of that function.
pub(in crate::sys) unsafe extern "C" fn missed_option(
    sk: *mut c::sock,
    _level: c_int,
    name: c_int,
    value: c::sockptr_t,
    length: c::sockptr_t,
) -> c_int {
    let copied = |left: c_int| (left == 0).then_some(0usize).ok_or(EFAULT);
    // SAFETY: The socket is open. `length` is a number, which says how much room `value` has.
    unsafe {
        let put = |to, b: &[u8]| copied(c::copy_to_sockptr(to, b.as_ptr().cast(), b.len()));
        let put_length = |n: usize| put(length, &(n as u32).to_ne_bytes());
        serve((*sk).sk_socket, |s| {
            let mut room: c_int = 0;
            copied(c::copy_from_sockptr((&raw mut room).cast(), length, 4))?;
            let (name, room) = (name as u32, usize::try_from(room)?);
            if name == c::SO_ERROR {
                let error: c_int = s
                    .calls
                    .take_error(s)
                    .err()
                    .map_or(0, |e| e.to_errno().saturating_neg());
                let bytes = error.to_ne_bytes();
                put(value, bytes.get(..room).unwrap_or(&bytes))?;
                return put_length(room.min(4));
            }
            let whole = s.calls.long_option(s, name)?;
            if name == c::SO_GET_FILTER {
                // It counts in instructions.
                return match whole.len() / INSTRUCTION_BYTES {
                    count if room == 0 => put_length(count),
                    count if room < count => Err(EINVAL),
                    count => put(value, whole.as_slice()).and_then(|_| put_length(count)),
                };
            }
            // The others tell their length if they do not fit.
            put_length(whole.len())?;
            if whole.len() > room {
                return Err(ERANGE);
            }
            put(value, whole.as_slice())
        })
    }
}
