// SPDX-License-Identifier: GPL-2.0-only

//! Requests of this node to the homes of files, and the answers.

use crate::dsm::nodes::Nodes;
use crate::link;
use crate::link::rpc::{self, Heir, Pending};
use crate::linux::{POLLERR, SIGPIPE, SIGXFSZ};
use crate::procfs::text::Text;
use crate::proto::file::{self as wire_file, flag, Cancel, Op, Reply, What, REQ_END};
use crate::proto::id::NodeId;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::prelude::*;
use crate::sys::sync::wait::{signal_pending, Until};
use kernel::sync::atomic::{Atomic, Relaxed};
use kernel::sync::Arc;
use zerocopy::little_endian::U64;

/// Size of the head of an operation.
pub const OP_BYTES: usize = size_of::<Op>();
/// Size of the head of an answer.
pub(super) const REPLY_BYTES: usize = size_of::<Reply>();
const FOREVER_MS: u32 = u32::MAX / 2;
/// How long a process that stands still waits for the home of its files, ms.
const BRIEF_MS: u32 = 5000;
/// How long a signal waits for an answer that should come at once, ms.
const GRACE_MS: u32 = 200;
/// Requests and answers with more data than this wait for room on the link.
pub const BULK_BYTES: usize = 4096;

static NEXT_REQ: Atomic<u64> = Atomic::new(1);

/// What a signal does to a task that waits for an answer.
pub enum OnSignal {
    /// Nothing, because the answer comes soon.
    Wait,
    /// It cancels the request.
    Cancel,
    /// It cancels the request if the answer is late. That is for a call that seldom waits, but whose deputy may be stopped.
    CancelLate,
    /// The same, for a call that no signal may fail. If nothing was done, the signal counts as one that came before the call.
    Restart,
    /// If the answer is late, the task returns, and this file gets it.
    Leave(Arc<dyn Heir>),
    /// Nothing, but the task waits only for a moment, because its whole process stands still.
    WaitBriefly,
    /// The same, for a request for IDs of files. If the answer comes later, they are given back.
    BorrowBriefly,
    /// Like [`OnSignal::Wait`], for an answer that begins with the ID of a file. If it comes when the task was killed, the ID is
    /// given back.
    Borrow,
}

impl OnSignal {
    fn is_brief(&self) -> bool {
        matches!(self, OnSignal::WaitBriefly | OnSignal::BorrowBriefly)
    }
}

/// The answer to a request.
pub struct Answer {
    frame: KVVec<u8>,
    /// Result of the operation, or a negative errno.
    pub result: i64,
    /// The flags of the file at home.
    pub flags: u32,
    /// Whether the request was cancelled before the answer came.
    pub cancelled: bool,
    /// The signal that the operation has caused for its caller.
    pub signal: Option<i32>,
}

impl Answer {
    /// The data in the answer.
    pub fn data(&self) -> &[u8] {
        self.frame.get(REPLY_BYTES..).unwrap_or(&[])
    }
}

/// An answer that a home may send without a request of its own. It is discarded when this is dropped.
pub struct Expected(Pending);

impl Expected {
    /// Expects an answer of `home` that follows the one to the operation `o`.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn new(home: NodeId, mut o: Op) -> Result<Self> {
        o.req = U64::new(new_req());
        register(home, o, None).map(Self)
    }

    /// The number of the request that it answers.
    pub fn req(&self) -> u64 {
        self.0 .0
    }

    /// Waits for the answer, which the home must have promised, and returns its frame. Only once.
    ///
    /// # Errors
    /// `EIO` when the home is dead; `EINTR` when the caller is killed.
    pub fn wait(&self) -> Result<KVVec<u8>> {
        wait(&self.0, Until::Kill)?.1.or(Err(EIO))
    }
}

fn register(home: NodeId, op: Op, heir: Option<Arc<dyn Heir>>) -> Result<Pending> {
    Pending::new(Kind::FileOp, op.req.get(), Nodes::of(home), Some(op), heir)
}

/// Waits until the home answers or is dead.
fn wait(request: &Pending, until: Until) -> Result<(NodeId, rpc::Reply)> {
    loop {
        match request.next(until, FOREVER_MS) {
            Err(e) if e == ETIMEDOUT => {}
            ended => return ended,
        }
    }
}

/// The number of a new request.
pub fn new_req() -> u64 {
    loop {
        let n = NEXT_REQ.fetch_add(1, Relaxed) % REQ_END;
        if n != 0 {
            return n;
        }
    }
}

/// The frame of an operation with `room` bytes of zeros for its data.
pub fn frame(o: &Op, room: usize) -> Result<KVVec<u8>> {
    let bytes = OP_BYTES.saturating_add(room);
    let mut v = KVVec::with_capacity(bytes, GFP_KERNEL)?;
    v.extend_from_slice(wire::bytes(o), GFP_KERNEL)?;
    v.pad_to(bytes)?;
    Ok(v)
}

/// Sends a frame that needs no answer, or for whose answer the caller waits.
pub fn send(home: NodeId, frame: KVVec<u8>) -> Result {
    if frame.len() > BULK_BYTES {
        link::wait_room(home, Class::Control)?;
    }
    send_now(home, frame)
}

/// Sends a frame without waiting for room.
pub fn send_now(home: NodeId, frame: KVVec<u8>) -> Result {
    link::send(
        home,
        Class::Control,
        Kind::FileOp,
        frame,
        link::Urgency::Now,
    )
}

