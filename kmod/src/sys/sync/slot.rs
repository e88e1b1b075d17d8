// SPDX-License-Identifier: GPL-2.0-only

//! A place for an object that exists from one command until the module is unloaded. It can be found everywhere without
//! a lock.

use super::work::synchronize_rcu;
use crate::sys::prelude::*;
use core::ptr;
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
        let _guard = rcu::read_lock();
        let raw = self.0.load(Acquire);
        if raw.is_null() {
            return None;
        }
        // SAFETY: By the type invariant, the slot's reference outlives the guard, so the object lives while it is
        // cloned. ManuallyDrop leaves that reference alone.
        let held = core::mem::ManuallyDrop::new(unsafe { Arc::from_raw(raw.cast_const()) });
        Some(Arc::clone(&held))
    }

    /// Takes the object out. May sleep.
    pub fn take(&self) -> Option<Arc<T>> {
        let raw = self.0.xchg(ptr::null_mut(), Full);
        if raw.is_null() {
            return None;
        }
        // INVARIANT: The reference leaves the slot. The caller gets it only after a grace period.
        synchronize_rcu();
        // SAFETY: From into_raw() in put(), taken out once.
        Some(unsafe { Arc::from_raw(raw.cast_const()) })
    }
}
