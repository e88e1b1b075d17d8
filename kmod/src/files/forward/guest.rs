// SPDX-License-Identifier: GPL-2.0-only

//! The guest's side of forwarded files. A proxy file represents a file that is open on another node, its home. Each
//! operation on the proxy is sent to the home as a request.
//!
//! The position of a proxy file never changes: the real one is at home, where other processes may share it. A caller
//! that gets a signal while it waits cancels its request, and then waits for the result until then. So data that was
//! read is never lost, and the caller learns how much was written. That wait ends with the answer, or with the death of
//! the home or of the caller.

use super::ahead::Received;
use super::leftovers::Leftovers;
use super::request::{again, exchange, frame, new_req, send_now, Answer, OnSignal};
use crate::base::bytes::joined;
use crate::files::kinds;
use crate::link::{self, rpc};
use crate::linux::{POLLERR, POLLHUP};
use crate::process::{count_forwarded, with_deputy};
use crate::proto::file::request::Request;
use crate::proto::file::{self as wire_file, flag, FileKind, Op, What};
use crate::proto::id::NodeId;
use crate::proto::polls::LeftPolls;
use crate::proto::wire::{self, Class, Kind};
use crate::sys::fs::file::{self, Fasync, Held, PollHead};
use crate::sys::prelude::*;
use crate::sys::probe::function::User;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::WaitQueue;
use crate::sys::task;
use kernel::sync::atomic::{Atomic, Full, Relaxed};
use kernel::sync::{new_spinlock, Arc, SpinLock};
use zerocopy::little_endian::{U32, U64};

/// The proxy of a file that is open on another node.
#[pin_data]
pub struct Proxy {
    /// ID of the file at its home.
    pub id: u64,
    /// The node where the file is open.
    pub home: NodeId,
    /// The kind of the file.
    pub kind: &'static dyn kinds::Kind,
    /// What its process has left on the node from which it has brought the file.
    pub(super) leftovers: Option<Arc<Leftovers>>,
    /// The flags of the file that both nodes know. An answer changes them and those of the file under this lock.
    #[pin]
    synced: SpinLock<u32>,
    /// Whether anybody may use the open file without this proxy.
    pub(super) shared: Atomic<bool>,
    /// Whether its home is dead.
    dead: Atomic<bool>,
    /// Whether it may have locks.
    locked: Atomic<bool>,
    /// Whether it may have been written to since a descriptor of it was closed last.
    pub(super) written: Atomic<bool>,
    /// Who gets the signals of `O_ASYNC`.
    pub(super) fasync: Fasync,
    /// Whether a signal is due when the file has room.
    pub(super) wants_room: Atomic<bool>,
    /// How often its home has reported events.
    pub(super) reports: Atomic<u32>,
    /// Where tasks wait that poll the file.
    #[pin]
    pub poll_head: PollHead,
    /// The ranges of the relative locks that threads are setting, by their IDs.
    #[pin]
    pub(super) lock_ranges: SpinLock<KVec<(u32, file::LockRange)>>,
    /// Polls whose callers have left. No other lock is taken under this one.
    #[pin]
    pub(super) left_polls: SpinLock<LeftPolls>,
    /// Where tasks wait until they may poll.
    #[pin]
    pub(super) poll_turn: WaitQueue,
    /// What its home has sent ahead of a stream.
    #[pin]
    pub(super) ahead: Received,
    _counted: User,
}

table! {
    /// Proxy files by ID.
    proxies: Proxy
}

/// Creates the table when the module is loaded.
pub fn init() {
    proxies::init();
}

/// Handles a reply from the home of a file.
pub fn reply(peer: NodeId, payload: KVVec<u8>) -> Result {
    let (r, _) = wire_file::reply(&payload).map_err(|_| EBADMSG)?;
    let (req, id, held) = (r.req.get(), r.file.get(), r.result.get());
    if req == 0 {
        if let Some(p) = proxies::get(id).filter(|p| p.home == peer) {
            let events = u32::try_from(held).unwrap_or(POLLERR);
            p.reports.fetch_add(1, Full);
            p.poll_head.wake(events);
            p.signal_events(events);
        }
        return Ok(());
    }
    rpc::answer(Kind::FileOp, req, peer, Ok(payload));
    Ok(())
}

/// A node is dead: no request to it will be answered, now or later.
pub fn peer_dead(peer: NodeId) {
    for (_, p) in proxies::all() {
        if p.home == peer {
            p.dead.store(true, Relaxed);
            p.poll_head.wake(POLLERR | POLLHUP);
            p.fasync.send(POLLERR | POLLHUP);
        }
    }
    rpc::peer_dead(Kind::FileOp, peer);
}

