// SPDX-License-Identifier: GPL-2.0-only

//! Wait queues with timeouts. The sleeping task chooses which signals wake it.

use crate::sys::c;
use crate::sys::prelude::*;
use kernel::types::Opaque;

/// What ends a wait before its condition is true.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Until {
    /// Any signal, stop or freeze.
    Signal,
    /// A fatal signal. The sleeping task may be frozen.
    Kill,
    /// A fatal signal. The sleeping task is not frozen, because it holds a lock. Only for short waits.
    KillHoldingLock,
}

/// How a wait ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Woken {
    /// The condition holds.
    Ready,
    /// A signal of the chosen kind is pending.
    Signal,
    /// The time is over.
    Timeout,
}

/// A wait queue.
#[pin_data]
#[repr(transparent)]
pub struct WaitQueue {
    #[pin]
    head: Opaque<c::wait_queue_head>,
}

// SAFETY: A wait queue head is made for use from any thread.
unsafe impl Send for WaitQueue {}
// SAFETY: As above; it has its own lock.
unsafe impl Sync for WaitQueue {}

impl WaitQueue {
    /// An empty queue.
    pub fn new() -> impl PinInit<Self> {
        pin_init!(Self {
            // SAFETY: `slot` is valid for writes; name and key are static.
            head <- Opaque::ffi_init(|slot| unsafe {
                c::__init_waitqueue_head(
                    slot,
                    c"ssi".as_char_ptr(),
                    kernel::static_lock_class!().as_ptr(),
                )
            }),
        })
    }

    pub(in crate::sys) fn as_ptr(&self) -> *mut c::wait_queue_head {
        self.head.get()
    }

    /// Sleeps until `ready` returns true, but at most for `timeout_ms`. `ready` must not sleep.
    pub fn wait(&self, until: Until, timeout_ms: u32, ready: impl FnMut() -> bool) -> Woken {
        // SAFETY: wait_by() passes valid and initialised objects.
        let prepare = |head, entry, state| unsafe {
            c::prepare_to_wait_event(head, entry, state);
        };
        self.wait_by(prepare, until, timeout_ms, ready)
    }

    /// Like [`WaitQueue::wait`], but [`WaitQueue::wake_one`] wakes only the task that came last. So tasks for which there
    /// is nothing to do reach their timeouts. Whatever the result is, the caller must look again for what it waits for:
    /// it may be the one that was woken. It may even have been woken several times, so if it leaves something to do, it
    /// must wake the next task.
    pub fn wait_idle(&self, until: Until, timeout_ms: u32, ready: impl FnMut() -> bool) -> Woken {
        // SAFETY: As above.
        let prepare = |head, entry, state| unsafe { c::ssi_wait_last_first(head, entry, state) };
        self.wait_by(prepare, until, timeout_ms, ready)
    }

    /// Like [`WaitQueue::wait_idle`], but [`WaitQueue::wake_one`] wakes the task that came first.
    pub fn wait_in_line(
        &self,
        until: Until,
        timeout_ms: u32,
        ready: impl FnMut() -> bool,
    ) -> Woken {
        // SAFETY: As above.
        let prepare = |head, entry, state| unsafe {
            c::prepare_to_wait_exclusive(head, entry, state);
        };
        self.wait_by(prepare, until, timeout_ms, ready)
    }

    fn wait_by(
        &self,
        prepare: impl Fn(*mut c::wait_queue_head, *mut c::wait_queue_entry, c_int),
        until: Until,
        timeout_ms: u32,
        mut ready: impl FnMut() -> bool,
    ) -> Woken {
        let state = match until {
            Until::Signal => c::TASK_INTERRUPTIBLE | c::TASK_FREEZABLE,
            Until::KillHoldingLock => c::TASK_KILLABLE,
            Until::Kill => c::TASK_KILLABLE | c::TASK_FREEZABLE,
        };
        let mut left = kernel::time::msecs_to_jiffies(timeout_ms) as c_long;
        let entry = Opaque::<c::wait_queue_entry>::uninit();
        // SAFETY: `entry` is valid memory that stays until finish_wait().
        unsafe { c::init_wait(entry.get()) };
        let woken = loop {
            prepare(self.head.get(), entry.get(), state as c_int);
            if ready() {
                break Woken::Ready;
            }
            let pending = match until {
                Until::Signal => signal_pending(),
                Until::Kill | Until::KillHoldingLock => fatal_signal_pending(),
            };
            if pending {
                break Woken::Signal;
            }
            if left <= 0 {
                break Woken::Timeout;
            }
            // SAFETY: The task state was set above; any timeout is fine.
            left = unsafe { c::schedule_timeout(left) };
        };
        // SAFETY: Both are valid and initialised.
        unsafe { c::finish_wait(self.head.get(), entry.get()) };
        woken
    }

    /// Wakes all sleeping tasks, so that they check their conditions.
    pub fn wake(&self) {
        self.wake_some(0);
    }

    /// Wakes one task. All must sleep in [`WaitQueue::wait_idle`] or [`WaitQueue::wait_in_line`].
    pub fn wake_one(&self) {
        self.wake_some(1);
    }

    /// `idle`: how many of these tasks; 0 for all.
    fn wake_some(&self, idle: c_int) {
        // SAFETY: The head is valid.
        unsafe { c::__wake_up(self.head.get(), c::TASK_NORMAL, idle, core::ptr::null_mut()) };
    }
}

/// Whether the caller has a pending signal, or other work that counts as one before it returns to user mode.
pub fn signal_pending() -> bool {
    // SAFETY: No preconditions.
    unsafe { c::signal_pending(kernel::task::Task::current_raw()) != 0 }
}

/// Whether the caller is being killed.
pub fn fatal_signal_pending() -> bool {
    // SAFETY: No preconditions.
    unsafe { c::fatal_signal_pending(kernel::task::Task::current_raw()) != 0 }
}

/// Whether something waits until the caller returns to user mode, like the end of a file that it has closed.
pub fn has_work() -> bool {
    // SAFETY: No preconditions.
    unsafe { c::task_work_pending(kernel::task::Task::current_raw()) }
}
