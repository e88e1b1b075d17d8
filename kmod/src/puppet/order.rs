// SPDX-License-Identifier: GPL-2.0-only

//! Orders to puppets: what they contain, and how other tasks give, await and withdraw them.

use super::area::Addresses;
use super::{interrupt, puppets, Inner, Puppet};
use crate::base::line::Line;
use crate::base::mailbox::mailbox;
use crate::sys::fs::file::Held;
use crate::sys::mm::PAGE64;
use crate::sys::prelude::*;
use crate::sys::probe::seccomp::Orders;
use crate::sys::sync::wait::{Until, Woken};
use crate::sys::{nr, task};
use kernel::sync::{new_spinlock, Arc, SpinLock};

/// How long a controller waits for a puppet that makes no headway, ms.
pub const ORDER_MS: u32 = 30_000;

/// Number of orders for which a puppet always has room.
pub const ROOM: usize = 8;

/// What a puppet does after an order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Next {
    /// It leaves its park page with the registers that it has set, but stays a puppet.
    Return,
    /// It waits for the next order.
    Stay,
    /// It returns to user mode once, and faults again.
    Breathe,
    /// It is no puppet any more, and continues with its own registers.
    Leave,
}

/// What a system call must return for the order to continue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expect {
    /// No error.
    Success,
    /// This value.
    Exactly(u64),
    /// Anything.
    Anything,
}

/// A system call for a puppet.
pub struct Syscall {
    /// Its number.
    pub nr: u64,
    /// Its arguments.
    pub args: [u64; 6],
    /// Bytes to write to the puppet's memory before the call: address and contents.
    pub data: Option<(u64, KVec<u8>)>,
    /// What it must return for the order to continue.
    pub expect: Expect,
    /// Stack pointer during the call, 0 for the puppet's own.
    pub stack: u64,
}

impl Syscall {
    /// A call with plain numbers, which must succeed.
    pub fn new(nr: u64, args: &[u64]) -> Self {
        let mut a = [0; 6];
        for (to, from) in a.iter_mut().zip(args) {
            *to = *from;
        }
        Self {
            nr,
            args: a,
            data: None,
            expect: Expect::Success,
            stack: 0,
        }
    }

    /// Adds bytes that are written to `at` before the call.
    pub fn with(mut self, at: u64, bytes: KVec<u8>) -> Self {
        self.data = Some((at, bytes));
        self
    }

    /// Sets what the call must return.
    pub fn expecting(mut self, e: Expect) -> Self {
        self.expect = e;
        self
    }
}

/// A function that the puppet runs in the kernel.
pub type Act = KBox<dyn FnMut(&Arc<Puppet>) -> Result<Next> + Send>;

/// Makes an act of `f`, which runs once.
///
/// # Errors
/// `ENOMEM`.
pub fn act_of(f: impl FnOnce(&Arc<Puppet>) -> Result<Next> + Send + 'static) -> Result<Act> {
    let mut f = Some(f);
    let once = move |p: &Arc<Puppet>| match f.take() {
        Some(f) => f(p),
        None => Err(EIO),
    };
    Ok(KBox::new(once, GFP_KERNEL)? as Act)
}

/// A list with this system call.
fn only(call: Syscall) -> Result<KVec<Syscall>> {
    let mut calls = KVec::with_capacity(1, GFP_KERNEL)?;
    calls.push(call, GFP_KERNEL)?;
    Ok(calls)
}

pub(super) enum Job {
    Calls {
        calls: KVec<Syscall>,
        at: usize,
        mask: u64,
    },
    Act(Act),
}

/// Work for a puppet and, later, its outcome: the last call's return value, or 0 for an act.
#[pin_data]
pub struct Order {
    #[pin]
    pub(super) state: SpinLock<OrderState>,
    /// The order that must have succeeded before.
    after: Option<Arc<Order>>,
    /// Where it was given.
    pub(super) line: Line,
}

pub(super) struct OrderState {
    pub(super) job: Option<Job>,
    outcome: Option<Result<u64>>,
    /// Whether a task waits for the outcome. Only then is it worth waking anybody.
    is_awaited: bool,
}

