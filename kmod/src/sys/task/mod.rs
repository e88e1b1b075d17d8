// SPDX-License-Identifier: GPL-2.0-only

//! Tasks: finding them, giving them work, and noticing their end. Other functions of tasks are in files of their own,
//! each with its C beside it.

mod creds;
mod facts;
pub mod family;
pub mod groups;
mod history;
pub mod host_name;
pub mod identity;
pub mod inner_pids;
pub mod keys;
pub mod landlock;
pub mod later;
pub mod machine;
pub mod mounts;
pub mod namespaces;
pub mod opener;
pub mod pid_namespace;
mod process;
mod registers;
mod restart;
pub mod ring_wait;
pub mod running;
pub mod seccomp;
mod signal;
pub mod tables;
pub mod transfer;
pub mod view;

pub use self::creds::*;
pub use self::facts::*;
pub use self::process::*;
pub use self::registers::*;
pub use self::restart::*;
pub use self::signal::*;
pub use crate::image::{Action, Creds, ProcessState, Shift, SigInfo, ThreadState, Usage};

use super::sync::work::Hold;
use crate::sys::c;
use crate::sys::prelude::*;
use core::ptr::NonNull;
use kernel::alloc::flags::__GFP_NOWARN;
use kernel::error::to_result;
use kernel::sync::aref::ARef;
use kernel::sync::rcu;
use kernel::task::Task;
use kernel::uaccess::{UserPtr, UserSlice};

type RawTask = c::task_struct;

/// When another task runs a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum When {
    /// At once: the task is brought to the edge of user mode, and a blocked system call is interrupted.
    Interrupt,
    /// The next time the task returns to user mode anyway.
    OnReturn,
    /// At the latest when the task exits.
    Whenever,
}

/// Whether a task ends.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Ending {
    /// It runs.
    No,
    /// It is on its way out of the kernel.
    Soon,
    /// It has ended, and may be gone.
    Over,
}

/// A task that stays while the RCU read lock is held.
#[derive(Clone, Copy)]
pub(in crate::sys) struct Seen<'a>(NonNull<RawTask>, &'a rcu::Guard);

impl<'a> Seen<'a> {
    /// The task that has this number in the initial PID namespace.
    pub(in crate::sys) fn find(
        rcu: &'a rcu::Guard,
        number: u32,
        kind: c::pid_type,
    ) -> Option<Self> {
        // SAFETY: The RCU read lock is held, and the PID may be null.
        let task =
            unsafe { c::pid_task(c::find_pid_ns(number as i32, &raw mut c::init_pid_ns), kind) };
        NonNull::new(task).map(|task| Self(task, rcu))
    }

    pub(in crate::sys) fn current(rcu: &'a rcu::Guard) -> Self {
        // SAFETY: There always is a current task.
        Self(unsafe { NonNull::new_unchecked(current()) }, rcu)
    }

    fn get(self) -> TaskRef {
        // SAFETY: The kernel keeps a reference until a grace period has passed.
        TaskRef(unsafe { self.0.cast::<Task>().as_ref() }.into())
    }

    fn threads(self) -> impl Iterator<Item = Self> {
        // SAFETY: RCU protects this list.
        let first = NonNull::new(unsafe { c::ssi_first_thread(self.0.as_ptr()) });
        // SAFETY: As above.
        let next = |t: &NonNull<RawTask>| NonNull::new(unsafe { c::__next_thread(t.as_ptr()) });
        core::iter::successors(first, next).map(move |t| Self(t, self.1))
    }

    fn ending(self) -> Ending {
        let t = self.0.as_ptr();
        // SAFETY: The task stays.
        match unsafe {
            (
                (&raw const (*t).exit_state).read_volatile(),
                (*t).flags & c::PF_EXITING,
            )
        } {
            (0, 0) => Ending::No,
            (0, _) => Ending::Soon,
            _ => Ending::Over,
        }
    }

    /// Its thread ID and its PID.
    pub(in crate::sys) fn ids(self) -> (u32, u32) {
        let t = self.0.as_ptr();
        // SAFETY: The task stays.
        unsafe { ((*t).pid as u32, (*t).tgid as u32) }
    }

    pub(in crate::sys) fn parent(self) -> Option<Self> {
        // SAFETY: The task was found under this lock, so RCU protects its parent.
        let parent = unsafe { (&raw const (*self.0.as_ptr()).real_parent).read_volatile() };
        NonNull::new(parent).map(|parent| Self(parent, self.1))
    }

    /// The number of its group or session, or 0.
    pub(in crate::sys) fn number(self, kind: c::pid_type) -> u32 {
        // SAFETY: The task stays, and RCU protects its PIDs.
        unsafe { c::ssi_leader_number(self.0.as_ptr(), kind) as u32 }
    }
}