impl Proxy {
    /// A proxy for the file `id` of `home`, which is added to the table.
    ///
    /// # Errors
    /// `EEXIST`, `ENOMEM`.
    pub fn new(
        id: u64,
        home: NodeId,
        kind: &'static dyn kinds::Kind,
        flags: u32,
        leftovers: Option<Arc<Leftovers>>,
    ) -> Result<Arc<Self>> {
        // Its process may have written to it on another node.
        let may_be_written = kind.number() == FileKind::Regular && flags & flag::ACCMODE != 0;
        let p = Arc::pin_init(
            pin_init!(Self {
                _counted: file::PROXIES.join(),
                id,
                home,
                kind,
                leftovers,
                synced <- new_spinlock!(flags & flag::ALL_SETTABLE),
                shared: Atomic::new(true),
                dead: Atomic::new(false),
                locked: Atomic::new(false),
                written: Atomic::new(may_be_written),
                fasync: Fasync::default(),
                wants_room: Atomic::new(false),
                reports: Atomic::new(0),
                poll_head <- PollHead::new(),
                lock_ranges <- new_spinlock!(KVec::new()),
                left_polls <- new_spinlock!(LeftPolls::default()),
                poll_turn <- WaitQueue::new(),
                ahead <- Received::new(),
            }),
            GFP_KERNEL,
        )?;
        proxies::insert(id, p.clone())?;
        Ok(p)
    }

    /// A proxy for a file whose home was dead when its process moved: it stays so, even if that node is back.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn lost(home: NodeId, kind: &'static dyn kinds::Kind, flags: u32) -> Result<Arc<Self>> {
        Arc::pin_init(
            pin_init!(Self {
                _counted: file::PROXIES.join(),
                id: 0,
                home,
                kind,
                leftovers: None,
                synced <- new_spinlock!(flags & flag::ALL_SETTABLE),
                shared: Atomic::new(false),
                dead: Atomic::new(true),
                locked: Atomic::new(false),
                written: Atomic::new(false),
                fasync: Fasync::default(),
                wants_room: Atomic::new(false),
                reports: Atomic::new(0),
                poll_head <- PollHead::new(),
                lock_ranges <- new_spinlock!(KVec::new()),
                left_polls <- new_spinlock!(LeftPolls::default()),
                poll_turn <- WaitQueue::new(),
                ahead <- Received::new(),
            }),
            GFP_KERNEL,
        )
    }

    /// Whether anybody may use the open file without this proxy.
    pub(super) fn is_shared(&self) -> bool {
        self.shared.load(Relaxed)
    }

    /// It may have locks from now on.
    pub fn note_lock(&self) {
        self.locked.store(true, Relaxed);
    }

    /// Whether it may have locks.
    pub fn may_be_locked(&self) -> bool {
        self.locked.load(Relaxed)
    }

    /// Whether its home is dead, or was dead since the file was opened.
    pub fn is_lost(&self) -> bool {
        self.dead.load(Relaxed)
    }

    /// Those that the file has, and those that were changed here.
    fn flags_of(&self, file: &Held) -> (u32, u32) {
        let synced = self.synced.lock();
        let now = file.flags() & flag::ALL_SETTABLE;
        (now, now ^ *synced)
    }

    /// A new operation of the caller on this file.
    pub(super) fn op(&self, file: Option<&Held>, what: What) -> Op {
        let mut o = Op::new(what, self.id);
        o.pid = U32::new(file::tgid());
        o.tid = U32::new(task::tid());
        if let Some(f) = file {
            let (now, changed) = self.flags_of(f);
            (o.flags, o.changed) = (U32::new(now), U32::new(changed));
        }
        if matches!(self.kind.number(), FileKind::Socket | FileKind::Watches) {
            // A process that was born here has no deputy of its own.
            let pid = file::tgid();
            if let Some((other, _)) = with_deputy(pid).filter(|(other, _)| *other != pid) {
                (o.pid, o.tid) = (U32::new(other), U32::new(other));
            }
        }
        if self.kind.has_job_control() {
            o.how.set(o.how.get() | file::tty_signals());
        }
        o
    }

    /// Sends the operation `o` once, and waits for the answer.
    pub(super) fn ask_once(
        &self,
        file: Option<&Held>,
        on: &OnSignal,
        mut o: Op,
        data: &[u8],
    ) -> Result<Answer> {
        let req = new_req();
        o.req = U64::new(req);
        let v = joined(&[wire::bytes(&o), data])?;
        self.asked(file, &o, exchange(self.home, req, v, on)?)
    }

    /// Converts the answer to `o` to a result, and sets the flags that the file has at home.
    pub(super) fn asked(&self, file: Option<&Held>, o: &Op, a: Answer) -> Result<Answer> {
        if let Some(f) = file {
            let mut synced = self.synced.lock();
            // The others were changed since the request, by the program or by another answer.
            let same = !(f.flags() ^ o.flags.get()) & flag::ALL_SETTABLE;
            let known = same | o.changed.get();
            *synced = (*synced & !known) | (a.flags & known);
            if let new @ 1.. = same & (o.flags.get() ^ a.flags) {
                f.set_flags(a.flags, new);
            }
        }
        if let Some(signal) = a.signal {
            file::raise(signal);
        }
        if a.result < 0 {
            return Err(Error::from_errno(a.result as i32));
        }
        Ok(a)
    }

    /// The answer to an ioctl that only reads, and that needs no process.
    ///
    /// # Errors
    /// `ENOTTY`; `EIO` when the home is dead.
    pub fn query(&self, cmd: u32) -> Result<Answer> {
        let i = wire_file::ioctl(cmd).ok_or(ENOTTY)?;
        let fill = |o: &mut Op| o.arg = U64::new(cmd.into());
        let a = self.ask(None, OnSignal::Wait, fill, &[], What::Ioctl)?;
        if a.data().len() == usize::from(i.output) {
            Ok(a)
        } else {
            Err(EIO)
        }
    }

    /// Like [`Proxy::ask`], for a request that has a type.
    pub(super) fn request<R: Request>(&self, r: &R, on: OnSignal, data: &[u8]) -> Result<Answer> {
        self.ask(None, on, |o| r.write(o), data, R::WHAT)
    }

    /// Sends an operation until the answer is not to try again. `fill` completes the operation.
    pub(super) fn ask(
        &self,
        file: Option<&Held>,
        on: OnSignal,
        fill: impl Fn(&mut Op),
        data: &[u8],
        what: What,
    ) -> Result<Answer> {
        count_forwarded(file::tgid());
        loop {
            if self.is_lost() {
                return Err(EIO);
            }
            let mut o = self.op(file, what);
            fill(&mut o);
            match self.ask_once(file, &on, o, data) {
                Err(e) if again(e, self.home)? => {}
                r => return r,
            }
        }
    }
}

