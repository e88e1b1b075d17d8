// SPDX-License-Identifier: GPL-2.0-only

//! Stream sockets that ssid has connected and handed down: plain TCP, or with kernel TLS.

pub mod ends;
pub mod filter;
pub mod gate;
pub mod genl;
mod inet;
pub mod listener;
pub mod message;
pub mod named;
pub mod namespace;
pub mod network;
pub mod ports;
pub mod proxy;
pub mod socket;
mod tcp;
pub mod timeout;

use self::socket::Sock;
use self::tcp::Tcp;
use crate::sys::c;
use crate::sys::fs::file::{length, Held};
use crate::sys::prelude::*;
use kernel::alloc::Allocator;
use kernel::sync::atomic::{Acquire, Atomic, Full, Relaxed};

/// A send that waits for room returns after this time, so that its thread can check its state.
const SEND_MS: u32 = 1_000;
/// Number of unsent bytes from which on a socket takes no more data. An urgent frame can overtake frames in the queue
/// of the link, but not bytes in the socket.
const UNSENT_BYTES: u32 = 128 * 1024;
/// Maximum size of a TLS record.
const RECORD_BYTES: usize = 16 * 1024;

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
/// The file is a socket with a TCP `sk`.
pub struct Socket {
    file: Held,
    shut: Atomic<bool>,
    /// Number of TLS records sent; never too low.
    sent: Atomic<u64>,
    /// Number of TLS records received; an estimate.
    received: Atomic<u64>,
}

impl Socket {
    /// The socket behind a file descriptor of the caller.
    ///
    /// # Errors
    /// `EBADF`, `ENOTSOCK`; `EPROTOTYPE` if it is not TCP; `ENOTCONN` if it is not connected.
    pub fn from_fd(fd: i32) -> Result<Self> {
        let file = Held::of_caller(fd as u32).ok_or(EBADF)?;
        Tcp::of(file.as_socket().ok_or(ENOTSOCK)?).ok_or(EPROTOTYPE)?;
        // INVARIANT: That was just checked.
        let s = Self {
            file,
            shut: Atomic::new(false),
            sent: Atomic::new(0),
            received: Atomic::new(0),
        };
        let tcp = Tcp::of(s.sock()).filter(Tcp::is_established);
        tcp.ok_or(ENOTCONN)?.adopt(SEND_MS, UNSENT_BYTES);
        Ok(s)
    }

    fn sock(&self) -> &Sock {
        // SAFETY: By the invariant, the file keeps such a socket. The type is transparent.
        unsafe { &*c::sock_from_file(self.file.raw()).cast() }
    }

    /// Ends the connection in both directions. All tasks that wait in it return.
    pub fn shut(&self) {
        if !self.shut.xchg(true, Full) {
            let _ = self.sock().shutdown(c::SHUT_RDWR);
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
        unsafe { c::ssi_sock_leave_cgroup(self.sock().raw()) != 0 }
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
            let tcp = Tcp::of(self.sock()).ok_or(EPROTOTYPE)?;
            tcp.open_window(len as u32);
        }
        let part = |p: &[u8]| c::kvec {
            iov_base: p.as_ptr().cast_mut().cast(),
            iov_len: p.len(),
        };
        let mut parts = [part(a), part(b)];
        let mut m = c::msghdr::default();
        m.msg_flags |= c::MSG_NOSIGNAL;
        if wait == Wait::No {
            m.msg_flags |= c::MSG_DONTWAIT;
        }
        // SAFETY: The socket is valid; the parts describe `len` readable bytes and are only read.
        let r = unsafe { c::kernel_sendmsg(self.sock().raw(), &mut m, parts.as_mut_ptr(), 2, len) };
        let n = length(r as isize)?;
        self.sent
            .add((n / RECORD_BYTES).saturating_add(1) as u64, Relaxed);
        Ok(n)
    }

    /// Appends received bytes to `buf`, as far as it has capacity: at least `least`, and at most `most`.
    ///
    /// # Errors
    /// `ENODATA` when the peer has ended the connection while `buf` is empty, otherwise `ECONNRESET`; `EPROTO` for a TLS
    /// record that is neither data nor the end; `EINVAL` when there is no capacity; the error that broke the connection.
    pub fn receive<A: Allocator>(&self, buf: &mut Vec<u8, A>, least: usize, most: usize) -> Result {
        let [least, most] = [least, most].map(|more| buf.len().saturating_add(more));
        if least > most || most > buf.capacity() {
            return Err(EINVAL);
        }
        let flags = if least == most {
            c::MSG_WAITALL as c_int
        } else {
            0
        };
        while buf.len() < least {
            let done = buf.len();
            let ended = if done == 0 { ENODATA } else { ECONNRESET };
            // Room for a header of 16 bytes and the type of the TLS record.
            let mut control = [0u64; 4];
            let mut m = c::msghdr::default();
            m.__bindgen_anon_1.msg_control = control.as_mut_ptr().cast();
            m.msg_controllen = size_of_val(&control);
            let room = most.saturating_sub(done);
            let mut part = c::kvec {
                iov_base: buf.spare_capacity_mut().as_mut_ptr().cast(),
                iov_len: room,
            };
            // SAFETY: The socket is valid. The part lies within the capacity; it and control are valid for writes until
            // the call returns.
            let r =
                unsafe { c::kernel_recvmsg(self.sock().raw(), &mut m, &mut part, 1, room, flags) };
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
                Some(RECORD_ALERT)
                    if buf.get(done.saturating_add(1)) == Some(&ALERT_CLOSE_NOTIFY) =>
                {
                    return Err(ended);
                }
                Some(_) => return Err(EPROTO),
            }
            self.received
                .add((n / RECORD_BYTES).saturating_add(1) as u64, Relaxed);
        }
        Ok(())
    }
}

/// The type of the TLS record in a control buffer: `struct cmsghdr` and one byte.
fn record_type(control: &[u64; 4]) -> Option<u8> {
    let [_, level_and_type, value, _] = *control;
    let kind = (level_and_type as u32, (level_and_type >> 32) as u32);
    (kind == (c::SOL_TLS, c::TLS_GET_RECORD_TYPE)).then_some(value as u8)
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.shut();
    }
}
