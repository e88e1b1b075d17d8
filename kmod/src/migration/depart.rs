// SPDX-License-Identifier: GPL-2.0-only

//! Departure: a migration at its source.
//!
//! It is a chain of types that consume each other: [`Stopped`], [`Written`], [`Ready`], [`Committed`]. If one of the
//! first three is dropped because something failed, the process continues here as if nothing had happened. Steps that
//! need much stack are not inlined, because their frames would add up.

use super::deputies::{turn_into_deputies, Closer};
use super::movers::{begin_to_leave, stay, Mover, Movers};
use super::outgoing::{leaving, Leaving, Stage};
use super::probes::Moving;
use super::refused::refused;
use super::report::tell_moved;
use super::sending::{send_contents, send_image};
use crate::base::clock::ms_since;
use crate::base::params::push;
use crate::base::stat::{self, Counter};
use crate::capture::{
    at_home, check, convert, wait_for_conversion, wait_for_release, Children, Judged, Move,
    Refusal, Snapshot,
};
use crate::link::tape::Tape;
use crate::link::{self, Target, Urgency};
use crate::linux::{SIGKILL, WALL, WNOHANG};
use crate::memory::lull::Lull;
use crate::memory::source::Source;
use crate::process::{lost, processes, Process, Role};
use crate::proto::id::NodeId;
use crate::proto::process::Notice;
use crate::proto::tape::Afterwards;
use crate::proto::uapi::{Device, FileId, Reason};
use crate::proto::wire::{self, Class, Kind};
use crate::puppet::{puppets, Expect, Syscall};
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::sync::work::{self, Queue};
use crate::sys::task::family::convoy;
use crate::sys::task::{self, SigInfo, TaskRef};
use crate::view;
use kernel::sync::Arc;
use zerocopy::little_endian::U64;
use zerocopy::IntoBytes;

/// How long the target may make no headway before it is ready, ms.
const READY_MS: u32 = 30_000;
/// How long to wait for a remnant, ms. Its user may have stopped it.
const REMNANT_MS: u32 = 2_000;
/// Before this time is over, a node that does not answer is declared dead.
const DEAD_MS: u32 = u32::MAX / 2;

/// How often, and how long each time, to wait for something that prevents a migration and is probably gone soon.
const PASSING_TRIES: u32 = 10;
const PASSING_MS: u32 = 20;

/// What ssid knows about the target.
#[derive(Clone, Copy)]
pub struct AtTarget<'a> {
    /// Files that have the same contents there.
    pub files: &'a [FileId],
    /// File systems that are mounted there in the same places.
    pub devices: &'a [Device],
    /// Files that cannot be opened or bound there by their names.
    pub forwarded: &'a [FileId],
    /// Whether the process is to stay there when this node is gone.
    pub for_good: bool,
    /// Whether ssid copies the local files of its user there.
    pub takes_files: bool,
    /// Whether the file system of segments is mounted there.
    pub has_segments: bool,
    /// Whether ssid prepares more there while the processes stand still.
    pub pauses: bool,
    /// Whether it takes the process only before the first instruction of its program.
    pub only_unstarted: bool,
    /// If it is a disk: what becomes of the process, and the caller's descriptor of the tape.
    pub stored: Option<(Afterwards, u32)>,
    /// See [`Target::is_same_machine`].
    pub is_same_machine: bool,
    /// See [`Target::in_unit`].
    pub in_unit: bool,
}

