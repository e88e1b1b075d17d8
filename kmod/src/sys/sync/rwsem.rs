// SPDX-License-Identifier: GPL-2.0-only

//! A lock for many readers or one writer, who may sleep.

use crate::sys::c;
use crate::sys::prelude::*;
use core::cell::UnsafeCell;
use kernel::types::{NotThreadSafe, Opaque};

/// The kernel's `rw_semaphore`, and what it guards.
#[pin_data]
pub struct RwSem<T> {
    #[pin]
    lock: Opaque<c::rw_semaphore>,
    value: UnsafeCell<T>,
}

// SAFETY: The lock is made for use from any thread.
unsafe impl<T: Send> Send for RwSem<T> {}
// SAFETY: Readers share the value, and a writer has it alone.
unsafe impl<T: Send + Sync> Sync for RwSem<T> {}

impl<T> RwSem<T> {
    /// A lock that is free.
    pub fn new(value: T) -> impl PinInit<Self> {
        pin_init!(Self {
            // SAFETY: `slot` is valid for writes; name and key are static.
            lock <- Opaque::ffi_init(|slot| unsafe {
                c::__init_rwsem(slot, c"ssi".as_char_ptr(), kernel::static_lock_class!().as_ptr())
            }),
            value: UnsafeCell::new(value),
        })
    }

    /// Locks it for reading.
    pub fn read(&self) -> ReadGuard<'_, T> {
        // SAFETY: It is initialised.
        unsafe { c::down_read(self.lock.get()) };
        ReadGuard(self, NotThreadSafe)
    }

    /// The same, unless that would have to wait.
    pub fn try_read(&self) -> Option<ReadGuard<'_, T>> {
        // SAFETY: It is initialised.
        let is_locked = unsafe { c::down_read_trylock(self.lock.get()) } != 0;
        is_locked.then(|| ReadGuard(self, NotThreadSafe))
    }

    /// Runs `f` while it is locked for writing.
    pub fn write(&self, f: impl FnOnce(&mut T)) {
        // SAFETY: It is initialised, and nobody else has the value meanwhile.
        unsafe {
            c::down_write(self.lock.get());
            f(&mut *self.value.get());
            c::up_write(self.lock.get());
        }
    }
}

/// Holds the lock for reading.
pub struct ReadGuard<'a, T>(&'a RwSem<T>, NotThreadSafe);

impl<T> core::ops::Deref for ReadGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        // SAFETY: There is no writer.
        unsafe { &*self.0.value.get() }
    }
}

impl<T> Drop for ReadGuard<'_, T> {
    fn drop(&mut self) {
        // SAFETY: The caller holds the lock.
        unsafe { c::up_read(self.0.lock.get()) }
    }
}
