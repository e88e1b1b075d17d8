// SPDX-License-Identifier: GPL-2.0-only

//! Operations of other nodes on files of this one: how each of them is carried out and cancelled, and how it is
//! answered exactly once.
//!
//! Lock order: no other lock is held when an operation's `state` is taken, and it is held only briefly.

use super::entry::{release, release_soon, Entry};
use super::lock;
use super::pool::{self, Place};
use super::request::BULK_BYTES;
use super::socket;
use crate::base::count::{Counted, Counts};
use crate::base::params;
use crate::files::kinds::{self, Ioctl};
use crate::link::{self, Payload, Urgency};
use crate::linux::{SIGTTIN, SIGTTOU, SIGXFSZ};
use crate::process::processes;
use crate::procfs::text::Text;
use crate::proto::file::{
    self as wire_file, flag, Op, Reply, SetAttr, What, MAX_IOCTL_BYTES, REQ_END,
};
use crate::proto::id::NodeId;
use crate::proto::share::{group_of, GROUPS};
use crate::proto::wire::{self, Class, Kind};
use crate::puppet::{interrupt, puppets, Puppet};
use crate::sys::file::{self, Held};
use crate::sys::prelude::*;
use crate::sys::table::table;
use crate::sys::task::{self, TaskRef};
use crate::sys::wait::signal_pending;
use crate::sys::work::{self, Interrupter, Queue, Worker};
use kernel::sync::atomic::Relaxed;
use kernel::sync::{new_spinlock, Arc, SpinLock, UniqueArc};
use zerocopy::little_endian::{I64, U32, U64};
use zerocopy::{FromBytes, FromZeros};

const OP_BYTES: usize = size_of::<Op>();
const REPLY_BYTES: usize = size_of::<Reply>();
/// Operations of other nodes at the same time, and those on files of one group of users. An operation counts once, and once
/// more for each [`PIECE_BYTES`] that it brings.
static OPS: Counts<1> = Counts::new(262_144);
static OPS_OF_GROUP: Counts<GROUPS> = Counts::new(36_864);
const PIECE_BYTES: usize = 4096;

table! {
    /// Running operations, by node and request number.
    running: Operation
}

/// Creates the table when the module is loaded.
pub fn init() {
    running::init();
}

/// The task that is carrying out an operation.
enum Runner {
    None,
    Puppet(u32),
    Thread(Arc<Interrupter>),
}

struct State {
    runner: Runner,
    cancelled: bool,
    done: bool,
    entry: Option<Arc<Entry>>,
    /// The outcome, held back until signals that arrived with it were forwarded.
    outcome: Option<(Result<Outcome>, u32)>,
}

/// How an attempt to carry out an operation ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ran {
    /// The operation is finished.
    Done,
    /// A signal has interrupted it. The signal must be forwarded before the next attempt.
    Again,
    /// Job control is about to stop the process because of this operation.
    Later,
}

/// An operation of another node on a file of this one.
#[pin_data]
pub struct Operation {
    peer: NodeId,
    head: Op,
    what: What,
    kind: &'static dyn kinds::Kind,
    payload: KVVec<u8>,
    /// The user who has opened the file.
    pub user: u32,
    /// Whether it may keep a thread for any time, until another task does something.
    blocks: bool,
    _counted: [Counted; 2],
    #[pin]
    state: SpinLock<State>,
}

/// The reply to an operation: a frame with room for its head.
pub struct Outcome {
    /// Result of the operation, or a negative errno.
    pub result: i64,
    /// The frame.
    pub frame: KVVec<u8>,
    /// Pieces of a stream that follow it.
    pub(super) ahead: [Option<Payload>; 2],
}

impl Outcome {
    /// An outcome without data.
    pub fn number(result: i64) -> Result<Self> {
        Self::with(result, &[])
    }

    /// An outcome with data.
    pub fn with(result: i64, data: &[u8]) -> Result<Self> {
        let mut frame = KVVec::with_capacity(REPLY_BYTES + data.len(), GFP_KERNEL)?;
        frame.resize(REPLY_BYTES, 0, GFP_KERNEL)?;
        frame.extend_from_slice(data, GFP_KERNEL)?;
        Ok(Self {
            result,
            frame,
            ahead: Default::default(),
        })
    }
}