/// Starts to move `pid` and its `companions` to `to`, or returns the reason why that is impossible. Events report what follows.
///
/// # Errors
/// `ENOTCONN` when this machine is no node yet; `ENOMEM`.
pub fn migrate(
    pid: u32,
    companions: KVVec<u32>,
    to: NodeId,
    token: u64,
    there: AtTarget<'_>,
    children: Children,
) -> Result<Option<Refusal>> {
    let here = link::me().ok_or(ENOTCONN)?;
    let tape = there
        .stored
        .map(|(_, fd)| Tape::of_caller(fd, false))
        .transpose()?;
    if (to == here) != tape.is_some() {
        return Ok(Some(Refusal::new(Reason::AlreadyThere)));
    }
    if to != here && !link::is_up(to) {
        return Ok(Some(Refusal::new(Reason::NoLink)));
    }
    let target = Target {
        for_good: there.for_good,
        takes_files: there.takes_files,
        has_segments: there.has_segments,
        only_unstarted: there.only_unstarted,
        stored: there.stored.map(|how| how.0),
        is_same_machine: there.is_same_machine && tape.is_some(),
        in_unit: there.in_unit && tape.is_some(),
        ..Target::new(Some(to))
    };
    let of = Move {
        pid,
        companions: &companions,
        omitted: &[],
        here,
        children,
        target: &target,
        devices: there.devices,
    };
    let probes = Moving::leaves()?;
    let checked = check(pid, here, children, &target);
    let (leader, known, home) = match checked.and_then(|v| of.check_companions().map(|()| v)) {
        Ok(v) => v,
        Err(r) => {
            r.log(pid);
            return Ok(Some(r));
        }
    };
    let mut equal: KVec<FileId> = KVec::new();
    equal.extend_from_slice(there.files, GFP_KERNEL)?;
    let mut devices = KVec::new();
    devices.extend_from_slice(there.devices, GFP_KERNEL)?;
    let mut forwarded = KVec::new();
    forwarded.extend_from_slice(there.forwarded, GFP_KERNEL)?;
    let paths = (devices, forwarded, there.pauses);
    let Some(process) = begin_to_leave((pid, known), here, &leader)? else {
        return Ok(Some(Refusal::new(Reason::Moving)));
    };
    let (moving, children) = (
        (process.clone(), companions),
        at_home(children, home == here),
    );
    let m = Leaving::new(token, to, (target, tape), moving, here, children, paths);
    let started = m.and_then(|m| {
        leaving::insert(token, m.clone())?;
        work::spawn_in(Queue::Migrations, move || match &m.tape {
            Some(tape) => leave_for_disk(&m, tape, leader, &equal, probes),
            None => leave(&m, leader, &equal, probes),
        })
        .inspect_err(|_| drop(leaving::remove(token)))
    });
    if let Err(e) = started {
        stay(&process, here);
        return Err(e);
    }
    Ok(None)
}

#[inline(never)]
fn leave_for_disk(
    m: &Arc<Leaving>,
    tape: &Tape,
    leader: TaskRef,
    equal: &[FileId],
    _probes: Moving,
) {
    let written = Written::new(m, leader, equal);
    super::store::store(m, tape, written.map(|w| (w.movers, w.image)));
}

#[inline(never)]
fn leave(m: &Arc<Leaving>, leader: TaskRef, equal: &[FileId], _probes: Moving) {
    m.start_pulse();
    let mut lull = Lull::begin(m.target);
    let committed = Written::new(m, leader, equal)
        .or_else(|refusal| Written::with_segments(m, refusal, equal, &mut lull))
        .and_then(Written::hand_over);
    conclude(m, committed, lull);
}

/// Settles the processes where they are now, and reports how the migration has ended. Its stack frame is one of its own,
/// because refusals are large.
#[inline(never)]
fn conclude(m: &Arc<Leaving>, committed: Judged<Committed<'_>>, lull: Lull) {
    match committed {
        Ok(committed) => {
            let closers = committed.settle();
            stat::add(Counter::MigrationsOut, 1);
            drop(lull);
            tell_files_closed(m, &closers);
            tell_moved(m, 0, &Refusal::new(Reason::None));
        }
        Err(r) => {
            r.log(m.process.pid);
            stat::add(Counter::MigrationsFailed, 1);
            let v = Notice::new(m.token, m.process.pid);
            let _ = link::say(m.target, Class::Control, Kind::Abort, wire::bytes(&v));
            stay(&m.process, m.here);
            tell_moved(m, ECANCELED.to_errno().unsigned_abs(), &r);
        }
    }
    m.end();
}

/// Tells the target when the old threads have closed their files, or have taken too long.
#[inline(never)]
fn tell_files_closed(m: &Leaving, closers: &[Closer]) {
    let began = task::now_ns();
    for (deputy, closed) in closers {
        let waited_ms = ms_since(began) as u32;
        let _ = deputy.outcome_within(closed, REMNANT_MS.saturating_sub(waited_ms));
    }
    let v = Notice::new(m.token, m.process.pid);
    let _ = link::report_soon(m.target, Kind::FilesClosed, v);
}

/// Waits for the members of a family that the last attempt has released, and that have not had a CPU since.
#[inline(never)]
fn wait_until_running(m: &Leaving) {
    let runs_here =
        |pid: &u32| processes::peek((*pid).into(), |p| p.role().runs_here()) != Some(false);
    wait_for_release(
        convoy(m.process.pid, &m.companions)
            .iter()
            .flatten()
            .map(|m| m.pid)
            .filter(runs_here),
    );
}

