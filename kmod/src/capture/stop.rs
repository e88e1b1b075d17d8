// SPDX-License-Identifier: GPL-2.0-only

//! Standstill: every thread of a process stops at the edge of user mode.
//!
//! Task work interrupts each thread. The thread records its registers, and then waits for orders as a [`Puppet`].
//! Before the commit, it can be released as if nothing had happened. After the commit, it becomes a deputy.

use super::changes::Changes;
use super::ipc::awaited_by;
use super::notes::Noted;
use super::refusal::{Judged, Refusal};
use crate::base::index::index;
use crate::image::ipc::IpcId;
use crate::image::{Cut, MAX_THREADS};
use crate::link::Target;
use crate::proto::uapi::Reason;
use crate::puppet::{act_of, puppets, Next, Puppet};
use crate::sys::fs::ring;
use crate::sys::mm::caller::Caller;
use crate::sys::prelude::*;
use crate::sys::sync::work;
use crate::sys::task::later::{affinity, stop_again};
use crate::sys::task::machine;
use crate::sys::task::{self, Queue, TaskRef, When};
use crate::syscalls::unfinished;
use kernel::rbtree::{RBTree, RBTreeNode, RBTreeNodeReservation};
use kernel::sync::{new_spinlock, Arc, SpinLock};

/// How long a thread may take to reach the edge of user mode while no other one does, in ms.
const FREEZE_MS: u32 = 3_000;

/// How long to wait before a thread is looked at that a signal may have stopped, ms.
const SIGNAL_MS: u32 = 50;

/// When to release threads or processes that keep starting others, or stop one by one. Each one that has stopped earns more time.
pub fn end_of_stop_ns(begun_ns: u64, stopped: usize) -> u64 {
    const FIRST_NS: u64 = 10_000_000_000;
    const EACH_NS: u64 = 20_000_000;
    let earned_ns = EACH_NS.saturating_mul(stopped.min(MAX_THREADS) as u64);
    begun_ns.saturating_add(FIRST_NS).saturating_add(earned_ns)
}

/// A process whose threads are being stopped, or are stopped.
#[pin_data]
pub(super) struct Standstill {
    /// The process.
    pub(super) pid: u32,
    /// The registers that the target saves for programs, as bits of XCR0.
    registers: u64,
    /// What remains of signal frames if the target has others; see [`crate::image::Machine::cut_for`].
    cut: Option<Cut>,
    #[pin]
    inner: SpinLock<Inner>,
}

#[derive(Default)]
struct Inner {
    cancelled: bool,
    /// By thread ID.
    noted: RBTree<u32, Noted>,
    /// How many threads have stopped so far.
    stopped: usize,
    puppets: KVec<Arc<Puppet>>,
    /// The signal masks of threads that a signal had stopped, by thread ID. They take no signals meanwhile.
    masks: RBTree<u32, u64>,
    refused: Option<Refusal>,
    /// The thread that was interrupted last with data in its AMX registers.
    uses_amx: u32,
}

