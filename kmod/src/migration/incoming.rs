// SPDX-License-Identifier: GPL-2.0-only

//! Migrations to this node: what ssid, the stub and the source have told about each of them.

use super::probes::Moving;
use super::pulse::{Pulse, PULSE_MS};
use crate::adopt::{self, Expected, Progress, Requests, Stub};
use crate::base::events;
use crate::link;
use crate::procfs::text::Text;
use crate::proto::id::NodeId;
use crate::proto::migration::{Begin, Contents, MAX_IMAGE_BYTES};
use crate::proto::process::{Notice, Signal};
use crate::proto::uapi::{Attr, Cmd};
use crate::proto::wire::{self, Class, Kind};
use crate::puppet::{puppets, Puppet};
use crate::sys::prelude::*;
use crate::sys::probe::calls::WaitProbe;
use crate::sys::probe::pids;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::{Until, WaitQueue, Woken};
use crate::sys::sync::work::{self, Queue};
use crate::sys::task;
use kernel::sync::{new_spinlock, Arc, SpinLock};

/// How long a target waits for its stub, in ms.
const STUB_MS: u32 = 15_000;

/// How long a target waits for the commit while the source makes no headway, in ms.
const COMMIT_MS: u32 = 60_000;

/// The same for the beginning of an image. This is longer than ssid needs to start a stub, and than
/// [`super::movers::FILL_MS`].
const IDLE_MS: u32 = 60_000;

/// How often a target looks why it has no stub yet, ms.
const RECLAIM_MS: u32 = 50;

table! {
    /// Migrations to this node, by token.
    arriving: Arriving
}

/// A migration at its target.
#[pin_data]
pub struct Arriving {
    pub(super) token: u64,
    pub(super) expected: Arc<Expected>,
    pub(super) progress: Arc<Progress>,
    pub(super) requests: Arc<Requests>,
    pub(super) pulse: Pulse,
    #[pin]
    state: SpinLock<Arrival>,
    #[pin]
    changed: WaitQueue,
    /// The pagers need it. To install it changes the code of the kernel, which must not happen while the process stands still.
    _probe: WaitProbe,
    _moving: Moving,
}

struct Arrival {
    /// Has room for one of each root.
    stubs: KVec<Arc<Puppet>>,
    /// The same stubs, until the processes are created.
    prepared: KVec<Stub>,
    from: Option<NodeId>,
    image: KVVec<u8>,
    total: usize,
    /// Whether the image is complete, and a thread is creating its process.
    whole: bool,
    home: Option<NodeId>,
    /// Whether the process does without its home.
    is_detached: bool,
    pid: u32,
    verdict: Option<bool>,
    /// Whether the session with its home has ended since it began to arrive.
    orphaned: bool,
    /// Signals that came with the commit.
    late: KVVec<Signal>,
}

/// A complete image, and what its first frame says.
pub(super) struct Whole {
    pub(super) image: KVVec<u8>,
    pub(super) from: NodeId,
    pub(super) home: NodeId,
    pub(super) pid: u32,
}

impl Arriving {
    /// Adds a part of the image, which is `total` bytes long. Returns whether it is complete.
    fn add(&self, kind: Kind, b: &Begin, total: usize, chunk: &[u8]) -> Result<bool> {
        if kind == Kind::Image {
            let home = NodeId::new(b.home.get()).ok_or(EINVAL)?;
            let mut buf = KVVec::with_capacity(total, GFP_KERNEL)?;
            buf.extend_from_slice(chunk, GFP_KERNEL)?;
            let mut s = self.state.lock();
            if s.from.is_some() {
                return Err(EEXIST);
            }
            s.from = Some(self.expected.from);
            s.pid = b.pid.get();
            s.home = Some(home);
            s.is_detached = b.flags.get() & Begin::DETACHED != 0;
            s.total = total;
            s.image = buf;
        } else {
            let mut s = self.state.lock();
            if s.from.is_none() || s.image.len().saturating_add(chunk.len()) > s.total {
                return Err(EINVAL);
            }
            // The first chunk has reserved the room.
            s.image.extend_from_slice(chunk, GFP_ATOMIC)?;
        }
        let mut s = self.state.lock();
        s.whole = s.image.len() == s.total;
        Ok(s.whole)
    }

    /// Takes the image, when it is complete.
    pub(super) fn take_image(&self) -> Option<Whole> {
        let mut s = self.state.lock();
        let (from, home) = (s.from?, s.home?);
        Some(Whole {
            image: core::mem::replace(&mut s.image, KVVec::new()),
            from,
            home,
            pid: s.pid,
        })
    }

