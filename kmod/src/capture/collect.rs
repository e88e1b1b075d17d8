// SPDX-License-Identifier: GPL-2.0-only

//! Collection: a stopped process records the state that its threads share, and an image is written from that.

use super::changes::Changes;
use super::judge::judge_registers;
use super::notes::{Collected, Sent};
use super::own::{Names, OwnFiles};
use super::refusal::{Judged, Refusal};
use super::stop::Standstill;
use super::write::{write_image, Contents};
use crate::files;
use crate::image::ipc::IpcId;
use crate::image::{self, SharedTables};
use crate::link::Target;
use crate::memory::origin::Range;
use crate::process::{processes, signals};
use crate::proto::id::NodeId;
use crate::proto::migration::MAX_LATE;
use crate::proto::process::Signal;
use crate::proto::uapi::{FileId, Reason};
use crate::puppet::{act_of, area_bytes, puppets, slots_bytes, Next, Order, Puppet};
use crate::sys::fs::file::user_read;
use crate::sys::mm::caller::Caller;
use crate::sys::mm::{Memory, PAGE64};
use crate::sys::prelude::*;
use crate::sys::probe::seccomp::pass_orders;
use crate::sys::task::later::{later, pause_timers, realtime_offset_ns};
use crate::sys::task::tables::Table;
use crate::sys::task::{self, GroupList, Queue, SigInfo, TaskRef};
use kernel::sync::{new_spinlock, Arc, SpinLock};

/// A process that stands still, and what it has recorded of the state that its threads share.
#[pin_data]
pub struct Snapshot {
    threads: Arc<Standstill>,
    #[pin]
    state: SpinLock<State>,
}

#[derive(Default)]
struct State {
    /// Whether the process continues here, so that nothing may be changed any more.
    is_over: bool,
    collected: Option<KBox<Collected>>,
    files: Option<files::Captured>,
    changes: Changes,
    /// Whether the image says that a signal had stopped the process.
    was_stopped: bool,
    sent: Sent,
}

impl Snapshot {
    /// Begins to stop the process of `leader`, which is about to move to `target`. [`Self::finish`] waits for its threads.
    ///
    /// # Errors
    /// `ENOMEM`. All threads continue then.
    pub fn begin(leader: &TaskRef, pid: u32, target: &Target) -> Judged<Arc<Self>> {
        let threads = Standstill::new(pid, target)?;
        let new = Arc::pin_init(
            pin_init!(Self {
                threads,
                state <- new_spinlock!(State::default()),
            }),
            GFP_KERNEL,
        )?;
        new.threads.begin(leader)?;
        Ok(new)
    }

    /// Waits until all threads of the process have stopped.
    ///
    /// # Errors
    /// [`Reason::Unreachable`] and other reasons. All threads continue then.
    pub fn finish(&self, leader: &TaskRef) -> Judged<()> {
        self.threads.finish(leader)
    }