fn key(peer: NodeId, req: u64) -> u64 {
    u64::from(peer.get()) << 56 | (req % REQ_END)
}

/// Sends an answer. Waits for memory and room unless it is an error, so the thread of a link may only send errors.
pub fn answer(peer: NodeId, req: u64, outcome: Result<Outcome>, flags: u32, signal: u32) {
    try_answer(peer, req, outcome, flags, signal);
}

/// Like [`answer`], but returns false if the answer, or a piece that follows it, is lost.
fn try_answer(peer: NodeId, req: u64, outcome: Result<Outcome>, flags: u32, signal: u32) -> bool {
    let head = |result: i64| Reply {
        req: U64::new(req),
        file: U64::new(0),
        result: I64::new(result),
        flags: U32::new(flags),
        signal: U32::new(signal),
    };
    let sent = match outcome {
        Ok(o) => send_outcome(peer, &head(o.result), o),
        Err(e) => link::report_soon(peer, Kind::FileReply, head(e.to_errno().into())),
    };
    match sent {
        Err(e) if e != ENOTCONN => {
            pr_err!("files: an answer to n{} is lost: {:?}\n", peer.get(), e);
            false
        }
        other => other.is_ok(),
    }
}

/// Answers without waiting for room: if there is none, another task does. The outcome has no pieces.
pub(super) fn answer_at_once(peer: NodeId, req: u64, outcome: Outcome, flags: u32) -> Result {
    let head = Reply {
        req: U64::new(req),
        result: I64::new(outcome.result),
        flags: U32::new(flags),
        ..Reply::new_zeroed()
    };
    let frame = with_head(&head, outcome.frame)?;
    match link::send_shared(
        peer,
        Class::Control,
        Kind::FileReply,
        frame.clone(),
        Urgency::Now,
    ) {
        Err(e) if e == ENOMEM || e == ENOBUFS => link::retry(|| {
            let frame = frame.clone();
            work::spawn_in(Queue::Reports, move || {
                let _ = send_reply(peer, &frame, Urgency::Now);
            })
        }),
        sent => sent,
    }
}

/// Completes the frame of an answer. Waits for memory.
fn with_head(head: &Reply, mut frame: KVVec<u8>) -> Result<Payload> {
    let start = frame.get_mut(..REPLY_BYTES).ok_or(EINVAL)?;
    start.copy_from_slice(wire::bytes(head));
    // `Arc::new` would drop the frame if it failed.
    let room = link::retry(|| UniqueArc::<KVVec<u8>>::new_uninit(GFP_KERNEL).map_err(Error::from))?;
    Ok(Arc::from(room.write(frame)))
}

fn send_outcome(peer: NodeId, head: &Reply, outcome: Outcome) -> Result {
    send_reply(peer, &with_head(head, outcome.frame)?, Urgency::Now)?;
    // Nobody waits for these yet, so other frames may overtake them.
    let mut pieces = outcome.ahead.iter().flatten();
    pieces.try_for_each(|piece| send_reply(peer, piece, Urgency::Bulk))
}

fn send_reply(peer: NodeId, frame: &Payload, urgency: Urgency) -> Result {
    if frame.len() > BULK_BYTES {
        let _ = link::wait_room(peer, Class::Control);
    }
    let mut fails = params::finds_no_memory();
    link::retry(|| {
        if core::mem::take(&mut fails) {
            return Err(ENOMEM);
        }
        let frame = frame.clone();
        link::send_shared(peer, Class::Control, Kind::FileReply, frame, urgency)
    })
}