/// Orders that a puppet gets all at once, so that it does not wait for its controller in between. See [`Puppet::run`].
#[derive(Default)]
pub struct Chain(KVec<Arc<Order>>);

impl Chain {
    #[track_caller]
    fn add(&mut self, job: Job) -> Result {
        let order = Order::of(job, self.0.last().cloned())?;
        Ok(self.0.push(order, GFP_KERNEL)?)
    }

    /// Adds a function that the puppet runs in the kernel.
    ///
    /// # Errors
    /// `ENOMEM`.
    #[track_caller]
    pub fn act(&mut self, f: impl FnOnce() -> Result + Send + 'static) -> Result {
        self.add(Job::Act(act_of(|_| f().map(|()| Next::Stay))?))
    }

    /// Adds system calls, which run with all signals blocked.
    ///
    /// # Errors
    /// `ENOMEM`.
    #[track_caller]
    pub fn calls(&mut self, calls: KVec<Syscall>) -> Result {
        let (at, mask) = (0, !0);
        self.add(Job::Calls { calls, at, mask })
    }
}

impl Order {
    /// An act for [`Puppet::give`].
    ///
    /// # Errors
    /// `ENOMEM`.
    #[track_caller]
    pub fn new(act: Act) -> Result<Arc<Self>> {
        Self::of(Job::Act(act), None)
    }

    /// System calls for [`Puppet::give`], with all signals blocked.
    ///
    /// # Errors
    /// `ENOMEM`.
    #[track_caller]
    pub fn of_calls(calls: KVec<Syscall>) -> Result<Arc<Self>> {
        let (at, mask) = (0, !0);
        Self::of(Job::Calls { calls, at, mask }, None)
    }

    #[track_caller]
    fn of(job: Job, after: Option<Arc<Self>>) -> Result<Arc<Self>> {
        let line = Line::of_caller();
        Arc::pin_init(
            pin_init!(Self {
                state <- new_spinlock!(OrderState { job: Some(job), outcome: None, is_awaited: false }),
                after,
                line,
            }),
            GFP_KERNEL,
        )
    }

    /// Whether it was carried out, has failed or was withdrawn.
    pub fn is_over(&self) -> bool {
        self.state.lock().outcome.is_some()
    }

    /// The error of the order before it, if that has failed or was withdrawn.
    pub(super) fn earlier_error(&self) -> Option<Error> {
        let outcome = self.after.as_ref()?.state.lock().outcome;
        outcome.unwrap_or(Err(ECANCELED)).err()
    }
}

impl Orders for Puppet {
    fn is_ordered(ip: u64, number: u64, arguments: [u64; 6]) -> bool {
        let is_its = |p: &Puppet| {
            let i = p.inner.lock();
            let is_same =
                [i.call.0, nr::RESTART_SYSCALL].contains(&number) && i.call.1 == arguments;
            let park = Addresses::new(i.base, i.slot).park;
            i.calling.is_some() && !i.is_exposed && ip == park && is_same
        };
        // Hardly any other call ends where a page does, so these take no lock.
        ip % PAGE64 == 0 && puppets::peek(task::tid().into(), is_its) == Some(true)
    }
}

impl Puppet {
    /// From now on, its seccomp filters also judge the calls that it is ordered to make.
    pub fn set_exposed(&self) {
        self.inner.lock().is_exposed = true;
    }

    fn queue(
        &self,
        orders: &[Arc<Order>],
        to: impl FnOnce(&mut Inner) -> &mut KVec<Arc<Order>>,
    ) -> Result {
        let mut i = self.inner.lock();
        if i.gone {
            return Err(ESRCH);
        }
        to(&mut i).extend_from_slice(orders, GFP_ATOMIC)?;
        drop(i);
        self.wake.wake();
        Ok(())
    }

    /// Queues an order, and does not wait for it. Needs no memory while the puppet has fewer than [`ROOM`] orders and
    /// does nothing else.
    ///
    /// # Errors
    /// `ESRCH` when the puppet has ended; `ENOMEM`.
    pub fn give(&self, o: Arc<Order>) -> Result {
        self.give_all(&[o])
    }

    fn give_all(&self, orders: &[Arc<Order>]) -> Result {
        self.queue(orders, |i| &mut i.orders)?;
        if self.inner.lock().busy {
            interrupt(self.tid);
        }
        Ok(())
    }

