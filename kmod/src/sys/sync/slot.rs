// SPDX-License-Identifier: GPL-2.0-only

//! A place for an object that exists from one command until the module is unloaded. It can be found everywhere without
//! a lock.

use crate::sys::prelude::*;
use core::ptr::{self, NonNull};
use kernel::sync::atomic::{Acquire, Atomic, Full};
use kernel::sync::{rcu, Arc};

/// A static that holds an [`Arc`] or nothing. It must be emptied before the module is unloaded, because statics are not
/// dropped.
///
/// # Invariants
///
/// The pointer is null, or comes from [`Arc::into_raw`] and owns that reference. After the pointer was taken out, the
/// reference is kept for a grace period before it is dropped.
pub struct Slot<T>(Atomic<*mut T>);

impl<T: Send + Sync> Slot<T> {
    /// An empty slot.
    #[expect(clippy::new_without_default, reason = "used for statics only")]
    pub const fn new() -> Self {
        Self(Atomic::new(ptr::null_mut()))
    }

    /// Stores an object.
    ///
    /// # Errors
    /// `EBUSY` when the slot is not empty; `value` is dropped.
    pub fn put(&self, value: Arc<T>) -> Result {
        let raw = Arc::into_raw(value).cast_mut();
        // INVARIANT: If the slot was empty, the reference moves into it.
        if self.0.cmpxchg(ptr::null_mut(), raw, Full).is_err() {
            // SAFETY: From into_raw() above, and it did not move into the slot.
            drop(unsafe { Arc::from_raw(raw) });
            return Err(EBUSY);
        }
        Ok(())
    }

    /// The object in the slot.
    pub fn get(&self) -> Option<Arc<T>> {
        self.peek(Arc::clone)
    }

    /// Runs `f`, which must not sleep, on the object. Takes no reference, because that could become the last one.
    pub fn peek<R>(&self, f: impl FnOnce(&Arc<T>) -> R) -> Option<R> {
        let _guard = rcu::read_lock();
        let raw = NonNull::new(self.0.load(Acquire))?;
        // SAFETY: By the type invariant, the slot's reference outlives the guard, so the object lives while it is
        // used. ManuallyDrop leaves that reference alone.
        let held = core::mem::ManuallyDrop::new(unsafe { Arc::from_raw(raw.as_ptr()) });
        Some(f(&held))
    }

    /// Takes the object out. May sleep.
    pub fn take(&self) -> Option<Arc<T>> {
        let raw = NonNull::new(self.0.xchg(ptr::null_mut(), Full))?;
        // INVARIANT: The reference leaves the slot. The caller gets it only after a grace period.
        kernel::sync::rcu::synchronize_rcu();
        // SAFETY: From into_raw() in put(), taken out once.
        Some(unsafe { Arc::from_raw(raw.as_ptr()) })
    }
}