    /// Until ssid has started the stub: frees its PID, if deputies or orphans from an earlier stay are in its group or session.
    fn free_pid(&self, pid: u32) {
        // At its home, the group is a real one, which a shell may know by its number.
        if link::me().is_some_and(|me| me.allocates(pid)) {
            return;
        }
        let is_over = || {
            let s = self.state.lock();
            s.stubs.iter().any(|stub| stub.tid == pid) || s.verdict.is_some()
        };
        for _ in 0..STUB_MS / RECLAIM_MS {
            if self.changed.wait(Until::Kill, RECLAIM_MS, is_over) == Woken::Ready {
                return;
            }
            pids::reclaim(pid);
        }
    }

    /// Waits for the stub that becomes the process.
    pub(super) fn wait_for_stub(&self, pid: u32) -> Result<Stub> {
        let place = |s: &Arrival| s.prepared.iter().position(|stub| stub.puppet.tid == pid);
        let came = self.changed.wait(Until::Kill, STUB_MS, || {
            let s = self.state.lock();
            place(&s).is_some() || s.verdict.is_some()
        });
        if came != Woken::Ready {
            return Err(ETIMEDOUT);
        }
        let stub = {
            let mut s = self.state.lock();
            let k = place(&s).ok_or(ECANCELED)?;
            s.prepared.remove(k)?
        };
        stub.puppet.wait_parked(STUB_MS)?;
        Ok(stub)
    }

    /// Reports that the process is ready, and waits for the commit.
    pub(super) fn wait_for_commit(&self, from: NodeId, pid: u32) -> Result {
        let v = Notice::new(self.token, pid);
        link::say(from, Class::Control, Kind::Ready, wire::bytes(&v))?;
        let has_verdict = || self.state.lock().verdict.is_some();
        let _ = self.pulse.wait(&self.changed, COMMIT_MS, has_verdict);
        match self.state.lock().verdict {
            Some(true) => Ok(()),
            Some(false) => Err(ECANCELED),
            None => Err(ETIMEDOUT),
        }
    }

    /// Whether it was committed or given up.
    pub(super) fn is_decided(&self) -> bool {
        self.state.lock().verdict.is_some()
    }

    /// Takes the signals that came with the commit.
    pub(super) fn take_signals(&self) -> KVVec<Signal> {
        core::mem::replace(&mut self.state.lock().late, KVVec::new())
    }

    /// The stub is the process now, and does not end with the migration.
    pub(super) fn keep_stub(&self) {
        let _kept = core::mem::take(&mut self.state.lock().stubs);
    }

    /// Whether the process does without its home.
    pub(super) fn is_detached(&self) -> bool {
        self.state.lock().is_detached
    }

    /// Whether the session with its home has ended since it began to arrive.
    pub(super) fn is_orphaned(&self) -> bool {
        self.state.lock().orphaned
    }
}

/// Expects a process for which ssid has made sure that it may come here, with `token`.
///
/// # Errors
/// `EEXIST`, `ENOMEM`.
pub fn expect(token: u64, expected: Expected) -> Result {
    let expected = Arc::new(expected, GFP_KERNEL)?;
    let progress = Progress::new()?;
    let requests = Requests::new(token, expected.from)?;
    let probe = WaitProbe::new()?;
    let _moving = Moving::arrives()?;
    let stubs = KVec::with_capacity(expected.roots().count(), GFP_KERNEL)?;
    let prepared = KVec::with_capacity(stubs.capacity(), GFP_KERNEL)?;
    let a = Arc::pin_init(
        pin_init!(Arriving {
            token,
            expected,
            progress,
            requests,
            pulse: Pulse::default(),
            state <- new_spinlock!(Arrival {
                stubs,
                prepared,
                from: None,
                image: KVVec::new(),
                total: 0,
                whole: false,
                home: None,
                is_detached: false,
                pid: 0,
                verdict: None,
                orphaned: false,
                late: KVVec::new(),
            }),
            changed <- WaitQueue::new(),
            _probe: probe,
            _moving,
        }),
        GFP_KERNEL,
    )?;
    arriving::insert(token, a.clone())?;
    let watched = a.clone();
    work::spawn_in(Queue::Migrations, move || watch(&watched)).inspect_err(|_| {
        arriving::remove_exact(token, &a);
    })
}

