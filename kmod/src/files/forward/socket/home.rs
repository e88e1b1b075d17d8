// SPDX-License-Identifier: GPL-2.0-only

//! Calls of a process on another node on a socket of this one.

use super::new::lend;
use super::{joined, passed, put, IFCONF_BYTES};
use crate::files::forward::answer::Outcome;
use crate::files::forward::caller::acting_for;
use crate::files::forward::entry::Entry;
use crate::files::forward::request::{OP_BYTES, REPLY_BYTES};
use crate::linux::{MSG_ERRQUEUE, MSG_PEEK};
use crate::proto::file::{
    flag, socket_call, Attr, Op, Parts, SocketCall, SocketOp, MAX_CONTROL_BYTES,
};
use crate::proto::id::NodeId;
use crate::proto::wire;
use crate::sys::fs::file::{user_read, Held};
use crate::sys::net::filter::INSTRUCTION_BYTES;
use crate::sys::net::message::Returned;
use crate::sys::net::socket::{abi, umask, Sock};
use crate::sys::net::timeout::Timeout;
use crate::sys::prelude::*;
use crate::sys::sync::wait::signal_pending;
use crate::sys::task::tables::in_directory;
use crate::sys::task::{cwd, identity, user_write};
use crate::{files, link};
use kernel::alloc::allocator::KVmalloc;
use kernel::sync::atomic::Relaxed;
use zerocopy::IntoBytes;

/// How long a call waits here for data, ms. Signals and a move of the caller are delayed by that.
const SOON_MS: u32 = 4;
/// A peek ends after so many bytes: each of its pieces needs room for the earlier ones.
const MAX_PEEKED_BYTES: usize = 8 << 20;

/// Finds the working directory of a caller on this node. Anybody could create the name that a deleted one shows.
fn open_directory(path: &[u8]) -> Result<Held> {
    if path.ends_with(b" (deleted)") {
        return Err(ENOENT);
    }
    let found = Held::open_without_links(path, flag::PATH | flag::DIRECTORY);
    found.map_err(|e| if e == ESTALE { ENOENT } else { e })
}

/// A call that is being served.
struct Serving<'a> {
    file: &'a Held,
    socket: &'a Sock,
    flags: u32,
    option: u32,
    /// The working directory of the caller, if the address is relative to it.
    directory: &'a [u8],
    /// The PID of the caller if this task is the deputy of its ancestor, or else 0.
    descendant: u32,
    /// Memory of this task, if it is the deputy of the caller.
    scratch: Option<u64>,
    out: KBox<Returned>,
    accepted: Option<Held>,
}

