// SPDX-License-Identifier: GPL-2.0-only

//! Operations of other nodes on files of this one: how each of them is carried out and cancelled, and how it is
//! answered exactly once.
//!
//! Lock order: no other lock is held when an operation's `state` is taken, and it is held only briefly.

use super::answer::{try_answer, Outcome};
use super::entry::{entries, release, release_soon, Entry};
use super::lock;
use super::pool::{self, Place};
use super::request::{OP_BYTES, REPLY_BYTES};
use super::{owner, property, ranges, socket, survey};
use crate::base::count::{Counted, Counts};
use crate::files::kinds::{self, Ioctl};
use crate::link;
use crate::linux::{SIGTTIN, SIGTTOU, SIGXFSZ};
use crate::process::processes;
use crate::procfs::text::Text;
use crate::proto::file::{self as wire_file, flag, Op, SetAttr, What, MAX_IOCTL_BYTES, REQ_END};
use crate::proto::id::NodeId;
use crate::proto::progress::{Cancelled, Progress};
use crate::proto::share::{group_of, GROUPS};
use crate::proto::wire;
use crate::puppet::{interrupt, puppets, Puppet};
use crate::sys::fs::file::{self, Held};
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::signal_pending;
use crate::sys::sync::work::{Interrupter, Worker};
use crate::sys::task::{self, TaskRef};
use kernel::sync::atomic::Relaxed;
use kernel::sync::{new_spinlock, Arc, SpinLock};
use zerocopy::FromBytes;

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
    Puppet(u32),
    Thread(Interrupter),
}

struct State {
    /// With the outcome goes a signal for the caller, or 0.
    progress: Progress<Runner, (Result<Outcome>, u32)>,
    entry: Option<Arc<Entry>>,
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

fn key(peer: NodeId, req: u64) -> u64 {
    u64::from(peer.get()) << 56 | (req % REQ_END)
}

/// Accepts an operation on a file that `peer` may use. The caller must pass it on to somebody who carries it out.
///
/// # Errors
/// `EEXIST` when its number is in use; `ENOMEM`, also when there are too many.
pub fn accept(
    peer: NodeId,
    mut head: Op,
    what: What,
    payload: KVVec<u8>,
    entry: Arc<Entry>,
) -> Result<Arc<Operation>> {
    let (kind, user) = (entry.kind, entry.user);
    if what == What::Socket && socket::needs_cgroup(&entry, &payload) {
        head.arg.set(Op::PERSONAL);
    }
    let places = (payload.len() / PIECE_BYTES).saturating_add(1);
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
    // Not what a deputy carries out, which may be stopped.
    let must_try = waits && !kind.is_personal(what, head.arg.get() as u32);
    let state = State {
        progress: Progress::new(must_try),
        entry: Some(entry.clone()),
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
            op.fail_soon(ERESTARTSYS);
            op.cancel();
        }
    }
}

