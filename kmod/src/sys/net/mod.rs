// SPDX-License-Identifier: GPL-2.0-only

//! Stream sockets that ssid has connected and handed down: plain TCP, or with kernel TLS.

mod gate;
pub mod genl;
pub mod listener;
pub mod message;
mod namespace;
pub mod network;
pub mod proxy;
pub mod socket;
mod tcp;
pub mod timeout;

use self::socket::Sock;
use self::tcp::Tcp;
use crate::sys::c;
use crate::sys::prelude::*;
use core::ptr::NonNull;
use kernel::alloc::Allocator;
use kernel::bindings;
use kernel::error::to_result;
use kernel::sync::atomic::{Acquire, Atomic, Full, Relaxed};

/// A send that waits for room returns after this time, so that its thread can check its state.
const SEND_MS: u32 = 1_000;
/// Number of unsent bytes from which on a socket takes no more data. An urgent frame can overtake frames in the queue
/// of the link, but not bytes in the socket.
const UNSENT_BYTES: u32 = 128 * 1024;
/// Maximum size of a TLS record.
const RECORD_BYTES: usize = 16 * 1024;

const SOL_TLS: c_int = c::SOL_TLS as c_int;
const TLS_GET_RECORD_TYPE: c_int = c::TLS_GET_RECORD_TYPE as c_int;
const RECORD_ALERT: u8 = 21;
const RECORD_DATA: u8 = 23;
const ALERT_CLOSE_NOTIFY: u8 = 0;

/// The module parameter `next` of test builds: whether the module behaves like the next release.
#[cfg(SSI_BENCH)]
pub fn speaks_next() -> bool {
    // SAFETY: The parameter does not change while the module is loaded.
    unsafe { c::ssi_next != 0 }
}

/// The module parameter `renew` of test builds: the number of TLS records after which a socket is replaced; 0: the
/// default.
#[cfg(SSI_BENCH)]
pub fn renew_records() -> u32 {
    // SAFETY: The parameter does not change while the module is loaded.
    unsafe { c::ssi_renew_records }
}

/// Whether a send may wait for room.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    /// It may wait, for a limited time.
    Yes,
    /// It must not wait.
    No,
}

/// A connected TCP socket that belongs to the module. Dropping it ends the connection.
///
/// # Invariants
///
/// The pointer is a socket with a TCP `sk`, and this owns a reference to its file.
pub struct Socket {
    raw: NonNull<bindings::socket>,
    shut: Atomic<bool>,
    /// Number of TLS records sent; never too low.
    sent: Atomic<u64>,
    /// Number of TLS records received; an estimate.
    received: Atomic<u64>,
}

// SAFETY: Sockets have locks of their own.
unsafe impl Send for Socket {}
// SAFETY: As above.
unsafe impl Sync for Socket {}

impl Socket {
    /// The socket behind a file descriptor of the caller.
    ///
    /// # Errors
    /// `EBADF`, `ENOTSOCK`; `EPROTOTYPE` if it is not TCP; `ENOTCONN` if it is not connected.
    pub fn from_fd(fd: i32) -> Result<Self> {
        let mut err: c_int = 0;
        // SAFETY: `err` is valid for writes.
        let raw = unsafe { bindings::sockfd_lookup(fd, &mut err) };
        let Some(raw) = NonNull::new(raw) else {
            to_result(err)?;
            return Err(EBADF);
        };
        // INVARIANT: sockfd_lookup() has taken a reference to the file for us. Only drop() is called before it is known
        // that this is TCP.
        let s = Self {
            raw,
            shut: Atomic::new(false),
            sent: Atomic::new(0),
            received: Atomic::new(0),
        };
        let tcp = s.tcp().ok_or(EPROTOTYPE)?;
        if !tcp.is_established() {
            return Err(ENOTCONN);
        }
        tcp.adopt(SEND_MS, UNSENT_BYTES);
        Ok(s)
    }