impl Standstill {
    /// For the process `pid`, which is about to move to `target`. Nothing is stopped yet.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub(super) fn new(pid: u32, target: &Target) -> Result<Arc<Self>> {
        let here = machine::machine();
        let there = target.machine.unwrap_or(here);
        Arc::pin_init(
            pin_init!(Self {
                pid,
                registers: there.xcr0.get(),
                cut: here.cut_for(&there),
                inner <- new_spinlock!(Inner::default()),
            }),
            GFP_KERNEL,
        )
    }

    /// Begins to stop the threads. [`Self::finish`] waits for them.
    ///
    /// # Errors
    /// `ENOMEM`. All threads continue then.
    pub(super) fn begin(self: &Arc<Self>, leader: &TaskRef) -> Judged<()> {
        match self.clone().stop_new(leader, &mut KVec::new()) {
            Ok(_) => Ok(()),
            Err(r) => {
                self.let_go(Changes::default());
                Err(r)
            }
        }
    }

    /// Waits until all threads of the process have stopped.
    ///
    /// # Errors
    /// [`Reason::Unreachable`] and other reasons. All threads continue then.
    pub(super) fn finish(self: &Arc<Self>, leader: &TaskRef) -> Judged<()> {
        let stopped = self.clone().stop_all(leader);
        stopped.inspect_err(|_| self.let_go(Changes::default()))
    }

    /// Whether the process of this task has threads, and all of them stand still here.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub(super) fn holds(&self, t: &TaskRef) -> Result<bool> {
        let (tids, known) = (t.threads()?, self.puppets()?);
        let parked = index(known.iter().map(|p| (p.tid, p.is_parked())))?;
        let is_held = |tid: &u32| parked.get(tid) == Some(&true);
        Ok(!tids.is_empty() && tids.iter().all(|t| is_held(t) || ring::is_worker(*t)))
    }

    fn stop_all(self: Arc<Self>, leader: &TaskRef) -> Judged<()> {
        let mut known = self.puppets()?;
        let begun_ns = task::now_ns();
        let is_late = || task::now_ns() > end_of_stop_ns(begun_ns, self.inner.lock().stopped);
        // A thread may start another one before it stops, and so may have done a thread that has ended. So only a round
        // that finds no new thread is the last one.
        loop {
            for p in &known {
                if is_late() && !p.is_parked() && !p.is_gone() {
                    return Err(Refusal::about(Reason::Unreachable, u64::from(p.tid)));
                }
                match self.wait_for(p, &is_late) {
                    Ok(()) => {}
                    // A thread that has ended meanwhile is not in the image.
                    Err(e) if e == ESRCH && p.tid != self.pid => {}
                    Err(e) if e == ESRCH => return Err(Refusal::new(Reason::Ending)),
                    Err(_) => {
                        let tid = u64::from(p.tid);
                        return Err(if self.inner.lock().uses_amx == p.tid {
                            Refusal::named(Reason::ProcessorFeature, tid, b"AMX registers in use")
                        } else {
                            Refusal::about(Reason::Unreachable, tid)
                        });
                    }
                }
            }
            if !self.clone().stop_new(leader, &mut known)? {
                break;
            }
            if is_late() {
                return Err(Refusal::new(Reason::Unreachable));
            }
        }
        known.retain(|p| !p.is_gone());
        let puppets = core::mem::replace(&mut self.inner.lock().puppets, known);
        // Dropped outside of the lock, because a puppet has a lock of its own.
        drop(puppets);
        Ok(())
    }

    /// Waits until a thread has stopped. A signal may have stopped it a moment before, in a way in which it records nothing.
    fn wait_for(&self, p: &Puppet, is_late: &dyn Fn() -> bool) -> Result {
        let (mut left_ms, mut before) = (FREEZE_MS, 0);
        loop {
            let stopped = self.inner.lock().stopped;
            if stopped != before && !is_late() {
                (left_ms, before) = (FREEZE_MS, stopped);
            }
            match p.wait_parked(SIGNAL_MS) {
                Err(e) if e == ETIMEDOUT && left_ms > SIGNAL_MS => {
                    left_ms = left_ms.saturating_sub(SIGNAL_MS);
                    if let Some(t) = TaskRef::find(p.tid) {
                        self.wake(&t, p.tid)?;
                    }
                }
                r => return r,
            }
        }
    }

    /// Wakes a thread that a signal has stopped.
    fn wake(&self, t: &TaskRef, tid: u32) -> Result {
        let room = RBTreeNodeReservation::new(GFP_KERNEL)?;
        let mut i = self.inner.lock();
        // Under the lock, because the thread asks for its mask at once.
        if let Some(mask) = t.wake_stopped() {
            if i.masks.get(&tid).is_none() {
                i.masks.insert(room.into_node(tid, mask));
            }
        }
        Ok(())
    }

    /// Gives the caller its signal mask back, if a signal had stopped it.
    fn restore_mask(&self, tid: u32) {
        let mask = self.inner.lock().masks.remove(&tid);
        if let Some(mask) = mask {
            task::set_mask(mask, None);
        }
    }

    /// Interrupts a thread, so that it records its registers and stops.
    fn interrupt(self: Arc<Self>, t: &TaskRef, p: &Arc<Puppet>) -> Result {
        let (me, q) = (self.clone(), p.clone());
        // Task work that was queued before this in the same batch must run before the thread waits. So the thread waits
        // in the next batch.
        let first = move || {
            let q2 = q.clone();
            let thread = TaskRef::find(task::tid()).ok_or(ESRCH);
            if thread
                .and_then(|t| t.work(When::OnReturn, move || self.note(&q2)))
                .is_err()
            {
                q.ended();
            }
        };
        unfinished::prepare(t);
        if let Err(e) = t.work(When::Interrupt, first) {
            p.ended();
            if e == ENOMEM {
                return Err(e);
            }
        }
        me.wake(t, p.tid)
    }

    /// Lets a thread continue for a moment, and interrupts it again.
    fn interrupt_later(self: Arc<Self>, p: Arc<Puppet>) {
        let q = p.clone();
        let later = work::spawn(move || {
            task::sleep_ms(1);
            let t = TaskRef::find(p.tid).ok_or(ESRCH);
            if t.and_then(|t| self.interrupt(&t, &p)).is_err() {
                p.ended();
            }
        });
        if later.is_err() {
            q.ended();
        }
    }

    /// Stops the threads that are not `known` yet. Returns false if there were none.
    fn stop_new(self: Arc<Self>, leader: &TaskRef, known: &mut KVec<Arc<Puppet>>) -> Judged<bool> {
        let mut fresh = false;
        let (tids, old) = (leader.threads()?, index(known.iter().map(|p| (p.tid, ())))?);
        // So much memory may not be there at once, which it must be under the lock.
        let mut larger = KVec::with_capacity(known.len().saturating_add(tids.len()), GFP_KERNEL)?;
        larger.extend_from_slice(known, GFP_KERNEL)?;
        core::mem::swap(&mut self.inner.lock().puppets, &mut larger);
        for tid in &tids {
            if old.get(tid).is_some() || ring::is_worker(*tid) {
                continue;
            }
            fresh = true;
            let Some(t) = TaskRef::find(*tid) else {
                continue;
            };
            known.reserve(1, GFP_KERNEL)?;
            // The conversion of shared memory stops it only for a while.
            let p = Puppet::new(*tid).map_err(|e| Refusal {
                is_passing: e == EEXIST,
                ..Refusal::from(e)
            })?;
            if let Err(e) = self.inner.lock().puppets.push(p.clone(), GFP_ATOMIC) {
                p.ended();
                return Err(e.into());
            }
            known.push(p.clone(), GFP_KERNEL)?;
            if self.clone().interrupt(&t, &p).is_err() {
                p.ended();
            }
        }
        Ok(fresh)
    }

    /// Records the registers of the calling thread, and stops it.
    fn note(self: Arc<Self>, p: &Arc<Puppet>) {
        self.restore_mask(p.tid);
        // First, because its system call is interrupted even if it does not stop now.
        if let Ok(me) = Caller::new() {
            task::restart_interrupted();
            unfinished::note(&me);
        }
        // The task work of a thread that is ending runs when its memory is gone.
        let me = match Caller::new() {
            Ok(me) if !task::exiting() && !self.inner.lock().cancelled => me,
            _ => {
                stop_again();
                p.ended();
                return;
            }
        };
        if ring::is_inside_call() {
            task::ring_wait::leave();
            self.interrupt_later(p.clone());
            return;
        }
        if me.in_vdso() {
            // On another kernel the rest of this vdso function may be different code.
            self.interrupt_later(p.clone());
            return;
        }
        let cut = match me.may_use_amx() {
            true => Some(machine::machine().cut_without_tiles()),
            false => self.cut,
        };
        let xstate = me.xstate(self.registers).and_then(|xstate| {
            cut.map_or(Ok(()), |cut| me.cut_signal_frames(cut))?;
            Ok(xstate)
        });
        if xstate.as_ref().is_err_and(|e| *e == EBUSY) {
            // Programs clear these registers after each calculation.
            self.inner.lock().uses_amx = p.tid;
            self.interrupt_later(p.clone());
            return;
        }
        if ring::has_requests() {
            self.refuse(super::own::busy_ring(0));
        }
        task::learn_restart_by_call();
        let noted = (|| -> Result<Noted> {
            Ok(Noted {
                puppet: p.clone(),
                state: KBox::new(task::thread_state()?, GFP_KERNEL)?,
                xstate: xstate?,
                signals: TaskRef::find(p.tid)
                    .ok_or(ESRCH)?
                    .waiting_signals(Queue::Thread)?,
                affinity: affinity()?,
            })
        })();
        let ok = noted.and_then(|n| {
            let node = RBTreeNode::new(p.tid, n, GFP_KERNEL)?;
            let _earlier = self.inner.lock().noted.insert(node);
            let mut i = self.inner.lock();
            i.stopped = i.stopped.saturating_add(1);
            Ok(())
        });
        if let Err(e) = ok {
            self.refuse(e.into());
        }
        drop(self);
        if !p.attend() {
            p.ended();
        }
    }

    /// The process cannot be moved, for this reason.
    pub(super) fn refuse(&self, why: Refusal) {
        let old = self.inner.lock().refused.replace(why);
        drop(old);
    }

    /// Whether the process has recorded what it was told to.
    ///
    /// # Errors
    /// The reason why it could not.
    pub(super) fn check(&self) -> Judged<()> {
        let refused = self.inner.lock().refused.take();
        refused.map_or(Ok(()), Err)
    }

    /// Adds the System V objects for which the threads have waited.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub(super) fn awaited(&self, all: &mut KVec<IpcId>) -> Result {
        let i = self.inner.lock();
        for id in i.noted.values().filter_map(|n| awaited_by(&n.state)) {
            if !all.contains(&id) {
                all.push(id, GFP_ATOMIC)?;
            }
        }
        Ok(())
    }

    /// Takes what the threads have recorded, in the order of their IDs.
    ///
    /// # Errors
    /// The reason why one could not.
    pub(super) fn take_noted(&self) -> Judged<KVVec<Noted>> {
        self.check()?;
        let mut noted = core::mem::take(&mut self.inner.lock().noted);
        let mut all = KVVec::new();
        while let Some(first) = noted.cursor_front_mut() {
            let (_, one) = first.remove_current().1.to_key_value();
            if !one.puppet.is_gone() {
                all.push(one, GFP_KERNEL)?;
            }
        }
        Ok(all)
    }

    /// The threads, the main thread first if it has not ended.
    pub(super) fn puppets(&self) -> Result<KVec<Arc<Puppet>>> {
        let mut v = KVec::new();
        let n = self.inner.lock().puppets.len();
        v.reserve(n.saturating_add(4), GFP_KERNEL)?;
        let i = self.inner.lock();
        for p in i.puppets.iter().filter(|p| p.tid == self.pid) {
            v.push(p.clone(), GFP_ATOMIC)?;
        }
        for p in i.puppets.iter().filter(|p| p.tid != self.pid) {
            v.push(p.clone(), GFP_ATOMIC)?;
        }
        Ok(v)
    }

    /// Gives up the puppets, which have other orders now.
    pub(super) fn forget_puppets(&self) {
        let old = core::mem::take(&mut self.inner.lock().puppets);
        drop(old);
    }

    /// Lets all threads continue as if nothing had happened. The first thread undoes these changes before.
    pub(super) fn let_go(&self, changes: Changes) {
        let puppets = {
            let mut i = self.inner.lock();
            i.cancelled = true;
            core::mem::take(&mut i.puppets)
        };
        let mut changes = Some(changes);
        let has_main = puppets.iter().any(|p| p.tid == self.pid);
        for p in &puppets {
            let leads = p.tid == self.pid || !has_main;
            let changes = if leads { changes.take() } else { None };
            let act = act_of(move |p: &Arc<Puppet>| {
                if let Some(changes) = changes {
                    changes.undo();
                }
                stop_again();
                puppets::remove_exact(u64::from(p.tid), p);
                Ok(Next::Leave)
            });
            if !act.is_ok_and(|a| p.post_stopped(a).is_ok()) && !p.is_gone() {
                pr_err!("cannot resume thread {}\n", p.tid);
            }
            if !p.is_parked() {
                // Its task work has yet to run, and will find that the migration was cancelled.
                puppets::remove_exact(u64::from(p.tid), p);
            }
        }
    }
}
