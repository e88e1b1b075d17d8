// SPDX-License-Identifier: GPL-2.0-only

//! Tasks: finding them, giving them work, and noticing their end. Other functions of tasks are in files of their own,
//! each with its C beside it.

mod creds;
mod facts;
pub mod family;
pub mod groups;
mod history;
pub mod identity;
pub mod keys;
pub mod later;
pub mod machine;
mod process;
mod registers;
mod restart;
pub mod running;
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

use super::sync::single::{Claim, Single};
use super::sync::work::Hold;
use crate::sys::c;
use crate::sys::prelude::*;
use core::ptr::NonNull;
use kernel::alloc::flags::__GFP_NOWARN;
use kernel::bindings;
use kernel::error::to_result;

type RawTask = bindings::task_struct;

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
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ending {
    /// It runs.
    No,
    /// It is on its way out of the kernel.
    Soon,
    /// It has ended, and may be gone.
    Over,
}

impl Ending {
    fn from_c(number: c_int) -> Self {
        match number {
            0 => Self::No,
            1 => Self::Soon,
            _ => Self::Over,
        }
    }
}

/// Whether a thread ends.
pub fn thread_ending(tid: u32) -> Ending {
    // SAFETY: Any number is fine.
    Ending::from_c(unsafe { c::ssi_thread_ending(tid) })
}

/// Whether all threads of a process end.
pub fn process_ending(pid: u32) -> Ending {
    // SAFETY: Any number is fine.
    Ending::from_c(unsafe { c::ssi_process_ending(pid) })
}

/// A reference to a task.
pub struct TaskRef(NonNull<RawTask>);

// SAFETY: A reference to a task may be held and dropped anywhere.
unsafe impl Send for TaskRef {}

// SAFETY: All functions with `&self` take their locks on the C side.
unsafe impl Sync for TaskRef {}

impl Drop for TaskRef {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        unsafe { c::ssi_task_put(self.0.as_ptr()) }
    }
}

/// A function that another task runs once.
pub type Job = KBox<dyn FnMut() + Send>;

/// A job that waits for its task, which may take any time until it runs the job.
struct Queued {
    job: Job,
    _hold: Hold,
}

/// Makes a job of `f`.
///
/// # Errors
/// `ENOMEM`.
pub fn job(f: impl FnOnce() + Send + 'static) -> Result<Job> {
    job_with(f, GFP_KERNEL)
}

/// Like [`job`], for contexts that must not sleep.
///
/// # Errors
/// `ENOMEM`.
pub fn job_atomic(f: impl FnOnce() + Send + 'static) -> Result<Job> {
    job_with(f, GFP_ATOMIC)
}

fn job_with(f: impl FnOnce() + Send + 'static, flags: kernel::alloc::Flags) -> Result<Job> {
    let mut f = Some(f);
    let once = move || {
        if let Some(f) = f.take() {
            f();
        }
    };
    Ok(KBox::new(once, flags)? as Job)
}

impl TaskRef {
    /// The task with this thread ID in the initial PID namespace.
    pub fn find(tid: u32) -> Option<Self> {
        // SAFETY: Any number is fine; the reference is ours.
        NonNull::new(unsafe { c::ssi_task_find(tid) }).map(Self)
    }

    /// The first thread of a process: its main thread, unless that has ended before the others.
    pub fn first_of(pid: u32) -> Option<Self> {
        // SAFETY: Any number is fine; the reference is ours.
        NonNull::new(unsafe { c::ssi_process_find(pid) }).map(Self)
    }

    /// Takes over a reference to a task.
    ///
    /// # Safety
    /// `t` is a task, and the caller owns a reference to it, which it gives up.
    pub(super) unsafe fn from_raw(t: NonNull<RawTask>) -> Self {
        Self(t)
    }

    pub(super) fn as_ptr(&self) -> *mut RawTask {
        self.0.as_ptr()
    }

    /// Its thread ID.
    pub fn tid(&self) -> u32 {
        // SAFETY: The task is referenced.
        unsafe { (*self.as_ptr()).pid as u32 }
    }

    /// The PID of its process.
    pub fn tgid(&self) -> u32 {
        // SAFETY: The task is referenced.
        unsafe { c::ssi_task_tgid(self.as_ptr()) }
    }

    /// The IDs of the threads of its process that are not ending.
    pub fn threads(&self) -> Result<KVec<u32>> {
        let mut max = 64usize;
        loop {
            let mut v = KVec::from_elem(0u32, max, GFP_KERNEL)?;
            // SAFETY: `v` has room for `max` numbers.
            let n = unsafe { c::ssi_task_threads(self.as_ptr(), v.as_mut_ptr(), max as c_int) }
                as usize;
            if n <= max {
                v.truncate(n);
                return Ok(v);
            }
            max = n.checked_add(16).ok_or(EOVERFLOW)?;
        }
    }

