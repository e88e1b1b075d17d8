// SPDX-License-Identifier: GPL-2.0-only

//! Seccomp filters.

use super::TaskRef;
use crate::sys::c;
use crate::sys::prelude::*;

/// The filters of a task, the newest first.
///
/// # Safety
/// The task is the caller, or its signals stay locked.
unsafe fn chain<'a>(t: *mut c::task_struct) -> impl Iterator<Item = &'a c::seccomp_filter> {
    // SAFETY: A task keeps its filters until it exits, for which it takes that lock. Each one keeps the earlier ones.
    unsafe {
        core::iter::successors(
            (*t).seccomp.filter.cast::<c::seccomp_filter>().as_ref(),
            |f| f.prev.as_ref(),
        )
    }
}

/// The caller's filters, the oldest first, as in [`Kind::Seccomp`](crate::image::Kind).
///
/// # Errors
/// `ENOMEM`.
pub fn filters() -> Result<KVVec<KVVec<u8>>> {
    let mut all = KVVec::new();
    // SAFETY: It is the caller.
    for f in unsafe { chain(super::current()) } {
        let (mut one, mut bytes) = (KVVec::new(), 0);
        let flags = u64::from(f.log).saturating_mul(c::SECCOMP_FILTER_FLAG_LOG as u64);
        one.extend_from_slice(&flags.to_le_bytes(), GFP_KERNEL)?;
        // SAFETY: A filter keeps its original program, which is constant.
        let program = unsafe {
            core::slice::from_raw_parts(
                c::ssi_classic_program(f.prog, &mut bytes).cast::<u8>(),
                bytes,
            )
        };
        one.extend_from_slice(program, GFP_KERNEL)?;
        all.push(one, GFP_KERNEL)?;
    }
    all.reverse();
    Ok(all)
}

/// Whether the caller has filters, and a thread of its process has a tracer. Waits for one that is attaching.
pub fn is_filtered_and_traced() -> bool {
    // SAFETY: The caller keeps its signal struct, and does not hold this lock.
    unsafe {
        if chain(super::current()).next().is_none() {
            return false;
        }
        let attaching = &raw mut (*(*super::current()).signal).cred_guard_mutex;
        c::mutex_lock(attaching);
        c::mutex_unlock(attaching);
    }
    TaskRef::find(super::tid()).is_none_or(|me| me.facts().ptraced != 0)
}

impl TaskRef {
    /// `is_it` must not sleep.
    fn any_filter(&self, is_it: impl Fn(&c::seccomp_filter) -> bool) -> bool {
        let mut flags = 0;
        // SAFETY: The task is referenced, and its signals are locked.
        unsafe {
            let signals = c::ssi_signals_lock(self.as_ptr(), &mut flags);
            if signals.is_null() {
                return false;
            }
            let found = chain(self.as_ptr()).any(is_it);
            c::ssi_seccomp_unlock(signals, flags);
            found
        }
    }

    /// Whether a supervisor answers for one of its filters.
    pub fn has_seccomp_listener(&self) -> bool {
        self.any_filter(|f| !f.notif.is_null())
    }

    /// Whether its filters allow a system call with this first argument.
    pub fn may_call(&self, number: u64, argument: u64) -> bool {
        let call = c::seccomp_data {
            nr: number as c_int,
            arch: c::AUDIT_ARCH_X86_64,
            instruction_pointer: 0,
            args: [argument, 0, 0, 0, 0, 0],
        };
        !self.any_filter(|f| {
            // SAFETY: The program takes such data, and interrupts are off.
            let action = unsafe { c::bpf_prog_run(f.prog, (&raw const call).cast()) }
                & c::SECCOMP_RET_ACTION_FULL;
            action != c::SECCOMP_RET_ALLOW && action != c::SECCOMP_RET_LOG
        })
    }

    /// Whether a program of its cgroup decides which packets it sends or gets, or which devices it opens.
    pub fn has_cgroup_filter(&self) -> bool {
        let _rcu = kernel::sync::rcu::read_lock();
        [
            c::CGROUP_INET_INGRESS,
            c::CGROUP_INET_EGRESS,
            c::CGROUP_DEVICE,
        ]
        .iter()
        // SAFETY: The cgroup and its lists stay under that lock. Each list ends with an entry without a program.
        .any(|kind| unsafe {
            let lists = &(*c::task_dfl_cgroup(self.as_ptr())).bpf.effective;
            let list = lists.get(*kind as usize).and_then(|list| list.as_ref());
            list.is_some_and(|list| !(*list.items.as_ptr()).prog.is_null())
        })
    }
}
