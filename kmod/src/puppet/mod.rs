// SPDX-License-Identifier: GPL-2.0-only

//! Puppets: user tasks that run no program of their own, and carry out orders.
//!
//! The next instruction of a puppet is on a page that is never filled, its *park page*. The page fault there brings the
//! puppet to [`park`], where it sleeps until it gets an [`Order`]. An order is a function that the puppet runs in the
//! kernel, or a list of system calls. For a system call, the puppet continues at a `syscall` instruction right before
//! the park page, so the next fault there brings the result. This is how a stub becomes a guest, and how a captured
//! task becomes a deputy.
//!
//! The fault is an ordinary, interruptible one, like those of userfaultfd. So the kernel can stop, freeze, trace and
//! kill a puppet without help from the module. A caught signal is delivered as to any program: its handler is an
//! address on the park page, and the fault there passes the siginfo to the [`Owner`] of the puppet.
//!
//! ```text
//! base            base + 4 KiB     base + 8 KiB
//! | .. 0f 05 |    | park, handler | slot 0 | slot 1 | ...
//!   code            never filled    scratch memory and stack, one slot for each thread
//! ```
//!
//! Lock order: no other lock is held when a puppet's `inner` is taken, and it is held only briefly.

mod area;
mod headway;
mod order;

pub use area::{area_bytes, slots_bytes, SCRATCH_BYTES, STACK_BYTES};
pub use headway::headway_of;
pub use order::{act_of, Act, Chain, Expect, Next, Order, Syscall, ORDER_MS, ROOM};

use self::area::Addresses;
use self::order::Job;
use crate::base::line::Line;
use crate::procfs::text::Text;
use crate::sys::mm::Parked;
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use crate::sys::sync::wait::{signal_pending, Until, WaitQueue, Woken};
use crate::sys::sync::work::Hold;
use crate::sys::task::{self, Action, SigInfo, TaskRef, When};
use kernel::sync::{new_spinlock, Arc, SpinLock};

/// SIGCHLD in a mask. A deputy with children ignores it, so that they leave no zombies, but has to forward one that somebody sends.
const CHILD_SIGNAL: u64 = 1 << (crate::linux::SIGCHLD - 1);
const SA_SIGINFO: u64 = 4;
const SA_RESTORER: u64 = 0x0400_0000;
const SA_NODEFER: u64 = 0x4000_0000;

table! {
    /// Puppets by thread ID.
    puppets: Puppet
}

struct Inner {
    /// Base of its park area, 0 while it has none.
    base: u64,
    slot: u64,
    /// Whether its thread is about to be created.
    unborn: bool,
    /// Whether signals are unblocked and passed to the owner.
    open: bool,
    parked: bool,
    gone: bool,
    /// Orders to carry out where it was stopped, before it goes to its park page.
    stopped: KVec<Arc<Order>>,
    /// Orders to carry out at its park page.
    orders: KVec<Arc<Order>>,
    /// The order whose system call it is making.
    calling: Option<Arc<Order>>,
    /// The number and the arguments of that call.
    call: (u64, [u64; 6]),
    /// Whether a tracer may have replaced its park area, to get calls past its seccomp filters.
    is_exposed: bool,
    /// Where the order was given that it carries out.
    present: Option<Line>,
    /// Whether it does something that may block, and must be interrupted when it gets another order.
    busy: bool,
    /// How many acts and system calls it has begun, and whether it is in an act.
    steps: u64,
    acts: bool,
    owner: Option<Arc<dyn Owner>>,
}

/// The owner of a puppet receives the signals for it. The puppet itself calls all these functions.
pub trait Owner: Send + Sync {
    /// Takes the pending signals of the puppet and of its process, for as long as it lets signals in.
    fn take_signals(&self, puppet: &Puppet);
    /// A signal was delivered to the puppet.
    fn signalled(&self, puppet: &Puppet, i: &SigInfo);
    /// The puppet is about to leave its wait because of a signal that is not caught, for example a stop signal.
    fn interrupted(&self, puppet: &Puppet);
}

