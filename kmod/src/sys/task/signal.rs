// SPDX-License-Identifier: GPL-2.0-only

//! Signals and the real-time interval timer: sending signals on behalf of another sender, and operations of a task on
//! its own queues.
//!
//! A pending signal is in one of two queues: that of a thread, or the common one of its process. The queue decides
//! which threads may take the signal, so every function here names the queue that it uses.

use super::{TaskRef, When};
use crate::image::{Action, SigInfo, MAX_SIGNALS};
use crate::linux::SIGKILL;
use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::sync::single::Initialised;
use core::ptr::NonNull;
use kernel::error::to_result;

/// Number of signals, and so of dispositions.
pub const SIGNALS: usize = 64;

kernel::sync::global_lock! {
    // SAFETY: Used only when `INITIALISED` says so.
    unsafe(uninit) static MOVING: SpinLock<()> = ();
}
static INITIALISED: Initialised = Initialised::new();

/// Must be called when the module is loaded.
pub fn init_signals() {
    // SAFETY: This runs once, and nothing uses the lock before it has returned.
    INITIALISED.once(|| unsafe { MOVING.init() });
}

/// A signal for a process passes through the queue of a thread, where a reader would count it twice. So senders and readers hold
/// this spinlock.
pub(super) fn lock_queues() -> impl Sized {
    INITIALISED.is_done().then(|| MOVING.lock())
}

/// The queue of a pending signal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Queue {
    /// The signal is for one thread.
    Thread,
    /// The signal is for the process: the first thread that can takes it.
    Process,
}

impl Queue {
    fn common(self) -> c_int {
        (self == Queue::Process).into()
    }
}

impl TaskRef {
    /// Sends a signal to this thread.
    ///
    /// # Errors
    /// `ESRCH` when it has ended; `EAGAIN` when its user has too many pending signals.
    pub fn signal_thread(&self, i: &SigInfo) -> Result {
        // SAFETY: The task is referenced.
        to_result(unsafe { c::ssi_signal_send(self.as_ptr(), i) })
    }

    /// Sends a signal to the process whose main thread this is.
    ///
    /// # Errors
    /// The errors of [`TaskRef::signal_thread`].
    pub fn signal(&self, i: &SigInfo) -> Result {
        let mut look = core::ptr::null_mut();
        // These two pass through no thread.
        let lock = (i.signo != SIGKILL && i.signo != c::SIGSTOP as i32).then(lock_queues);
        // SAFETY: The task is referenced; `look` becomes null or a reference of ours.
        let r = to_result(unsafe { c::ssi_signal_process(self.as_ptr(), i, &mut look) });
        drop(lock);
        if let Some(t) = NonNull::new(look) {
            // SAFETY: The reference is ours, and not used again.
            let t = unsafe { TaskRef::from_raw(t) };
            // SAFETY: The thread that runs this is a user task.
            let looks = || unsafe { c::ssi_signal_look() };
            // A thread that has ended meanwhile takes no signal. Another thread did, or will.
            let _ = t.work(When::Interrupt, looks);
        }
        r
    }

    /// The pending signals of this thread, or of its process, the oldest first.
    ///
    /// # Errors
    /// `E2BIG` when there are more than an image may hold; `ENOMEM`.
    pub fn waiting_signals(&self, queue: Queue) -> Result<KVVec<SigInfo>> {
        let mut v = KVVec::new();
        // More signals may arrive between two calls.
        let mut room = 0;
        loop {
            v.resize(room, SigInfo::default(), GFP_KERNEL)?;
            let (out, max) = (v.as_mut_ptr(), room as c_int);
            let _lock = lock_queues();
            // SAFETY: The task is referenced, and there is room for `room` signals.
            let n = unsafe { c::ssi_waiting_get(self.as_ptr(), queue.common(), out, max) } as usize;
            if n <= room {
                v.truncate(n);
                return Ok(v);
            }
            if n > MAX_SIGNALS {
                return Err(E2BIG);
            }
            room = n;
        }
    }

    /// Whether the signal has the default disposition.
    pub fn defaults(&self, sig: i32) -> bool {
        // SAFETY: The task is referenced.
        unsafe { c::ssi_signal_disposition(self.as_ptr(), sig) == 0 }
    }
}

/// Kills a process of this node, even if its main thread has ended before the others.
pub fn kill(pid: u32) {
    if let Some(t) = TaskRef::find(pid) {
        let _ = t.signal(&SigInfo {
            signo: SIGKILL,
            ..SigInfo::default()
        });
    }
}

