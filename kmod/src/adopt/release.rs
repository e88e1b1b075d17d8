// SPDX-License-Identifier: GPL-2.0-only

//! The last step of an adoption: the process runs, or is given up.

use super::calls::of_timers;
use super::parse::{signals_in, Parsed};
use super::{Adopted, Place};
use crate::base::index::index;
use crate::base::params::{drops, Carried};
use crate::image::{reg, PosixTimer, Thread, ThreadState};
use crate::memory::private::Private;
use crate::proto::process::Signal;
use crate::puppet::{act_of, Next, Order, Puppet, Syscall};
use crate::sys::mm::caller::Caller;
use crate::sys::mm::Memory;
use crate::sys::nr;
use crate::sys::prelude::*;
use crate::sys::task::family::set_parent_death_signal;
use crate::sys::task::later::{make_relative, set_later, stop_again};
use crate::sys::task::{self, Ending, Queue, SigInfo};
use crate::syscalls::unfinished;
use core::sync::atomic::{AtomicU32, Ordering};
use kernel::rbtree::RBTree;
use kernel::sync::Arc;

/// How often to look whether a thread has ended, with a pause of 1 ms.
const END_TRIES: u32 = 2000;

/// The last step of an adoption. All its memory is allocated before the commit, while the migration can still fail.
pub(super) struct LastStep {
    /// For the main thread: the state that all threads share.
    common: Arc<Order>,
    /// For the main thread, after that: the timers start, if there are some.
    timers: Option<Arc<Order>>,
    /// For the main thread, after its last call: timers become relative, and a process with seccomp filters may be traced.
    opening: Option<Arc<Order>>,
    /// For each thread, in their order: it continues as the thread of the image.
    threads: KVec<Arc<Order>>,
    /// For the pager, if there is one.
    memory: Option<Arc<Private>>,
    /// The threads that want a signal when their parent ends, if the parent has arrived with them.
    parent_death: KVec<(Arc<Puppet>, u32)>,
    /// Pending signals by thread ID, 0 for the process.
    signals: KVVec<(u32, KVVec<SigInfo>)>,
    /// The places of the threads in their order, by thread ID.
    places: RBTree<u32, usize>,
}

impl LastStep {
    /// Prepares the last step of `threads`, the main thread first. The last thread to leave unmaps the park area.
    ///
    /// # Errors
    /// `ENOMEM`; `ESRCH` when the process was killed; `EBADMSG`.
    pub(super) fn new(
        p: &Parsed<'_>,
        threads: &[Arc<Puppet>],
        area: (u64, u64),
        place: Place,
    ) -> Result<Self> {
        let memory = p
            .needs_pager()
            .then(|| Arc::new(Private, GFP_KERNEL))
            .transpose()?;
        let timers = match threads.first() {
            Some(leader) => of_timers(p, leader)?,
            None => KVec::new(),
        };
        let timers = (!timers.is_empty())
            .then(|| Order::of_calls(timers))
            .transpose()?;
        let process = KBox::new(p.process, GFP_KERNEL)?;
        let later = p.later;
        let counts = p
            .history
            .map(|h| KBox::new(h.counts, GFP_KERNEL))
            .transpose()?;
        let mut actions = KVec::new();
        actions.extend_from_slice(&p.actions, GFP_KERNEL)?;
        let mut times = KVVec::with_capacity(p.threads.len(), GFP_KERNEL)?;
        for (t, _) in &p.threads {
            times.push((t.tid, t.state.used_ns), GFP_KERNEL)?;
        }
        let (dumpable, is_filtered) = (p.process.state.dumpable, !p.filters.is_empty());
        let mut relative = KVec::new();
        for timer in p
            .timers
            .iter()
            .filter(|t| t.is_armed == PosixTimer::RELATIVE)
        {
            relative.push(timer.id, GFP_KERNEL)?;
        }
        let is_needed = is_filtered || !relative.is_empty();
        let open = move |_: &Arc<Puppet>| {
            relative.iter().copied().for_each(make_relative);
            task::set_dumpable(dumpable);
            Ok(Next::Stay)
        };
        let opening = is_needed.then(|| Order::new(act_of(open)?)).transpose()?;
        let common = Order::new(act_of(move |_| {
            task::set_actions(&actions);
            task::continue_usage(process.state.usage, &times);
            if let (Some(counts), Some(me)) = (counts, task::TaskRef::find(task::tid())) {
                me.set_counts(*counts);
            }
            task::set_oom_score_adj(process.state.oom_score_adj);
            set_later(&later);
            // Only when all threads have their credentials.
            task::set_dumpable(if is_filtered { 0 } else { dumpable });
            task::set_started_ns(process.started_ns);
            // Only when everything is mapped.
            let me = Caller::new()?;
            me.set_future_locks(process.state.future_locks);
            if place != Place::Alone {
                // A thread may fork before the last one unmaps the park area.
                me.set_areas_copied(false);
            }
            let now_ns = wait_for_clock(process.state.monotonic_ns);
            task::put_itimer(process.itimer_at(now_ns));
            Ok(Next::Stay)
        })?)?;

        let left = Arc::new(AtomicU32::new(threads.len() as u32), GFP_KERNEL)?;
        let mut orders = KVec::with_capacity(threads.len(), GFP_KERNEL)?;
        for q in threads {
            let (t, _) = p.thread(q.tid).ok_or(EBADMSG)?;
            let (t, left) = (KBox::new(*t, GFP_KERNEL)?, left.clone());
            let order = Order::new(act_of(move |_| {
                become_thread(&t);
                if left.fetch_sub(1, Ordering::AcqRel) == 1 {
                    // This is the last thread to leave, so the area is no longer needed.
                    let _ = Caller::new().and_then(|me| me.unmap(area.0, area.1));
                }
                Ok(Next::Leave)
            })?)?;
            orders.push(order, GFP_KERNEL)?;
        }

        let mut parent_death = KVec::new();
        for q in threads.iter().filter(|_| place == Place::Below) {
            let (t, _) = p.thread(q.tid).ok_or(EBADMSG)?;
            if (1..=task::SIGNALS as u32).contains(&t.state.parent_death) {
                parent_death.push((q.clone(), t.state.parent_death), GFP_KERNEL)?;
            }
        }
        let mut signals = KVVec::new();
        for (to, list) in &p.signals {
            signals.push((*to, signals_in(list)?), GFP_KERNEL)?;
        }
        Ok(Self {
            common,
            timers,
            opening,
            threads: orders,
            memory,
            parent_death,
            signals,
            places: index(threads.iter().map(|q| q.tid).zip(0..))?,
        })
    }
}