/// Whether a thread ends.
pub fn thread_ending(tid: u32) -> Ending {
    Seen::find(&rcu::read_lock(), tid, c::PIDTYPE_PID).map_or(Ending::Over, Seen::ending)
}

/// Whether all threads of a process end.
pub fn process_ending(pid: u32) -> Ending {
    let rcu = rcu::read_lock();
    let leader = Seen::find(&rcu, pid, c::PIDTYPE_PID);
    leader
        .and_then(|t| t.threads().map(Seen::ending).min())
        .unwrap_or(Ending::Over)
}

/// A reference to a task.
pub struct TaskRef(ARef<Task>);

impl TaskRef {
    /// The task with this thread ID in the initial PID namespace.
    pub fn find(tid: u32) -> Option<Self> {
        Seen::find(&rcu::read_lock(), tid, c::PIDTYPE_PID).map(Seen::get)
    }

    /// The first thread of a process: its main thread, unless that has ended before the others.
    pub fn first_of(pid: u32) -> Option<Self> {
        let rcu = rcu::read_lock();
        let leader = Seen::find(&rcu, pid, c::PIDTYPE_TGID)?;
        let other = || leader.threads().find(|t| t.ending() == Ending::No);
        let first = (leader.ending() == Ending::Over).then(other).flatten();
        Some(first.unwrap_or(leader).get())
    }

    /// Takes over a reference to a task.
    ///
    /// # Safety
    /// `t` is a task, and the caller owns a reference to it, which it gives up.
    pub(super) unsafe fn from_raw(t: NonNull<RawTask>) -> Self {
        // SAFETY: The caller guarantees this, and `Task` is transparent.
        Self(unsafe { ARef::from_raw(t.cast()) })
    }

    pub(super) fn as_ptr(&self) -> *mut RawTask {
        self.0.as_ptr()
    }

    /// Whether it has executed a program since its fork.
    pub fn has_executed(&self) -> bool {
        // SAFETY: The task is referenced.
        unsafe { (&raw const (*self.as_ptr()).flags).read_volatile() & c::PF_FORKNOEXEC == 0 }
    }

    /// Its thread ID.
    pub fn tid(&self) -> u32 {
        self.0.pid() as u32
    }

    /// The PID of its process.
    pub fn tgid(&self) -> u32 {
        // SAFETY: The task is referenced.
        unsafe { (*self.as_ptr()).tgid as u32 }
    }

    /// The IDs of the threads of its process that are not ending.
    pub fn threads(&self) -> Result<KVec<u32>> {
        let mut all = KVec::with_capacity(64, GFP_KERNEL)?;
        loop {
            let rcu = rcu::read_lock();
            let running = Seen(NonNull::from(&*self.0).cast(), &rcu)
                .threads()
                .filter(|t| t.ending() == Ending::No);
            let missing = running
                .filter(|t| all.push_within_capacity(t.ids().0).is_err())
                .count();
            drop(rcu);
            if missing == 0 {
                return Ok(all);
            }
            all = KVec::with_capacity(
                all.len().saturating_add(missing).saturating_add(16),
                GFP_KERNEL,
            )?;
        }
    }

    /// Has the task run `job`.
    ///
    /// # Errors
    /// `ESRCH` when it is ending; `ENOMEM`.
    pub fn work(&self, when: When, job: impl FnOnce() + Send + 'static) -> Result {
        // SAFETY: The task is referenced.
        unsafe { add_work(self.as_ptr(), when, job, GFP_KERNEL) }
    }

    /// Like [`TaskRef::work`], for contexts that must not sleep.
    ///
    /// # Errors
    /// The errors of [`TaskRef::work`].
    pub fn work_atomic(&self, when: When, job: impl FnOnce() + Send + 'static) -> Result {
        // SAFETY: The task is referenced.
        unsafe { add_work(self.as_ptr(), when, job, GFP_ATOMIC) }
    }

    /// The wait status of its process, which has ended or is ending.
    pub fn exit_code(&self) -> i32 {
        // SAFETY: The task is referenced.
        unsafe { exit_code_of(self.as_ptr()) }
    }

    /// When it was started, in ns of this kernel. This tells it from other tasks that have had its ID.
    pub fn start_time(&self) -> u64 {
        // SAFETY: The task is referenced.
        unsafe { (&raw const (*self.as_ptr()).start_time).read_volatile() }
    }

    /// Whether its user may trace it.
    pub fn is_dumpable(&self) -> bool {
        // SAFETY: The task is referenced.
        unsafe { c::ssi_dumpable_of(self.as_ptr()) == DUMPABLE_BY_OWNER }
    }

    /// Its name.
    pub fn comm(&self) -> [u8; 16] {
        // SAFETY: The task is referenced. The last byte is zero, also while the name changes.
        let mut name = unsafe { (&raw const (*self.as_ptr()).comm).read_volatile() };
        name.iter_mut()
            .skip_while(|b| **b != 0)
            .for_each(|b| *b = 0);
        name
    }
}