/// Sets the caller's signal mask.
pub fn set_mask(blocked: u64, saved: Option<u64>) {
    // SAFETY: SIGKILL and SIGSTOP are removed from the masks.
    unsafe { c::ssi_mask_set(blocked, saved.unwrap_or(0), saved.is_some().into()) }
}

/// From now on, these signals are queued for the caller and wake it even if it ignores them, as in sigtimedwait(2).
pub fn queue_ignored(signals: u64) {
    // SAFETY: No preconditions.
    unsafe { c::ssi_mask_awaited(signals) }
}

/// The caller's signal dispositions.
///
/// # Errors
/// `ENOMEM`.
pub fn actions() -> Result<KVec<Action>> {
    let mut a = KVec::from_elem(Action::default(), SIGNALS, GFP_KERNEL)?;
    // SAFETY: There are that many records.
    unsafe { c::ssi_actions_get(a.as_mut_ptr()) };
    Ok(a)
}

/// Sets the caller's signal dispositions, except for SIGKILL and SIGSTOP. Does nothing unless there is one for each
/// signal.
pub fn set_actions(a: &[Action]) {
    if a.len() == SIGNALS {
        // SAFETY: There are that many records.
        unsafe { c::ssi_actions_set(a.as_ptr()) }
    }
}

/// Sets one disposition for all signals of the caller. SIGCHLD keeps the flags that decide about zombies.
pub fn set_all_actions(a: &Action) {
    // SAFETY: There is one record.
    unsafe { c::ssi_actions_all(a) }
}

/// Sets the default disposition for one signal of the caller, or for all.
pub fn set_default_action(sig: Option<i32>) {
    // SAFETY: An invalid signal number changes nothing.
    unsafe { c::ssi_action_default(sig.unwrap_or(0)) }
}

/// From now on, the children of the caller leave no zombies, and it gets no signal when they end.
pub fn ignore_child_signals() {
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_child_signals_ignore() }
}

/// Whether `sig` is pending for the caller.
pub fn pending(sig: i32) -> bool {
    // SAFETY: No preconditions.
    unsafe { c::ssi_pending(sig) != 0 }
}

/// Reads the siginfo at an address in the caller's memory.
pub fn read_siginfo(at: u64) -> Result<SigInfo> {
    let mut i = SigInfo::default();
    // SAFETY: The copy checks the address.
    to_result(unsafe { c::ssi_siginfo_read(at, &mut i) })?;
    Ok(i)
}

/// Removes these signals, which [`TaskRef::waiting_signals`] has returned, from a queue of the caller. Signals with the
/// same number that arrived later stay.
pub fn drop_waiting(queue: Queue, signals: &[SigInfo]) {
    for s in signals {
        let _lock = lock_queues();
        // SAFETY: Any number is allowed.
        unsafe { c::ssi_waiting_drop(queue.common(), s.signo) }
    }
}

/// Takes the next pending signal of the caller or its process, blocked or not, except SIGKILL and SIGSTOP.
/// `thread_directed` tells in which queue it was.
pub fn take_signal() -> Option<SigInfo> {
    let mut i = SigInfo::default();
    let _lock = lock_queues();
    // SAFETY: There is one record.
    (unsafe { c::ssi_signal_take(&mut i) } != 0).then_some(i)
}

/// Puts signals into a queue of the caller, in this order and before those that are already there. The caller must
/// block all signals, and no other thread of its process may run.
///
/// # Errors
/// `ENOMEM` when some were lost.
pub fn put_waiting(queue: Queue, signals: &[SigInfo]) -> Result {
    let n = c_int::try_from(signals.len()).map_err(|_| E2BIG)?;
    // SAFETY: There are that many records.
    match unsafe { c::ssi_waiting_put(queue.common(), signals.as_ptr(), n) } {
        0 => Ok(()),
        _ => Err(ENOMEM),
    }
}

/// Stops the real-time interval timer of the caller's process. Returns the remaining time and the interval, ns; both
/// are 0 if there was no timer.
pub fn take_itimer() -> [u64; 2] {
    let mut t = [0; 2];
    // SAFETY: There are two numbers.
    unsafe { c::ssi_itimer_take(t.as_mut_ptr()) };
    t
}

/// Starts the real-time interval timer of the caller's process, unless the remaining time is 0.
pub fn put_itimer(t: [u64; 2]) {
    if t[0] != 0 {
        let t = t.map(|ns| ns.min(i64::MAX as u64));
        // SAFETY: There are two numbers.
        unsafe { c::ssi_itimer_put(t.as_ptr()) }
    }
}