    /// Has the task run `job`.
    ///
    /// # Errors
    /// `ESRCH` when it is ending; `ENOMEM`.
    pub fn work(&self, when: When, job: Job) -> Result {
        self.add(when, job, GFP_KERNEL, bindings::GFP_KERNEL)
    }

    /// Like [`TaskRef::work`], for contexts that must not sleep.
    ///
    /// # Errors
    /// The errors of [`TaskRef::work`].
    pub fn work_atomic(&self, when: When, job: Job) -> Result {
        self.add(when, job, GFP_ATOMIC, bindings::GFP_ATOMIC)
    }

    fn add(&self, when: When, job: Job, flags: kernel::alloc::Flags, gfp: u32) -> Result {
        let _hold = Hold::new()?;
        let queued = KBox::new(Queued { job, _hold }, flags)?;
        // SAFETY: No preconditions.
        let mode = unsafe {
            match when {
                When::Interrupt => c::ssi_twa_signal(),
                When::OnReturn => c::ssi_twa_resume(),
                When::Whenever => c::ssi_twa_none(),
            }
        };
        let raw = KBox::into_raw(queued);
        // SAFETY: The task is referenced. `raw` goes to run_queued(), or stays ours on an error.
        let r = to_result(unsafe { c::ssi_task_work_add(self.as_ptr(), raw.cast(), mode, gfp) });
        if r.is_err() {
            // SAFETY: It was not queued.
            drop(unsafe { KBox::from_raw(raw) });
        }
        r
    }

    /// The wait status of its process, which has ended or is ending.
    pub fn exit_code(&self) -> i32 {
        // SAFETY: The task is referenced.
        unsafe { c::ssi_exit_code(self.as_ptr()) }
    }

    /// Its name.
    pub fn comm(&self) -> [u8; 16] {
        let mut c = [0; 16];
        // SAFETY: The task is referenced, the buffer has TASK_COMM_LEN bytes.
        unsafe { c::ssi_copy_comm(self.as_ptr(), c.as_mut_ptr()) };
        c
    }
}

/// Runs a job in the task for which it was queued.
///
/// # Safety
/// `arg` is what [`TaskRef::work`] gave to the C side, and it is not used again.
pub(super) unsafe fn run_queued(arg: *mut c_void) {
    // SAFETY: The caller guarantees this: it came from KBox::into_raw() in TaskRef::add().
    let queued = unsafe { KBox::from_raw(arg.cast::<Queued>()) };
    let Queued { mut job, _hold } = KBox::into_inner(queued);
    job();
    // The closure is dropped before the module may be unloaded.
    drop(job);
}

/// The caller's thread ID.
pub fn tid() -> u32 {
    // SAFETY: No preconditions.
    unsafe { c::ssi_current_tid() }
}

/// Makes the caller handle signals and restart system calls before it returns to user mode.
pub fn pass_signals() -> Result {
    // SAFETY: No preconditions.
    to_result(unsafe { c::ssi_pass_signals() })
}

/// The PID of the caller's process.
pub fn tgid() -> u32 {
    // SAFETY: No preconditions.
    unsafe { c::ssi_current_tgid() }
}

/// Whether the caller is exiting.
pub fn exiting() -> bool {
    // SAFETY: Only the caller's own flags.
    unsafe { c::ssi_exiting() != 0 }
}

/// While an `ExitWatch` exists, the module is told when tasks and their programs end.
pub struct ExitWatch {
    _claim: Claim,
}

static EXIT_WATCH: Single = Single::new();

impl ExitWatch {
    /// Starts to watch.
    ///
    /// # Errors
    /// `EBUSY` when there is another one; `ENOENT` when this kernel lacks the tracepoints; `ENOMEM`.
    pub fn new() -> Result<Self> {
        let claim = EXIT_WATCH.claim()?;
        // SAFETY: The claim proves that the probes are not registered.
        to_result(unsafe { c::ssi_exit_probe_add() })?;
        Ok(Self { _claim: claim })
    }
}

impl Drop for ExitWatch {
    fn drop(&mut self) {
        // SAFETY: The probes are registered. None runs any more when this returns.
        unsafe { c::ssi_exit_probe_remove() }
    }
}

/// Writes to the caller's memory.
pub fn user_write(to: u64, from: &[u8]) -> Result {
    // SAFETY: The copy checks the user address.
    to_result(unsafe { c::ssi_user_write(to, from.as_ptr().cast(), from.len()) })
}

/// This kernel's monotonic clock, ns.
pub fn now_ns() -> u64 {
    // SAFETY: No preconditions.
    unsafe { c::ssi_ktime_ns() }
}

/// Sleeps for this time.
pub fn sleep_ms(ms: u32) {
    // SAFETY: Callers may sleep.
    unsafe { c::ssi_msleep(ms) }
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
    unsafe extern "C" fn run<F: FnOnce()>(head: *mut c::callback_head) {
        // SAFETY: This is the first field of the box that was queued, and runs once.
        let Work { f, _hold, .. } =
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
