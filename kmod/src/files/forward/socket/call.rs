// SPDX-License-Identifier: GPL-2.0-only

//! How a proxy socket makes calls at its home, and waits here.

use super::arguments::Call;
use super::{joined, local, passed, put};
use crate::files::forward::guest::Proxy;
use crate::files::forward::request::{exchange, new_req, Answer, OnSignal};
use crate::linux::{POLLERR, POLLHUP};
use crate::process::count_forwarded;
use crate::proto::file::SocketOp::{Accept, Connect, Get, Ioctl, Look, Receive, Send};
use crate::proto::file::{socket_answer, Op, SocketCall, SocketOp, What, KEEP_ERROR};
use crate::proto::wire;
use crate::puppet::interrupt;
use crate::sys::fs::file::{self, Held};
use crate::sys::net::message::Returned;
use crate::sys::net::proxy::{ForwardedSocket, ProxySocket};
use crate::sys::net::socket::{abi, has_other_paths};
use crate::sys::net::timeout::Timeout;
use crate::sys::prelude::*;
use crate::sys::task::{self, landlock};
use crate::{files, link};

/// Nothing tells when there is room in the queue of a unix socket. So a call tries again after this time, ms.
pub(super) const FULL_MS: u32 = 10;

/// A socket of another node: its proxy, and the socket that stands for it here.
#[derive(Clone, Copy)]
pub(super) struct Remote<'a>(pub(super) &'a Proxy, pub(super) &'a ProxySocket);