/// One puppet.
#[pin_data]
pub struct Puppet {
    /// Its thread ID.
    pub tid: u32,
    #[pin]
    inner: SpinLock<Inner>,
    #[pin]
    wake: WaitQueue,
    #[pin]
    done: WaitQueue,
    _hold: Hold,
}

impl Puppet {
    /// A puppet for thread `tid`, without a park area.
    pub fn new(tid: u32) -> Result<Arc<Self>> {
        Self::create(tid, false)
    }

    /// A puppet for a thread that the caller creates next.
    pub fn unborn(tid: u32) -> Result<Arc<Self>> {
        Self::create(tid, true)
    }

    fn create(tid: u32, unborn: bool) -> Result<Arc<Self>> {
        let orders = KVec::with_capacity(ROOM, GFP_KERNEL)?;
        let p = Arc::pin_init(
            pin_init!(Self {
                tid,
                inner <- new_spinlock!(Inner {
                    base: 0,
                    slot: 0,
                    unborn,
                    open: false,
                    parked: false,
                    gone: false,
                    stopped: KVec::new(),
                    orders,
                    calling: None,
                    call: (0, [0; 6]),
                    is_exposed: false,
                    present: None,
                    busy: false,
                    steps: 0,
                    acts: false,
                    owner: None,
                }),
                wake <- WaitQueue::new(),
                done <- WaitQueue::new(),
                _hold: Hold::new()?,
            }? Error),
            GFP_KERNEL,
        )?;
        puppets::insert(u64::from(tid), p.clone())?;
        Ok(p)
    }

    /// Whether its thread is about to be created.
    pub fn is_unborn(&self) -> bool {
        self.inner.lock().unborn
    }

    /// Assigns it slot `slot` of the park area at `base`. Its registers are not changed yet.
    pub fn place(&self, base: u64, slot: u64) {
        let mut i = self.inner.lock();
        i.base = base;
        i.slot = slot;
    }

    /// Its slot in the park area.
    pub fn slot(&self) -> u64 {
        self.inner.lock().slot
    }

    /// Base address of its park area.
    pub fn base(&self) -> u64 {
        self.inner.lock().base
    }

    /// Sets the owner, which receives its signals.
    pub fn set_owner(&self, owner: Option<Arc<dyn Owner>>) {
        let old = core::mem::replace(&mut self.inner.lock().owner, owner);
        drop(old);
    }

    /// Lets signals in, or blocks them, from the next time that it waits for orders.
    pub fn set_open(&self, open: bool) {
        self.inner.lock().open = open;
    }

    /// Whether it lets signals in. A deputy does, unless its process is coming home.
    pub fn is_open(&self) -> bool {
        self.inner.lock().open
    }

    fn addresses(&self) -> Addresses {
        let i = self.inner.lock();
        Addresses::new(i.base, i.slot)
    }

    /// Its scratch memory.
    pub fn scratch(&self) -> u64 {
        self.addresses().scratch
    }

    /// An address in its scratch memory.
    pub fn scratch_at(&self, offset: u64) -> u64 {
        self.scratch().saturating_add(offset)
    }

    /// Where its stack starts.
    pub fn stack(&self) -> u64 {
        self.addresses().stack
    }

    /// The address at which it waits.
    pub fn park_ip(&self) -> u64 {
        self.addresses().park
    }

    /// Sets the signal dispositions of the caller, which is this puppet, so that every signal goes to
    /// [`Owner::signalled`]. SIGCHLD keeps the flags that decide about zombies.
    pub fn catch_signals(&self) {
        let a = self.addresses();
        task::set_all_actions(&Action {
            handler: a.handler,
            flags: SA_SIGINFO | SA_RESTORER | SA_NODEFER,
            restorer: a.restorer,
            // One signal at a time, because the frame of a second one would hide the first.
            mask: !0,
        });
    }