/// Accepts an operation on a file that `peer` may use. The caller must pass it on to somebody who carries it out.
///
/// # Errors
/// `EEXIST` when its number is in use; `ENOMEM`, also when there are too many.
pub fn accept(
    peer: NodeId,
    head: Op,
    what: What,
    payload: KVVec<u8>,
    entry: Arc<Entry>,
) -> Result<Arc<Operation>> {
    let (kind, user) = (entry.kind, entry.user);
    let places = 1 + payload.len() / PIECE_BYTES;
    let counted = [
        OPS.add_many(0, places)?,
        OPS_OF_GROUP.add_many(group_of(user), places)?,
    ];
    let waits = match what {
        What::Read | What::Write => kind.is_stream(),
        What::Ioctl => kind.has_job_control(),
        What::Lock => true,
        _ => false,
    };
    let changed = head.changed.get();
    let flags = (entry.file.flags() & !changed) | (head.flags.get() & changed);
    let blocks = waits && flags & flag::NONBLOCK == 0;
    let state = State {
        runner: Runner::None,
        cancelled: false,
        done: false,
        entry: Some(entry.clone()),
        outcome: None,
    };
    let accepted = Arc::pin_init(
        pin_init!(Operation {
            peer,
            head,
            what,
            kind,
            payload,
            user,
            blocks,
            _counted: counted,
            state <- new_spinlock!(state),
        }),
        GFP_KERNEL,
    )
    .and_then(|op| {
        running::insert(key(peer, head.req.get()), op.clone())?;
        entry.operations.add(1, Relaxed);
        Ok(op)
    });
    release_soon(entry);
    accepted
}

/// Cancels an operation.
pub fn cancel(peer: NodeId, req: u64) {
    if let Some(op) = running::get(key(peer, req)).filter(|o| o.peer == peer) {
        op.cancel();
    }
}

/// Cancels all operations of a node, or of all nodes (`None`).
pub fn cancel_all(peer: Option<NodeId>) {
    for (_, op) in running::all() {
        if peer.is_none_or(|p| p == op.peer) {
            op.cancel();
        }
    }
}

/// Describes the operations that this node carries out for others.
pub fn describe(text: &mut Text<'_>) {
    for (_, op) in running::all() {
        let (runner, is_cancelled) = {
            let s = op.state.lock();
            let runner = match s.runner {
                Runner::None => "nobody yet",
                Runner::Puppet(_) => "a deputy",
                Runner::Thread(_) => "a thread of the pool",
            };
            (runner, s.cancelled)
        };
        let Op { req, file, pid, .. } = op.head;
        text.line(format_args!(
            "operation {req} of {}: {:?} of process {pid} on file {file:#x}, carried out by {runner}, cancelled: {is_cancelled}",
            op.peer, op.what
        ));
    }
}

impl Operation {
    fn cmd(&self) -> u32 {
        self.head.arg.get() as u32
    }

    fn data(&self) -> &[u8] {
        self.payload.get(OP_BYTES..).unwrap_or(&[])
    }

    /// Whether the operation depends on the process that calls it.
    fn is_personal(&self) -> bool {
        self.what == What::Setattr || self.kind.is_personal(self.what, self.cmd())
    }

    /// Whether it may wait for something that other tasks do.
    pub fn may_wait(&self) -> bool {
        self.what == What::Lock
            || self.kind.is_stream() && matches!(self.what, What::Read | What::Write | What::Ioctl)
    }

    /// If the operation depends on the process that calls it: the deputy of the calling thread, or else that of the
    /// process.
    pub fn deputy(&self) -> Option<Arc<Puppet>> {
        if !self.is_personal() {
            return None;
        }
        let (pid, tid) = (self.head.pid.get(), self.head.tid.get());
        let process = processes::get(u64::from(pid)).filter(|p| p.may_run_on(self.peer))?;
        if link::me() != Some(process.home) {
            // The threads of a guest that is leaving end soon, and do not become deputies.
            return None;
        }
        let own = puppets::get(u64::from(tid))
            .filter(|_| TaskRef::find(tid).is_some_and(|t| t.tgid() == pid));
        own.or_else(|| process.leader())
    }

    /// Has a thread of the pool carry out the operation.
    pub fn run_soon(self: &Arc<Self>) {
        let place = if self.blocks {
            Place::Blocked(self.user)
        } else {
            Place::Brief(self.user)
        };
        let op = self.clone();
        pool::push(place, move |thread| match thread {
            Ok(me) => op.run_on_thread(me),
            Err(e) => op.finish(Err(e), 0),
        });
    }

    /// Has a thread of the pool answer the operation with this error, or with that of the pool if it refuses.
    pub fn fail_soon(self: &Arc<Self>, e: Error) {
        let op = self.clone();
        pool::push(Place::Brief(self.user), move |thread| {
            op.finish(Err(thread.err().unwrap_or(e)), 0);
        });
    }

