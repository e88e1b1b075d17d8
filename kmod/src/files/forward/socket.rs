// SPDX-License-Identifier: GPL-2.0-only

//! Calls on sockets: the side of the process, and the side of the node that has the socket.

use super::answer::Outcome;
use super::entry::{add, Entry};
use super::guest::Proxy;
use super::request::{exchange, frame, new_req, OnSignal, OP_BYTES, REPLY_BYTES};
use crate::base::mailbox::mailbox;
use crate::files::{self, kinds};
use crate::link;
use crate::process::processes;
use crate::proto::file::{
    self as wire_file, socket_answer, FileKind, Op, Parts, SocketCall, SocketOp, What,
};
use crate::proto::id::NodeId;
use crate::proto::wire::{self, since};
use crate::puppet::{act_of, interrupt, Next};
use crate::sys::fs::file::{self, Held, Shape};
use crate::sys::net::socket::{FarCall, Rights};
use crate::sys::prelude::*;
use crate::sys::task::{self, TaskRef};
use kernel::sync::atomic::Relaxed;
use zerocopy::little_endian::{I64, U32, U64};

/// How long a new socket waits for the deputy, ms.
const DEPUTY_MS: u32 = 200;

/// Has the home of a socket carry out a call, with the operation `o`. Returns its result, or a negative errno.
///
/// # Errors
/// `EIO` when the home is dead; `EINTR` when the caller is killed; `ENOMEM`.
pub fn call(socket: &Proxy, file: &Held, mut o: Op, call: &mut FarCall<'_>) -> Result<i64> {
    let (home, mut head) = (socket.home, call.head());
    if head.op.get() == SocketOp::Look as u32 && link::version(home) < since::SOCKET_ERRORS {
        head.flags = U32::ZERO;
    }
    let waiting = [
        SocketOp::Send,
        SocketOp::Receive,
        SocketOp::Accept,
        SocketOp::Connect,
    ];
    let may_wait = waiting.iter().any(|op| *op as u32 == head.op.get());
    if may_wait && socket.is_shared() && socket.version >= since::SHARED_STATE {
        // Unless a change of this node is still on its way.
        let now = socket.op(Some(file), What::Socket);
        if now.changed.get() == 0 {
            (o.flags, o.how) = (now.flags, o.how | Op::SAME_MODE);
        }
    }
    let mut offer = socket.ahead.offer(home, &o, &mut head);
    if call.is_personal() {
        o.arg = U64::new(Op::PERSONAL);
    }
    let mut passed = None;
    let files = call.files()?;
    if !files.is_empty() {
        let here = link::me().ok_or(ENOTCONN)?;
        passed = Some(files::pass(files, here, home).map_err(|_| EOPNOTSUPP)?);
    }
    let records = passed.as_ref().map_or(Ok(KVVec::new()), |p| p.encode())?;
    head.files_bytes = U32::new(records.len() as u32);
    let [name, control, data] = call.parts();
    let parts = [name, control, data, &records];
    let bytes: usize = parts.iter().map(|p| p.len()).sum();
    let mut v = KVVec::with_capacity(OP_BYTES + size_of_val(&head) + bytes, GFP_KERNEL)?;
    v.extend_from_slice(wire::bytes(&o), GFP_KERNEL)?;
    v.extend_from_slice(wire::bytes(&head), GFP_KERNEL)?;
    for part in parts {
        v.extend_from_slice(part, GFP_KERNEL)?;
    }
    let on = match SocketOp::from_u32(head.op.get()) {
        Some(SocketOp::Accept) => OnSignal::Borrow,
        _ => OnSignal::Wait,
    };
    let answer = exchange(home, o.req.get(), v, &on).inspect_err(|_| {
        if let Some(passed) = &passed {
            passed.release();
        }
    })?;
    if let Some(passed) = passed.filter(|_| answer.result < 0) {
        passed.release();
    }
    if answer.result == i64::from(ERESTARTNOINTR.to_errno()) {
        // The call begins anew, with the flags that the socket has now.
        interrupt(task::tid());
        return socket.asked(Some(file), &o, answer).map(|a| a.result);
    }
    if !answer.data().is_empty() {
        let (a, parts) = socket_answer(answer.data()).map_err(|_| EIO)?;
        let mut a = *a;
        a.facts.peer_pid = U32::new(home.known_elsewhere(a.facts.peer_pid.get()));
        // The caller gets the data even if a file cannot be used here.
        let files = received(parts, o.pid.get()).unwrap_or_else(|_| KVVec::new());
        call.answer(&a, offer.take(a.piece_bytes.get() as usize)?, parts, files)?;
        socket.ahead.keep(offer, a.pieces);
    }
    Ok(answer.result)
}

/// The files that come with a call or an answer.
fn received([.., records]: Parts<'_>, pid: u32) -> Result<KVVec<Held>> {
    if records.is_empty() {
        return Ok(KVVec::new());
    }
    files::passed(records, link::me().ok_or(ENOTCONN)?, pid)
}