    /// Moves the caller, which is this puppet, to slot `slot` of the area at `base`. Signals stay blocked until
    /// [`Puppet::let_signals_in`], because their handler may be in an area that is about to be unmapped.
    pub fn move_to(&self, base: u64, slot: u64) {
        task::set_mask(!0, None);
        self.set_open(false);
        self.place(base, slot);
        self.point_at_park();
    }

    /// Lets signals in again, even if it sleeps.
    ///
    /// # Errors
    /// `ENOMEM`; `ESRCH` when it has ended.
    pub fn let_signals_in(&self) -> Result {
        self.set_open(true);
        // It sets its signal mask after each order.
        self.post(act_of(|_| Ok(Next::Stay))?).map(|_| ())
    }

    /// Has the caller, which is this puppet, continue at its park page.
    pub fn point_at_park(&self) {
        let a = self.addresses();
        task::puppet_park(a.park, a.stack);
    }

    /// Whether it has arrived and its task has not ended.
    pub fn is_parked(&self) -> bool {
        let i = self.inner.lock();
        i.parked && !i.gone
    }

    /// Whether its task has ended.
    pub fn is_gone(&self) -> bool {
        self.inner.lock().gone
    }

    /// Waits until it has arrived.
    ///
    /// # Errors
    /// `ETIMEDOUT`; `ESRCH` when it has ended; `EINTR`.
    pub fn wait_parked(&self, timeout_ms: u32) -> Result {
        match self.done.wait(Until::Kill, timeout_ms, || {
            let i = self.inner.lock();
            i.parked || i.gone
        }) {
            Woken::Ready if self.is_gone() => Err(ESRCH),
            Woken::Ready => Ok(()),
            Woken::Signal => Err(EINTR),
            Woken::Timeout => Err(ETIMEDOUT),
        }
    }

    /// Waits until its task has ended.
    ///
    /// # Errors
    /// `ETIMEDOUT`; `EINTR`.
    pub fn wait_gone(&self) -> Result {
        match self.done.wait(Until::Kill, ORDER_MS, || self.is_gone()) {
            Woken::Ready => Ok(()),
            Woken::Signal => Err(EINTR),
            Woken::Timeout => Err(ETIMEDOUT),
        }
    }

    /// Its task has ended: ends all waits for its orders.
    pub fn ended(self: &Arc<Self>) {
        let (stopped, orders, owner) = {
            let mut i = self.inner.lock();
            i.gone = true;
            i.calling = None;
            (
                core::mem::take(&mut i.stopped),
                core::mem::take(&mut i.orders),
                i.owner.take(),
            )
        };
        for o in [&stopped, &orders].into_iter().flatten() {
            self.finish(o, Err(ESRCH));
        }
        drop(owner);
        puppets::remove_exact(u64::from(self.tid), self);
        self.done.wake();
    }

    fn arrived(&self) {
        let fresh = {
            let mut i = self.inner.lock();
            i.unborn = false;
            !core::mem::replace(&mut i.parked, true)
        };
        if fresh {
            self.done.wake();
        }
    }

    /// The caller, which is this puppet, begins or ends something that may block. Meanwhile every new order interrupts
    /// it. Orders that were there before do not, see [`Puppet::has_orders`].
    pub fn set_busy(&self, busy: bool) {
        self.inner.lock().busy = busy;
    }

    /// Whether there are orders for it at its park page.
    pub fn has_orders(&self) -> bool {
        !self.inner.lock().orders.is_empty()
    }