    #[track_caller]
    fn post_job(&self, job: Job) -> Result<Arc<Order>> {
        let o = Order::of(job, None)?;
        self.give(o.clone())?;
        Ok(o)
    }

    /// Queues an act, and does not wait for it.
    #[track_caller]
    pub fn post(&self, act: Act) -> Result<Arc<Order>> {
        self.post_job(Job::Act(act))
    }

    /// Queues an act for [`Puppet::attend`], and does not wait for it.
    #[track_caller]
    pub fn post_stopped(&self, act: Act) -> Result<Arc<Order>> {
        let o = Order::new(act)?;
        self.queue(core::slice::from_ref(&o), |i| &mut i.stopped)?;
        Ok(o)
    }

    /// Queues system calls, and does not wait for them. They run with all signals blocked, except those in `unmasked`.
    #[track_caller]
    pub fn post_calls(&self, calls: KVec<Syscall>, unmasked: u64) -> Result<Arc<Order>> {
        let (at, mask) = (0, !unmasked);
        self.post_job(Job::Calls { calls, at, mask })
    }

    /// Queues one system call like [`Puppet::post_calls`].
    #[track_caller]
    pub fn post_call(&self, call: Syscall, unmasked: u64) -> Result<Arc<Order>> {
        self.post_calls(only(call)?, unmasked)
    }

    /// Waits for the outcome of an order. If this fails, the order is withdrawn: the puppet does not begin the rest of
    /// it.
    ///
    /// # Errors
    /// The error of the order itself; `ETIMEDOUT`; `ESRCH` when the puppet has ended; `EINTR`.
    pub fn outcome(&self, o: &Order) -> Result<u64> {
        self.await_headway(o);
        self.outcome_within(o, 0)
    }

    /// Waits for an order until the puppet has made no headway for [`ORDER_MS`].
    fn await_headway(&self, o: &Order) {
        const LOOK_MS: u32 = 1000;
        let (mut left_ms, mut before) = (ORDER_MS, None);
        while left_ms > 0 && self.wait_for(o, LOOK_MS) == Woken::Timeout {
            let now = Some(self.headway());
            left_ms = if now == before { left_ms } else { ORDER_MS }.saturating_sub(LOOK_MS);
            before = now;
        }
    }

    /// Waits for an order, which stays valid if the time is over before.
    pub fn wait_for(&self, o: &Order, timeout_ms: u32) -> Woken {
        o.state.lock().is_awaited = true;
        self.done
            .wait(Until::Kill, timeout_ms, || o.is_over() || self.is_gone())
    }

    /// Like [`Puppet::outcome`], but waits for at most `timeout_ms`.
    ///
    /// # Errors
    /// The errors of [`Puppet::outcome`].
    pub fn outcome_within(&self, o: &Order, timeout_ms: u32) -> Result<u64> {
        let woken = self.wait_for(o, timeout_ms);
        if let Some(r) = o.state.lock().outcome {
            return r;
        }
        self.withdraw(o);
        Err(match woken {
            Woken::Ready => ESRCH,
            Woken::Signal => EINTR,
            Woken::Timeout => ETIMEDOUT,
        })
    }

    /// Has the puppet carry out the orders of a chain until one fails, and waits for that.
    ///
    /// # Errors
    /// The errors of [`Puppet::outcome`].
    pub fn run(&self, chain: Chain) -> Result {
        self.run_by(chain, &|last| self.outcome(last))
    }

    /// Like [`Puppet::run`], but waits for at most `timeout_ms`.
    ///
    /// # Errors
    /// The errors of [`Puppet::outcome`].
    pub fn run_within(&self, chain: Chain, timeout_ms: u32) -> Result {
        self.run_by(chain, &|last| self.outcome_within(last, timeout_ms))
    }

    fn run_by(&self, Chain(orders): Chain, wait: &dyn Fn(&Order) -> Result<u64>) -> Result {
        let Some(last) = orders.last() else {
            return Ok(());
        };
        self.give_all(&orders)?;
        let outcome = wait(last).map(drop);
        outcome.inspect_err(|_| orders.iter().for_each(|o| self.withdraw(o)))
    }