impl Serving<'_> {
    #[inline(never)]
    fn serve(&mut self, op: SocketOp, parts: Parts<'_>, files: KVVec<Held>) -> Result<usize> {
        let (s, flags, [name, _, data, _]) = (self.socket, self.flags, parts);
        let result = match op {
            SocketOp::Look => Ok(self.look()),
            SocketOp::Send => self.in_context(None, || self.send(parts, &files)),
            SocketOp::Receive if self.option != 0 && self.scratch.is_none() => {
                self.receive_soon(data)
            }
            SocketOp::Receive => self.receive_next(data),
            SocketOp::Bind => self.in_context(Some(flags), || s.bind(name)).map(|()| 0),
            SocketOp::Connect => self.in_context(None, || self.as_peer(|| s.connect(name))),
            SocketOp::Listen => self.as_peer(|| s.listen(flags)),
            // The facts are those of the new socket.
            SocketOp::Accept => return self.accept().map(|()| 0),
            SocketOp::Name => s.name(flags, &mut self.out).map(|()| 0),
            SocketOp::Shutdown => s.shutdown(flags).map(|()| 0),
            SocketOp::Set => s.set_option(flags, self.option, &mut joined::<KVmalloc>(&[data])?),
            SocketOp::Get => self.get_option(data),
            SocketOp::Ioctl => self.ioctl(data),
            SocketOp::GetFilter => self.get_filter(),
            SocketOp::SetFilter => self.set_filter(data),
        };
        s.get_facts(&mut self.out.head.facts);
        result
    }

    /// Returns the protocol of a socket, and its attributes as data if the caller has room for them.
    #[inline(never)]
    fn describe(&mut self, file: &Held, socket: &Sock) {
        self.out.head.flags_or_protocol.set(socket.protocol());
        let to = &mut self.out.data;
        if file.getattr().is_ok_and(|a| put(to, a.as_bytes()).is_ok()) {
            self.out.head.data_bytes.set(size_of::<Attr>() as u32);
        }
    }

    fn look(&mut self) -> usize {
        let s = self.socket;
        self.describe(self.file, s);
        if self.flags == 0 {
            let errno = s
                .take_error()
                .err()
                .map_or(0, |e| e.to_errno().saturating_neg());
            self.out.head.facts.error.set(errno);
            return 0;
        }
        if self.flags < ERESTARTSYS.to_errno().unsigned_abs() {
            s.report_error(self.flags as i32);
        }
        s.error().load(Relaxed) as usize
    }

    fn send(&self, [name, control, data, _]: Parts<'_>, files: &[Held]) -> Result<usize> {
        let mut control: KVVec<u8> = joined(&[control])?;
        if !files.is_empty() {
            // Only a process has descriptors.
            self.scratch.ok_or(EOPNOTSUPP)?;
            passed::install(&mut control, files, true)?;
        }
        let sent = self.socket.send(name, &mut control, data, self.flags);
        passed::close(&mut control, files.len());
        sent
    }

    fn receive(&mut self) -> Result<usize> {
        let s = self.socket;
        // Only a process can receive files. The kernel also writes some other control messages only to the memory of one.
        if s.is_unix() && self.scratch.is_none() {
            self.out.control.clear();
        }
        let waits = self.flags & (abi::MSG_DONTWAIT | MSG_ERRQUEUE) == 0;
        let bytes = match s.receive(&mut self.out, self.scratch, self.flags) {
            // The kernel ends the waits of others when a socket is shut down, but nobody waits here.
            Err(e) if e == EAGAIN && waits && s.is_shut_down() => return Ok(0),
            result => result?,
        };
        let (control, files) = self.out.passed();
        if let Some(scratch) = self.scratch.filter(|_| !control.is_empty()) {
            user_read(control, scratch)?;
            if s.is_unix() {
                let _ = passed::take(control, files, |fd| Held::remove(fd).ok());
            }
        }
        Ok(bytes)
    }

    /// Receives a piece. `before` is empty for the first one of a system call, or else the length of the earlier ones.
    #[inline(never)]
    fn receive_next(&mut self, before: &[u8]) -> Result<usize> {
        let Ok(before) = <[u8; 4]>::try_from(before).map(u32::from_le_bytes) else {
            return self.receive();
        };
        self.socket.get_facts(&mut self.out.head.facts);
        // With `SO_PEEK_OFF`, the kernel skips them.
        let offset = u32::try_from(self.out.head.facts.peek_off.get()).ok();
        let peeks = self.flags & MSG_PEEK != 0;
        if self.is_urgent(if peeks { offset.unwrap_or(before) } else { 0 }) {
            return Ok(0);
        }
        match peeks && offset.is_none() {
            true => self.peek_after(before as usize),
            false => self.receive(),
        }
    }

    /// Whether the mark of urgent data comes after so many unread bytes.
    fn is_urgent(&self, offset: u32) -> bool {
        let Some(at) = self
            .scratch
            .filter(|_| self.socket.is_unix() && offset == 0)
        else {
            return self.file.urgent_offset() == Some(offset);
        };
        let mut mark = [0u8; 4];
        let asked = self.file.ioctl(abi::SIOCATMARK, at);
        asked.is_ok() && user_read(&mut mark, at).is_ok() && mark != [0; 4]
    }

    /// Peeks from the start, and drops the first bytes. Other users of the socket would notice a change of `SO_PEEK_OFF`.
    fn peek_after(&mut self, skipped: usize) -> Result<usize> {
        if skipped >= MAX_PEEKED_BYTES {
            return Ok(0);
        }
        let has_ended = self.socket.is_shut_down() || self.socket.has_error();
        let all = KVVec::of_zeros(skipped.saturating_add(self.out.data.len()))?;
        let piece = core::mem::replace(&mut self.out.data, all);
        let result = self.receive();
        let all = core::mem::replace(&mut self.out.data, piece);
        let end = self.out.head.data_bytes.get() as usize;
        let new = all.get(skipped..end).unwrap_or_default();
        self.out.head.data_bytes.set(new.len() as u32);
        put(&mut self.out.data, new)?;
        match result?.saturating_sub(skipped) {
            0 if !has_ended => Err(EAGAIN),
            bytes => Ok(bytes),
        }
    }

    /// For a thread of the pool and a caller that would wait. If nothing is there, the next request of a busy peer is about to
    /// come. Waiting a moment for it here saves the caller two round trips.
    fn receive_soon(&mut self, before: &[u8]) -> Result<usize> {
        self.socket.waiting(|sleep| {
            let is_woken = || !sleep(Timeout::at_least(SOON_MS)).is_over();
            match self.receive_next(before) {
                // A signal means that the caller was killed. The data is left to others then.
                Err(e) if e == EAGAIN && is_woken() && !signal_pending() => {
                    self.receive_next(before)
                }
                result => result,
            }
        })
    }

    /// Calls `f` with the working directory and the umask of the caller. Only a deputy can take them.
    #[inline(never)]
    fn in_context<T>(&self, mask: Option<u32>, f: impl FnOnce() -> Result<T>) -> Result<T> {
        if self.scratch.is_none() {
            return self.directory.is_empty().then(f).unwrap_or(Err(ENOENT));
        }
        // A program may be in a directory to which it could not go.
        let is_there = self.directory.is_empty() || cwd().is_ok_and(|own| *own == *self.directory);
        let mask = mask.unwrap_or_else(umask);
        if is_there && mask == umask() {
            return f();
        }
        let directory = (!is_there)
            .then(|| open_directory(self.directory))
            .transpose()?;
        in_directory(directory.as_ref(), mask, f)
    }

    /// Makes a call after which the other end of a unix socket can ask for the caller's PID.
    #[inline(never)]
    fn as_peer(&self, call: impl FnOnce() -> Result) -> Result<usize> {
        match self.descendant {
            pid @ 1.. if self.socket.is_unix() => identity::with_peer_pid(pid, call)?,
            _ => call(),
        }
        .map(|()| 0)
    }

    fn accept(&mut self) -> Result {
        let waits = self.flags & abi::MSG_DONTWAIT == 0;
        let file = match self.socket.accept() {
            Err(e) if e == EAGAIN && waits && self.socket.is_shut_down() => return Err(EINVAL),
            accepted => accepted?,
        };
        let new = file.as_socket().ok_or(ENOTSOCK)?;
        // Most callers ask for it at once.
        let _ = new.name(1, &mut self.out);
        new.get_facts(&mut self.out.head.facts);
        self.describe(&file, new);
        self.accepted = Some(file);
        Ok(())
    }

    /// Copies a value to the memory of the deputy, and returns its address.
    fn lay_out(&mut self, value: &[u8]) -> Result<u64> {
        let at = self.scratch.ok_or(EOPNOTSUPP)?;
        put(&mut self.out.data, value)?;
        if self.out.data.len() > MAX_CONTROL_BYTES {
            return Err(EFAULT);
        }
        user_write(at, &self.out.data).map(|()| at)
    }

    /// Returns so many bytes of what that value has become.
    fn read_back(&mut self, at: u64, bytes: u32) -> Result {
        user_read(self.out.data.get_mut(..bytes as usize).ok_or(EFAULT)?, at)?;
        self.out.head.data_bytes.set(bytes);
        Ok(())
    }

    /// TCP and UDP read and write an option only in the memory of a process. Its length follows after it.
    fn get_option(&mut self, value: &[u8]) -> Result<usize> {
        let (s, at) = (self.socket, self.lay_out(value)?);
        let length_at = at.checked_add(MAX_CONTROL_BYTES as u64).ok_or(EFAULT)?;
        let mut bytes = self.out.data.len() as u32;
        user_write(length_at, bytes.as_bytes())?;
        let result = s.get_option(self.flags, self.option, [at, length_at]);
        user_read(bytes.as_mut_bytes(), length_at)?;
        self.read_back(at, bytes).and(result)
    }

    fn get_filter(&mut self) -> Result<usize> {
        let bytes = self.socket.filter(&mut self.out.data)?;
        self.out.data.get(..bytes).ok_or(EINVAL)?;
        self.out.head.data_bytes.set(bytes as u32);
        Ok(0)
    }

    fn set_filter(&mut self, program: &[u8]) -> Result<usize> {
        let mut value = [
            (program.len() / INSTRUCTION_BYTES) as u64,
            self.lay_out(program)?,
        ];
        self.socket
            .set_option(abi::SOL_SOCKET, abi::SO_ATTACH_FILTER, value.as_mut_bytes())
    }

    fn ioctl(&mut self, value: &[u8]) -> Result<usize> {
        let at = self.lay_out(value)?;
        if self.option == abi::SIOCGIFCONF && value.get(8) == Some(&1) {
            let room = self.out.data.len().saturating_sub(IFCONF_BYTES);
            let list_at = at.checked_add(IFCONF_BYTES as u64).ok_or(EFAULT)?;
            user_write(at, [room as u64, list_at].as_bytes())?;
        }
        let result = self.file.ioctl(self.option, at).map(|n| n as usize);
        self.read_back(at, self.out.data.len() as u32).and(result)
    }
}