impl Adopted {
    /// From now on, the threads get the signals for which they have asked when their parent ends. The parent does not run yet.
    pub fn watch_parent(&self) {
        for (q, signal) in &self.last.parent_death {
            let signal = *signal;
            let set = q.act(move |_| {
                set_parent_death_signal(signal);
                Ok(Next::Stay)
            });
            if let Err(e) = set {
                pr_debug!("thread {}: {:?}\n", q.tid, e);
            }
        }
    }

    /// Lets a tape bring its pages before the commit.
    pub fn fill_first(&mut self) {
        if let (Some(pager), Some(memory)) = (&self.pager, self.last.memory.take()) {
            pager.set_place(memory);
            pager.start_installer();
            pager.ask_all();
        }
    }

    /// Asks another node for its pages before the commit.
    ///
    /// # Errors
    /// When that cannot be sent.
    pub fn fill_early(&mut self) -> Result {
        let both = self.pager.as_ref().zip(self.last.memory.take());
        both.map_or(Ok(()), |(pager, memory)| pager.fill_early(memory))
    }

    /// Whether `tid` is one of its threads, or the task that has built it.
    pub fn has(&self, tid: u32) -> bool {
        self.last.places.get(&tid).is_some() || self.builder.as_ref().is_some_and(|t| t.tid == tid)
    }

    /// Ends the task that has built the process, if that is none of its threads. Children that it has forked go to another thread,
    /// so they must not watch their parent yet.
    pub fn end_builder(&self) {
        let Some(builder) = &self.builder else { return };
        let ended = builder.post_call(Syscall::new(nr::EXIT, &[0]), 0);
        if let Err(e) = ended.and_then(|_| builder.wait_gone()) {
            pr_info!("thread {}: has not ended: {:?}\n", builder.tid, e);
        }
        // It leaves its children, and the park area, only after that.
        for _ in 0..END_TRIES {
            if task::thread_ending(builder.tid) == Ending::Over {
                return;
            }
            task::sleep_ms(1);
        }
    }

    /// Gives the process up: its deputies are deputies again. The caller must end a stub.
    pub fn undo(self) {
        if let Some(g) = &self.pager {
            g.abort();
            g.unregister();
        }
        if let Some(h) = self.home {
            h.undo();
        }
    }

    /// Puts the pending signals of the process and of its threads into their queues, with the signals in `late` last.
    /// The commit was accepted, but the source does not know that yet: it forwards later signals after this.
    pub fn put_signals(&mut self, late: &[Signal]) {
        if let Err(e) = self.try_put_signals(late) {
            pr_err!("pending signals are lost: {:?}\n", e);
        }
    }

    fn try_put_signals(&mut self, late: &[Signal]) -> Result {
        let early = core::mem::take(&mut self.last.signals);
        // Signals are put before those that are already there, so the late ones come first.
        let mut result = self.put_late(late);
        for (to, list) in early {
            result = result.and(self.put_list(to, list));
        }
        result
    }

    fn put_late(&self, late: &[Signal]) -> Result {
        let leader = self.threads.iter().take(1).map(|_| 0);
        let threads = self.threads.iter().map(|q| q.tid);
        for to in Iterator::chain(leader, threads) {
            let mut list = KVVec::new();
            for s in late.iter().filter(|s| s.tid.get() == to) {
                let s = crate::process::signals::from_wire(s);
                if s.is_sound() {
                    list.push(s, GFP_KERNEL)?;
                }
            }
            self.put_list(to, list)?;
        }
        Ok(())
    }