    /// The threads, the main thread first.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn threads(&self) -> Result<KVec<Arc<Puppet>>> {
        self.threads.puppets()
    }

    /// Adds the System V semaphores and queues for which the threads have waited.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn awaited(&self, all: &mut KVec<IpcId>) -> Result {
        self.threads.awaited(all)
    }

    /// Has the leader record the state that the threads share, and create a park area for all of them. Returns the order, for
    /// which [`Self::collected`] waits.
    ///
    /// # Errors
    /// The reason why the process cannot move.
    pub fn collect(
        self: &Arc<Self>,
        here: NodeId,
        target: &Target,
        own: Option<Arc<Names>>,
        tables: SharedTables,
    ) -> Judged<Arc<Order>> {
        let puppets = self.threads()?;
        let leader = puppets.first().ok_or(Refusal::new(Reason::Ending))?.clone();
        let slots = puppets.len() as u64;
        let (me, target) = (self.clone(), *target);
        let note = act_of(move |_| {
            if let Err(r) = me.note_process(slots, here, &target, own, tables) {
                me.threads.refuse(r);
            }
            Ok(Next::Stay)
        })?;
        Ok(leader.post_stopped(note)?)
    }

    /// Like [`Self::collect`], but records nothing: the process is only to make system calls.
    ///
    /// # Errors
    /// The reason why it cannot.
    pub fn lend_area(self: &Arc<Self>) -> Judged<Arc<Order>> {
        let (puppets, me) = (self.threads()?, self.clone());
        let slots = puppets.len() as u64;
        let map = act_of(move |_| {
            match me.map_area(slots) {
                Ok(()) => {
                    let was_stopped = later().stopped != 0;
                    me.state.lock().was_stopped = was_stopped;
                }
                Err(r) => me.threads.refuse(r),
            }
            Ok(Next::Stay)
        })?;
        let leader = puppets.first().ok_or(Refusal::new(Reason::Ending))?;
        Ok(leader.post_stopped(map)?)
    }

    /// Maps the park area. Runs in the leader. If the migration was cancelled meanwhile, nothing is done.
    fn map_area(&self, slots: u64) -> Judged<()> {
        if self.state.lock().is_over {
            return Err(Refusal::new(Reason::Unreachable));
        }
        let base = Caller::new()?.map_area(0, slots_bytes(slots))?;
        self.state.lock().changes.area = Some((base, area_bytes(slots)));
        Ok(())
    }

    /// Waits until the leader has done either.
    ///
    /// # Errors
    /// The reason why the process cannot move.
    pub fn collected(&self, order: &Order) -> Judged<()> {
        let puppets = self.threads()?;
        puppets
            .first()
            .ok_or(Refusal::new(Reason::Ending))?
            .outcome(order)?;
        self.threads.check()?;
        let area = self.state.lock().changes.area;
        let (base, _) = area.ok_or(Refusal::new(Reason::Unreachable))?;
        for (k, p) in puppets.iter().enumerate() {
            p.place(base, k as u64);
        }
        Ok(())
    }

    /// Records the state that the threads share. Runs in the leader. [`Self::let_go`] undoes the changes. If the migration was
    /// cancelled meanwhile, nothing is done.
    fn note_process(
        &self,
        slots: u64,
        here: NodeId,
        target: &Target,
        own: Option<Arc<Names>>,
        tables: SharedTables,
    ) -> Judged<()> {
        self.map_area(slots)?;
        let pid = self.threads.pid;
        // Before the signals are read: either the timer has expired and its signal is pending, or it expires at the
        // target.
        let itimer = task::take_itimer();
        self.state.lock().changes.itimer = (itimer, task::now_ns());
        let has_timers = TaskRef::find(pid).is_some_and(|t| t.facts().posix_timers != 0);
        let timers = pause_timers(has_timers).map_err(|e| match e {
            e if e == EOPNOTSUPP => Refusal::new(Reason::Timer),
            e => e.into(),
        })?;
        let mut copy = KVVec::new();
        let copied = copy.extend_from_slice(&timers, GFP_KERNEL);
        self.state.lock().changes.timers = timers;
        copied?;
        let mut collected = collect(itimer)?;
        collected.timers = copy;
        collected.tables = tables;
        // A parent that stays hears from the deputy.
        if puppets::peek(task::family::own_parent().into(), |_| ()).is_none() {
            collected.later.continued = 0;
        }
        {
            let mut s = self.state.lock();
            s.was_stopped = collected.later.stopped != 0;
            s.collected = Some(collected);
        }
        // Before the files are captured, which may add a user to the table.
        let is_shared =
            TaskRef::find(task::tid()).is_some_and(|t| t.tables().is_shared(Table::Files));
        let files = match tables.has_no_files() {
            true => files::Captured::default(),
            false => files::capture(here, target, &|f| own.as_ref()?.find(f), is_shared)?,
        };
        let process = processes::get(pid.into());
        if let Some(p) = process.as_ref().filter(|_| files.has_locks) {
            p.note_locks();
        }
        let has_left_children = process.as_ref().is_some_and(|p| p.left_children.any());
        if let Some(c) = &mut self.state.lock().collected {
            c.later.has_left_children = has_left_children.into();
        }
        if process.is_some_and(|p| p.may_have_locks()) {
            // The locks belong to the table of its deputy, which may get another one when it comes home.
            if is_shared {
                files.release();
                return Err(Refusal::named(Reason::SharedFiles, 0, b"with locks"));
            }
            if let Some(c) = &mut self.state.lock().collected {
                c.later.has_locks = 1;
            }
        }
        let unwanted = {
            let mut s = self.state.lock();
            if s.is_over {
                Some(files)
            } else {
                s.files = Some(files);
                None
            }
        };
        // The home of a file may have answered late. Nobody else would release what it has lent to the target.
        match unwanted {
            Some(files) => {
                files.release();
                Err(Refusal::new(Reason::Unreachable))
            }
            None => Ok(()),
        }
    }

    /// Writes the image for the target. Also returns the ranges of memory that must be served afterwards. `has_own`: whether this
    /// image describes the files that only the processes use that move together.
    ///
    /// # Errors
    /// The reason why the process cannot move.
    #[inline(never)]
    pub fn image(
        &self,
        target: &Target,
        (memory, has_kin): (&Memory, bool),
        equal: &[FileId],
        hops: u32,
        own: &mut OwnFiles,
        has_own: bool,
    ) -> Judged<(KVVec<u8>, KVVec<Range>)> {
        let noted = self.threads.take_noted()?;
        let (collected, files) = {
            let mut s = self.state.lock();
            (s.collected.take(), s.files.take())
        };
        let encoded = files.as_ref().map(files::Captured::encode);
        self.state.lock().files = files;
        let mut shared = collected.ok_or(Refusal::new(Reason::Unreachable))?;
        let files = encoded.ok_or(Refusal::new(Reason::Unreachable))??;
        for n in &noted {
            judge_registers(&n.state, &n.xstate, shared.state.amx != 0, target)?;
        }
        let contents = Contents {
            target,
            pid: self.threads.pid,
            hops,
            threads: &noted,
            shared: &shared,
            files: &files,
            memory,
            has_kin,
            equal,
            has_own,
        };
        let image = write_image(&contents, own)?;
        let mut threads = KVVec::with_capacity(noted.len(), GFP_KERNEL)?;
        for n in noted {
            threads.push((n.puppet.tid, n.signals), GFP_KERNEL)?;
        }
        let common = core::mem::take(&mut shared.signals);
        self.state.lock().sent = Sent { common, threads };
        Ok(image)
    }

    /// Signals that have arrived since the image was written, at most as many as a commit holds. The target queues them
    /// after those in the image. Further signals are forwarded when the process has arrived.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn late_signals(&self) -> Result<KVVec<Signal>> {
        let pid = self.threads.pid;
        let mut late = KVVec::new();
        let mut sent = self.take_sent();
        let mut look = |tid: u32, queue, known: &mut KVVec<SigInfo>| -> Result {
            let Some(t) = TaskRef::find(if tid == 0 { pid } else { tid }) else {
                return Ok(());
            };
            let waiting = t.waiting_signals(queue)?;
            let room = MAX_LATE.saturating_sub(late.len());
            let mut new = KVVec::new();
            for s in image::came_later(known, &waiting).take(room) {
                new.push(*s, GFP_KERNEL)?;
                late.push(signals::to_wire(pid, tid, s), GFP_KERNEL)?;
            }
            Ok(known.extend_from_slice(&new, GFP_KERNEL)?)
        };
        let r = look(0, Queue::Process, &mut sent.common).and_then(|()| {
            let mut threads = sent.threads.iter_mut();
            threads.try_for_each(|(tid, known)| look(*tid, Queue::Thread, known))
        });
        self.state.lock().sent = sent;
        r.map(|()| late)
    }

    /// Takes the signals that are in the image, and are still pending here.
    pub fn take_sent(&self) -> Sent {
        core::mem::take(&mut self.state.lock().sent)
    }

    /// Whether the image says that a signal had stopped the process.
    pub fn was_stopped(&self) -> bool {
        self.state.lock().was_stopped
    }

    /// The numbers of the timers of timer_create(2) that were stopped here.
    pub fn timers(&self) -> impl Iterator<Item = u32> {
        let timers = core::mem::take(&mut self.state.lock().changes.timers);
        timers.into_iter().map(|t| t.id)
    }

    /// Takes the record of the open files, once the process runs at the target.
    pub fn take_files(&self) -> Option<files::Captured> {
        self.state.lock().files.take()
    }

    /// Size of the park area.
    pub fn area_bytes(&self) -> u64 {
        self.state.lock().changes.area.map_or(0, |a| a.1)
    }

    /// Gives up the threads, which have other orders now.
    pub fn forget_threads(&self) {
        self.threads.forget_puppets();
    }

    /// Lets all threads continue as if nothing had happened.
    pub fn let_go(&self) {
        let (files, changes) = {
            let mut s = self.state.lock();
            s.is_over = true;
            (s.files.take(), core::mem::take(&mut s.changes))
        };
        if let Some(f) = &files {
            f.release();
        }
        self.threads.let_go(changes);
    }
}

