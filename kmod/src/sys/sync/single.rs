// SPDX-License-Identifier: GPL-2.0-only

//! Objects of which the module has one at a time.

use crate::sys::prelude::*;
use kernel::sync::atomic::{Acquire, Atomic, Full, Release};

/// Whether such an object exists.
pub(in crate::sys) struct Single(Atomic<bool>);

/// The right to have the object. Another claim succeeds only after this is dropped.
pub(in crate::sys) struct Claim(&'static Single);

impl Single {
    /// The object does not exist.
    pub(in crate::sys) const fn new() -> Self {
        Self(Atomic::new(false))
    }

    /// Claims the right to create the object.
    ///
    /// # Errors
    /// `EBUSY` when it exists already.
    pub(in crate::sys) fn claim(&'static self) -> Result<Claim> {
        if self.0.xchg(true, Full) {
            return Err(EBUSY);
        }
        Ok(Claim(self))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.0 .0.store(false, Release);
    }
}

/// Whether a static with a lock, which must be initialised in place, can be used.
pub struct Initialised {
    begun: Atomic<bool>,
    done: Atomic<bool>,
}

impl Initialised {
    /// The static is not initialised.
    #[expect(clippy::new_without_default, reason = "used for statics only")]
    pub const fn new() -> Self {
        Self {
            begun: Atomic::new(false),
            done: Atomic::new(false),
        }
    }

    /// Runs `f`, which initialises the static, unless that has happened or is happening.
    pub fn once(&self, f: impl FnOnce()) {
        if !self.begun.xchg(true, Full) {
            f();
            self.done.store(true, Release);
        }
    }

    /// Whether the static is initialised.
    pub fn is_done(&self) -> bool {
        self.done.load(Acquire)
    }
}
