// SPDX-License-Identifier: GPL-2.0-only

//! The system calls on a proxy socket.

use super::arguments::Call;
use super::call::{Remote, FULL_MS};
use super::{put, IFCONF_BYTES};
use crate::files::forward::guest::Proxy;
use crate::linux::{POLLIN, POLLOUT, SIGPIPE};
use crate::proto::file::{Attr, SocketOp, MAX_CONTROL_BYTES};
use crate::sys::fs::file::{raise, user_read, Forwarded};
use crate::sys::net::filter::{INSTRUCTION_BYTES, MAX_FILTER_BYTES};
use crate::sys::net::message::{Incoming, OptionValue, Outgoing, Returned};
use crate::sys::net::proxy::{Blank, ForwardedSocket, ProxySocket, STAMPS};
use crate::sys::net::socket::{abi, umask};
use crate::sys::prelude::*;
use crate::sys::task::user_write;
use kernel::page::PAGE_SIZE;
use kernel::sync::atomic::Relaxed;
use zerocopy::{FromBytes, IntoBytes};

/// Options that contain addresses in the memory of the process, or lead to some.
const UNSETTABLE: [u32; 4] = [
    abi::SO_ZEROCOPY,
    abi::SO_ATTACH_BPF,
    abi::SO_ATTACH_REUSEPORT_CBPF,
    abi::SO_ATTACH_REUSEPORT_EBPF,
];
const UNREADABLE: [(u32, u32); 2] = [
    (abi::SOL_TCP, abi::TCP_ZEROCOPY_RECEIVE),
    (abi::SOL_MPTCP, abi::MPTCP_FULL_INFO),
];
/// `NETLINK_LIST_MEMBERSHIPS` returns the length of its whole value, and as many words of it as fit.
const MEMBERSHIPS: (u32, u32) = (270, 9);

fn with_value((level, option): (u32, u32), data: &[u8]) -> Call<'_> {
    Call {
        option,
        data,
        ..Call::with(level)
    }
}

/// `value` is a `struct sock_fprog` of the caller.
fn set_filter(socket: Remote<'_>, value: &[u8]) -> Result<usize> {
    let [count, at] = <[u64; 2]>::read_from_bytes(value).or(Err(EINVAL))?;
    let bytes = usize::from(count as u16).saturating_mul(INSTRUCTION_BYTES);
    // The home refuses an empty program in the same way.
    let bytes = if at == 0 || bytes > MAX_FILTER_BYTES {
        0
    } else {
        bytes
    };
    if bytes > MAX_CONTROL_BYTES {
        return Err(EOPNOTSUPP);
    }
    let (mut program, mut got) = (KVVec::of_zeros(bytes)?, Returned::new(bytes, 0)?);
    user_read(&mut program, at)?;
    socket.call(SocketOp::SetFilter, &with_value((0, 0), &program), &mut got)
}

/// `at` is the address of a `struct ifconf` of the caller.
#[inline(never)]
fn list_interfaces(socket: Remote<'_>, at: u64) -> Result<usize> {
    let mut head = [0u64; 2];
    user_read(head.as_mut_bytes(), at)?;
    let [room, to] = head;
    let wanted = usize::try_from(room as i32).unwrap_or(0);
    let room = wanted.min(MAX_CONTROL_BYTES - IFCONF_BYTES);
    head = [room as u64, u64::from(to != 0)];
    let call = with_value((0, abi::SIOCGIFCONF), head.as_bytes());
    let mut got = Returned::new(IFCONF_BYTES.saturating_add(room), 0)?;
    socket.call(SocketOp::Ioctl, &call, &mut got)?;
    let [.., value] = got.parts();
    let ([length, ..], list) = <[u32; 4]>::read_from_prefix(value).or(Err(EIO))?;
    if to != 0 {
        let list = list.get(..length as usize).ok_or(EIO)?;
        // The caller would take a part of the list for all of it.
        let with_next = list.len().saturating_add(abi::SSI_IFREQ_BYTES);
        if room < with_next && with_next <= wanted {
            return Err(ENOBUFS);
        }
        user_write(to, list)?;
    }
    user_write(at, length.as_bytes()).map(|()| 0)
}