/// The state that the threads of the caller's process share. Not inlined, so that its stack frame is gone before the
/// files are captured: that may need requests to other nodes, and the stack is small.
#[inline(never)]
fn collect(itimer: [u64; 2]) -> Result<KBox<Collected>> {
    let me = Caller::new()?;
    let task = TaskRef::find(task::tid()).ok_or(ESRCH)?;
    let (mut creds, groups) = task::creds()?;
    let namespaces = namespaces_of(&task, &mut creds)?;
    let filters = task::seccomp::filters()?;
    if !filters.is_empty() {
        // For its deputies.
        pass_orders::<Puppet>()?;
    }
    let c = Collected {
        state: Default::default(),
        started_ns: task::started_ns(),
        itimer,
        creds,
        groups,
        group_list: GroupList::of_caller(),
        filters,
        landlock: KVVec::new(),
        namespaces,
        auxv: me.auxv()?,
        actions: task::actions()?,
        cwd: task::cwd()?,
        deleted_cwd: crate::sys::fs::file::Held::deleted_cwd()?,
        signals: task.waiting_signals(Queue::Process)?,
        vdso: read_vdso(&me)?,
        later: Default::default(),
        realtime_offset_ns: realtime_offset_ns(),
        timers: KVVec::new(),
        tables: SharedTables::default(),
    };
    let mut c = KBox::new(c, GFP_KERNEL)?;
    add_large_parts(&me, &mut c);
    c.landlock = super::landlock::record()?;
    Ok(c)
}

