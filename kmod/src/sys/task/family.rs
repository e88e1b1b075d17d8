// SPDX-License-Identifier: GPL-2.0-only

//! The descendants of a process.

use crate::image::family::{Member, MAX_MEMBERS};
use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::task::{current, Seen, TaskRef};
use core::ptr::NonNull;
use core::sync::atomic::{AtomicI32, Ordering::SeqCst};
use kernel::sync::rcu;

/// All processes, the oldest first. Modules cannot take the lock of the lists of children.
fn processes(rcu: &rcu::Guard) -> impl Iterator<Item = Seen<'_>> {
    let head = &raw mut c::init_task;
    // SAFETY: RCU protects this list.
    let next = move |t| NonNull::new(unsafe { c::ssi_next_task(t) }).filter(|t| t.as_ptr() != head);
    core::iter::successors(next(head), move |t| next(t.as_ptr())).map(|t| Seen(t, rcu))
}

/// A task becomes a zombie before it signals its parent.
///
/// # Safety
/// The task stays.
unsafe fn has_signalled(t: *mut c::task_struct) -> bool {
    // SAFETY: By the contract.
    unsafe { (&raw const (*t).__state).read_volatile() == c::TASK_DEAD }
}

impl Seen<'_> {
    /// Whether it is `root` or below that. With more ancestors in between, there are too many members anyway.
    fn descends_from(self, root: u32) -> bool {
        let above = |t: &Self| t.parent().filter(|_| t.ids().1 > 1);
        let lineage = core::iter::successors(Some(self), above);
        lineage.take(MAX_MEMBERS + 2).any(|t| t.ids().1 == root)
    }

    /// `None` if it was waited for, so that its PID becomes free.
    fn member(self) -> Option<Member> {
        let t = self.0.as_ptr();
        // SAFETY: The task stays, and with it what its threads share.
        unsafe {
            let shared = (*t).signal;
            let all_exit = (*shared).flags & c::SIGNAL_GROUP_EXIT != 0;
            let others_end =
                all_exit || !(*shared).group_exec_task.is_null() || (*shared).live.counter == 0;
            let state = match (&raw const (*t).exit_state).read_volatile() as u32 {
                c::EXIT_DEAD => return None,
                c::EXIT_ZOMBIE if has_signalled(t) && c::thread_group_empty(t) != 0 => {
                    Member::ZOMBIE
                }
                c::EXIT_ZOMBIE if others_end => Member::ENDING,
                // Only its main thread has ended.
                c::EXIT_ZOMBIE => Member::ALIVE,
                // A child of vfork() must run until it has memory of its own, because its parent waits for that.
                _ if (*t).flags & c::PF_EXITING != 0 || !(*t).vfork_done.is_null() => {
                    Member::ENDING
                }
                _ => Member::ALIVE,
            };
            Some(Member {
                pid: self.ids().0,
                parent: self.parent()?.ids().1,
                group: self.number(c::PIDTYPE_PGID),
                session: self.number(c::PIDTYPE_SID),
                exit_signal: (*t).exit_signal as u32,
                state,
                status: if all_exit {
                    (*shared).group_exit_code
                } else {
                    (*t).exit_code
                } as u32,
                reaper: c::ssi_is_subreaper(shared),
                token: 0,
            })
        }
    }
}

/// The process `root` and its descendants, parents first. Empty if there is no such process.
///
/// # Errors
/// `E2BIG` when there are more than [`MAX_MEMBERS`]; `ENOMEM`.
pub fn family(root: u32) -> Result<KVVec<Member>> {
    let mut room = 16;
    loop {
        let mut all = KVVec::with_capacity(room, GFP_KERNEL)?;
        let rcu = rcu::read_lock();
        let members = processes(&rcu)
            .filter(|t| t.descends_from(root))
            .filter_map(Seen::member);
        let missing = members
            .filter(|m| all.push_within_capacity(*m).is_err())
            .count();
        drop(rcu);
        let n = all.len().saturating_add(missing);
        if n > MAX_MEMBERS {
            return Err(E2BIG);
        }
        if missing == 0 {
            return Ok(all);
        }
        room = n.saturating_add(n / 4).min(MAX_MEMBERS);
    }
}

/// The family of `root`, followed by those of its `companions`, as an image has them.
///
/// # Errors
/// `ESRCH` when a companion has ended; those of [`family`].
pub fn convoy(root: u32, companions: &[u32]) -> Result<KVVec<Member>> {
    let mut all = family(root)?;
    for &pid in companions {
        let mut more = family(pid)?;
        let first = more.first_mut().filter(|m| m.pid == pid && m.is_alive());
        first.ok_or(ESRCH)?.parent = 0;
        all.extend_from_slice(&more, GFP_KERNEL)?;
        if all.len() > MAX_MEMBERS {
            return Err(E2BIG);
        }
    }
    Ok(all)
}

/// Sets the signal that the caller gets when its parent ends; 0 for none. Changes of credentials clear it.
pub fn set_parent_death_signal(sig: u32) {
    // SAFETY: This is a field of the caller's own task.
    unsafe { (*current()).pdeath_signal = sig as c_int }
}

