// SPDX-License-Identifier: GPL-2.0-only

//! The PIDs that tasks have in a PID namespace of their own.

use super::TaskRef;
use crate::sys::c;
use crate::sys::prelude::*;
use kernel::sync::rcu;

/// Calls `f` with the RCU read lock, and with the PID namespace of a task unless that is the machine's.
fn inside<T>(tid: u32, f: impl FnOnce(*mut c::pid_namespace) -> T) -> Option<T> {
    let (t, _rcu) = (TaskRef::find(tid)?, rcu::read_lock());
    // SAFETY: The task is referenced. The lock keeps its PID, which keeps the namespace.
    let ns = unsafe { c::task_active_pid_ns(t.as_ptr()) };
    (!ns.is_null() && ns != &raw mut c::init_pid_ns).then(|| f(ns))
}

/// Whether the task has such a namespace.
pub fn is_inside(tid: u32) -> bool {
    inside(tid, |_| ()).is_some()
}

/// The number by which the task `viewer` knows a PID of the cluster, if it can see that.
pub fn seen_by(viewer: u32, pid: u32) -> Result<u32> {
    let look = |ns| {
        // SAFETY: See `inside`. The PID may be null.
        unsafe { c::pid_nr_ns(c::find_pid_ns(pid as i32, &raw mut c::init_pid_ns), ns) }
    };
    match inside(viewer, look) {
        None => Ok(pid),
        Some(0) => Err(ESRCH),
        Some(inner) => Ok(inner as u32),
    }
}

/// The PIDs in use in the namespace of a task: that of the cluster, and that inside.
pub fn all(tid: u32) -> impl Iterator<Item = (u32, u32)> {
    let after = move |last: u32| {
        // SAFETY: As above.
        let look = |ns| unsafe {
            let pid = c::find_ge_pid((last as i32).saturating_add(1), ns);
            (c::pid_nr(pid) as u32, c::pid_nr_ns(pid, ns) as u32)
        };
        inside(tid, look).filter(|found| found.1 != 0)
    };
    core::iter::successors(after(0), move |last| after(last.1))
}

/// Where that namespace looks for its next PID. `None` if it has settings.
pub fn next(tid: u32) -> Option<u32> {
    // SAFETY: See `inside`.
    inside(tid, |ns| unsafe {
        let is_plain = !c::ssi_pids_are_limited(ns)
            && (*ns).memfd_noexec_scope <= c::init_pid_ns.memfd_noexec_scope;
        is_plain.then(|| c::idr_get_cursor(&raw const (*ns).idr))
    })?
}

/// Sets that.
pub fn set_next(tid: u32, next: u32) {
    // SAFETY: See `inside`. The search for a free PID only starts there.
    inside(tid, |ns| unsafe {
        c::idr_set_cursor(&raw mut (*ns).idr, next.min(1 << 22))
    });
}

/// Whether process 1 of that namespace has ended, and has killed this other task.
pub fn ends_with_first(tid: u32, pid: u32) -> bool {
    let is_closed = |ns: *mut c::pid_namespace| {
        // SAFETY: See `inside`.
        unsafe { (*ns).pid_allocated & c::PIDNS_ADDING == 0 }
    };
    inside(tid, is_closed) == Some(true) && seen_by(tid, pid) != Ok(1)
}
