// SPDX-License-Identifier: GPL-2.0-only

//! Requests of this node to the homes of files, and the answers.
//!
//! Lock order: no other lock is held when a request's `state` is taken, and it is held only briefly. [`Polled::left`] is
//! called under it.

use crate::link;
use crate::linux::{POLLERR, SIGPIPE, SIGXFSZ};
use crate::procfs::text::Text;
use crate::proto::file::{self as wire_file, flag, Cancel, Op, Reply, What, REQ_END};
use crate::proto::id::NodeId;
use crate::proto::wire::{self, since, Class, Kind};
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::{signal_pending, Until, WaitQueue, Woken};
use kernel::sync::atomic::{Atomic, Relaxed};
use kernel::sync::{new_spinlock, Arc, SpinLock};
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

/// A file whose events a request asks for.
pub trait Polled: Send + Sync {
    /// The caller has left the request.
    fn left(&self);
    /// The request that was left is answered: these events are ready.
    fn answered(self: Arc<Self>, events: u32);
}

/// A request that waits for its answer.
#[pin_data]
pub struct PendingRequest {
    home: NodeId,
    op: Op,
    #[pin]
    state: SpinLock<Waiting>,
    #[pin]
    wait: WaitQueue,
}

enum Waiting {
    /// A task waits for the answer.
    Yes,
    /// No task waits. This file gets the answer.
    Left(Arc<dyn Polled>),
    /// No task waits. The IDs in the answer are given back, at most this number.
    Unwanted(usize),
    Answered(Result<KVVec<u8>>),
}

table! {
    /// Requests by number.
    requests: PendingRequest
}

static NEXT_REQ: Atomic<u64> = Atomic::new(1);

/// Creates the table of requests when the module is loaded.
pub fn init() {
    requests::init();
}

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
    Leave(Arc<dyn Polled>),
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
pub struct Expected(Arc<PendingRequest>);

impl Expected {
    /// Expects an answer of `home` that follows the one to the operation `o`.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn new(home: NodeId, mut o: Op) -> Result<Self> {
        o.req = U64::new(new_req());
        register(home, o, Waiting::Yes).map(Self)
    }

    /// The number of the request that it answers.
    pub fn req(&self) -> u64 {
        self.0.op.req.get()
    }

    /// Waits for the answer, which the home must have promised, and returns its frame. Only once.
    ///
    /// # Errors
    /// `EIO` when the home is dead; `EINTR` when the caller is killed.
    pub fn wait(&self) -> Result<KVVec<u8>> {
        let request = &self.0;
        let answered = || matches!(*request.state.lock(), Waiting::Answered(_));
        while request.wait.wait(Until::Kill, FOREVER_MS, answered) == Woken::Timeout {}
        let got = core::mem::replace(&mut *request.state.lock(), Waiting::Yes);
        match got {
            Waiting::Answered(frame) => frame,
            _ => Err(EINTR),
        }
    }
}

impl Drop for Expected {
    fn drop(&mut self) {
        requests::remove_exact(self.req(), &self.0);
    }
}

/// Adds a request to the table.
fn register(home: NodeId, op: Op, state: Waiting) -> Result<Arc<PendingRequest>> {
    let request = Arc::pin_init(
        pin_init!(PendingRequest {
            home,
            op,
            state <- new_spinlock!(state),
            wait <- WaitQueue::new(),
        }),
        GFP_KERNEL,
    )?;
    requests::insert(op.req.get(), request.clone())?;
    Ok(request)
}