/// Sends a frame with the request `req`, and waits for the answer.
///
/// # Errors
/// `EIO` when `home` is dead; `EINTR` when the caller is killed, or leaves the request; `ETIMEDOUT` when it waits only
/// briefly; `ENOBUFS`, `ENOMEM`.
pub fn exchange(home: NodeId, req: u64, frame: KVVec<u8>, on: &OnSignal) -> Result<Answer> {
    let (op, _) = wire::split::<Op>(&frame).map_err(|_| EINVAL)?;
    let heir: Option<Arc<dyn Heir>> = match on {
        OnSignal::Leave(file) => Some(file.clone()),
        OnSignal::Borrow => Some(Arc::new(Unwanted(home, 1), GFP_KERNEL)?),
        OnSignal::BorrowBriefly => Some(Arc::new(Unwanted(home, usize::MAX), GFP_KERNEL)?),
        _ => None,
    };
    let request = register(home, *op, None)?;
    let sent = if on.is_brief() {
        send_now(home, frame)
    } else {
        send(home, frame)
    };
    sent.map_err(|e| if e == ENOTCONN { EIO } else { e })?;
    let mut got = match on {
        OnSignal::Wait | OnSignal::Borrow => wait(&request, Until::Kill),
        OnSignal::WaitBriefly | OnSignal::BorrowBriefly => request.next(Until::Kill, BRIEF_MS),
        OnSignal::Cancel => wait(&request, Until::Signal),
        OnSignal::CancelLate | OnSignal::Restart | OnSignal::Leave(_) => {
            let soon = |e| request.next(Until::Kill, GRACE_MS).or(Err(e));
            wait(&request, Until::Signal).or_else(soon)
        }
    };
    let cancelled = got.is_err() && heir.is_none();
    if let Some(heir) = &heir {
        got = got.or_else(|e| request.leave(heir).ok_or(e));
    } else if cancelled {
        let c = Cancel { req: U64::new(req) };
        let _ = link::say(home, Class::Control, Kind::FileCancel, wire::bytes(&c));
        if !matches!(on, OnSignal::Wait | OnSignal::WaitBriefly) {
            got = wait(&request, Until::Kill);
        }
    }
    let frame = got?.1.or(Err(EIO))?;
    let (r, _) = wire_file::reply(&frame).map_err(|_| EIO)?;
    let (mut result, flags) = (r.result.get(), r.flags.get() & flag::ALL_SETTABLE);
    let signal = i32::try_from(r.signal.get()).unwrap_or(0);
    if matches!(on, OnSignal::Restart) && result == i64::from(ERESTARTSYS.to_errno()) {
        result = ERESTARTNOINTR.to_errno().into();
    }
    Ok(Answer {
        signal: [SIGXFSZ, SIGPIPE].contains(&signal).then_some(signal),
        frame,
        result,
        flags,
        cancelled,
    })
}

/// Sends a request for which no task waits: `file` gets the answer. Does not wait, because the receiving thread calls this.
///
/// # Errors
/// `ENOTCONN` when `home` is dead; `ENOBUFS`, `ENOMEM`. The file gets no answer then.
pub fn ask_unattended(home: NodeId, mut o: Op, file: Arc<dyn Heir>) -> Result {
    o.req = U64::new(new_req());
    let frame = frame(&o, 0)?;
    let request = register(home, o, Some(file))?;
    match send_now(home, frame) {
        // Otherwise the file has been told meanwhile that its home is dead.
        Err(e) if request.take_heir().is_some() => Err(e),
        _ => Ok(()),
    }
}

/// The first IDs in this answer, at most `most`, are not needed any more. Does not wait, because the receiving thread calls this.
fn give_back(home: NodeId, answer: &[u8], most: usize) -> Result {
    let (r, ids) = wire_file::reply(answer).map_err(|_| EBADMSG)?;
    let ids = ids.get(..most.saturating_mul(8).min(ids.len()));
    let ids = ids.unwrap_or_default();
    if r.result.get() != 0 || ids.is_empty() {
        return Ok(());
    }
    let mut v = frame(&Op::new(What::Revoke, 0), 0)?;
    v.extend_from_slice(ids, GFP_KERNEL)?;
    send_now(home, v)
}

/// Gives the IDs in an answer of this node back, at most this number.
struct Unwanted(NodeId, usize);

impl Heir for Unwanted {
    fn answered(self: Arc<Self>, reply: rpc::Reply) {
        if let Ok(Err(e)) = reply.map(|frame| give_back(self.0, &frame, self.1)) {
            pr_warn!("files: IDs of {} cannot be given back: {e:?}\n", self.0);
        }
    }
}

/// The events that are ready, by the answer to a poll.
pub(super) fn events_in(reply: rpc::Reply) -> u32 {
    wire_file::reply(&reply.unwrap_or_default()).map_or(POLLERR, |(r, _)| r.result.get() as u32)
}

/// Describes the requests that are not answered yet.
pub fn describe(text: &mut Text<'_>) {
    for (op, home, is_left) in rpc::operations() {
        let who = if is_left { "no task" } else { "a task" };
        let Op { req, file, pid, .. } = op;
        if let Some(what) = What::from_u16(op.what.get()) {
            text.line(format_args!(
                "request {req} to {home}: {what:?} of process {pid} on file {file:#x}, {who} waits"
            ));
        }
    }
}

/// Whether an operation that failed with this error must be tried again.
pub fn again(e: Error, home: NodeId) -> Result<bool> {
    if e == ENOBUFS {
        link::wait_room(home, Class::Control).map_err(|_| EIO)?;
        return Ok(true);
    }
    // The home has interrupted the operation, but no signal came here.
    Ok((e == ERESTARTSYS || e == ERESTARTNOINTR) && !signal_pending())
}