    /// Withdraws the part of an order that was not begun. A running act finishes. Of a list of system calls, the
    /// current one is the last.
    fn withdraw(&self, o: &Order) {
        let queued = {
            let mut i = self.inner.lock();
            let place = |l: &KVec<Arc<Order>>| l.iter().position(|q| core::ptr::eq(&**q, o));
            match (place(&i.orders), place(&i.stopped)) {
                (Some(k), _) => i.orders.remove(k).ok(),
                (_, Some(k)) => i.stopped.remove(k).ok(),
                _ => None,
            }
        };
        let job = {
            let mut s = o.state.lock();
            // For the orders after it.
            s.outcome.get_or_insert(Err(ECANCELED));
            s.job.take()
        };
        drop((queued, job));
    }

    /// Has the puppet run `f` in the kernel, and waits for it.
    ///
    /// # Errors
    /// The errors of [`Puppet::outcome`].
    #[track_caller]
    pub fn act(&self, f: impl FnOnce(&Arc<Puppet>) -> Result<Next> + Send + 'static) -> Result {
        let o = self.post(act_of(f)?)?;
        self.outcome(&o).map(|_| ())
    }

    /// Has the puppet run `f` in the kernel, and returns the result.
    ///
    /// # Errors
    /// The errors of [`Puppet::outcome`].
    #[track_caller]
    pub fn ask<T: Send + Unpin + 'static>(
        &self,
        f: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let mailbox = mailbox()?;
        let out = mailbox.clone();
        self.act(move |_| {
            out.set(f()?);
            Ok(Next::Stay)
        })?;
        mailbox.get().ok_or(EIO)
    }

    /// Like [`Puppet::act`], for a puppet in [`Puppet::attend`].
    ///
    /// # Errors
    /// The errors of [`Puppet::outcome`].
    #[track_caller]
    pub fn act_stopped(
        &self,
        f: impl FnOnce(&Arc<Puppet>) -> Result<Next> + Send + 'static,
    ) -> Result {
        let o = self.post_stopped(act_of(f)?)?;
        self.outcome(&o).map(|_| ())
    }

    /// Has the puppet make system calls, one after the other, until one does not return what is expected. Returns the
    /// result of the last one.
    ///
    /// # Errors
    /// The errors of [`Puppet::outcome`]; the error of the call that failed; `EPROTO` for an unexpected value.
    #[track_caller]
    pub fn calls(&self, calls: KVec<Syscall>) -> Result<u64> {
        if calls.is_empty() {
            return Ok(0);
        }
        let o = self.post_calls(calls, 0)?;
        self.outcome(&o)
    }

    /// Has the puppet make one system call.
    ///
    /// # Errors
    /// The errors of [`Puppet::calls`].
    #[track_caller]
    pub fn call(&self, call: Syscall) -> Result<u64> {
        self.calls(only(call)?)
    }

    /// Gives the puppet a descriptor of `file` while `f` runs in the caller, so that its system calls can name the file.
    ///
    /// # Errors
    /// The errors of [`Puppet::ask`] and of `f`; `EMFILE`.
    #[track_caller]
    pub fn lend<T>(&self, file: Held, f: impl FnOnce(u32) -> Result<T>) -> Result<T> {
        let fd = self.ask(move || file.install(true))?;
        let done = f(fd);
        self.ask(move || Held::remove(fd).map(drop))?;
        done
    }

    pub(super) fn finish(&self, o: &Order, r: Result<u64>) {
        let mut s = o.state.lock();
        if s.outcome.is_none() {
            s.outcome = Some(r);
        }
        let is_awaited = s.is_awaited;
        drop(s);
        if is_awaited {
            self.done.wake();
        }
    }

    /// Takes the next order from this list, which the puppet carries out now.
    pub(super) fn pop(
        &self,
        from: impl FnOnce(&mut Inner) -> &mut KVec<Arc<Order>>,
    ) -> Option<Arc<Order>> {
        let mut i = self.inner.lock();
        let orders = from(&mut i);
        let next = if orders.is_empty() {
            None
        } else {
            orders.remove(0).ok()
        };
        i.present = next.as_ref().map(|o| o.line);
        next
    }
}