/// Tells the source of the headway here, and removes the migration if nothing ever arrives.
fn watch(a: &Arc<Arriving>) {
    a.expected.roots().for_each(|pid| a.free_pid(pid));
    a.pulse.hear();
    let has_verdict = || a.state.lock().verdict.is_some();
    while a.changed.wait(Until::Kill, PULSE_MS, has_verdict) == Woken::Timeout {
        let (from, bytes) = {
            let s = a.state.lock();
            (s.from, s.image.len())
        };
        match from {
            Some(from) => a.pulse.tell(
                from,
                Notice::new(a.token, a.expected.pid),
                a.expected.roots(),
                bytes,
            ),
            None if a.pulse.left_ms(IDLE_MS) == 0 => drop_arrival(a),
            None => {}
        }
    }
}

/// Handles the report that a source has made headway.
pub(super) fn works(peer: NodeId, token: u64) {
    if let Some(a) = arriving::get(token).filter(|a| a.expected.from == peer) {
        a.pulse.hear();
    }
}

/// Ends a stub with SIGKILL, which works even if the stub waits in a system call or was stopped.
fn end_stub(stub: &Puppet) {
    task::kill(stub.tid);
}

/// `ioctl(BECOME)`: the caller, a stub, becomes a puppet and waits for the image of `token`.
///
/// # Errors
/// `EBUSY` when no such stub is missing; the errors of mapping memory.
pub fn become_guest(token: u64) -> Result {
    let stub = Stub::of_caller()?;
    let p = stub.puppet.clone();
    stub_ready(token, stub).inspect_err(|_| {
        puppets::remove_exact(u64::from(p.tid), &p);
    })?;
    adopt::park(&p);
    Ok(())
}

/// Registers a stub that has become a puppet, and waits for the image of `token`.
fn stub_ready(token: u64, stub: Stub) -> Result {
    let a = arriving::get(token).ok_or(ENOENT)?;
    {
        let mut s = a.state.lock();
        let is_root = a.expected.roots().any(|pid| pid == stub.puppet.tid);
        if !is_root || s.stubs.iter().any(|other| other.tid == stub.puppet.tid) {
            return Err(EBUSY);
        }
        if s.verdict.is_some() {
            return Err(ECANCELED);
        }
        // `expect` has reserved the room.
        s.stubs.push(stub.puppet.clone(), GFP_ATOMIC)?;
        s.prepared.push(stub, GFP_ATOMIC)?;
    }
    a.changed.wake();
    Ok(())
}

/// Cancels a migration that ssid was preparing.
///
/// # Errors
/// `ENOENT` when no migration with this token is arriving (any more).
pub fn cancel(token: u64) -> Result {
    let a = arriving::get(token).ok_or(ENOENT)?;
    let is_sending = {
        let s = a.state.lock();
        s.from.is_some() && !s.whole
    };
    if is_sending {
        refuse(&a, ECANCELED);
    } else {
        give_up(&a);
    }
    Ok(())
}

/// Gives up a migration whose image is not complete, and tells the source, which keeps the process stopped until then.
fn refuse(a: &Arc<Arriving>, e: Error) {
    if give_up(a) {
        let v = Notice::new(a.token, a.expected.pid).failed(e.to_errno());
        let _ = link::report_soon(a.expected.from, Kind::Abort, v);
    }
}

/// Gives up a migration for whose complete image there is no thread.
pub(super) fn refuse_whole(a: &Arc<Arriving>, e: Error) {
    a.state.lock().whole = false;
    refuse(a, e);
}

/// Refuses the migration, unless its commit was accepted before. The thread that creates the process of a complete
/// image notices the refusal. If there is no such thread yet, the migration is removed here. Returns whether it is refused.
fn give_up(a: &Arc<Arriving>) -> bool {
    let (whole, is_accepted) = {
        let mut s = a.state.lock();
        let is_accepted = *s.verdict.get_or_insert(false);
        (s.whole, is_accepted)
    };
    a.changed.wake();
    a.requests.cancel();
    if !whole {
        drop_arrival(a);
    }
    !is_accepted
}

/// Removes a migration, and tells ssid that nobody waits for its process any more.
pub(super) fn remove(a: &Arc<Arriving>) {
    if arriving::remove_exact(a.token, a) {
        let _ = events::tell(Cmd::Arrived, |w| w.u64(Attr::Token, a.token));
    }
}

/// The process will not come: its stub ends.
pub(super) fn drop_arrival(a: &Arc<Arriving>) {
    remove(a);
    let stubs = {
        let mut s = a.state.lock();
        // A stub that comes only now is refused.
        s.verdict.get_or_insert(false);
        core::mem::take(&mut s.stubs)
    };
    a.changed.wake();
    for s in stubs {
        end_stub(&s);
    }
}