    fn cancel(self: &Arc<Self>) {
        let mut s = self.state.lock();
        if s.done || s.outcome.is_some() {
            return;
        }
        s.cancelled = true;
        let tid = match &s.runner {
            Runner::Thread(t) => {
                // Under the lock, because the thread does other work after it.
                t.interrupt();
                return;
            }
            Runner::Puppet(tid) => Some(*tid),
            Runner::None => None,
        };
        drop(s);
        match tid {
            Some(tid) => interrupt(tid),
            // Not finished here, because that may release a file, and the caller may be the thread of a link.
            None => self.fail_soon(ERESTARTSYS),
        }
    }

    fn begin(&self, runner: Runner) -> Option<Arc<Entry>> {
        let mut s = self.state.lock();
        if s.done || s.cancelled {
            return None;
        }
        s.runner = runner;
        s.entry.clone()
    }

    /// Ends an attempt. Returns whether the caller has cancelled the operation.
    fn pause(&self) -> bool {
        let mut s = self.state.lock();
        s.runner = Runner::None;
        s.cancelled
    }

    /// Answers the operation, but only once.
    pub fn finish(self: &Arc<Self>, outcome: Result<Outcome>, signal: u32) {
        let (entry, kept) = {
            let mut s = self.state.lock();
            if s.done {
                return;
            }
            s.done = true;
            (s.entry.take(), s.outcome.take())
        };
        let (outcome, signal) = kept.unwrap_or((outcome, signal));
        running::remove_exact(key(self.peer, self.head.req.get()), self);
        if let Some(e) = &entry {
            e.operations.add(-1, Relaxed);
        }
        let flags = entry
            .as_ref()
            .map_or(0, |e| e.file.flags() & flag::SETTABLE);
        let outcome = match outcome {
            Err(e) if is_interruption(e) => Err(ERESTARTSYS),
            o => o,
        };
        let is_sent = try_answer(self.peer, self.head.req.get(), outcome, flags, signal);
        if let Some(e) = entry {
            if !is_sent {
                e.ahead.forget();
            }
            release(e);
        }
    }

    /// Carries out the operation in a thread of the pool.
    fn run_on_thread(self: &Arc<Self>, me: &Worker) {
        loop {
            let Some(e) = self.begin(Runner::Thread(me.interrupter())) else {
                return;
            };
            let r = e.file.as_opener(|| self.perform(&e, None));
            let cancelled = self.pause();
            release(e);
            match r {
                Err(e) if is_interruption(e) && !cancelled && signal_pending() => me.settle(),
                r => return self.finish(r, 0),
            }
        }
    }

    /// Carries out the operation in a deputy.
    pub fn run_on_puppet(self: &Arc<Self>, p: &Arc<Puppet>) -> Ran {
        if self.state.lock().outcome.is_some() {
            self.finish(Err(EIO), 0);
            return Ran::Done;
        }
        let Some(e) = self.begin(Runner::Puppet(p.tid)) else {
            return Ran::Done;
        };
        // A deputy catches all signals, but for these two the dispositions of its process count.
        let how = self.head.how.get();
        let mut mask = 0;
        if how & Op::NO_TTIN != 0 {
            mask |= 1u64 << (SIGTTIN - 1);
        }
        if how & Op::NO_TTOU != 0 {
            mask |= 1u64 << (SIGTTOU - 1);
        }
        task::set_mask(mask, None);
        let r = self.perform(&e, Some(p));
        let mut signal = 0;
        if matches!(r, Err(e) if e == EFBIG) && file::take_signal(SIGXFSZ) {
            signal = SIGXFSZ as u32;
        }
        let stopped = self.kind.has_job_control()
            && ((mask & (1 << (SIGTTIN - 1)) == 0 && task::pending(SIGTTIN))
                || (mask & (1 << (SIGTTOU - 1)) == 0 && task::pending(SIGTTOU)));
        task::set_mask(0, None);
        let cancelled = self.pause();
        release(e);
        match r {
            Err(e) if is_interruption(e) && !cancelled && signal_pending() => {
                if stopped {
                    Ran::Later
                } else {
                    Ran::Again
                }
            }
            r if signal_pending() => {
                self.state.lock().outcome = Some((r, signal));
                Ran::Again
            }
            r => {
                self.finish(r, signal);
                Ran::Done
            }
        }
    }