impl ForwardedSocket for Proxy {
    fn bind(&self, s: &ProxySocket, name: &[u8]) -> Result<usize> {
        // A new unix socket has a file.
        Remote(self, s).named(SocketOp::Bind, name, umask())
    }

    fn connect(&self, s: &ProxySocket, name: &[u8], nonblocking: bool) -> Result<usize> {
        let attempt = || Remote(self, s).named(SocketOp::Connect, name, 0);
        let mut timeout = s.send_timeout(nonblocking);
        s.forget_peer();
        let mut result = attempt();
        while result == Err(EAGAIN) && !timeout.is_over() {
            timeout.pause(FULL_MS)?;
            result = attempt();
        }
        if result == Err(EINPROGRESS) && timeout.is_over() {
            self.watch_for_room();
        }
        // It may go on with an attempt that a signal has interrupted.
        if result != Err(EINPROGRESS) && result != Err(EALREADY) || timeout.is_over() {
            return result;
        }
        let ended = Remote(self, s).wait(POLLOUT, &mut timeout);
        ended.map_err(|e| if e == EAGAIN { EINPROGRESS } else { e })?;
        // Also after an error, so that the home notes the end of the attempt.
        s.take_error().and(attempt())
    }

    fn accept(&self, s: &ProxySocket, new: Blank<'_>, nonblocking: bool) -> Result<usize> {
        let mut timeout = s.receive_timeout(nonblocking);
        let mut got = Returned::new(size_of::<Attr>(), 0)?;
        let call = Call::with(match timeout.is_over() {
            true => abi::MSG_DONTWAIT,
            false => 0,
        });
        while let Err(e) = Remote(self, s).call(SocketOp::Accept, &call, &mut got) {
            if e != EAGAIN || timeout.is_over() {
                return Err(e);
            }
            Remote(self, s).wait(POLLIN, &mut timeout)?;
        }
        let ([peer, ..], protocol) = (got.parts(), got.head.flags_or_protocol.get());
        let proxy = self.opened(got.head.accepted.get(), 0)?;
        let new = new.attach(proxy.clone(), (s.family(), protocol), peer);
        let new = new.inspect_err(|_| proxy.closed())?;
        new.set_facts(&got.head.facts);
        new.set_attributes(&got);
        Ok(0)
    }

    fn plain(&self, s: &ProxySocket, op: SocketOp, argument: u32) -> Result<usize> {
        let mut got = Returned::new(size_of::<Attr>(), 0)?;
        let result = Remote(self, s).call(op, &Call::with(argument), &mut got);
        s.set_attributes(&got);
        result
    }

    fn name(&self, s: &ProxySocket, peer: u32, to: &mut [u8]) -> Result<usize> {
        // accept(2) asks with 2, and gets the name in any state. getpeername(2) fails after a reset.
        if let Some(name) = s.peer().filter(|_| peer == 2) {
            return put(to, name).map(|_| name.len());
        }
        let mut got = Returned::new(0, 0)?;
        Remote(self, s).call(SocketOp::Name, &Call::with(peer), &mut got)?;
        let [name, ..] = got.parts();
        put(to, name).map(|_| name.len())
    }

    fn events(&self, s: &ProxySocket, wanted: u32, notify: bool) -> u32 {
        Remote(self, s).events(wanted, notify).0
    }

    fn send(&self, s: &ProxySocket, mut m: Outgoing<'_>, length: usize) -> Result<usize> {
        let mut done = 0;
        let end = Remote(self, s).send(&mut m, length, &mut done);
        let signals = s.kind() == abi::SOCK_STREAM && m.flags & abi::MSG_NOSIGNAL == 0;
        if end == Err(EPIPE) && done == 0 && signals {
            raise(SIGPIPE);
        }
        let sent = Remote(self, s).finish(done, end);
        if sent == Err(EAGAIN) || sent.is_ok_and(|bytes| bytes < length) {
            self.watch_for_room();
        }
        sent
    }

    fn receive(&self, s: &ProxySocket, m: Incoming<'_>, room: usize, flags: u32) -> Result<usize> {
        let mut done = 0;
        let end = Remote(self, s).receive(m, room, flags, &mut done);
        Remote(self, s).finish(done, end)
    }