/// All threads of all processes are stopped.
struct Stopped<'a> {
    m: &'a Leaving,
    movers: Movers,
}

impl<'a> Stopped<'a> {
    /// Writes the image. Pages that are not in it are served from now on.
    fn write(self, equal: &[FileId]) -> Judged<Written<'a>> {
        let Self { m, mut movers } = self;
        let image = movers.write(m, equal)?;
        if m.tape.is_none() {
            movers.serve_files(m)?;
        }
        let bytes = U64::new(image.len() as u64);
        m.timing.took(|r, _| r.image_bytes = bytes);
        Ok(Written { m, movers, image })
    }
}

/// The image is written.
struct Written<'a> {
    m: &'a Leaving,
    movers: Movers,
    image: KVVec<u8>,
}

impl<'a> Written<'a> {
    #[inline(never)]
    fn new(m: &'a Leaving, leader: TaskRef, equal: &[FileId]) -> Judged<Self> {
        Self::prepare(m, leader, equal).or_else(|refusal| Self::after_exits(m, refusal, equal))
    }

    /// Stops the processes and writes the image. If something prevents that which is probably gone in a moment, they continue
    /// until then.
    #[inline(never)]
    fn prepare(m: &'a Leaving, mut leader: TaskRef, equal: &[FileId]) -> Judged<Self> {
        for _ in 0..PASSING_TRIES {
            let written =
                Movers::stop(m, leader).and_then(|movers| Stopped { m, movers }.write(equal));
            match written {
                Err(r) if r.is_passing => {}
                written => return written,
            }
            task::sleep_ms(PASSING_MS);
            leader = TaskRef::first_of(m.process.pid).ok_or(Refusal::new(Reason::Ending))?;
            wait_for_conversion(&leader);
            wait_until_running(m);
        }
        Movers::stop(m, leader).and_then(|movers| Stopped { m, movers }.write(equal))
    }

    /// Tries again after a refusal, if the processes share memory only with others that are ending.
    #[inline(never)]
    fn after_exits(m: &'a Leaving, refusal: Refusal, equal: &[FileId]) -> Judged<Self> {
        let of = m.as_move();
        if !of.may_outwait(&refusal) {
            return Err(refusal);
        }
        let movers = Movers::stop(m, TaskRef::first_of(of.pid).ok_or(ESRCH)?)?;
        of.wait_for_exits()?;
        Stopped { m, movers }.write(equal)
    }

    /// Tries again after a refusal, if the memory that the processes share with others can become segments.
    #[inline(never)]
    fn with_segments(
        m: &'a Leaving,
        refusal: Refusal,
        equal: &[FileId],
        lull: &mut Lull,
    ) -> Judged<Self> {
        let of = m.as_move();
        lull.lifted_for(|| convert(&of, refusal))?;
        let leader = TaskRef::first_of(of.pid).ok_or(Refusal::new(Reason::Ending))?;
        Self::prepare(m, leader, equal)
    }

    #[inline(never)]
    fn hand_over(self) -> Judged<Committed<'a>> {
        self.send()?.commit()
    }

    /// Sends the image, and waits until the target has created the processes from it.
    #[inline(never)]
    fn send(self) -> Judged<Ready<'a>> {
        let Self {
            m,
            mut movers,
            image,
        } = self;
        movers
            .own
            .give_locks(m.target, Notice::new(m.token, m.process.pid))?;
        if let Err(e) = send_image(m, &image) {
            return Err(Refusal::new(match e == ENOMEM {
                true => Reason::TooLarge,
                false => Reason::TargetLost,
            }));
        }
        drop(image);
        m.timing.took(|r, us| r.sent_us = us);
        loop {
            match m.wait_not(Stage::Sent, READY_MS) {
                Stage::Ready => break,
                Stage::Asks(number, offset) => send_contents(m, &movers.own, number, offset)?,
                Stage::Failed(e, step) if e != ETIMEDOUT.to_errno().unsigned_abs() => {
                    return Err(refused(e, step, &m.take_path()))
                }
                _ => return Err(Refusal::new(Reason::TargetLost)),
            }
        }
        m.timing.took(|r, us| r.ready_us = us);
        if movers.all.iter().any(Mover::is_gone) {
            return Err(Refusal::new(Reason::Ending));
        }
        Ok(Ready { m, movers })
    }
}

