// SPDX-License-Identifier: GPL-2.0-only

//! The sockets of processes, and calls on them that do not wait.

use super::message::Returned;
use super::timeout::{with_waiter, Sleep, Timeout};
use crate::proto::file::{SocketFacts, MAX_NAME_BYTES};
use crate::sys::c;
use crate::sys::fs::file::{length, Held};
use crate::sys::prelude::*;
use crate::sys::probe::syscall;
use core::ptr::{null, null_mut, NonNull};
use kernel::error::to_result;
use kernel::sync::atomic::{Atomic, Full, Relaxed};
use kernel::types::Opaque;

/// The numbers in calls on sockets.
pub mod abi {
    pub use crate::sys::c::{
        EPOLLRDHUP, MPTCP_FULL_INFO, MSG_CMSG_CLOEXEC, MSG_CMSG_COMPAT, MSG_CTRUNC, MSG_DONTWAIT,
        MSG_EOR, MSG_MORE, MSG_NOSIGNAL, MSG_OOB, MSG_SPLICE_PAGES, MSG_WAITALL, MSG_ZEROCOPY,
        PF_NETLINK, PF_UNIX, SCM_RIGHTS, SIOCATMARK, SIOCGIFCONF, SIOCGIFCOUNT, SIOCGIFMAP,
        SIOCGIFNAME, SIOCGIFTXQLEN, SIOCINQ, SIOCOUTQ, SIOCOUTQNSD, SOCK_STREAM, SOL_MPTCP,
        SOL_SOCKET, SOL_TCP, SO_ATTACH_BPF, SO_ATTACH_FILTER, SO_ATTACH_REUSEPORT_CBPF,
        SO_ATTACH_REUSEPORT_EBPF, SO_GET_FILTER, SO_ZEROCOPY, SSI_IFREQ_BYTES, TCP_SYN_SENT,
        TCP_ZEROCOPY_RECEIVE,
    };
}

/// Maximum number of files that one message carries.
pub const MAX_PASSED: usize = c::SCM_MAX_FD as usize;

const _: () = assert!(size_of::<c::__kernel_sockaddr_storage>() == MAX_NAME_BYTES);

/// Whether the caller has a network of its own.
pub fn has_other_network() -> bool {
    // SAFETY: A task in a system call has its namespaces.
    unsafe { (*(*c::get_current()).nsproxy).net_ns != (*c::init_task.nsproxy).net_ns }
}

/// Whether the caller has a root directory or mounts of its own.
pub fn has_other_paths() -> bool {
    // SAFETY: No preconditions.
    unsafe { c::ssi_has_other_paths() }
}

/// The descriptor for which the caller is in bind(2) or connect(2).
pub fn descriptor_to_name() -> Option<u32> {
    let names = [c::__NR_bind, c::__NR_connect].contains(&(syscall::number() as u32));
    (syscall::is_from_user() && !syscall::is_compat() && names)
        .then(|| syscall::arguments()[0] as u32)
}

/// The umask of the caller.
pub fn umask() -> u32 {
    // SAFETY: No preconditions.
    unsafe { c::current_umask() as u32 }
}

fn name_length(name: &[u8]) -> Result<c_int> {
    let fits = name.len() <= MAX_NAME_BYTES;
    fits.then_some(name.len() as c_int).ok_or(EINVAL)
}

/// Gives a socket a file, or else releases it.
///
/// # Safety
/// The caller gives up the socket, which is new.
pub(super) unsafe fn into_file(socket: *mut c::socket, flags: u32) -> Result<Held> {
    // SAFETY: The caller guarantees this. The new file has one reference.
    unsafe { Held::from_result(c::sock_alloc_file(socket, flags as c_int, null())) }
}

/// A new socket without an `sk`. Its release drops a reference to the module of the operations.
pub(super) fn blank(ops: &c::proto_ops, numbers: [u32; 3]) -> Result<*mut c::socket> {
    let ([family, kind, protocol], mut new) = (numbers.map(|n| n as c_int), null_mut());
    // SAFETY: The new socket is ours. The module is loaded while its operations are borrowed.
    unsafe {
        to_result(c::sock_create_lite(family, kind, protocol, &mut new))?;
        c::__module_get(ops.owner);
        (*new).ops = ops;
    }
    Ok(new)
}