/// Whether a group, or a session, has more than one process on this node.
pub fn has_several(number: u32, session: bool) -> bool {
    const SID: usize = c::PIDTYPE_SID as usize;
    const PGID: usize = c::PIDTYPE_PGID as usize;
    let _rcu = rcu::read_lock();
    // SAFETY: RCU keeps the PID and its lists of tasks.
    unsafe {
        let pid = c::find_pid_ns(number as i32, &raw mut c::init_pid_ns);
        if pid.is_null() {
            return false;
        }
        let first = match session {
            true => (&raw const (*pid).tasks[SID].first).read_volatile(),
            false => (&raw const (*pid).tasks[PGID].first).read_volatile(),
        };
        !first.is_null() && !(&raw const (*first).next).read_volatile().is_null()
    }
}

/// The PID of the caller's parent. Does not sleep.
pub fn own_parent() -> u32 {
    let rcu = rcu::read_lock();
    Seen::current(&rcu).parent().map_or(0, |t| t.ids().1)
}

/// The name of the caller's parent, up to the first zero. Does not sleep.
pub fn own_parent_name() -> [u8; 16] {
    let rcu = rcu::read_lock();
    // SAFETY: The task stays.
    let name = |t: Seen<'_>| unsafe { (&raw const (*t.0.as_ptr()).comm).read_volatile() };
    Seen::current(&rcu).parent().map_or([0; 16], name)
}

/// Whether the caller has executed exactly one program since its parent created it. Does not sleep.
pub fn is_first_program() -> bool {
    // SAFETY: These are fields of the caller's own task.
    unsafe { (*current()).self_exec_id == (*current()).parent_exec_id.wrapping_add(1) }
}

/// Whether the thread that has started the caller's process has another child at this moment. Does not sleep.
pub fn has_sibling() -> bool {
    // SAFETY: The caller keeps its leader. The pointers may change, and are only compared.
    let links = unsafe { (&raw const (*(*current()).group_leader).sibling).read_volatile() };
    links.next != links.prev
}

/// The signal that a thread gets when its parent ends; 0 for none. From now on it gets `new`.
pub fn parent_death_signal(thread: &TaskRef, new: Option<i32>) -> i32 {
    // SAFETY: The task is referenced, and the kernel uses this field without a lock, too.
    let signal = unsafe { AtomicI32::from_ptr(&raw mut (*thread.as_ptr()).pdeath_signal) };
    match new.filter(|new| *new as u32 <= c::_NSIG) {
        Some(new) => signal.swap(new, SeqCst),
        None => signal.load(SeqCst),
    }
}

/// Sets the signal that the parent of the caller gets when the caller ends. There is no system call for that.
pub fn set_exit_signal(sig: u32) {
    // SAFETY: This is a field of the caller's own task.
    unsafe { (*(*current()).group_leader).exit_signal = sig as c_int }
}

/// Until this is lifted, the end of a process causes no signal to its parent. Linux still sends SIGCHLD for an orphan.
pub struct Silence(TaskRef, c_int);

impl Silence {
    /// `None` unless this is a main thread.
    pub fn of(tid: u32) -> Option<Self> {
        let task = TaskRef::find(tid)?;
        let before = Self::signal(&task).fetch_min(0, SeqCst);
        (before >= 0).then(|| Self(task, before))
    }

    /// Negative for other threads, by which the kernel knows them.
    fn signal(task: &TaskRef) -> &AtomicI32 {
        // SAFETY: The task is referenced, and the kernel reads this field without a lock, too.
        unsafe { AtomicI32::from_ptr(&raw mut (*task.as_ptr()).exit_signal) }
    }

    /// Gives a process that has ended its exit signal back, on which wait(2) depends. Returns whether it has ended.
    pub fn lift(&self) -> bool {
        // SAFETY: The task is referenced.
        let is_dead = unsafe { has_signalled(self.0.as_ptr()) };
        if is_dead {
            let _ = Self::signal(&self.0).compare_exchange(0, self.1, SeqCst, SeqCst);
        }
        is_dead
    }
}

/// While it exists, a thread is interrupted when a child of its process changes, by [`wake_waiters`], and once by a timer.
pub struct Waiter(NonNull<c::ssi_waiter>);

// SAFETY: It has a reference to its thread, so any task may free it.
unsafe impl Send for Waiter {}

impl Waiter {
    /// One for the caller, whose timer expires after `ms`. `None` if there is no memory. Does not sleep.
    pub fn new(ms: u32) -> Option<Self> {
        // SAFETY: No preconditions.
        NonNull::new(unsafe { c::ssi_waiter_new(ms) }).map(Self)
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        // SAFETY: It comes from ssi_waiter_new(), and is not used again.
        unsafe { c::ssi_waiter_free(self.0.as_ptr()) }
    }
}

/// Interrupts the threads of this process that have a [`Waiter`].
pub fn wake_waiters(process: &TaskRef) {
    // SAFETY: The task is referenced, and with it what its threads share.
    unsafe { c::ssi_waiters_wake(process.as_ptr()) }
}

/// The caller's system call does not sleep, and is restarted if its result asks for that.
pub fn interrupt_caller() {
    // SAFETY: This is a flag of the caller's own task.
    unsafe { c::ssi_caller_interrupt() }
}

/// Sleeps until the caller gets a signal or is interrupted, but at most for `ms`.
pub fn sleep_interruptible(ms: u32) {
    // SAFETY: No preconditions.
    unsafe { c::schedule_timeout_interruptible(kernel::time::msecs_to_jiffies(ms) as c_long) };
}

/// Adds to the processor time of the children that the caller's process has reaped.
pub fn add_children_times(user_ns: u64, system_ns: u64) {
    // SAFETY: These are fields of the caller's own process, changed under their lock.
    unsafe { c::ssi_children_times_add(user_ns, system_ns) }
}