/// Not inlined, so that no stack frame holds these twice.
#[inline(never)]
fn add_large_parts(me: &Caller, to: &mut Collected) {
    to.state = me.process_state();
    to.later = later();
}

/// The caller's own namespaces. Its capabilities count only there, so they are taken out of `creds`.
#[inline(never)]
fn namespaces_of(
    me: &TaskRef,
    creds: &mut image::Creds,
) -> Result<Option<KBox<image::Namespaces>>> {
    if !task::identity::has_other_users() {
        return Ok(None);
    }
    [
        creds.cap_inheritable,
        creds.cap_permitted,
        creds.cap_effective,
        creds.cap_bset,
        creds.cap_ambient,
    ] = [0; 5];
    creds.securebits = 0;
    let mut all = KBox::new(me.namespaces().map_err(|_| EPERM)?, GFP_KERNEL)?;
    // Process 1 of bubblewrap runs a program from outside.
    let program = Caller::new()?.memory().program();
    let is_inside =
        |f: crate::sys::fs::file::Held| f.mounts_key() != 0 || f.is_unmounted() || f.is_copy();
    all.has_program_inside = program.is_none_or(is_inside).into();
    Ok(Some(all))
}

/// The vdso that this kernel has mapped into the process. If the program has unmapped it, the result is not used. Runs in the
/// process.
#[inline(never)]
fn read_vdso(me: &Caller) -> Result<KVVec<u8>> {
    const MAX_BYTES: u64 = 16 * PAGE64;
    let at = me.vdso();
    let mapping = me.mapping_after(at)?.filter(|m| m.0 == at);
    let size = mapping.and_then(|(_, end)| end.checked_sub(at));
    let Some(size @ ..=MAX_BYTES) = size else {
        return Ok(KVVec::new());
    };
    let mut bytes = KVVec::of_zeros(size as usize)?;
    if user_read(&mut bytes, at).is_err() {
        bytes.clear();
    }
    Ok(bytes)
}