    fn perform(&self, e: &Entry, puppet: Option<&Arc<Puppet>>) -> Result<Outcome> {
        let h = &self.head;
        let f = &e.file;
        let changed = h.changed.get() & flag::SETTABLE;
        if changed != 0 {
            f.set_flags(h.flags.get(), changed);
        }
        let (offset, arg, how) = (h.offset.get(), h.arg.get(), h.how.get());
        match self.what {
            What::Read => {
                let len = (h.len.get() as usize).min(self.kind.max_read_bytes());
                let mut frame = KVVec::of_zeros(REPLY_BYTES + len)?;
                let to = frame.get_mut(REPLY_BYTES..).ok_or(EINVAL)?;
                let scratch = puppet.map(|p| p.scratch());
                let n = self.kind.read(f, to, offset, scratch)?;
                frame.truncate(REPLY_BYTES + n);
                Ok(Outcome {
                    result: n as i64,
                    frame,
                    ahead: Default::default(),
                })
            }
            What::Write => Outcome::number(f.write(self.data(), offset, how)? as i64),
            What::Poll => {
                let held = e.poll(arg as u32, how & Op::NOTIFY != 0)?;
                Outcome::number(held.into())
            }
            What::Ioctl => self.ioctl(f, puppet),
            What::Seek => Outcome::number(f.seek(offset, i32::try_from(arg).map_err(|_| EINVAL)?)?),
            What::Getattr => Outcome::with(0, wire::bytes(&f.getattr()?)),
            What::Flush => f.flush().and_then(|()| Outcome::number(0)),
            What::Fsync => {
                let end = i64::try_from(arg).map_err(|_| EINVAL)?;
                f.fsync(offset, end, how & Op::DATASYNC != 0)?;
                Outcome::number(0)
            }
            What::Setattr => {
                let a = SetAttr::read_from_bytes(self.data()).map_err(|_| EINVAL)?;
                if a.valid.get() & !SetAttr::ALL != 0
                    || a.nsec.iter().any(|n| n.get() >= 1_000_000_000)
                {
                    return Err(EINVAL);
                }
                f.setattr(&a)?;
                Outcome::number(0)
            }
            What::Fallocate => {
                let len = i64::try_from(arg).map_err(|_| EINVAL)?;
                self.kind.fallocate(f, h.len.get() as i32, offset, len)?;
                Outcome::number(0)
            }
            What::Lock => lock::change(e, h.pid.get(), puppet.is_some(), self.data()),
            What::Unlock => {
                lock::closed(e, h.pid.get(), puppet.is_some(), arg != 0);
                Outcome::number(0)
            }
            What::Socket => {
                let scratch = puppet.map(|p| p.scratch());
                let (call, _, parts) = wire_file::socket_call(self.data()).map_err(|_| EINVAL)?;
                socket::perform(self.peer, h.pid.get(), e, call, parts, scratch)
            }
            What::Close
            | What::Grant
            | What::Revoke
            | What::NewSocket
            | What::Watch
            | What::Lease
            | What::PipeSize
            | What::Open => Err(EINVAL),
        }
    }

    fn ioctl(&self, f: &Held, puppet: Option<&Arc<Puppet>>) -> Result<Outcome> {
        let call = Ioctl {
            cmd: self.cmd(),
            arg: self.head.offset.get() as u64,
            input: self.data(),
            scratch: puppet.map(|p| p.scratch()),
        };
        let written = wire_file::ioctl(call.cmd).ok_or(ENOTTY)?.output;
        let mut answer = [0u8; MAX_IOCTL_BYTES];
        let answer = answer.get_mut(..written.into()).ok_or(EINVAL)?;
        let result = self.kind.ioctl(f, &call, answer)?;
        Outcome::with(result, answer)
    }
}

/// Whether a signal has ended an operation before it did anything.
fn is_interruption(e: Error) -> bool {
    e == EINTR
        || e == ERESTARTSYS
        || e == ERESTARTNOINTR
        || e == ERESTARTNOHAND
        || e == ERESTART_RESTARTBLOCK
}
