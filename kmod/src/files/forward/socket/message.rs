// SPDX-License-Identifier: GPL-2.0-only

//! Messages through a proxy socket.

use super::arguments::Call;
use super::call::{Remote, FULL_MS};
use super::{joined, passed};
use crate::linux::{MSG_ERRQUEUE, MSG_FASTOPEN, MSG_PEEK, MSG_TRUNC, POLLIN, POLLOUT, POLLPRI};
use crate::proto::file::{ControlMessages, SocketOp, MAX_CONTROL_BYTES, MAX_MESSAGE_BYTES};
use crate::sys::fs::file::Held;
use crate::sys::net::message::{Incoming, Outgoing, Returned};
use crate::sys::net::proxy::ForwardedSocket;
use crate::sys::net::socket::abi;
use crate::sys::net::timeout::Timeout;
use crate::sys::prelude::*;

/// The most that one call sends. Its frame fits into 128 KiB: the kernel would round a little more up to twice as much, and clear it.
const MAX_SENT_BYTES: usize = 120 * 1024;
/// A timeout from which on it does not matter that the home waits, too, ms.
const PATIENT_MS: u32 = 100;

impl Remote<'_> {
    /// A call that has transferred something does not report the end of its connection. The next one does.
    pub(super) fn finish(self, done: usize, end: Result) -> Result<usize> {
        let is_lost = |e| [ECONNRESET, ETIMEDOUT, ECONNABORTED].contains(&e);
        let is_unreachable = |e| e == EHOSTUNREACH || e == ENETUNREACH;
        match end {
            // Clients connect again after this error, and give up after `EIO`.
            Err(e) if done == 0 && e == EIO && self.is_lost_connection() => return Err(ECONNRESET),
            Err(e) if done == 0 => return Err(e),
            Err(e) if is_lost(e) || is_unreachable(e) => self.0.keep_error(self.1, e),
            _ => {}
        }
        Ok(done)
    }

    /// Whether the socket is of a kind that has connections, and its home is gone.
    fn is_lost_connection(self) -> bool {
        const SOCK_SEQPACKET: u32 = 5;
        matches!(self.1.kind(), abi::SOCK_STREAM | SOCK_SEQPACKET)
            && (self.0.is_lost() || !crate::link::is_up(self.0.home))
    }

    /// sendmsg(2). It counts the bytes in `done`.
    pub(super) fn send(self, m: &mut Outgoing<'_>, length: usize, done: &mut usize) -> Result {
        let s = self.1;
        let is_stream = s.kind() == abi::SOCK_STREAM;
        let mut timeout = s.send_timeout(m.flags & abi::MSG_DONTWAIT != 0);
        let pending = s.take_error();
        if !is_stream && length > MAX_SENT_BYTES {
            return Err(EMSGSIZE);
        }
        let control = m.control.filter(|c| c.len() <= MAX_CONTROL_BYTES);
        let mut control: KVVec<u8> = joined(&[control.ok_or(ENOBUFS)?])?;
        let mut files = KVVec::new();
        let mut data = KVVec::of_zeros(length.min(MAX_SENT_BYTES))?;
        let mut got = Returned::new(0, 0)?;
        pending?;
        if s.is_unix() {
            passed::check(&mut control)?;
            passed::take(&mut control, &mut files, Held::to_pass)?;
        }
        loop {
            data.truncate(length.saturating_sub(*done));
            let taken = m.data.take(&mut data);
            if taken < data.len() {
                m.data.revert(taken);
                return Err(EFAULT);
            }
            if *done > 0 {
                control.clear();
                files.clear();
                m.flags &= !MSG_FASTOPEN;
            }
            let mut call = Call::with(m.flags & !(abi::MSG_SPLICE_PAGES | abi::MSG_ZEROCOPY));
            if taken < length.saturating_sub(*done) {
                call.flags = (call.flags | abi::MSG_MORE) & !abi::MSG_EOR;
            }
            (call.name, call.control, call.data, call.files) = (m.name, &control, &data, &files);
            let sent = self.call(SocketOp::Send, &call, &mut got);
            m.data.revert(taken.saturating_sub(sent.unwrap_or(0)));
            // TCP Fast Open has begun to connect, for which the home does not wait.
            if (sent == Err(EINPROGRESS) || sent == Err(EALREADY)) && !timeout.is_over() {
                let ended = self.wait(POLLOUT, &mut timeout);
                ended.map_err(|e| if e == EAGAIN { EINPROGRESS } else { e })?;
                timeout.check_signals()?;
                continue;
            }
            if sent != Err(EAGAIN) {
                *done = done.saturating_add(sent?);
                if *done >= length || !is_stream {
                    return Ok(());
                }
                continue;
            }
            match s.is_unix() && !is_stream {
                true => timeout.pause(FULL_MS)?,
                false => self.wait(POLLOUT, &mut timeout)?,
            }
            if *done == 0 {
                s.take_error()?;
            } else if s.has_error() {
                return Ok(());
            }
        }
    }

    /// recvmsg(2). It counts the bytes in `done`.
    pub(super) fn receive(
        self,
        mut m: Incoming<'_>,
        length: usize,
        flags: u32,
        done: &mut usize,
    ) -> Result {
        let (s, has) = (self.1, |flag: u32| flags & flag != 0);
        let (is_stream, wants_data) = (s.kind() == abi::SOCK_STREAM, !has(MSG_ERRQUEUE));
        let has_pieces = is_stream && wants_data;
        let least = match has_pieces && !has(abi::MSG_OOB) {
            true if has(MSG_PEEK) && s.is_unix() => 1,
            true if has(abi::MSG_WAITALL) => usize::MAX,
            // splice(2) from TCP takes what is there.
            true if s.is_unix() || m.data().is_of_user() => s.least_bytes(),
            _ => 1,
        };
        let mut timeout = s.receive_timeout(has(abi::MSG_DONTWAIT));
        let control_room = m.control_room().min(MAX_CONTROL_BYTES);
        let mut got = Returned::new(length.min(MAX_MESSAGE_BYTES), control_room)?;
        let reads_stream = is_stream && length > 0;
        // Urgent data ends a call that has bytes. It wakes it once for each piece, because it may overtake other data.
        let mut urgent = 0;
        loop {
            // A stream has its data before its error.
            if wants_data && !is_stream {
                s.take_error()?;
            }
            // A stream keeps its bytes if the buffer is invalid from its start.
            let is_unwritable = reads_stream && !has(MSG_TRUNC) && !m.data().is_writable(1);
            let waits = wants_data && *done < least && !timeout.is_over();
            let before = u32::try_from(*done)?.to_le_bytes();
            let mut call = Call::with(flags | if is_unwritable { MSG_PEEK } else { 0 });
            if *done > 0 && !is_unwritable {
                call.data = &before;
            }
            call.option = (waits && timeout >= Timeout::of_ms(PATIENT_MS)).into();
            got.data.truncate(length.saturating_sub(*done));
            let result = self.call(SocketOp::Receive, &call, &mut got);
            let is_empty = result == Ok(0) || result == Err(EAGAIN);
            if wants_data && reads_stream && is_empty && s.has_error() {
                return if *done > 0 { Ok(()) } else { s.take_error() };
            }
            if result == Err(EAGAIN) && waits {
                // TCP reports only `SO_RCVLOWAT` unread bytes, and fewer may be missing. After a peek, it reports the old ones.
                let has_no_event = !s.is_unix() && (s.least_bytes() > 1 || has(MSG_PEEK));
                let events = POLLIN | abi::EPOLLRDHUP | core::mem::take(&mut urgent);
                let woken = match *done > 0 && has_no_event {
                    true => timeout.pause(PATIENT_MS),
                    false => self.wait(events, &mut timeout),
                };
                // A unix socket gives no control messages to a call that a signal ends.
                if s.is_unix() && woken.is_err_and(|e| e != EAGAIN) {
                    m.clear_control();
                }
                woken?;
                continue;
            }
            let (bytes, [name, control, data]) = (result?, got.parts());
            if bytes == 0 && *done > 0 {
                return Ok(());
            }
            if is_unwritable && !data.is_empty() || m.data().put(data) != data.len() {
                return Err(EFAULT);
            }
            m.set_name(name);
            *done = done.saturating_add(bytes);
            urgent = POLLPRI;
            // A caller that gets less than it has asked for may believe that there is no more, and wait for an edge.
            let is_full = bytes == MAX_MESSAGE_BYTES && control.is_empty();
            let goes_on = *done < least || is_full && has_pieces;
            // A call gets the control messages of its last piece, and a piece with files is the last one.
            replace_control(&mut m, &mut got, has(abi::MSG_CMSG_CLOEXEC));
            if !goes_on || !got.files.is_empty() || bytes == 0 || *done >= length {
                return Ok(());
            }
        }
    }
}

/// Gives the caller the flags, the control messages and the files of a piece.
fn replace_control(m: &mut Incoming<'_>, got: &mut Returned, cloexec: bool) {
    m.clear_control();
    m.add_flags(got.head.flags_or_protocol.get() & !abi::MSG_CMSG_COMPAT);
    let (control, files) = got.passed();
    let has_files = !files.is_empty() && passed::install(control, files, cloexec).is_ok();
    for (kind, data) in ControlMessages(control) {
        match kind {
            passed::RIGHTS if !has_files => m.add_flags(abi::MSG_CTRUNC),
            _ => m.add_control(kind, data),
        }
    }
}
