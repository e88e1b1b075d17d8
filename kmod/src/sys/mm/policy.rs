// SPDX-License-Identifier: GPL-2.0-only

//! The memory policies of threads and mappings.

use crate::image::policy::Policy;
use crate::sys::c;
use crate::sys::mm::Memory;
use crate::sys::task::TaskRef;

impl TaskRef {
    /// Its memory policy, unless that is the default.
    pub fn memory_policy(&self) -> Option<Policy> {
        let mut p = Policy::default();
        // SAFETY: The task is referenced.
        unsafe { c::ssi_policy_of_thread(self.as_ptr(), &mut p) }.then_some(p)
    }
}

impl Memory {
    /// The policy of the first mapping from this address on that has one.
    pub fn policy_from(&self, at: u64) -> Option<Policy> {
        let mut p = Policy::default();
        // SAFETY: The memory is referenced.
        unsafe { c::ssi_policy_from(self.raw(), at, &mut p) }.then_some(p)
    }
}