/// An open socket, which has an `sk`.
#[repr(transparent)]
pub struct Sock(Opaque<c::socket>);

#[allow(
    clippy::missing_errors_doc,
    reason = "they are those of the system calls"
)]
impl Sock {
    /// # Safety
    /// `raw` is null, or a socket that is not released during `'a`.
    pub(super) unsafe fn from_raw<'a>(raw: *mut c::socket) -> Option<&'a Self> {
        // SAFETY: The caller guarantees this, and the type is transparent.
        unsafe { raw.cast::<Self>().as_ref() }.filter(|s| !s.sk().is_null())
    }

    /// socket(2).
    pub fn create(family: u32, kind: u32, protocol: u32) -> Result<Held> {
        let (family, kind, mut new) = (family.try_into()?, kind.try_into()?, null_mut());
        // SAFETY: The kernel checks the numbers. The new socket is ours.
        unsafe {
            to_result(c::sock_create(family, kind, protocol.try_into()?, &mut new))?;
            into_file(new, 0)
        }
    }

    /// The same for a unix socket with the options of another one, which neither listens nor is connected.
    pub fn create_unix(kind: u32, facts: &SocketFacts) -> Result<Held> {
        if facts.state.get() as u32 != c::TCP_CLOSE {
            return Err(EINVAL);
        }
        let new = Self::create(c::PF_UNIX, kind, 0)?;
        // SAFETY: It is open and only ours. Its state stays, and a unix socket keeps nothing else in step with these options.
        unsafe { c::ssi_sock_set_facts(new.as_socket().ok_or(EINVAL)?.sk(), facts) };
        Ok(new)
    }

    /// socketpair(2) for unix sockets, whose operations do not wait.
    pub(in crate::sys) fn pair(kind: u32) -> Result<[Held; 2]> {
        let create = || Self::create(c::PF_UNIX, kind, 0);
        let files = [create()?, create()?];
        // SAFETY: Both are new sockets, and have the same operations.
        unsafe {
            let [first, second] = files.each_ref().map(|f| c::sock_from_file(f.raw()));
            let connect = (*(*first).ops).socketpair.ok_or(EOPNOTSUPP)?;
            to_result(c::security_socket_socketpair(first, second))?;
            to_result(connect(first, second))?;
        }
        for file in &files {
            file.set_flags(c::O_NONBLOCK, c::O_NONBLOCK);
        }
        Ok(files)
    }

    pub(super) fn raw(&self) -> *mut c::socket {
        self.0.get()
    }

    pub(super) fn sk(&self) -> *mut c::sock {
        // SAFETY: The field is constant while the socket is open.
        unsafe { (*self.raw()).sk.cast() }
    }

    pub(super) fn ops(&self) -> &c::proto_ops {
        // SAFETY: The socket keeps the module of its operations loaded.
        unsafe { &*(&raw const (*self.raw()).ops).read_volatile() }
    }

    pub(super) fn locked<T>(&self, f: impl FnOnce(*mut c::sock) -> T) -> T {
        // SAFETY: It is open.
        unsafe { c::lock_sock(self.sk()) };
        let done = f(self.sk());
        // SAFETY: This task has locked it.
        unsafe { c::release_sock(self.sk()) };
        done
    }

    /// Its family.
    pub fn family(&self) -> u32 {
        // SAFETY: It is open.
        unsafe { (*self.sk()).__sk_common.skc_family.into() }
    }

    /// Whether it is a unix socket.
    pub fn is_unix(&self) -> bool {
        self.family() == c::PF_UNIX
    }

    /// Its type.
    pub fn kind(&self) -> u32 {
        // SAFETY: It is open.
        unsafe { (*self.sk()).sk_type.into() }
    }