    /// Runs acts until one returns [`Next::Leave`]. This happens where the puppet was stopped in the kernel, not at the
    /// park page, and orders for the park page wait. Returns false when the task is being killed.
    pub fn attend(self: &Arc<Self>) -> bool {
        self.arrived();
        loop {
            while let Some(o) = self.pop(|i| &mut i.stopped) {
                let job = o.state.lock().job.take();
                let r = match job {
                    Some(Job::Act(mut f)) => self.perform(&mut f),
                    _ => Err(EINVAL),
                };
                self.finish(&o, r.map(|_| 0));
                if r == Ok(Next::Leave) {
                    return true;
                }
            }
            let has_more = || !self.inner.lock().stopped.is_empty();
            if self.wake.wait(Until::Kill, u32::MAX / 2, has_more) == Woken::Signal {
                return false;
            }
        }
    }

    /// Has the puppet make the next system call of `o`. Returns false when there is none left, or when it failed.
    fn next_call(&self, o: &Arc<Order>) -> bool {
        let mut s = o.state.lock();
        let Some(Job::Calls { calls, at, mask }) = &mut s.job else {
            return false;
        };
        let mask = *mask;
        let Some(c) = calls.get_mut(*at) else {
            return false;
        };
        let data = c.data.take();
        let (nr, args, stack) = (c.nr, c.args, c.stack);
        drop(s);
        if nr == crate::sys::nr::CLONE3 && self.inner.lock().is_exposed {
            self.finish(o, Err(EPERM));
            return false;
        }
        if let Some((at, bytes)) = data {
            if let Err(e) = task::user_write(at, &bytes) {
                self.finish(o, Err(e));
                return false;
            }
        }
        // Not every kernel lets timer_create(2) choose the ID, so the call has it as a fourth argument.
        if let (crate::sys::nr::TIMER_CREATE, [_, _, _, id, ..]) = (nr, args) {
            task::later::set_next_timer(id as u32);
        }
        task::set_mask(mask, None);
        {
            let mut i = self.inner.lock();
            (i.steps, i.call) = (i.steps.wrapping_add(1), (nr, args));
        }
        self.inner.lock().calling = Some(o.clone());
        let a = self.addresses();
        task::puppet_call(
            a.syscall,
            if stack == 0 { a.stack } else { stack },
            nr,
            &args,
        );
        true
    }

    /// Handles the result `ax` of a system call. Returns true when another call follows.
    fn call_returned(&self, o: &Arc<Order>, ax: u64) -> bool {
        let mut s = o.state.lock();
        let Some(Job::Calls { calls, at, .. }) = &mut s.job else {
            return false;
        };
        let Some(c) = calls.get(*at) else {
            return false;
        };
        let failed = ax > -4096i64 as u64;
        let r = match c.expect {
            Expect::Anything => Ok(ax),
            Expect::Success if failed => Err(Error::from_errno(ax as i64 as i32)),
            Expect::Success => Ok(ax),
            Expect::Exactly(v) if v == ax => Ok(ax),
            Expect::Exactly(_) if failed => Err(Error::from_errno(ax as i64 as i32)),
            Expect::Exactly(_) => Err(EPROTO),
        };
        if r.is_err() {
            pr_debug!(
                "puppet {}: call {} ({}) returned {}\n",
                self.tid,
                *at,
                c.nr,
                ax as i64
            );
        }
        *at = at.saturating_add(1);
        let more = r.is_ok() && *at < calls.len();
        drop(s);
        if more {
            return self.next_call(o);
        }
        self.finish(o, r);
        false
    }