/// The caller's thread ID.
pub fn tid() -> u32 {
    // SAFETY: The task is the caller.
    unsafe { (*current()).pid as u32 }
}

/// Makes the caller handle signals and restart system calls before it returns to user mode.
pub fn pass_signals() -> Result {
    // SAFETY: The task is the caller.
    unsafe { add_work(current(), When::Interrupt, || {}, GFP_KERNEL) }
}

/// The PID of the caller's process.
pub fn tgid() -> u32 {
    // SAFETY: The task is the caller.
    unsafe { (*current()).tgid as u32 }
}

/// Whether the caller is exiting.
pub fn exiting() -> bool {
    has_flag(c::PF_EXITING)
}

/// Writes to the caller's memory.
pub fn user_write(to: u64, from: &[u8]) -> Result {
    UserSlice::new(UserPtr::from_addr(to as usize), from.len())
        .writer()
        .write_slice(from)
}

/// This kernel's monotonic clock, ns.
pub fn now_ns() -> u64 {
    // SAFETY: No preconditions.
    unsafe { c::ktime_get() as u64 }
}

/// Sleeps for this time.
pub fn sleep_ms(ms: u32) {
    // SAFETY: Callers may sleep.
    unsafe { c::fsleep((ms as usize).saturating_mul(1000)) }
}

/// The module parameter `no_memory` of test builds.
#[cfg(SSI_BENCH)]
pub fn finds_no_memory() -> bool {
    // SAFETY: The parameter does not change while the module is loaded.
    unsafe { c::ssi_no_memory != 0 }
}

/// The parts of a migration that this test build was told to drop.
#[cfg(SSI_BENCH)]
pub fn broken() -> u32 {
    // SAFETY: The parameter does not change while the module is loaded.
    unsafe { c::ssi_break }
}

/// The calling task.
pub(in crate::sys) fn current() -> *mut RawTask {
    kernel::task::Task::current_raw()
}

/// # Safety
/// The task is referenced.
unsafe fn exit_code_of(t: *mut RawTask) -> i32 {
    // SAFETY: The caller guarantees this, and the main thread is released last.
    unsafe {
        match (*(*t).signal).flags & c::SIGNAL_GROUP_EXIT {
            0 => (*(*t).group_leader).exit_code,
            _ => (*(*t).signal).group_exit_code,
        }
    }
}

/// The wait status of the caller's process, which is ending.
pub fn exit_code() -> i32 {
    // SAFETY: A task that runs is referenced.
    unsafe { exit_code_of(current()) }
}

/// Whether the caller has one of these `PF_*` flags.
pub(in crate::sys) fn has_flag(flags: u32) -> bool {
    // SAFETY: Only the caller itself changes them.
    unsafe { (*current()).flags & flags != 0 }
}

/// Has the caller run `f` later, when it may sleep. Does not sleep.
///
/// # Errors
/// `ESRCH` when it has run its last work; `ENOMEM`, `ENODEV`.
pub fn defer(when: When, f: impl FnOnce() + 'static) -> Result {
    // SAFETY: The task is the caller.
    unsafe { add_work(current(), when, f, GFP_ATOMIC | __GFP_NOWARN) }
}

/// A function that waits for its task, which may take any time until it runs it.
#[repr(C)]
struct Work<F> {
    head: c::callback_head,
    f: F,
    _hold: Hold,
}

/// # Safety
/// The task is referenced. `F` is `Send`, unless that is the caller.
unsafe fn add_work<F: FnOnce() + 'static>(
    task: *mut RawTask,
    when: When,
    f: F,
    flags: kernel::alloc::Flags,
) -> Result {
    /// # Safety
    /// Only the kernel calls this.
    unsafe extern "C" fn run<F: FnOnce()>(head: *mut c::callback_head) {
        let Work { f, _hold, .. } =
            // SAFETY: This is the first field of the box that was queued, and runs once.
            KBox::into_inner(unsafe { KBox::from_raw(head.cast::<Work<F>>()) });
        f();
    }
    let head = c::callback_head {
        next: core::ptr::null_mut(),
        func: Some(run::<F>),
    };
    let mode = match when {
        When::Interrupt => c::TWA_SIGNAL,
        When::OnReturn => c::TWA_RESUME,
        When::Whenever => c::TWA_NONE,
    };
    let _hold = Hold::new()?;
    let raw = KBox::into_raw(KBox::new(Work { head, f, _hold }, flags)?);
    // SAFETY: The box goes to run(), or stays ours after an error.
    unsafe {
        to_result(c::task_work_add(task, raw.cast(), mode))
            .inspect_err(|_| drop(KBox::from_raw(raw)))
    }
}