    /// Its protocol.
    pub fn protocol(&self) -> u32 {
        // SAFETY: It is open.
        unsafe { (*self.sk()).sk_protocol.into() }
    }

    /// Its state, with the numbers of TCP.
    pub fn state(&self) -> u32 {
        // SAFETY: It is open. The field may be read without the lock.
        unsafe { (&raw const (*self.sk()).__sk_common.skc_state).read_volatile() }.into()
    }

    /// Whether it is shut down for receiving.
    pub fn is_shut_down(&self) -> bool {
        // SAFETY: It is open. The field may be read without the lock.
        let how = unsafe { (&raw const (*self.sk()).sk_shutdown).read_volatile() };
        u32::from(how) & c::RCV_SHUTDOWN != 0
    }

    /// Whether another node can use it through this one. Some sockets keep parts of their state in the memory of the process.
    pub fn can_be_forwarded(&self) -> bool {
        let sk = self.sk();
        let is_plain = match self.family() {
            c::PF_UNIX | c::PF_NETLINK => true,
            // Its options contain addresses in memory, and create descriptors.
            _ if self.protocol() == c::IPPROTO_SCTP && self.kind() != c::SOCK_RAW => false,
            // SAFETY: It is open, and a TCP socket has these fields.
            c::PF_INET | c::PF_INET6 => unsafe { !c::sk_is_tcp(sk) || !c::inet_csk_has_ulp(sk) },
            _ => false,
        };
        // SAFETY: It is open.
        is_plain && unsafe { !c::sock_flag(sk, c::SOCK_ZEROCOPY) }
    }

    /// The device number in its record: the family, or 0 if it cannot be forwarded; and the type with the protocol.
    pub(in crate::sys) fn device(&self) -> (u32, u32) {
        let family = self.can_be_forwarded().then(|| self.family());
        (family.unwrap_or(0), self.kind() | (self.protocol() << 4))
    }

    /// Whether its buffers count towards the limit of a cgroup. At that limit, a call would have to reclaim memory or wait for a kill.
    pub fn has_memory_limit(&self) -> bool {
        // SAFETY: It is open.
        unsafe { c::ssi_sock_has_memory_limit(self.sk()) }
    }

    /// Fills in all of `facts` but the error.
    pub fn get_facts(&self, facts: &mut SocketFacts) {
        // SAFETY: It is open.
        unsafe { c::ssi_sock_get_facts(self.sk(), facts) }
    }

    /// The positive errno that waits for the next call, or 0.
    pub fn error(&self) -> &Atomic<i32> {
        // SAFETY: It is open, and the kernel uses the field like an atomic one.
        unsafe { Atomic::from_ptr(&raw mut (*self.sk()).sk_err) }
    }

    /// Whether an error waits.
    pub fn has_error(&self) -> bool {
        self.error().load(Relaxed) != 0
    }

    /// Takes the error that waits.
    pub fn take_error(&self) -> Result {
        // SAFETY: It is open.
        to_result(unsafe { c::sock_error(self.sk()) })
    }

    /// Leaves an error and wakes those who wait, unless there is one already.
    pub fn report_error(&self, errno: i32) {
        if self.error().cmpxchg(0, errno, Full).is_ok() {
            // SAFETY: It is open.
            unsafe { c::sk_error_report(self.sk()) };
        }
    }

    /// Sets where the next peek begins, and returns what was set before.
    pub(in crate::sys) fn peek_from(&self, offset: i32) -> i32 {
        // SAFETY: It is open, and the kernel uses the field like an atomic one.
        unsafe { Atomic::from_ptr(&raw mut (*self.sk()).sk_peek_off) }.xchg(offset, Full)
    }

    /// How long a call may wait for room.
    pub fn send_timeout(&self, nonblocking: bool) -> Timeout {
        // SAFETY: It is open.
        Timeout(unsafe { c::sock_sndtimeo(self.sk(), nonblocking) })
    }

    /// How long a call may wait for data.
    pub fn receive_timeout(&self, nonblocking: bool) -> Timeout {
        // SAFETY: It is open.
        Timeout(unsafe { c::sock_rcvtimeo(self.sk(), nonblocking) })
    }