impl Remote<'_> {
    fn operation(self, op: SocketOp, file: &Held) -> Op {
        let Self(proxy, s) = self;
        let mut o = proxy.op(None, What::Socket);
        o.req.set(new_req());
        let may_wait = matches!(op, Send | Receive | Accept | Connect);
        if may_wait && proxy.is_shared() {
            // Unless a change of this node is still on its way.
            let now = proxy.op(Some(file), What::Socket);
            if now.changed.get() == 0 {
                (o.flags, o.how) = (now.flags, o.how | Op::SAME_MODE);
            }
        }
        // The other end of these may ask who the caller is. Some options are read in its memory. While the process arrives, its
        // deputy cannot do anything yet.
        let is_local = s.is_unix() || s.family() == abi::PF_NETLINK;
        if op != Look && is_local || matches!(op, Get | Ioctl | SocketOp::SetFilter) {
            o.arg.set(Op::PERSONAL);
        }
        let is_born_here = o.pid.get() != file::tgid();
        if is_born_here && link::version(proxy.home) >= wire::since::SOCKET_CALLERS {
            o.len.set(file::tgid());
        }
        o
    }

    /// The caller's working directory, if the home needs it to find the address of a call.
    #[inline(never)]
    fn directory_for(self, call: &Call<'_>) -> Result<KVec<u8>> {
        let is_relative = self.1.is_unix() && !matches!(call.name.get(2), None | Some(0 | b'/'));
        match is_relative && link::version(self.0.home) >= wire::since::SOCKET_DIRECTORIES {
            true => task::cwd(),
            false => Ok(KVec::new()),
        }
    }

    #[inline(never)]
    fn exchange(self, o: &Op, head: &mut SocketCall, call: &Call<'_>) -> Result<Answer> {
        let (home, mut passed) = (self.0.home, None);
        let directory = self.directory_for(call)?;
        if !directory.is_empty() {
            head.option.set(directory.len() as u32);
        }
        if !call.files.is_empty() {
            let (here, mut files) = (link::me().ok_or(ENOTCONN)?, KVVec::new());
            files.extend_from_slice(call.files, GFP_KERNEL)?;
            passed = Some(files::pass(files, here, home).map_err(|_| EOPNOTSUPP)?);
        }
        let records = passed.as_ref().map_or(Ok(KVVec::new()), |p| p.encode())?;
        head.files_bytes.set(records.len() as u32);
        let on = match head.op.get() == Accept as u32 {
            true => OnSignal::Borrow,
            false => OnSignal::Wait,
        };
        let (op, head) = (wire::bytes(o), wire::bytes(&*head));
        let frame = joined(&[
            op,
            head,
            call.name,
            call.control,
            call.data,
            &records,
            &directory,
        ])?;
        let answer = exchange(home, o.req.get(), frame, &on);
        if let Some(passed) = passed.filter(|_| !matches!(&answer, Ok(a) if a.result >= 0)) {
            passed.release();
        }
        answer
    }

    /// Refuses an address that Landlock restricts, but cannot judge here. An earlier release does not tell the protocol.
    #[inline(never)]
    fn check_address(self, op: SocketOp, name: &[u8]) -> Result {
        let (s, binds) = (self.1, op == SocketOp::Bind);
        let (what, error) = match (s.is_unix(), name.get(2).copied()) {
            (true, Some(1..)) if binds => (landlock::MAKE_SOCKET, EACCES),
            (true, Some(1..)) => (landlock::FIND_SOCKET, EACCES),
            (true, Some(0)) if !binds => (landlock::ABSTRACT_SOCKET, EPERM),
            (false, Some(_)) if s.protocol() == 0 && s.family() != abi::PF_NETLINK => {
                (landlock::PORTS, EACCES)
            }
            _ => return Ok(()),
        };
        (!landlock::restricts(what)).then_some(()).ok_or(error)
    }

    /// Has the home serve a call. It also fails with `EIO` when the home is dead, and with `EINTR` when the caller is killed.
    #[inline(never)]
    pub(super) fn call(self, op: SocketOp, call: &Call<'_>, to: &mut Returned) -> Result<usize> {
        let Self(proxy, s) = self;
        let file = s.file().ok_or(EBADF)?;
        self.check_address(op, call.name)?;
        // At home, a path would lead out of the directory in which the caller is shut.
        if s.is_unix() && matches!(call.name, [_, _, 1..=u8::MAX, ..]) && has_other_paths() {
            return Err(EACCES);
        }
        if proxy.is_lost() {
            return Err(EIO);
        }
        count_forwarded(file::tgid());
        let (o, mut head) = (self.operation(op, &file), call.head(op, to));
        let mut offer = proxy.ahead.offer(proxy.home, &o, &mut head);
        let answer = self.exchange(&o, &mut head, call)?;
        let result = usize::try_from(answer.result);
        let result = result.map_err(|_| Error::from_errno(answer.result as i32));
        to.head = Default::default();
        if result == Err(ERESTARTNOINTR) {
            // The call begins anew, with the flags that the socket has now.
            interrupt(task::tid());
            proxy.asked(Some(&file), &o, answer)?;
        } else if !answer.data().is_empty() {
            let (a, [name, control, data, files]) = socket_answer(answer.data()).or(Err(EIO))?;
            // The caller gets the data even if a file cannot be used here.
            to.files = passed::open(files, o.pid.get()).unwrap_or_default();
            let ahead = offer.take(a.piece_bytes.get() as usize)?;
            if op != Send {
                put(&mut to.name, name)?;
                put(&mut to.control, control)?;
                put(put(&mut to.data, ahead)?, data)?;
            }
            to.head = *a;
            to.head
                .data_bytes
                .set(ahead.len().saturating_add(data.len()) as u32);
            proxy.ahead.keep(offer, a.pieces);
            let facts = &mut to.head.facts;
            facts.peer_pid = proxy.home.known_elsewhere(facts.peer_pid.get()).into();
            // A socket that was accepted has facts of its own.
            if facts.sndbuf.get() != 0 && op != Accept {
                s.set_facts(facts);
            }
        }
        result
    }

    /// A call that has a name.
    pub(super) fn named(self, op: SocketOp, name: &[u8], flags: u32) -> Result<usize> {
        let mut call = Call::with(flags);
        call.name = name;
        let result = self.call(op, &call, &mut *Returned::new(0, 0)?);
        if result == Err(ENOENT) {
            return local::repeat_here(self.0, self.1, op, name);
        }
        result
    }

    /// The events that are there now, and whether an error waits. With `notify`, pollers are woken when more come.
    pub(super) fn events(self, wanted: u32, notify: bool) -> (u32, bool) {
        let s = self.1;
        let ready = s.poll(wanted, notify);
        // POLLERR also stands for the queue of errors. The end of an attempt to connect changes the facts.
        let looks = ready & POLLERR != 0 || ready != 0 && s.state() == abi::TCP_SYN_SENT;
        let has_error =
            looks && matches!(self.0.plain(s, Look, KEEP_ERROR), Ok(1..)) || s.has_error();
        (if has_error { ready | POLLERR } else { ready }, has_error)
    }

    /// Waits until one of the events is there. Fails with `EAGAIN` when the time is over, or like a call that a signal ends.
    pub(super) fn wait(self, events: u32, timeout: &mut Timeout) -> Result {
        self.1.polling(|sleep| loop {
            let (ready, has_error) = self.events(events, true);
            if ready & (events | POLLHUP) != 0 || has_error {
                return Ok(());
            }
            if timeout.is_over() {
                return Err(EAGAIN);
            }
            timeout.check_signals()?;
            match ready & POLLERR {
                0 => *timeout = sleep(*timeout),
                // Only the queue of errors has something, which ends no call.
                _ => timeout.pause(FULL_MS)?,
            }
        })
    }
}