/// The target has the processes, but does not run them yet.
struct Ready<'a> {
    m: &'a Leaving,
    movers: Movers,
}

impl<'a> Ready<'a> {
    /// Gives the processes away. From here on they stay stopped until the target reports that it has them or never had
    /// them, or until the target is dead.
    #[inline(never)]
    fn commit(self) -> Judged<Committed<'a>> {
        let Self { m, mut movers } = self;
        movers.must_be_alone()?;
        movers.own.must_have_no_new_event()?;
        let root = movers.all.first().ok_or(Refusal::new(Reason::Ending))?;
        movers.own.release_address();
        let sources = movers.all.iter().filter_map(|one| one.source.as_ref());
        sources.for_each(|source| source.share_with_kin());
        if send_commit(m, &root.snapshot).is_err() {
            return Err(Refusal::new(Reason::TargetLost));
        }
        match m.wait_not(Stage::Ready, DEAD_MS) {
            Stage::Committed => {}
            Stage::Failed(e, step) => return Err(refused(e, step, &m.take_path())),
            _ => {
                // The processes may run on that node, and end with it.
                movers.committed = true;
                movers.own.give_up_address();
                lost::wait_until_ended();
                movers.all.iter().for_each(|one| kill(&one.leader));
                movers.own.end_locks();
                // The migration itself does this for the root.
                let others = movers.all.iter().skip(1);
                others.for_each(|one| stay(&one.process, m.here));
                return Err(Refusal::new(Reason::TargetLost));
            }
        }
        movers.committed = true;
        let removals = core::mem::take(&mut movers.own).leave();
        Ok(Committed {
            m,
            movers,
            removals,
        })
    }
}

/// The processes run at the target.
struct Committed<'a> {
    m: &'a Leaving,
    movers: Movers,
    /// The system calls that remove the System V objects which have left with them.
    removals: KVec<Syscall>,
}