/// Serves a call of `peer` on a socket of this node. `scratch` is memory of the deputy of the caller, if that serves it.
///
/// # Errors
/// `ENOTSOCK`, `ENOMEM`. The errors of the call are in its result.
#[inline(never)]
pub fn perform(
    peer: NodeId,
    request: &Op,
    entry: &Entry,
    call: &SocketCall,
    parts: Parts<'_>,
    directory: &[u8],
    scratch: Option<u64>,
) -> Result<Outcome> {
    let op = SocketOp::from_u32(call.op.get()).ok_or(EOPNOTSUPP)?;
    // Directories are opened by their paths.
    let files = acting_for(call.caller(), || passed::open(parts[3], request.pid.get()))??;
    let mut s = Serving {
        file: &entry.file,
        socket: entry.file.as_socket().ok_or(ENOTSOCK)?,
        flags: call.flags.get(),
        option: call.option.get(),
        directory,
        descendant: request.len.get(),
        scratch,
        out: Returned::new(
            call.data_room.get() as usize,
            call.control_room.get() as usize,
        )?,
        accepted: None,
    };
    let result = match op {
        SocketOp::Look => s.serve(op, parts, files),
        _ => acting_for(call.caller(), || s.serve(op, parts, files))?,
    };
    let mut head = s.out.head;
    if let Some(new) = s.accepted {
        head.accepted.set(lend(new, peer)?);
    }
    let files = core::mem::take(&mut s.out.files);
    let mut records = KVVec::new();
    if !files.is_empty() {
        // A file that cannot be used there is lost, as if the caller had no room for it.
        if let Ok(passed) = files::pass(files, link::me().ok_or(ENOTCONN)?, peer) {
            records = passed.encode()?;
        }
    }
    head.files_bytes.set(records.len() as u32);
    let [name, control, data] = s.out.parts();
    let (data, ahead) = entry.ahead.shorten(&entry.file, call, &mut head, data);
    let head = wire::bytes(&head);
    Ok(Outcome {
        result: result.map_or_else(|e| e.to_errno().into(), |n| n as i64),
        frame: joined(&[&[0; REPLY_BYTES], head, name, control, data, &records])?,
        ahead,
    })
}

/// Whether the deputy must serve the call in this frame: a connection counts for the memory of the task that accepts it.
pub fn needs_cgroup(entry: &Entry, frame: &[u8]) -> bool {
    let call = socket_call(frame.get(OP_BYTES..).unwrap_or_default());
    matches!(call, Ok((_, SocketOp::Accept, ..)))
        && entry.file.as_socket().is_some_and(Sock::has_memory_limit)
}