/// Creates a socket at `home`, for the user of the process `owner` there.
///
/// # Errors
/// The errors of socket(2); `EIO` when the home is dead.
pub fn new_socket(home: NodeId, owner: u32, family: u32, kind: u32, protocol: u32) -> Result<Held> {
    let req = new_req();
    let mut o = Op::new(What::NewSocket, 0);
    o.req = U64::new(req);
    o.pid = U32::new(owner);
    o.len = U32::new(family);
    o.arg = U64::new((kind | protocol << 4).into());
    // The caller may have given up rights that the process `owner` has.
    let (mine, _) = task::creds()?;
    (o.flags, o.changed) = (U32::new(mine.euid), U32::new(mine.egid));
    o.offset = I64::new(mine.cap_effective as i64);
    let a = exchange(home, req, frame(&o, 0)?, &OnSignal::Borrow)?;
    if a.result < 0 {
        return Err(Error::from_errno(a.result as i32));
    }
    let id = wire_file::ids(a.data()).first().ok_or(EIO)?.get();
    let proxy = Proxy::new(id, home, kinds::of(FileKind::Socket), 0)?;
    proxy.shared.store(false, Relaxed);
    let shape = Shape {
        mode: FileKind::Socket.type_bits(),
        uid: 0,
        gid: 0,
        rdev: (family, kind | protocol << 4),
        flags: 0,
        can: 0,
    };
    file::new_forwarded(proxy, b"socket", &shape)
}

/// Carries out a call of `peer` on a socket of this node. `scratch` is memory of the deputy of the caller, if that carries it out.
///
/// # Errors
/// `ENOMEM`. The errors of the call are in its result.
pub fn perform(
    peer: NodeId,
    pid: u32,
    socket: &Entry,
    call: &SocketCall,
    parts: Parts<'_>,
    scratch: Option<u64>,
) -> Result<Outcome> {
    // Directories are opened by their paths.
    let files = Rights::of(call).acting(|| received(parts, pid))??;
    let mut carried = socket.file.carry_out(call, parts, files, scratch)?;
    let mut id = 0;
    if let Some(new) = &carried.accepted {
        id = lend(new.clone(), peer)?;
    }
    let files = core::mem::take(&mut carried.files);
    let mut records = KVVec::new();
    if !files.is_empty() {
        // A file that cannot be used there is lost, as if the caller had no room for it.
        if let Ok(passed) = files::pass(files, link::me().ok_or(ENOTCONN)?, peer) {
            records = passed.encode()?;
        }
    }
    let (mut a, [name, control, data, records]) = carried.answer(id, &records);
    let (data, ahead) = socket.ahead.shorten(&socket.file, call, &mut a, data);
    let parts = [name, control, data, records];
    let bytes: usize = parts.iter().map(|p| p.len()).sum();
    let mut frame = KVVec::with_capacity(REPLY_BYTES + size_of_val(&a) + bytes, GFP_KERNEL)?;
    frame.pad_to(REPLY_BYTES)?;
    frame.extend_from_slice(wire::bytes(&a), GFP_KERNEL)?;
    for part in parts {
        frame.extend_from_slice(part, GFP_KERNEL)?;
    }
    Ok(Outcome {
        result: carried.result,
        frame,
        ahead,
    })
}

/// Whether the deputy must carry out the call in this frame: a connection counts for the memory of the task that accepts it.
pub(super) fn needs_cgroup(socket: &Entry, frame: &[u8]) -> bool {
    let call = wire_file::socket_call(frame.get(OP_BYTES..).unwrap_or_default());
    matches!(call, Ok((_, SocketOp::Accept, _))) && socket.file.has_memory_limit()
}

/// Lets `peer` use a new socket, and returns its ID.
fn lend(new: Held, peer: NodeId) -> Result<u64> {
    let here = link::me().ok_or(ENOTCONN)?;
    add(new, kinds::of(FileKind::Socket), peer, peer, here)
}

/// Creates a socket here for a process that runs on `peer`. Returns its ID.
///
/// The deputy does that, because the rules and limits for a socket are those of the cgroup of the task that creates it.
///
/// # Errors
/// `ESRCH` when this is not the home of the process; the errors of socket(2).
pub fn create(peer: NodeId, o: &Op) -> Result<u64> {
    let pid = o.pid.get();
    let rest = o.arg.get() as u32;
    let rights = Rights {
        uid: o.flags.get(),
        gid: o.changed.get(),
        capabilities: o.offset.get() as u64,
    };
    let numbers = [o.len.get(), rest & 15, rest >> 4];
    let process = processes::get(pid.into()).filter(|p| p.may_run_on(peer));
    let deputy = process.and_then(|p| p.leader()).ok_or(ESRCH)?;
    let made = mailbox()?;
    let out = made.clone();
    let make = move || out.set(Held::new_socket(numbers, rights));
    let instead = make.clone();
    let order = deputy.post(act_of(move |_| {
        make();
        Ok(Next::Stay)
    })?)?;
    if deputy.outcome_within(&order, DEPUTY_MS) == Err(ETIMEDOUT) {
        // Its user may have stopped it, and a child of its process still runs.
        let task = TaskRef::find(deputy.tid).filter(|_| !deputy.is_gone());
        task.ok_or(ESRCH)?.stand_in(instead)?;
    }
    lend(made.get().ok_or(ESRCH)??, peer)
}