    /// Puts signals into the queue of thread `to`, or of the process if that is 0.
    fn put_list(&self, to: u32, list: KVVec<SigInfo>) -> Result {
        let queue = if to == 0 {
            Queue::Process
        } else {
            Queue::Thread
        };
        let place = if to == 0 {
            Some(&0)
        } else {
            self.last.places.get(&to)
        };
        let q = place.and_then(|k| self.threads.get(*k));
        match q.filter(|_| !list.is_empty()) {
            Some(q) => q.act(move |_| {
                task::put_waiting(queue, &list)?;
                Ok(Next::Stay)
            }),
            None => Ok(()),
        }
    }

    /// Has the first thread begin with what [`Self::await_state`] waits for. So the members of a family do that at the same time.
    pub fn begin_release(&self) {
        let Some(first) = self.threads.first() else {
            return;
        };
        let later = [&self.last.timers, &self.last.opening]
            .into_iter()
            .flatten();
        for order in Iterator::chain([&self.last.common].into_iter(), later) {
            // It has room for these. If it has ended, the wait for them says so.
            let _ = first.give(order.clone());
        }
    }

    /// Waits until the process has the state that its threads share.
    pub fn await_state(&self) {
        let Some(l) = self.threads.first() else {
            return;
        };
        if let Err(e) = l.outcome(&self.last.common) {
            pr_err!("process {}: its state is not complete: {:?}\n", l.tid, e);
        }
        if let Some(Err(e)) = self.last.timers.as_ref().map(|timers| l.outcome(timers)) {
            pr_err!("process {}: its timers do not run: {:?}\n", l.tid, e);
        }
        if let Some(Err(e)) = self.last.opening.as_ref().map(|opening| l.outcome(opening)) {
            pr_info!("process {}: it stays hidden: {:?}\n", l.tid, e);
        }
    }

    /// Lets the process run, because the commit was accepted. From here on nothing fails; problems are only logged. Waits
    /// for up to `wait_ms` until it has had a CPU.
    pub fn release(self, wait_ms: u32) {
        let LastStep {
            threads, memory, ..
        } = self.last;
        if let Some(l) = self.threads.first() {
            if let (Some(g), Some(memory)) = (&self.pager, memory) {
                let task = task::TaskRef::find(l.tid);
                if task.and_then(|t| Memory::of(&t)).is_some() {
                    g.set_place(memory);
                } else {
                    // The process was killed, or is killed now. Nobody else ends its pager.
                    task::kill(l.tid);
                    g.give_up();
                }
            }
        }
        let awaited = threads.first().filter(|_| wait_ms != 0).cloned();
        for (q, order) in self.threads.iter().zip(threads) {
            q.set_owner(None);
            if q.give(order).is_err_and(|e| e != ESRCH) {
                pr_err!("cannot resume thread {}\n", q.tid);
            }
        }
        if let Some(g) = &self.pager {
            g.start_installer();
        }
        if let Some((q, order)) = self.threads.first().zip(awaited) {
            let _ = q.wait_for(&order, wait_ms);
        }
    }
}

/// Waits until the process's clock shows at least `stamp_ns`, and returns its time. The clock must not go back, but
/// this node's view of it may lag a little.
fn wait_for_clock(stamp_ns: u64) -> u64 {
    let now_ns = || task::now_ns().wrapping_add_signed(task::clock_offsets().monotonic_ns);
    for _ in 0..500 {
        let now_ns = now_ns();
        if now_ns >= stamp_ns {
            break;
        }
        let left_ms = stamp_ns.abs_diff(now_ns) / 1_000_000;
        task::sleep_ms(left_ms.saturating_add(1).min(20) as u32);
    }
    now_ns()
}

/// The last step in which the caller becomes the thread of the image.
fn become_thread(t: &Thread) {
    let s = &t.state;
    task::set_rseq(s);
    let mut regs = s.regs;
    const ERESTART_RESTARTBLOCK: u64 = -516i64 as u64;
    const RESTART_SYSCALL: u64 = 219;
    let is_interrupted = regs[reg::AX] == ERESTART_RESTARTBLOCK && regs[reg::ORIG_AX] as i64 >= 0;
    // If it was interrupted a moment before it was stopped, it is about to call restart_syscall(2).
    let may_restart = is_interrupted || regs[reg::AX] == RESTART_SYSCALL;
    let has_deadline = s.restart_kind == ThreadState::TIMED_WAIT;
    if (may_restart || has_deadline) && task::restart_known(s.restart_kind) {
        let mut here = *s;
        here.shift_restart(task::clock_offsets().reversed());
        task::set_restart(s.restart_kind, &here.restart);
    } else if is_interrupted {
        regs[reg::AX] = -4i64 as u64;
    }
    let blocked = if drops(Carried::Mask) { 0 } else { s.blocked };
    task::set_mask(blocked, (s.saved_set != 0).then_some(s.saved));
    task::set_regs(&regs);
    unfinished::take_over();
    let _ = task::pass_signals();
    stop_again();
}