/// Describes the operations that this node carries out for others.
pub fn describe(text: &mut Text<'_>) {
    for (_, op) in running::all() {
        let (runner, is_cancelled) = {
            let s = op.state.lock();
            let runner = match s.progress.runner() {
                None => "nobody yet",
                Some(Runner::Puppet(_)) => "a deputy",
                Some(Runner::Thread(_)) => "a thread of the pool",
            };
            (runner, s.progress.is_cancelled())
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
            Err(e) => op.fail(e),
        });
    }

    /// Answers the operation with this error, unless it has an outcome or is about to get one.
    pub fn fail(self: &Arc<Self>, e: Error) {
        self.state.lock().progress.fail((Err(e), 0));
        self.answer();
    }

    /// Like [`Operation::fail`], for a caller that must not wait.
    pub fn fail_soon(self: &Arc<Self>, e: Error) {
        self.state.lock().progress.fail((Err(e), 0));
        self.answer_soon();
    }

    /// Answering may release a file, for which the thread of a link must not wait.
    fn answer_soon(self: &Arc<Self>) {
        let op = self.clone();
        pool::push(Place::Brief(self.user), move |_| op.answer());
    }

    fn cancel(self: &Arc<Self>) {
        let mut s = self.state.lock();
        match s.progress.cancel((Err(ERESTARTSYS), 0)) {
            Cancelled::Nothing => {}
            // Under the lock, because the thread does other work after it.
            Cancelled::Interrupt(Runner::Thread(t)) => t.interrupt(),
            Cancelled::Interrupt(&Runner::Puppet(tid)) => {
                drop(s);
                interrupt(tid);
            }
            Cancelled::Answer => {
                drop(s);
                self.answer_soon();
            }
        }
    }

    /// Begins an attempt, unless the outcome is decided.
    fn begin(self: &Arc<Self>, runner: Runner) -> Option<Arc<Entry>> {
        let mut s = self.state.lock();
        if !s.progress.begin(runner) {
            return None;
        }
        let (entry, is_cancelled) = (s.entry.clone(), s.progress.is_cancelled());
        drop(s);
        if is_cancelled {
            // Now there is a task to interrupt.
            self.cancel();
        }
        entry
    }

    /// Ends an attempt. Returns false if another one must follow.
    fn end(&self, entry: Arc<Entry>, outcome: Result<Outcome>, signal: u32) -> bool {
        let may_repeat = matches!(outcome, Err(e) if is_interruption(e)) && signal_pending();
        let is_decided = self
            .state
            .lock()
            .progress
            .end((outcome, signal), may_repeat);
        release(entry);
        is_decided
    }

    /// Sends the outcome if it is decided, but only once.
    fn answer(self: &Arc<Self>) {
        let mut s = self.state.lock();
        let Some((outcome, signal)) = s.progress.answer() else {
            return;
        };
        let entry = s.entry.take();
        drop(s);
        running::remove_exact(key(self.peer, self.head.req.get()), self);
        if let Some(e) = &entry {
            e.operations.add(-1, Relaxed);
        }
        let flags = entry
            .as_ref()
            .map_or(0, |e| e.file.flags() & flag::ALL_SETTABLE);
        let outcome = match outcome {
            Err(e) if is_interruption(e) => Err(ERESTARTSYS),
            o => o,
        };
        // Before the answer, after which the caller may close the file.
        entry.into_iter().for_each(release);
        let is_sent = try_answer(self.peer, self.head.req.get(), outcome, flags, signal);
        if is_sent {
            return;
        }
        if let Some(e) = entries::get(self.head.file.get()) {
            e.ahead.forget();
            release(e);
        }
    }

    /// Carries out the operation in a thread of the pool.
    fn run_on_thread(self: &Arc<Self>, me: &Worker) {
        while let Some(e) = self.begin(Runner::Thread(me.interrupter())) {
            let r = e.file.as_opener(|| self.perform(&e, None));
            if self.end(e, r, 0) {
                break;
            }
            me.settle();
        }
        self.answer();
    }

    /// Carries out the operation in a deputy.
    pub fn run_on_puppet(self: &Arc<Self>, p: &Arc<Puppet>) -> Ran {
        let Some(e) = self.begin(Runner::Puppet(p.tid)) else {
            self.answer();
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
        match self.end(e, r, signal) {
            false if stopped => Ran::Later,
            false => Ran::Again,
            // The outcome is held back until the signals that arrived with it were forwarded.
            true if signal_pending() => Ran::Again,
            true => {
                self.answer();
                Ran::Done
            }
        }
    }

    fn perform(&self, e: &Entry, puppet: Option<&Arc<Puppet>>) -> Result<Outcome> {
        let h = &self.head;
        let f = &e.file;
        let changed = h.changed.get() & flag::ALL_SETTABLE;
        if changed != 0 {
            f.set_flags(h.flags.get(), changed);
        }
        let (offset, arg, how) = (h.offset.get(), h.arg.get(), h.how.get());
        match self.what {
            What::Read => {
                let len = (h.len.get() as usize).min(self.kind.max_read_bytes());
                let mut frame = KVVec::of_zeros(REPLY_BYTES.saturating_add(len))?;
                let to = frame.get_mut(REPLY_BYTES..).ok_or(EINVAL)?;
                let scratch = puppet.map(|p| p.scratch());
                let n = self.kind.read(f, to, offset, scratch)?;
                if let Some(memory) = f.tmpfs().filter(|_| how & Op::MAPS != 0 && n > 0) {
                    memory.page(u64::try_from(offset).map_err(|_| EINVAL)?)?;
                }
                frame.truncate(REPLY_BYTES.saturating_add(n));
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
            What::Property => property::answer(f, h, self.data()),
            What::Owner => owner::answer(self.peer, e, h),
            What::Copy => ranges::answer(self.peer, e, h, self.data()),
            What::Touch => f.touch(offset, how).and_then(|()| Outcome::number(0)),
            What::Survey => survey::answer(self.peer, self.data(), arg as u32),
            What::Ioctl => self.ioctl(f, puppet),
            What::Seek => Outcome::number(f.seek(offset, i32::try_from(arg).map_err(|_| EINVAL)?)?),
            What::Getattr => Outcome::with(0, wire::bytes(&e.getattr()?)),
            What::Flush => f.flush().and_then(|()| Outcome::number(0)),
            What::Fsync => {
                let end = i64::try_from(arg).map_err(|_| EINVAL)?;
                f.fsync(offset, end, how & Op::DATASYNC != 0)?;
                Outcome::number(0)
            }
            What::Setattr => {
                let mut a = SetAttr::read_from_bytes(self.data()).map_err(|_| EINVAL)?;
                if a.valid.get() & !SetAttr::ALL != 0
                    || a.nsec.iter().any(|n| n.get() >= 1_000_000_000)
                {
                    return Err(EINVAL);
                }
                if a.valid.get() & (SetAttr::SIZE | SetAttr::UID | SetAttr::GID) != 0 {
                    // Version 6 also sends the mode that it expects afterwards, which may be outdated.
                    a.valid.set(a.valid.get() & !SetAttr::MODE);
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
                lock::closed(e, h, puppet.is_some());
                Outcome::number(0)
            }
            What::Socket => {
                let scratch = puppet.map(|p| p.scratch());
                let (call, _, parts, directory) =
                    wire_file::socket_call(self.data()).map_err(|_| EINVAL)?;
                socket::perform(self.peer, h, e, call, parts, directory, scratch)
            }
            What::Append
            | What::Close
            | What::Release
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
