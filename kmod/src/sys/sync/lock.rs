// SPDX-License-Identifier: GPL-2.0-only

//! A mutex for tasks of different priority.

use crate::sys::c;
use crate::sys::prelude::*;
use kernel::sync::lock::{Backend, Lock};

/// A mutex whose owner inherits the real-time priority of the tasks that wait for it: the kernel's `rt_mutex`.
///
/// If a thread with an ordinary priority holds another [`Mutex`](kernel::sync::Mutex), programs may take its processor
/// away for many milliseconds. Meanwhile, a thread with real-time priority waits for the lock, and with it everybody for
/// whom that thread works. With this lock, the owner runs on at once, and keeps the higher priority until it releases
/// the lock. Tasks with an ordinary priority have nothing to lend: their nice values do not count.
///
/// Lockdep sees it as any other mutex. Create it with [`new_inheriting_mutex`].
pub type InheritingMutex<T> = Lock<T, Inheriting>;

/// Creates an [`InheritingMutex`], as [`new_mutex`](kernel::sync::new_mutex) creates a mutex.
#[macro_export]
macro_rules! new_inheriting_mutex {
    ($inner:expr) => {
        $crate::sys::sync::lock::InheritingMutex::new(
            $inner,
            kernel::optional_name!(),
            kernel::static_lock_class!(),
        )
    };
}
pub use new_inheriting_mutex;

/// Whether ordinary programs may keep the caller from running for long, also while it holds a lock.
pub fn has_low_priority() -> bool {
    // SAFETY: The current task is valid.
    unsafe { c::task_nice(c::get_current()) > 0 || (*c::get_current()).policy == c::SCHED_IDLE }
}

/// How an [`InheritingMutex`] is locked.
pub struct Inheriting;

// SAFETY: The kernel's `rt_mutex` has one owner at a time. relock() uses lock().
unsafe impl Backend for Inheriting {
    type State = c::rt_mutex;
    type GuardState = ();

    unsafe fn init(ptr: *mut Self::State, name: *const c_char, key: *mut c::lock_class_key) {
        // SAFETY: The caller guarantees that `ptr` can be written, and that the others stay valid.
        unsafe { c::__rt_mutex_init(ptr, name, key) }
    }

    unsafe fn lock(ptr: *mut Self::State) -> Self::GuardState {
        // SAFETY: The caller guarantees that the lock is initialised.
        unsafe { c::ssi_rt_mutex_lock(ptr) }
    }

    unsafe fn try_lock(ptr: *mut Self::State) -> Option<Self::GuardState> {
        // SAFETY: The caller guarantees that the lock is initialised.
        (unsafe { c::rt_mutex_trylock(ptr) } != 0).then_some(())
    }

    unsafe fn unlock(ptr: *mut Self::State, _guard_state: &Self::GuardState) {
        // SAFETY: The caller guarantees that it owns the lock.
        unsafe { c::rt_mutex_unlock(ptr) }
    }

    unsafe fn assert_is_held(ptr: *mut Self::State) {
        // SAFETY: The caller guarantees that the lock is initialised.
        unsafe { c::ssi_rt_mutex_assert_held(ptr) }
    }
}