/// Those of the flags of a file that this node and `peer` keep equal.
pub(super) fn shared_flags(peer: NodeId, flags: u32) -> u32 {
    let (old, all) = (flags & flag::SETTABLE, flags & flag::ALL_SETTABLE);
    match old == all || link::version(peer) < since::DIRECT_FILES {
        true => old,
        false => all,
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
    let mut v = KVVec::with_capacity(OP_BYTES + room, GFP_KERNEL)?;
    v.extend_from_slice(wire::bytes(o), GFP_KERNEL)?;
    v.pad_to(OP_BYTES + room)?;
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
    let request = register(home, *op, Waiting::Yes)?;
    let sent = if on.is_brief() {
        send_now(home, frame)
    } else {
        send(home, frame)
    };
    if let Err(e) = sent {
        requests::remove_exact(req, &request);
        return Err(if e == ENOTCONN { EIO } else { e });
    }
    let answered = || matches!(*request.state.lock(), Waiting::Answered(_));
    let mut cancelled = false;
    let (mut until, timeout_ms) = match on {
        OnSignal::Wait | OnSignal::Borrow => (Until::Kill, FOREVER_MS),
        OnSignal::Cancel | OnSignal::CancelLate | OnSignal::Restart | OnSignal::Leave(_) => {
            (Until::Signal, FOREVER_MS)
        }
        OnSignal::WaitBriefly | OnSignal::BorrowBriefly => (Until::Kill, BRIEF_MS),
    };
    let cancel = || {
        let c = Cancel { req: U64::new(req) };
        let _ = link::say(home, Class::Control, Kind::FileCancel, wire::bytes(&c));
    };
    loop {
        match request.wait.wait(until, timeout_ms, answered) {
            Woken::Ready => break,
            woken @ (Woken::Timeout | Woken::Signal) if on.is_brief() => {
                if matches!(on, OnSignal::BorrowBriefly) {
                    let mut s = request.state.lock();
                    if !matches!(*s, Waiting::Yes) {
                        break;
                    }
                    // The request stays in the table until the answer comes.
                    *s = Waiting::Unwanted(usize::MAX);
                } else {
                    requests::remove_exact(req, &request);
                    cancel();
                }
                let is_late = woken == Woken::Timeout;
                return Err(if is_late { ETIMEDOUT } else { EINTR });
            }
            Woken::Timeout => {}
            Woken::Signal if matches!(on, OnSignal::Borrow) => {
                let mut s = request.state.lock();
                if !matches!(*s, Waiting::Yes) {
                    break;
                }
                *s = Waiting::Unwanted(1);
                return Err(EINTR);
            }
            Woken::Signal if until == Until::Kill => {
                requests::remove_exact(req, &request);
                if !cancelled {
                    cancel();
                }
                return Err(EINTR);
            }
            Woken::Signal => {
                let is_patient = !matches!(on, OnSignal::Cancel);
                if is_patient && request.wait.wait(Until::Kill, GRACE_MS, answered) == Woken::Ready
                {
                    break;
                }
                if let OnSignal::Leave(file) = on {
                    let mut s = request.state.lock();
                    if !matches!(*s, Waiting::Yes) {
                        break;
                    }
                    file.left();
                    *s = Waiting::Left(file.clone());
                    return Err(EINTR);
                }
                cancel();
                cancelled = true;
                until = Until::Kill;
            }
        }
    }
    requests::remove_exact(req, &request);
    let got = core::mem::replace(&mut *request.state.lock(), Waiting::Yes);
    let Waiting::Answered(r) = got else {
        return Err(EIO);
    };
    let frame = r?;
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
pub fn ask_unattended(home: NodeId, mut o: Op, file: Arc<dyn Polled>) -> Result {
    let req = new_req();
    o.req = U64::new(req);
    let frame = frame(&o, 0)?;
    let request = register(home, o, Waiting::Left(file))?;
    match send_now(home, frame) {
        // Otherwise the file has been told meanwhile that its home is dead.
        Err(e) if requests::remove_exact(req, &request) => Err(e),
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

/// Passes an answer to the task that waits for it, or to the file.
fn answered(request: &PendingRequest, r: Result<KVVec<u8>>) {
    let old = {
        let mut s = request.state.lock();
        if matches!(*s, Waiting::Answered(_)) {
            return;
        }
        core::mem::replace(&mut *s, Waiting::Answered(r))
    };
    match old {
        Waiting::Left(file) => {
            let held = match &*request.state.lock() {
                Waiting::Answered(Ok(f)) => {
                    wire_file::reply(f).map_or(POLLERR, |(r, _)| r.result.get() as u32)
                }
                _ => POLLERR,
            };
            file.answered(held);
        }
        Waiting::Unwanted(most) => {
            let got = core::mem::replace(&mut *request.state.lock(), Waiting::Unwanted(most));
            if let Waiting::Answered(Ok(frame)) = got {
                if let Err(e) = give_back(request.home, &frame, most) {
                    let home = request.home.get();
                    pr_warn!("files: IDs of n{home} cannot be given back: {e:?}\n");
                }
            }
        }
        Waiting::Yes | Waiting::Answered(_) => {}
    }
    request.wait.wake();
}

/// Handles the answer to the request `req`.
pub fn reply(peer: NodeId, req: u64, frame: KVVec<u8>) {
    // If the request is not in the table, its caller was killed.
    if let Some(c) = requests::get(req).filter(|c| c.home == peer) {
        requests::remove_exact(req, &c);
        answered(&c, Ok(frame));
    }
}

/// A node is dead, and will not answer any more.
pub fn peer_dead(peer: NodeId) {
    for (k, c) in requests::all() {
        if c.home == peer {
            requests::remove_exact(k, &c);
            answered(&c, Err(EIO));
        }
    }
}

/// Describes the requests that are not answered yet.
pub fn describe(text: &mut Text<'_>) {
    for (req, request) in requests::all() {
        let who = match *request.state.lock() {
            Waiting::Yes => "a task waits",
            Waiting::Left(_) => "a file waits",
            Waiting::Unwanted(_) | Waiting::Answered(_) => "nobody waits",
        };
        let Op {
            what, file, pid, ..
        } = request.op;
        if let Some(what) = What::from_u16(what.get()) {
            text.line(format_args!(
                "request {req} to {}: {what:?} of process {pid} on file {file:#x}, {who}",
                request.home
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