    fn tcp(&self) -> Option<Tcp<'_>> {
        // SAFETY: Its file is referenced.
        Tcp::of(unsafe { Sock::from_raw(self.raw.as_ptr()) }?)
    }

    /// Ends the connection in both directions. All tasks that wait in it return.
    pub fn shut(&self) {
        if self.shut.xchg(true, Full) {
            return;
        }
        // SAFETY: Valid by the invariant.
        unsafe {
            bindings::kernel_sock_shutdown(
                self.raw.as_ptr(),
                bindings::sock_shutdown_cmd_SHUT_RDWR,
            );
        }
    }

    /// Whether this side has ended the connection.
    pub fn is_shut(&self) -> bool {
        self.shut.load(Acquire)
    }

    /// Moves the socket out of the memory cgroup of the task that opened it. Returns false while it holds memory. No
    /// frame may be half sent.
    pub fn leave_cgroup(&self) -> bool {
        // SAFETY: It is TCP by the invariant.
        unsafe { c::ssi_sock_leave_cgroup(self.raw.as_ptr()) != 0 }
    }

    /// The numbers of TLS records sent (an upper bound) and received (an estimate).
    pub fn records(&self) -> (u64, u64) {
        (self.sent.load(Relaxed), self.received.load(Relaxed))
    }

    /// Sends the bytes of `a`, then those of `b`. Returns how many bytes the socket has taken.
    ///
    /// # Errors
    /// `EAGAIN` when there was no room; the error that broke the connection.
    pub fn send(&self, a: &[u8], b: &[u8], wait: Wait) -> Result<usize> {
        let len = a.len().checked_add(b.len()).ok_or(EINVAL)?;
        if len > RECORD_BYTES {
            self.tcp().ok_or(EPROTOTYPE)?.open_window(len as u32);
        }
        let part = |p: &[u8]| bindings::kvec {
            iov_base: p.as_ptr().cast_mut().cast(),
            iov_len: p.len(),
        };
        let mut parts = [part(a), part(b)];
        // SAFETY: All zeroes is a valid `msghdr`: no address, no control data.
        let mut m: bindings::msghdr = unsafe { core::mem::zeroed() };
        m.msg_flags = bindings::MSG_NOSIGNAL;
        if wait == Wait::No {
            m.msg_flags |= bindings::MSG_DONTWAIT;
        }
        // SAFETY: The socket is valid; the parts describe `len` readable bytes and are only read.
        let r = unsafe {
            bindings::kernel_sendmsg(self.raw.as_ptr(), &mut m, parts.as_mut_ptr(), 2, len)
        };
        let n = match usize::try_from(r) {
            Ok(n) => n,
            Err(_) => return Err(Error::from_errno(r)),
        };
        self.sent.add((n / RECORD_BYTES + 1) as i64 as u64, Relaxed);
        Ok(n)
    }

    /// Appends received bytes to `buf`, as far as it has capacity: at least `least`, and at most `most`.
    ///
    /// # Errors
    /// `ENODATA` when the peer has ended the connection while `buf` is empty, otherwise `ECONNRESET`; `EPROTO` for a TLS
    /// record that is neither data nor the end; `EINVAL` when there is no capacity; the error that broke the connection.
    pub fn receive<A: Allocator>(&self, buf: &mut Vec<u8, A>, least: usize, most: usize) -> Result {
        let (least, most) = (buf.len() + least, buf.len() + most);
        if least > most || most > buf.capacity() {
            return Err(EINVAL);
        }
        let flags = if least == most {
            bindings::MSG_WAITALL as c_int
        } else {
            0
        };
        while buf.len() < least {
            let done = buf.len();
            let ended = if done == 0 { ENODATA } else { ECONNRESET };
            // Room for a header of 16 bytes and the type of the TLS record.
            let mut control = [0u64; 4];
            // SAFETY: All zeroes is a valid `msghdr`.
            let mut m: bindings::msghdr = unsafe { core::mem::zeroed() };
            m.__bindgen_anon_1.msg_control = control.as_mut_ptr().cast();
            m.msg_controllen = size_of_val(&control) as _;
            let room = most - done;
            let mut part = bindings::kvec {
                iov_base: buf.spare_capacity_mut().as_mut_ptr().cast(),
                iov_len: room,
            };
            // SAFETY: The socket is valid. The part lies within the capacity; it and control are valid for writes until
            // the call returns.
            let r = unsafe {
                bindings::kernel_recvmsg(self.raw.as_ptr(), &mut m, &mut part, 1, room, flags)
            };
            let n = match usize::try_from(r) {
                Ok(0) => return Err(ended),
                Ok(n) => n.min(room),
                Err(_) if r == EAGAIN.to_errno() || r == EINTR.to_errno() => continue,
                Err(_) => return Err(Error::from_errno(r)),
            };
            // SAFETY: `n` bytes were written behind the end.
            unsafe { buf.inc_len(n) };
            match record_type(&control) {
                None | Some(RECORD_DATA) => {}
                Some(RECORD_ALERT) if buf.get(done + 1) == Some(&ALERT_CLOSE_NOTIFY) => {
                    return Err(ended);
                }
                Some(_) => return Err(EPROTO),
            }
            self.received
                .add((n / RECORD_BYTES + 1) as i64 as u64, Relaxed);
        }
        Ok(())
    }
}

/// The type of the TLS record in a control buffer: `struct cmsghdr` and one byte.
fn record_type(control: &[u64; 4]) -> Option<u8> {
    let [_, level_and_type, value, _] = *control;
    let level = level_and_type as u32 as c_int;
    let kind = (level_and_type >> 32) as u32 as c_int;
    (level == SOL_TLS && kind == TLS_GET_RECORD_TYPE).then_some(value as u8)
}

impl Drop for Socket {
    fn drop(&mut self) {
        // SAFETY: The reference is ours, and is released once. A socket that turned out not to be TCP is not shut down.
        unsafe {
            if self.tcp().is_some() {
                self.shut();
            }
            bindings::fput((*self.raw.as_ptr()).file);
        }
    }
}