    fn set_option(&self, s: &ProxySocket, option: (u32, u32), to: &OptionValue) -> Result<usize> {
        if matches!(option, (abi::SOL_SOCKET, name) if UNSETTABLE.contains(&name)) {
            return Err(EOPNOTSUPP);
        }
        // Their values are short, and the kernel ignores the rest.
        let may_cut = matches!(option.0, abi::SOL_SOCKET | abi::SOL_TCP);
        let (value, mut got) = (to.read(MAX_CONTROL_BYTES, may_cut)?, Returned::new(0, 0)?);
        if option == (abi::SOL_SOCKET, abi::SO_ATTACH_FILTER) {
            return set_filter(Remote(self, s), &value);
        }
        Remote(self, s).call(SocketOp::Set, &with_value(option, &value), &mut got)
    }

    fn get_option(&self, s: &ProxySocket, option: (u32, u32), at: [u64; 2]) -> Result<usize> {
        if s.is_unix() || UNREADABLE.contains(&option) {
            return Err(EOPNOTSUPP);
        }
        let ([value_at, length_at], mut room) = (at, 0i32);
        user_read(room.as_mut_bytes(), length_at)?;
        let room = usize::try_from(room)?.min(MAX_CONTROL_BYTES);
        let (room, asked) = match option {
            MEMBERSHIPS => (room & !3, MAX_CONTROL_BYTES),
            _ => (room, room),
        };
        let (mut value, mut got) = (KVVec::of_zeros(room)?, Returned::new(asked, 0)?);
        if user_read(&mut value, value_at).is_err() {
            // The memory only has to be as long as the answer.
            value.truncate(PAGE_SIZE.saturating_sub(value_at as usize % PAGE_SIZE));
            user_read(&mut value, value_at)?;
        }
        let result = Remote(self, s).call(SocketOp::Get, &with_value(option, &value), &mut got)?;
        if let (0, [.., value]) = (result, got.parts()) {
            user_write(value_at, value.get(..room).unwrap_or(value))?;
            user_write(length_at, (value.len() as u32).as_bytes())?;
        }
        Ok(result)
    }

    fn take_error(&self, s: &ProxySocket) -> Result {
        let fetched = (!s.has_error()).then(|| self.plain(s, SocketOp::Look, 0));
        s.take_error().and(fetched.transpose().map(drop))
    }

    fn long_option(&self, s: &ProxySocket, option: u32) -> Result<KVVec<u8>> {
        let (op, option, room) = match option {
            abi::SO_GET_FILTER if self.is_lost() => return Ok(KVVec::new()),
            abi::SO_GET_FILTER => (SocketOp::GetFilter, (0, 0), MAX_FILTER_BYTES),
            _ => (SocketOp::Get, (abi::SOL_SOCKET, option), MAX_CONTROL_BYTES),
        };
        let mut got = Returned::new(room, 0)?;
        Remote(self, s).call(op, &with_value(option, &[]), &mut got)?;
        let [.., value] = got.parts();
        super::joined(&[value])
    }

    fn keep_error(&self, s: &ProxySocket, error: Error) {
        let errno = error.to_errno().saturating_neg();
        if !matches!(self.plain(s, SocketOp::Look, errno as u32), Ok(1..)) {
            s.error().store(errno, Relaxed);
        }
    }

    fn socket_ioctl(&self, s: &ProxySocket, cmd: u32, arg: u64) -> Result<usize> {
        let mut request = [0; abi::SSI_IFREQ_BYTES];
        let given: &[u8] = match cmd {
            // The answer is only as large as a number, and so may be the memory for it.
            abi::SIOCINQ | abi::SIOCOUTQ | abi::SIOCATMARK | abi::SIOCOUTQNSD => &[0; 4],
            _ if STAMPS.contains(&cmd) => &[0; 16],
            _ if cmd == abi::SIOCGIFCONF => return list_interfaces(Remote(self, s), arg),
            abi::SIOCGIFNAME..=abi::SIOCGIFCOUNT | abi::SIOCGIFTXQLEN | abi::SIOCGIFMAP => {
                user_read(&mut request, arg)?;
                &request
            }
            _ => return Err(ENOTTY),
        };
        let (call, mut got) = (with_value((0, cmd), given), Returned::new(given.len(), 0)?);
        let result = Remote(self, s).call(SocketOp::Ioctl, &call, &mut got)?;
        let [.., value] = got.parts();
        user_write(arg, value).map(|()| result)
    }
}
