// SPDX-License-Identifier: GPL-2.0-only

//! The facts that decide whether a process may move.

use super::TaskRef;
use crate::sys::c;

/// The facts that decide whether a process may move.
#[repr(C)]
#[derive(Clone, Copy, Default, Debug)]
#[allow(missing_docs)]
pub struct Facts {
    pub kthread: u32,
    pub exiting: u32,
    pub threads: u32,
    pub mm_users: u32,
    pub ptraced: u32,
    /// Bit 0: a filter; bit 1: it handles system calls itself (syscall user dispatch); bit 2: strict mode; bit 3: its threads
    /// have different filters.
    pub seccomp: u32,
    /// 1: it has a namespace or a root directory that cannot move; 2: it has a user namespace, which may; 3: it only has
    /// mounts that root has made for it, as systemd does for a unit.
    pub ns_other: u32,
    pub compat: u32,
    pub vfork_child: u32,
    pub children: u32,
    pub shm_attached: u32,
    /// 1: a thread has used a ring. Its judge adds 2 if one has registered the descriptor of a ring.
    pub io_uring: u32,
    pub aio: u32,
    pub posix_timers: u32,
    pub policy: u32,
    pub shstk: u32,
    /// Bit 0: frozen by its cgroup; bit 1: stopped by a signal.
    pub frozen: u32,
    pub uid: u32,
    pub tracing_others: u32,
    pub cpu_timers: u32,
    pub real_parent: u32,
    /// Bit 0: a security module other than Landlock confines it; bit 1: it has restricted speculation; bit 2: `PR_SET_MDWE`.
    pub confined: u32,
    /// Whether its threads have different credentials.
    pub mixed_rights: u32,
    pub comm: [u8; 16],
}

impl TaskRef {
    /// Its real user. Unlike [`Self::facts`], this does not look at all threads of its process.
    pub fn uid(&self) -> u32 {
        let _rcu = kernel::sync::rcu::read_lock();
        // SAFETY: The task is referenced, and RCU keeps its credentials.
        unsafe {
            (*(&raw const (*self.as_ptr()).real_cred).read_volatile())
                .uid
                .val
        }
    }

    /// Whether seccomp restricts this thread.
    pub fn is_filtered(&self) -> bool {
        // SAFETY: The task is referenced.
        unsafe { (&raw const (*self.as_ptr()).seccomp.mode).read_volatile() != 0 }
    }

    /// The facts that decide whether the process may move.
    pub fn facts(&self) -> Facts {
        let mut f = Facts::default();
        // SAFETY: The task is referenced.
        unsafe { c::ssi_task_facts(self.as_ptr(), &mut f, super::landlock::bytes()) };
        f
    }

    /// Whether somebody has a pidfd of the task.
    pub fn has_pidfd(&self) -> bool {
        // SAFETY: The task is referenced, and so is its PID. All pidfds share one dentry, which goes with the last one.
        unsafe {
            let pid = c::get_task_pid(self.as_ptr(), c::PIDTYPE_PID);
            let has = !pid.is_null() && c::ssi_pid_is_stashed(pid);
            c::put_pid(pid);
            has
        }
    }

    /// Whether it has mapped a file that is open on another node. Also true if that cannot be told without waiting.
    pub fn may_map_far_file(&self) -> bool {
        // SAFETY: The task is referenced.
        unsafe { c::ssi_task_may_map_proxy(self.as_ptr()) }
    }

    /// Whether a thread of its process has a descriptor of a file or a socket of another node.
    pub fn has_far_file(&self) -> bool {
        // SAFETY: The task is referenced.
        unsafe { c::ssi_task_has_proxy(self.as_ptr()) }
    }
}