/// Gives up a file that was never opened here. Does nothing if it was.
pub fn close(home: NodeId, id: u64) {
    if proxies::get(id).is_none() {
        let _ = tell_closed(home, id);
    }
}

/// Tells the home of a file that it is not used here any more.
pub(super) fn tell_closed(home: NodeId, id: u64) -> Result {
    link::say(
        home,
        Class::Control,
        Kind::FileOp,
        wire::bytes(&Op::new(What::Close, id)),
    )
}

/// Sends flags that were changed here to the home, before the file is passed on to another node. The process stands
/// still meanwhile.
///
/// # Errors
/// `EIO` when the home is dead; `ETIMEDOUT` when it does not answer soon; `ENOBUFS`, `ENOMEM`.
pub fn settle(p: &Proxy, file: &Held) -> Result {
    p.shared.store(true, Relaxed);
    if p.flags_of(file).1 == 0 {
        return Ok(());
    }
    if p.is_lost() {
        return Err(EIO);
    }
    let o = p.op(Some(file), What::Getattr);
    p.ask_once(Some(file), &OnSignal::WaitBriefly, o, &[])
        .map(|_| ())
}

/// Asks `home` for IDs with which `to` may use these files. Returns them in the same order.
///
/// # Errors
/// `EIO` when the home is dead or does not know the files; `ETIMEDOUT` when it does not answer soon.
pub fn grant(home: NodeId, ids: &[u64], to: NodeId) -> Result<KVVec<u64>> {
    // Before the request, because nothing may fail once there are new IDs.
    let mut v = KVVec::with_capacity(ids.len(), GFP_KERNEL)?;
    let req = new_req();
    let mut o = Op::new(What::Grant, 0);
    o.req = U64::new(req);
    o.arg = U64::new(to.get().into());
    let a = exchange(home, req, ids_frame(&o, ids)?, &OnSignal::BorrowBriefly)?;
    let new = wire_file::ids(a.data());
    if a.result != 0 || new.len() != ids.len() {
        return Err(EIO);
    }
    for n in new {
        v.push(n.get(), GFP_KERNEL)?;
    }
    Ok(v)
}

/// The IDs from [`grant`] will not be used.
pub fn revoke(home: NodeId, ids: &[u64]) -> Result {
    send_now(home, ids_frame(&Op::new(What::Revoke, 0), ids)?)
}

fn ids_frame(o: &Op, ids: &[u64]) -> Result<KVVec<u8>> {
    let mut v = frame(o, 0)?;
    for id in ids {
        v.extend_from_slice(&id.to_le_bytes(), GFP_KERNEL)?;
    }
    Ok(v)
}