/// Handles a part of an image. Returns the migration when the image is complete: then its process must be created.
pub(super) fn image_frame(
    peer: NodeId,
    kind: Kind,
    payload: &[u8],
) -> Result<Option<Arc<Arriving>>> {
    let (b, chunk) = wire::split::<Begin>(payload).map_err(|_| EINVAL)?;
    let token = b.token.get();
    let total =
        usize::try_from(b.total_bytes.get().min(MAX_IMAGE_BYTES + 1)).map_err(|_| EINVAL)?;
    if total as u64 > MAX_IMAGE_BYTES || chunk.is_empty() || chunk.len() > total {
        return Err(EINVAL);
    }
    let a =
        arriving::get(token).filter(|a| a.expected.from == peer && a.expected.pid == b.pid.get());
    let Some(a) = a else {
        if kind == Kind::Image {
            // ssid has not announced this migration, or it took too long.
            let v = Notice::new(token, b.pid.get()).failed(ETIMEDOUT.to_errno());
            link::say(peer, Class::Control, Kind::Abort, wire::bytes(&v))?;
        }
        return Ok(None);
    };
    if a.state.lock().whole {
        // Its process is being created: no peer sends more of it.
        return Err(EINVAL);
    }
    match a.add(kind, b, total, chunk) {
        Ok(whole) => Ok(whole.then_some(a)),
        Err(e) => {
            refuse(&a, e);
            (e == ENOMEM).then_some(None).ok_or(e)
        }
    }
}

/// Handles a part of a large file in memory.
pub(super) fn contents(peer: NodeId, head: &Contents, data: &[u8]) -> Result {
    match from(peer, head.token.get()) {
        Some(a) => a.requests.answered(head, data),
        None => Ok(()),
    }
}

/// Answers a commit of a process that this node does not have. The source keeps the process stopped until it gets this.
fn never_had_it(peer: NodeId, v: &Notice) -> Result {
    let no = Notice::new(v.token.get(), v.pid.get()).failed(ESRCH.to_errno());
    link::report_soon(peer, Kind::Committed, no)
}

/// Handles a commit, with the signals that have arrived for the process since its image was written.
pub(super) fn committed(peer: NodeId, v: &Notice, late: &[Signal]) -> Result {
    let Some(a) = from(peer, v.token.get()) else {
        return never_had_it(peer, v);
    };
    let mut kept = KVVec::new();
    kept.extend_from_slice(late, GFP_KERNEL)?;
    let taken = {
        let mut s = a.state.lock();
        // Late signals are accepted once, together with the verdict.
        if s.verdict.is_none() {
            core::mem::swap(&mut s.late, &mut kept);
        }
        *s.verdict.get_or_insert(true)
    };
    a.changed.wake();
    if taken {
        Ok(())
    } else {
        never_had_it(peer, v)
    }
}

/// The source cancels the migration, maybe before it has sent anything of the process.
pub(super) fn aborted(peer: NodeId, token: u64) {
    if let Some(a) = arriving::get(token).filter(|a| a.expected.from == peer) {
        give_up(&a);
    }
}

/// The migration with this token, if `peer` is its source.
fn from(peer: NodeId, token: u64) -> Option<Arc<Arriving>> {
    arriving::get(token).filter(|a| a.state.lock().from == Some(peer))
}

/// Describes the migrations to this node.
pub(super) fn describe(text: &mut Text<'_>) {
    for (_, a) in arriving::all() {
        let (has_stub, bytes, total, verdict) = {
            let s = a.state.lock();
            (!s.stubs.is_empty(), s.image.len(), s.total, s.verdict)
        };
        text.line(format_args!(
            "process {} comes from {}: {:?}, stub: {has_stub}, image: {bytes} of {total} bytes, verdict: {verdict:?}",
            a.expected.pid,
            a.expected.from,
            a.progress.step()
        ));
    }
}

/// The session with a node has ended: refuses the processes that come from it, and those whose home it is. If the commit
/// was accepted before, [`super::take_over`] ends the process.
pub(super) fn peer_dead(peer: NodeId) {
    for (_, a) in arriving::all() {
        let concerned = {
            let mut s = a.state.lock();
            s.orphaned |= s.home == Some(peer) && !s.is_detached;
            s.from == Some(peer) || s.orphaned
        };
        if concerned {
            give_up(&a);
        }
    }
}