impl Committed<'_> {
    #[inline(never)]
    fn settle(mut self) -> KVVec<Closer> {
        // First, because a deputy that is stopped or ended afterwards does nothing more. The shared memory exists until the last
        // process has given it up.
        let removals = core::mem::take(&mut self.removals);
        if let Some(root) = self.movers.all.first().filter(|_| !removals.is_empty()) {
            let deputy = puppets::get(root.leader.tid().into());
            let _ = deputy.map(|deputy| deputy.post_calls(removals, 0));
        }
        let mut closers = KVVec::new();
        // Process 1 of a sandbox comes last, because the end of its remnant kills the others.
        for is_last in [false, true] {
            let all = self.movers.all.iter();
            all.filter(|one| one.is_first_of_sandbox == is_last)
                .for_each(|one| self.settle_one(one, &mut closers));
        }
        // Those that had ended have left as zombies. Others may have been killed since.
        for m in self.movers.descendants() {
            if let Err(e) = reap(m.parent, m.pid) {
                pr_debug!("process {}: not reaped: {:?}\n", m.pid, e);
            }
        }
        view::outdate();
        self.isolate_remnants();
        for one in &self.movers.all {
            self.serve_memory(one);
        }
        let files = &self.movers.file_sources;
        files.iter().for_each(begin_push);
        if files.is_empty() && self.movers.all.iter().all(|one| one.source.is_none()) {
            self.m.timing.took(|r, us| r.filled_us = us);
        }
        closers
    }

    /// At its home, the threads of a process that are left become deputies. Elsewhere they are a remnant, which ends after
    /// the last page.
    #[inline(never)]
    fn settle_one(&self, one: &Mover, closers: &mut KVVec<Closer>) {
        let (m, p) = (self.m, &one.process);
        let is_home = p.home == m.here;
        p.set_source(one.source.clone());
        // Before the process is known to be away, because reports that arrive from then on need its deputies.
        if let Ok(threads) = one.snapshot.threads() {
            p.set_threads(threads, one.snapshot.area_bytes());
        }
        let role = if is_home {
            Role::Away(m.target)
        } else {
            Role::Remnant(m.target)
        };
        if p.leaves_for(role) {
            view::outdate();
            if is_home {
                stat::add(Counter::Deputies, 1);
            } else {
                stat::add(Counter::Guests, -1);
            }
            if m.is_lost() {
                // When the node died, the search for its processes found this one still leaving.
                if is_home {
                    p.lose(Some(m.target));
                } else {
                    p.died_on();
                }
            }
        } else {
            // The process was killed here before it ran there.
            p.source().inspect(|s| s.disown());
            p.set_source(None);
            end_there(m, p.pid);
        }
        if let Err(e) = self.make_deputies(one, closers) {
            if e != ESRCH {
                pr_err!("process {}: cannot keep its deputies: {:?}\n", p.pid, e);
            }
            end_there(m, p.pid);
            kill(&one.leader);
        }
        // Handles reports that arrived while the process was leaving.
        if let Err(e) = p.catch_up() {
            pr_warn!(
                "process {}: cannot stop or end its deputies: {:?}\n",
                p.pid,
                e
            );
        }
    }

    /// At the home of a family, takes the remnants of members that were born elsewhere out of their groups. Their host is told of
    /// signals for a group, so they would get them twice.
    #[inline(never)]
    fn isolate_remnants(&self) {
        let is_ours = |p: &Process| p.home == self.m.here;
        let all = self.movers.all.iter().map(|one| &*one.process);
        let remnants = all.filter(|p| is_ours(&self.m.process) && !is_ours(p));
        let mut waits = true;
        for remnant in remnants.filter_map(Process::leader) {
            let order = remnant.post_call(Syscall::new(nr::SETSID, &[]), 0);
            if let (Ok(order), true) = (order, waits) {
                waits = remnant.outcome_within(&order, REMNANT_MS) != Err(ETIMEDOUT);
            }
        }
    }

    /// Turns the threads of a process into its deputies, or into a remnant.
    fn make_deputies(&self, one: &Mover, closers: &mut KVVec<Closer>) -> Result {
        let p = &one.process;
        let has_parent = !self.m.is_root(p.pid);
        if has_parent {
            p.set_unobserved();
        }
        let has_children = self.movers.has_children(p.pid);
        let closer = turn_into_deputies(&one.snapshot, p, has_children, has_parent)?;
        // Without memory, the target does not wait for this one.
        let _ = closer.map(|closer| closers.push(closer, GFP_KERNEL));
        Ok(())
    }

    /// Sends the pages that were not in the image, if there are any.
    fn serve_memory(&self, one: &Mover) {
        let p = &one.process;
        match &one.source {
            // The target had all pages before the process was known to be away.
            Some(s) if s.over() => {
                let _ = p.memory_taken();
            }
            Some(s) => begin_push(s),
            None => {
                let _ = p.memory_taken();
            }
        }
    }
}

/// Sends pages without a request from now on.
fn begin_push(s: &Arc<Source>) {
    if push() && !s.is_early() && s.start_push().is_err() {
        pr_warn!("process {}: its pages are sent only on request\n", s.pid);
    }
}

/// Has the deputy of a parent wait for a child that has ended. The zombie has left with the family.
fn reap(parent: u32, child: u32) -> Result {
    let parent = processes::get(parent.into()).and_then(|p| p.leader());
    let parent = parent.ok_or(ESRCH)?;
    let child = crate::sys::task::inner_pids::seen_by(parent.tid, child)?;
    let wait = Syscall::new(nr::WAIT4, &[child.into(), 0, WNOHANG | WALL, 0]);
    parent
        .post_call(wait.expecting(Expect::Anything), 0)
        .map(drop)
}

fn kill(leader: &TaskRef) {
    let _ = leader.signal(&SigInfo {
        signo: SIGKILL,
        ..SigInfo::default()
    });
}

/// Tells the target that the process is its own from now on, and sends the signals that have arrived since the image
/// was written. If the target is the home, it has stopped forwarding signals by now, and its last ones arrived before
/// it reported that it is ready.
fn send_commit(m: &Leaving, snapshot: &Snapshot) -> Result {
    let late = snapshot.late_signals()?;
    let mut v = KVVec::new();
    let verdict = Notice::new(m.token, m.process.pid);
    v.extend_from_slice(wire::bytes(&verdict), GFP_KERNEL)?;
    v.extend_from_slice(late.as_bytes(), GFP_KERNEL)?;
    link::send(m.target, Class::Control, Kind::Commit, v, Urgency::Now)
}

/// Ends a process at the target.
fn end_there(m: &Leaving, pid: u32) {
    let _ = link::report_soon(m.target, Kind::Kill, Notice::new(0, pid));
}