    /// For how many bytes a read of a stream waits: `SO_RCVLOWAT`.
    pub fn least_bytes(&self) -> usize {
        // SAFETY: It is open.
        unsafe { c::sock_rcvlowat(self.sk(), 0, c_int::MAX) as usize }
    }

    /// Calls `f` with a sleep that each event of the socket ends.
    pub fn waiting<T>(&self, f: impl FnOnce(Sleep<'_>) -> T) -> T {
        // SAFETY: The queue is part of the socket.
        unsafe { with_waiter(&raw mut (*self.raw()).wq.wait, f) }
    }

    /// bind(2).
    pub fn bind(&self, name: &[u8]) -> Result {
        let (at, bytes) = (name.as_ptr().cast_mut(), name_length(name)?);
        // SAFETY: The name fits into the copy that the kernel makes.
        to_result(unsafe { c::kernel_bind(self.raw(), at.cast(), bytes) })
    }

    /// connect(2).
    pub fn connect(&self, name: &[u8]) -> Result {
        let (at, bytes) = (name.as_ptr().cast_mut(), name_length(name)?);
        // SAFETY: The name fits into the copy that the kernel makes.
        to_result(unsafe { c::kernel_connect(self.raw(), at.cast(), bytes, c::O_NONBLOCK as i32) })
    }

    /// listen(2).
    pub fn listen(&self, backlog: u32) -> Result {
        // SAFETY: It is open.
        to_result(unsafe { c::kernel_listen(self.raw(), backlog as c_int) })
    }

    /// shutdown(2).
    pub fn shutdown(&self, how: u32) -> Result {
        // SAFETY: It is open, and the protocol checks the number.
        to_result(unsafe { c::kernel_sock_shutdown(self.raw(), how) })
    }

    /// accept(2). `kernel_accept` would not do: it gives the new socket the operations of the listener afterwards. A listener of
    /// MPTCP returns a socket of TCP if the peer knows only that.
    pub fn accept(&self) -> Result<Held> {
        let accept = self.ops().accept.ok_or(EOPNOTSUPP)?;
        let mut arg = c::proto_accept_arg {
            flags: c::O_NONBLOCK as c_int,
            ..Default::default()
        };
        let new = blank(self.ops(), [self.family(), self.kind(), self.protocol()])?;
        // SAFETY: The new socket is ours.
        unsafe {
            let accepted = to_result(accept(self.raw(), new, (&raw mut arg).cast()));
            accepted.inspect_err(|_| c::sock_release(new))?;
            into_file(new, 0)
        }
    }

    /// getsockname(2) if `peer` is 0, or else getpeername(2).
    pub fn name(&self, peer: u32, to: &mut Returned) -> Result {
        let getname = self.ops().getname.ok_or(EOPNOTSUPP)?;
        // SAFETY: There is room for any name.
        let bytes = unsafe { getname(self.raw(), to.name.as_mut_ptr().cast(), peer as c_int) };
        to_result(bytes).map(|()| to.head.name_bytes.set(bytes as u32))
    }

    /// sendmsg(2).
    pub fn send(&self, name: &[u8], control: &mut [u8], data: &[u8], flags: u32) -> Result<usize> {
        let mut m = c::msghdr {
            msg_namelen: name_length(name)?,
            msg_controllen: control.len(),
            msg_flags: flags | c::MSG_DONTWAIT | c::MSG_NOSIGNAL,
            ..Default::default()
        };
        if !name.is_empty() {
            m.msg_name = name.as_ptr().cast_mut().cast();
        }
        if !control.is_empty() {
            m.__bindgen_anon_1.msg_control = control.as_mut_ptr().cast();
        }
        let (iov_base, iov_len) = (data.as_ptr().cast_mut().cast(), data.len());
        let mut part = c::kvec { iov_base, iov_len };
        // SAFETY: The buffers have these lengths. The name and the data are only read.
        length(unsafe { c::kernel_sendmsg(self.raw(), &mut m, &mut part, 1, iov_len) } as isize)
    }

    /// recvmsg(2). With `scratch`, the control messages are written to this address of the caller, and `to` only gets their length.
    pub fn receive(&self, to: &mut Returned, scratch: Option<u64>, flags: u32) -> Result<usize> {
        let mut m = c::msghdr {
            msg_name: to.name.as_mut_ptr().cast(),
            msg_controllen: to.control.len(),
            ..Default::default()
        };
        if !to.control.is_empty() {
            let at = scratch.map_or(to.control.as_mut_ptr(), |at| at as *mut u8);
            m.__bindgen_anon_1.msg_control = at.cast();
            m.set_msg_control_is_user(scratch.is_some());
        }
        let (iov_base, iov_len) = (to.data.as_mut_ptr().cast(), to.data.len());
        let part = c::kvec { iov_base, iov_len };
        let flags = (flags & !c::MSG_WAITALL) | c::MSG_DONTWAIT;
        // SAFETY: The buffers have these lengths, and the kernel checks an address of the caller.
        let (result, left) = unsafe {
            c::iov_iter_kvec(&mut m.msg_iter, c::ITER_DEST, &part, 1, iov_len);
            let result = c::sock_recvmsg(self.raw(), &mut m, flags as c_int);
            (length(result as isize)?, c::iov_iter_count(&m.msg_iter))
        };
        let control = to.control.len().saturating_sub(m.msg_controllen);
        // With MSG_TRUNC, this may be less than the result.
        to.head.data_bytes.set(iov_len.saturating_sub(left) as u32);
        to.head.control_bytes.set(control as u32);
        to.head.name_bytes.set(m.msg_namelen as u32);
        to.head.flags_or_protocol.set(m.msg_flags);
        Ok(result)
    }

    /// setsockopt(2).
    pub fn set_option(&self, level: u32, option: u32, value: &mut [u8]) -> Result<usize> {
        let bytes = value.len().try_into()?;
        // SAFETY: The value has this length.
        length(unsafe {
            let at = c::KERNEL_SOCKPTR(value.as_mut_ptr().cast());
            c::do_sock_setsockopt(self.raw(), false, level as i32, option as i32, at, bytes)
        } as isize)
    }

    /// getsockopt(2), with the addresses of the value and of its length in the memory of the caller.
    pub fn get_option(&self, level: u32, option: u32, addresses: [u64; 2]) -> Result<usize> {
        // SAFETY: The kernel checks the addresses.
        length(unsafe {
            let [at, bytes] = addresses.map(|at| c::USER_SOCKPTR(at as *mut c_void));
            c::do_sock_getsockopt(self.raw(), false, level as i32, option as i32, at, bytes)
        } as isize)
    }
}

impl Held {
    /// The socket, if this is one.
    pub fn as_socket(&self) -> Option<&Sock> {
        // SAFETY: The file is referenced, and keeps its socket.
        unsafe { Sock::from_raw(c::sock_from_file(self.raw())) }
    }

    /// The same, if nobody else has it open.
    pub(super) fn unshared_socket(&self) -> Option<&Sock> {
        self.as_socket().filter(|_| self.references() <= 1)
    }

    /// The file of a descriptor that the caller passes in a message. It may have `O_PATH`.
    pub fn to_pass(fd: u32) -> Option<Self> {
        // SAFETY: The kernel checks the number, and the reference is ours.
        unsafe { NonNull::new(c::fget_raw(fd)).map(|f| Self::from_raw(f)) }
    }

    /// Closing a socket can wait until all is sent, as its user may want (`SO_LINGER`). If nobody else has this one open, nobody
    /// waits for that, so it is sent afterwards.
    pub fn close_without_waiting(&self) {
        if let Some(socket) = self.unshared_socket() {
            // SAFETY: It is open and locked.
            socket.locked(|sk| unsafe {
                // Without such a time, closing does not wait, and drops what was not sent.
                if (*sk).sk_lingertime != 0 {
                    c::sock_reset_flag(sk, c::SOCK_LINGER);
                }
            });
        }
    }
}