    /// Handles the fault on its park page: carries out orders until it must return to user mode.
    fn at_page(self: &Arc<Self>) -> Parked {
        let r = task::puppet_regs();
        let a = self.addresses();
        let calling = self.inner.lock().calling.take();
        if r.ip == a.handler {
            let info = task::read_siginfo(r.si);
            if let Some(o) = &calling {
                // A signal has interrupted a system call that lets signals in. That ends the call.
                self.finish(o, Ok(0));
            }
            task::puppet_park(a.park, a.stack);
            let is_open = self.inner.lock().open;
            task::set_mask(if is_open { CHILD_SIGNAL } else { !0 }, None);
            let owner = self.inner.lock().owner.clone();
            if let (Some(owner), Ok(info)) = (owner, info) {
                owner.signalled(self, &info);
            }
            return Parked::Run;
        }
        if r.ip != a.park {
            return Parked::Stray;
        }
        self.arrived();
        if let Some(o) = calling {
            if self.call_returned(&o, r.ax) {
                return Parked::Run;
            }
            task::puppet_park(a.park, a.stack);
        }
        loop {
            while let Some(o) = self.pop(|i| &mut i.orders) {
                if let Some(e) = o.earlier_error() {
                    self.finish(&o, Err(e));
                    continue;
                }
                let mut s = o.state.lock();
                if matches!(s.job, Some(Job::Calls { .. })) {
                    drop(s);
                    if self.next_call(&o) {
                        return Parked::Run;
                    }
                    self.finish(&o, Ok(0));
                    continue;
                }
                let job = s.job.take();
                drop(s);
                let Some(Job::Act(mut f)) = job else { continue };
                let next = self.perform(&mut f);
                self.finish(&o, next.map(|_| 0));
                match next {
                    Ok(Next::Stay) | Err(_) => {}
                    Ok(Next::Return) => return Parked::Run,
                    Ok(Next::Breathe) => {
                        self.point_at_park();
                        return Parked::Run;
                    }
                    Ok(Next::Leave) => {
                        puppets::remove_exact(u64::from(self.tid), self);
                        return Parked::Run;
                    }
                }
            }
            let (open, owner) = {
                let i = self.inner.lock();
                (i.open, i.owner.clone())
            };
            task::queue_ignored(CHILD_SIGNAL);
            task::set_mask(if open { 0 } else { !0 }, None);
            let woken = self
                .wake
                .wait(Until::Signal, u32::MAX / 2, || self.has_orders());
            // Signals are blocked while it carries out an order, because their handler may be in an area that is about
            // to be unmapped.
            task::set_mask(!0, None);
            task::queue_ignored(0);
            match woken {
                Woken::Ready | Woken::Timeout => {}
                Woken::Signal => {
                    let Some(owner) = owner else {
                        return Parked::Retry;
                    };
                    // Signals that arrive between here and user mode go to the handler.
                    owner.take_signals(self);
                    if signal_pending() {
                        owner.interrupted(self);
                        return Parked::Retry;
                    }
                }
            }
        }
    }
}

/// Describes all puppets, and where their orders were given.
pub fn describe(text: &mut Text<'_>) {
    /// Number of orders of each puppet that are described.
    const SHOWN: usize = 4;
    for (_, p) in puppets::all() {
        let (parked, calling, present, count, lines) = {
            let i = p.inner.lock();
            let waiting = || Iterator::chain(i.stopped.iter(), &i.orders);
            let mut lines = [None; SHOWN];
            for (line, o) in lines.iter_mut().zip(waiting()) {
                *line = Some(o.line);
            }
            let calling = i.calling.is_some();
            (i.parked, calling, i.present, waiting().count(), lines)
        };
        text.line(format_args!(
            "puppet {}: parked: {parked}, orders that wait: {count}",
            p.tid
        ));
        if let Some(line) = present {
            let how = if calling {
                "makes a system call"
            } else {
                "acts"
            };
            text.line(format_args!("  {how} for {line}"));
        }
        for line in lines.iter().flatten() {
            text.line(format_args!("  then for {line}"));
        }
    }
}

/// Handles a fault on a park page. No locks are held.
pub fn park() -> Parked {
    match puppets::get(u64::from(task::tid())) {
        Some(p) => p.at_page(),
        None => Parked::Stray,
    }
}

/// Brings a task to the edge of user mode, out of any interruptible wait. Does not sleep.
pub fn interrupt(tid: u32) {
    let Some(t) = TaskRef::find(tid) else { return };
    if let Err(e) = t.work_atomic(When::Interrupt, || {}) {
        if e != ESRCH {
            pr_warn!("thread {}: not interrupted: {:?}\n", tid, e);
        }
    }
}
