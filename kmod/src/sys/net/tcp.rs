// SPDX-License-Identifier: GPL-2.0-only

//! The windows and queues of TCP sockets.

use super::socket::Sock;
use super::timeout::Timeout;
use crate::proto::file::MAX_MESSAGE_BYTES;
use crate::sys::c;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;

/// For how many calls a socket has room: one is answered, two are sent ahead, and the peer sends the others meanwhile.
const CALLS_IN_WINDOW: usize = 6;
/// Most segments that an idle connection sends at once.
const IDLE_SEGMENTS: u32 = 64;

/// A TCP socket of this node. Not MPTCP, which has other queues: nothing of its streams is sent ahead.
pub(super) struct Tcp<'a>(&'a Sock);

impl<'a> Tcp<'a> {
    pub(super) fn of(socket: &'a Sock) -> Option<Self> {
        let is_proxy = socket.ops().family == c::PF_UNSPEC as c_int;
        // SAFETY: It is open.
        (!is_proxy && unsafe { c::sk_is_tcp(socket.sk()) }).then_some(Self(socket))
    }

    fn locked<T>(&self, f: impl FnOnce(*mut c::sock, *mut c::tcp_sock) -> T) -> T {
        self.0.locked(|sk| f(sk, sk.cast()))
    }

    pub(super) fn is_established(&self) -> bool {
        self.0.state() == c::TCP_ESTABLISHED
    }

    /// Makes the socket the module's own. Its allocations do not wait for I/O, and do not use `current->task_frag`. A send waits
    /// for at most `send_ms` at a time, and the socket holds at most `unsent` unsent bytes.
    pub(super) fn adopt(&self, send_ms: u32, unsent: u32) {
        // SAFETY: It is TCP.
        unsafe { c::tcp_sock_set_nodelay(self.0.sk()) };
        // One task may use the links of two peers. So lockdep must tell them from the sockets of users.
        let class = kernel::static_lock_class!();
        // SAFETY: It is TCP, and locked.
        self.locked(|sk, tp| unsafe {
            (*sk).sk_allocation = c::GFP_NOIO | c::__GFP_NOWARN;
            (*sk).sk_use_task_frag = false;
            (&raw mut (*sk).sk_sndtimeo).write_volatile(Timeout::of_ms(send_ms).0);
            (&raw mut (*sk).sk_rcvtimeo).write_volatile(c::MAX_SCHEDULE_TIMEOUT);
            (&raw mut (*tp).notsent_lowat).write_volatile(unsent);
            c::ssi_sock_set_class(sk, class.as_ptr());
        });
    }

    /// Opens the congestion window for `bytes`, if nothing is under way, and up to the size at which the network was last found
    /// full. Otherwise the kernel starts with ten segments after every pause, and a stopped process waits for several round trips
    /// more.
    pub(super) fn open_window(&self, bytes: u32) {
        // SAFETY: It is TCP, and locked.
        self.locked(|sk, tp| unsafe {
            if !self.is_established() || (*tp).packets_out != 0 {
                return;
            }
            let now = c::get_jiffies_64() as u32;
            let most = c::tcp_current_ssthresh(sk).min((*tp).snd_cwnd_clamp);
            let needed = bytes
                .checked_div((*tp).mss_cache)
                .unwrap_or(bytes)
                .saturating_add(2);
            let segments = needed.min(IDLE_SEGMENTS).min(most);
            if segments > c::tcp_snd_cwnd(tp) {
                c::tcp_snd_cwnd_set(tp, segments);
                (*tp).snd_cwnd_stamp = now;
            }
            // Otherwise it counts as idle, and is reset.
            (*tp).lsndtime = now;
        });
    }
}

impl Held {
    /// Prepares a TCP socket for a reader that takes `bytes` at a time. Returns how many bytes wait in it; 0 for any other file.
    ///
    /// The kernel fits the buffer to the way from the peer, and knows nothing of the way to the reader. It grows here under the same
    /// conditions as there.
    pub fn prefetch(&self, bytes: usize) -> usize {
        let Some(tcp) = self.as_socket().and_then(Tcp::of) else {
            return 0;
        };
        let window = CALLS_IN_WINDOW.saturating_mul(bytes.min(MAX_MESSAGE_BYTES)) as c_int;
        // SAFETY: It is TCP, and locked.
        tcp.locked(|sk, tp| unsafe {
            let buffer = c::tcp_space_from_win(sk, window).min(c::ssi_sock_max_rcvbuf(sk));
            if buffer > (*sk).sk_rcvbuf {
                let window = c::tcp_win_from_space(sk, buffer) as u32;
                (&raw mut (*sk).sk_rcvbuf).write_volatile(buffer);
                (&raw mut (*tp).window_clamp).write_volatile(window);
            }
            c::tcp_inq(sk).max(0) as usize
        })
    }

    /// How many bytes wait in an established TCP connection, unless a call on it may take long. A process that also has the socket
    /// can hold its lock for any time, in a page fault.
    pub fn waiting_if_unshared(&self) -> Option<usize> {
        let tcp = Tcp::of(self.unshared_socket()?)?;
        // SAFETY: It is open.
        if unsafe { c::sock_owned_by_user_nocheck(tcp.0.sk()) } || tcp.0.has_memory_limit() {
            return None;
        }
        // SAFETY: It is TCP, and locked.
        tcp.locked(|sk, tp| unsafe {
            let is_plain = tcp.is_established() && (*tp).urg_data == 0 && !c::inet_csk_has_ulp(sk);
            is_plain.then(|| c::tcp_inq(sk))?.try_into().ok()
        })
    }

    /// How many unread bytes come before the mark of urgent data, if this is a TCP socket with one.
    pub fn urgent_offset(&self) -> Option<u32> {
        let tcp = Tcp::of(self.as_socket()?)?;
        // SAFETY: It is TCP, and locked.
        tcp.locked(|_, tp| unsafe {
            ((*tp).urg_data != 0).then_some((*tp).urg_seq.wrapping_sub((*tp).copied_seq))
        })
    }

    /// Appends the bytes that wait in a TCP socket after `skipped` others, as far as `to` has capacity. `MSG_PEEK` would not do: it
    /// takes an error away, and moves the offset of `SO_PEEK_OFF`.
    pub fn copy_waiting(&self, skipped: usize, to: &mut KVVec<u8>) {
        if let Some(tcp) = self.as_socket().and_then(Tcp::of) {
            let spare = to.spare_capacity_mut();
            let (room, at) = (spare.len().min(MAX_MESSAGE_BYTES), spare.as_mut_ptr());
            // SAFETY: It is TCP, and locked. The C side writes at most `room` bytes, and returns their number.
            tcp.locked(|sk, _| unsafe {
                let bytes = c::ssi_sock_copy_waiting(sk, skipped as u32, at.cast(), room as u32);
                to.inc_len(bytes as usize);
            });
        }
    }
}
