// SPDX-License-Identifier: GPL-2.0-only

//! Seccomp filters.

use super::TaskRef;
use crate::sys::c;
use crate::sys::prelude::*;
use core::ptr::null;

/// The caller's filters, the oldest first, as in [`Kind::Seccomp`](crate::image::Kind).
///
/// # Errors
/// `ENOMEM`.
pub fn filters() -> Result<KVVec<KVVec<u8>>> {
    let (mut all, mut filter) = (KVVec::new(), null());
    loop {
        let (mut program, mut bytes, mut flags) = (null(), 0, 0u64);
        // SAFETY: A task keeps all its filters until it exits.
        filter = unsafe { c::ssi_seccomp_earlier(filter, &mut program, &mut bytes, &mut flags) };
        if filter.is_null() {
            all.reverse();
            return Ok(all);
        }
        let mut one = KVVec::new();
        one.extend_from_slice(&flags.to_le_bytes(), GFP_KERNEL)?;
        // SAFETY: The program has this length, and is constant.
        one.extend_from_slice(
            unsafe { core::slice::from_raw_parts(program, bytes) },
            GFP_KERNEL,
        )?;
        all.push(one, GFP_KERNEL)?;
    }
}

impl TaskRef {
    /// Whether a supervisor answers for one of its filters.
    pub fn has_seccomp_listener(&self) -> bool {
        // SAFETY: The task is referenced.
        unsafe { c::ssi_seccomp_has_listener(self.as_ptr()) }
    }

    /// Whether its filters allow a system call with this first argument.
    pub fn may_call(&self, number: u64, argument: u64) -> bool {
        // SAFETY: The task is referenced.
        unsafe { c::ssi_seccomp_allows(self.as_ptr(), number as u32, argument) }
    }
}
