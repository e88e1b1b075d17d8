// SPDX-License-Identifier: GPL-2.0-only

//! The memory policies of threads and mappings.

use crate::image::policy::Policy;
use crate::sys::c;
use crate::sys::mm::Memory;
use crate::sys::task::TaskRef;

const _: () = assert!(size_of::<c::nodemask_t>() <= size_of::<[u64; 16]>());

/// What get_mempolicy(2) would say.
///
/// # Safety
/// `from` is null, or the policy of a task or mapping that is locked.
unsafe fn describe(from: *const c::mempolicy) -> Option<Policy> {
    if from.is_null() {
        return None;
    }
    // SAFETY: The lock keeps the policy. Its flags tell which member of the union it has.
    unsafe {
        let (mode, flags) = (u32::from((*from).mode), u32::from((*from).flags));
        let nodes: &[usize] = match flags & (c::MPOL_F_STATIC_NODES | c::MPOL_F_RELATIVE_NODES) {
            0 if mode == c::MPOL_LOCAL => &[],
            0 => &(*from).nodes.bits,
            _ => &(*from).w.user_nodemask.bits,
        };
        Some(Policy {
            mode: mode | (flags & c::MPOL_MODE_FLAGS),
            home_node: (*from).home_node,
            nodes: core::array::from_fn(|k| nodes.get(k).map_or(0, |bits| *bits as u64)),
            ..Policy::default()
        })
    }
}

impl TaskRef {
    /// Its memory policy, unless that is the default.
    pub fn memory_policy(&self) -> Option<Policy> {
        let tid = self.tid().into();
        // SAFETY: The task is referenced, and locked meanwhile.
        unsafe {
            c::task_lock(self.as_ptr());
            let policy = describe((*self.as_ptr()).mempolicy.cast());
            c::task_unlock(self.as_ptr());
            Some(Policy { tid, ..policy? })
        }
    }
}

impl Memory {
    /// The policy of the first mapping from this address on that has one.
    pub fn policy_from(&self, at: u64) -> Option<Policy> {
        self.lock_read().areas(at).find_map(|area| {
            // SAFETY: The mapping is locked.
            let mut policy = unsafe { describe((*area.raw()).vm_policy.cast()) }?;
            (policy.start, policy.end) = (area.start(), area.end());
            Some(policy)
        })
    }
}
