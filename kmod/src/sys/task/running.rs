// SPDX-License-Identifier: GPL-2.0-only

//! How threads run: priorities, scheduling, processors and limits.

use super::view::OWN_PROC;
use crate::proto::remote::{Limit, Limits, Scheduling, LIMITS};
use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::task::TaskRef;
use kernel::error::to_result;
use zerocopy::FromZeros;

/// The highest limit for open files that a process of this node may have, or 0 if that is unknown. Reads a file.
pub fn most_files() -> u32 {
    let mut buffer = [0; 16];
    let text = OWN_PROC
        .get()
        .and_then(|proc| proc.read(c"sys/fs/nr_open", &mut buffer).ok());
    text.and_then(|text| core::str::from_utf8(text.trim_ascii()).ok()?.parse().ok())
        .unwrap_or(0)
}

const _: () = assert!(size_of::<Scheduling>() == size_of::<c::sched_attr>());

fn clamped(nice: i32) -> i32 {
    nice.clamp(c::MIN_NICE, c::MAX_NICE as i32)
}

impl TaskRef {
    /// Its nice value.
    pub fn nice(&self) -> i32 {
        // SAFETY: The task is referenced.
        unsafe { c::task_nice(self.as_ptr()) }
    }

    /// Its I/O priority, as ioprio_get(2) returns it.
    pub fn io_priority(&self) -> i32 {
        // SAFETY: The task is referenced.
        unsafe { c::ssi_io_priority_get(self.as_ptr()) }
    }

    /// Sets its nice value. `any` also allows a value that the task could not set itself.
    ///
    /// # Errors
    /// `EACCES`.
    pub fn set_nice(&self, nice: i32, any: bool) -> Result {
        let nice = clamped(nice);
        // SAFETY: The task is referenced.
        let limit = unsafe { c::task_rlimit(self.as_ptr(), c::RLIMIT_NICE) };
        if nice < self.nice() && !any && 20i32.saturating_sub(nice) as usize > limit {
            return Err(EACCES);
        }
        // SAFETY: As above.
        unsafe { c::set_user_nice(self.as_ptr(), nice as c_long) };
        Ok(())
    }

    /// The processors on which it may run, one bit for each. Returns the number of valid bytes.
    pub fn affinity(&self, mask: &mut [u64]) -> usize {
        // SAFETY: The task is referenced, and both masks have that many words.
        unsafe {
            let words = mask.len().min(c::cpumask_size() as usize / 8);
            mask.as_mut_ptr()
                .copy_from((&raw const (*self.as_ptr()).cpus_mask).cast(), words);
            words.saturating_mul(8)
        }
    }

    /// Whether sched_setaffinity(2) was called for it, or for an ancestor before the fork.
    pub fn was_bound(&self) -> bool {
        // SAFETY: The task is referenced, and the pointer is not followed.
        unsafe {
            !(&raw const (*self.as_ptr()).user_cpus_ptr)
                .read_volatile()
                .is_null()
        }
    }

    /// The resource limits of its process.
    ///
    /// # Errors
    /// `ESRCH` when it has ended.
    pub fn limits(&self) -> Result<Limits> {
        let mut limits = [[0; 2]; LIMITS];
        // SAFETY: The task is referenced, and there is room for all limits.
        match unsafe { c::ssi_limits_get(self.as_ptr(), limits.as_mut_ptr()) } {
            0 => Err(ESRCH),
            _ => Ok(limits),
        }
    }

    /// How it is scheduled.
    pub fn scheduling(&self) -> Scheduling {
        let mut into = Scheduling::new_zeroed();
        // SAFETY: The task is referenced, and `into` has the layout of struct sched_attr.
        unsafe { c::ssi_scheduling_get(self.as_ptr(), (&raw mut into).cast()) };
        into
    }
    /// Schedules it like this. `keep_slice`: its time slice stays.
    ///
    /// # Errors
    /// `EINVAL` for values that no thread can have, or not this one; `EOPNOTSUPP` when this kernel lacks a feature.
    pub fn schedule(&self, like: &Scheduling, keep_slice: bool) -> Result {
        // The kernel trusts callers of this function with the values that it checks in system calls.
        if like.flags & !u64::from(c::SCHED_FLAG_ALL) != 0 {
            return Err(EINVAL);
        }
        let (t, mut new) = (self.as_ptr(), *like);
        (new.size, new.nice) = (size_of::<Scheduling>() as u32, clamped(like.nice));
        if keep_slice {
            // SAFETY: The task is referenced.
            new.runtime_ns = unsafe {
                if (*t).se.custom_slice != 0 {
                    (*t).se.slice
                } else {
                    0
                }
            };
        }
        if like.flags & Scheduling::KEEP_POLICY != 0 {
            new.policy = u32::MAX;
        }
        // SAFETY: The task is referenced, and `new` has the layout of struct sched_attr.
        to_result(unsafe { c::sched_setattr_nocheck(t, (&raw const new).cast()) })
    }

    /// Sets its I/O priority, which the caller has checked.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn set_io_priority(&self, priority: i32) -> Result {
        // SAFETY: The task is referenced.
        to_result(unsafe { c::set_task_ioprio(self.as_ptr(), priority) })
    }

    /// Sets the processors on which it may run. It gets only those that its cpuset permits.
    ///
    /// # Errors
    /// `EINVAL` when there is none left; `EPERM` with deadline scheduling; `ENOMEM`.
    pub fn set_affinity(&self, mask: &[u64]) -> Result {
        // SAFETY: The task is referenced, the mask has that many words.
        to_result(unsafe { c::ssi_affinity_set(self.as_ptr(), mask.as_ptr(), mask.len() as u32) })
    }

    /// Replaces a resource limit of its process. Returns false if it is not `from` any more.
    ///
    /// # Errors
    /// `ESRCH` when it has ended; `EINVAL` when there is no such limit.
    pub fn replace_limit(&self, which: u32, from: Limit, to: Limit) -> Result<bool> {
        // SAFETY: The task is referenced, and both have two numbers.
        match unsafe { c::ssi_limit_replace(self.as_ptr(), which, from.as_ptr(), to.as_ptr()) } {
            replaced @ 0.. => Ok(replaced != 0),
            e => Err(Error::from_errno(e)),
        }
    }
}
