// SPDX-License-Identifier: GPL-2.0-only

//! The queues of jobs, which may block for a long time, and the kernel threads of the module.

use super::slot::Slot;
use crate::proto::share::{group_of, GROUPS};
use crate::sys::c;
use crate::sys::prelude::*;
use core::cell::UnsafeCell;
use core::ptr;
use kernel::error::from_err_ptr;
use kernel::sync::aref::ARef;
use kernel::sync::Arc;
use kernel::task::Task;
use kernel::types::{NotThreadSafe, ScopeGuard};

/// Maximum number of jobs that run at the same time in a queue that all users share. The kernel allows no more, and
/// divides it among the memory nodes of the machine.
pub const PLACES: usize = c::WQ_MAX_ACTIVE as usize;
/// Maximum number of jobs that run at the same time in a queue of a group of users.
const MAX_OF_GROUP: c_int = 64;

/// Where a job runs. Each queue has places of its own, so a job never waits for a place that a job of another queue has
/// taken. Jobs for which there is no place wait in their queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Queue {
    /// Jobs that answer other nodes, and jobs that end soon. Those that wait for another node are limited to a part of
    /// the places by their callers.
    Answers,
    /// Migrations, which wait for other nodes. ssid limits their number for each user. Their work is short, and a
    /// program is stopped meanwhile, so it comes before that of other programs.
    Migrations,
    /// Reports for which the link to a node has no room yet.
    Reports,
    /// Received pages that are put into the memory of guests.
    Installers,
    /// Pages that other nodes have requested from processes of this user. Reading them may wait for storage.
    Requested(u32),
    /// Pages of processes of this user that are sent without a request, as fast as their target takes them.
    Pushed(u32),
}

/// Number of queues that all users share.
const SHARED: usize = 4;

impl Queue {
    /// Its place in [`Queues`].
    fn index(self) -> usize {
        match self {
            Queue::Answers => 0,
            Queue::Migrations => 1,
            Queue::Reports => 2,
            Queue::Installers => 3,
            Queue::Requested(user) => group_of(user).saturating_add(SHARED),
            Queue::Pushed(user) => group_of(user).saturating_add(SHARED + GROUPS),
        }
    }
}

/// The number of processors that run tasks now.
pub fn processors() -> usize {
    // SAFETY: No preconditions.
    unsafe { c::num_online_cpus() as usize }
}

/// Keeps the module loaded. A `Hold` is needed wherever a task may run code of the module, or return to it, without
/// having a file of the module open.
pub struct Hold(());

impl Hold {
    /// Keeps the module loaded until the result is dropped. Does not sleep.
    ///
    /// # Errors
    /// `ENODEV` when the module is being unloaded.
    pub fn new() -> Result<Self> {
        // SAFETY: No preconditions.
        if !unsafe { c::try_module_get(&raw mut c::__this_module) } {
            return Err(ENODEV);
        }
        Ok(Self(()))
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        // SAFETY: new() has taken the reference, and it is released once. The caller still runs code of the module for
        // a moment: `Text` waits for that.
        unsafe { c::module_put(&raw mut c::__this_module) }
    }
}

/// The code of the module. This is created first and dropped last, and waits until no task runs that code any more.
pub struct Text;

impl Drop for Text {
    fn drop(&mut self) {
        // SAFETY: May sleep; no preconditions.
        unsafe {
            c::ssi_synchronize_rcu_tasks();
            c::rcu_barrier();
        }
    }
}

/// The workqueues of the kernel behind each [`Queue`]. Dropping this waits for the jobs on them.
///
/// # Invariants
///
/// Each pointer is null, or a workqueue that is ours.
struct Queues([*mut c::workqueue_struct; SHARED + 2 * GROUPS]);

// SAFETY: Workqueues have locks of their own.
unsafe impl Send for Queues {}
// SAFETY: As above.
unsafe impl Sync for Queues {}

impl Queues {
    fn new() -> Result<Self> {
        let mut all = Self([ptr::null_mut(); SHARED + 2 * GROUPS]);
        for (n, q) in all.0.iter_mut().enumerate() {
            let max = if n < SHARED {
                PLACES as c_int
            } else {
                MAX_OF_GROUP
            };
            let is_urgent = n == Queue::Migrations.index();
            // INVARIANT: It is null, or new.
            // SAFETY: No preconditions.
            *q = unsafe { c::ssi_workqueue(max, is_urgent) };
            if q.is_null() {
                return Err(ENOMEM);
            }
        }
        Ok(all)
    }
}

impl Drop for Queues {
    fn drop(&mut self) {
        for q in self.0.iter().filter(|q| !q.is_null()) {
            // SAFETY: By the invariant, it is ours. The owner of this value has made sure that nothing finds it any
            // more.
            unsafe { c::destroy_workqueue(*q) };
        }
    }
}

static QUEUES: Slot<Queues> = Slot::new();

/// The pool of threads for jobs, which exists while the module is loaded.
pub struct Pool(());

impl Pool {
    /// Creates the queues.
    ///
    /// # Errors
    /// `EBUSY` when there are some already; `ENOMEM`.
    pub fn new() -> Result<Self> {
        QUEUES.put(Arc::new(Queues::new()?, GFP_KERNEL)?)?;
        Ok(Self(()))
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        drop(QUEUES.take());
    }
}

/// The version of this kernel: 0x703 for 7.3.
pub fn linux_series() -> u32 {
    c::LINUX_VERSION_CODE >> 8
}

#[repr(C)]
struct Job<F> {
    work: c::work_struct,
    f: Option<F>,
}

/// # Safety
/// Only as the work of a [`Job`].
unsafe extern "C" fn run<F: FnOnce() + Send>(work: *mut c::work_struct) {
    // SAFETY: spawn() has queued the first field of a boxed `Job<F>`, and this is its one run.
    let mut job = unsafe { KBox::from_raw(work.cast::<Job<F>>()) };
    // The job keeps its address until `f` returns. A workqueue takes another job with the same address and function for
    // the same one, and would let it wait for this one, which may in turn wait for it.
    if let Some(f) = job.f.take() {
        f();
    }
}

/// Has `f` run soon in another task, in [`Queue::Answers`].
///
/// # Errors
/// As for [`spawn_in`].
pub fn spawn<F: FnOnce() + Send + 'static>(f: F) -> Result {
    spawn_in(Queue::Answers, f)
}

/// Has `f` run in another task when `queue` has a place for it.
///
/// # Errors
/// `ENOMEM`; `ENODEV` when the module is being unloaded. `f` is dropped then.
pub fn spawn_in<F: FnOnce() + Send + 'static>(queue: Queue, f: F) -> Result {
    let work = c::work_struct::default();
    // If it is not queued, it is dropped where that may sleep.
    let mut job = Some(KBox::new(Job { work, f: Some(f) }, GFP_KERNEL)?);
    let (name, key) = (c"ssi job".as_char_ptr(), kernel::static_lock_class!());
    let queued = QUEUES.peek(|all| {
        let queue = *all.0.get(queue.index())?;
        let work = KBox::into_raw(job.take()?).cast();
        // SAFETY: The job is valid and stays until run() takes it. The pool cannot end while it is looked at.
        unsafe {
            c::init_work_with_key(work, Some(run::<F>), false, name, key.as_ptr());
            Some(c::queue_work(queue, work))
        }
    });
    queued.flatten().map(drop).ok_or(ENODEV)
}

/// Until the result is dropped, memory allocations of this task do not wait for I/O.
pub fn without_io() -> impl Sized {
    // SAFETY: The guard undoes this.
    let saved = (unsafe { c::memalloc_noio_save() }, NotThreadSafe);
    // SAFETY: The flags come from memalloc_noio_save() in this task, because the guard is not `Send`.
    ScopeGuard::new_with_data(saved, |s| unsafe { c::memalloc_noio_restore(s.0) })
}

/// Sleeps for this time. Signals do not interrupt it, and it does not count in the load average.
pub fn sleep(ms: u32) {
    let jiffies = kernel::time::msecs_to_jiffies(ms) as c_long;
    // SAFETY: May be called wherever sleeping is allowed.
    unsafe { c::schedule_timeout_idle(jiffies) };
}

/// Like [`sleep`], for times that may be shorter than a tick.
pub fn sleep_us(us: u32) {
    // SAFETY: May be called wherever sleeping is allowed.
    unsafe { c::usleep_range_idle(us as usize, (us as usize).saturating_mul(9) / 8) }
}

/// A random number other than 0.
pub fn random_nonzero() -> u64 {
    loop {
        // SAFETY: No preconditions.
        let n = unsafe { c::get_random_u64() };
        if n != 0 {
            return n;
        }
    }
}

/// The nice value of threads that may be busy for seconds. A program that competes with one gets a tenth of the processor.
const BUSY_NICE: c_int = -10;

/// A kernel thread. Dropping it stops the thread and waits for its end.
pub struct Thread {
    task: ARef<Task>,
    /// The place of its closure, which stays there if the thread is stopped before it runs for the first time.
    _closure: KBox<dyn Send>,
}

// SAFETY: `&self` offers nothing.
unsafe impl Sync for Thread {}

/// # Safety
/// `data` is an `Option<F>` that nothing else uses until this returns.
unsafe extern "C" fn thread_main<F: FnOnce(ThisThread) + Send>(data: *mut c_void) -> c_int {
    // The thread never returns to user mode, so this can last until the thread ends.
    let _noio = without_io();
    // SAFETY: The caller guarantees this.
    if let Some(f) = unsafe { (*data.cast::<Option<F>>()).take() } {
        f(ThisThread(NotThreadSafe));
    }
    0
}

impl Thread {
    /// Starts a thread that runs `f` and ends. It has real-time priority, because other tasks wait for it, and must never
    /// spin. Allocations in it do not wait for I/O.
    ///
    /// # Errors
    /// `ENOMEM`, `EINTR`.
    pub fn start<F: FnOnce(ThisThread) + Send + 'static>(name: &CStr, f: F) -> Result<Self> {
        Self::start_with(name, f, true)
    }

    /// Like [`Thread::start`], but programs get a share of the processors beside it, though a small one.
    ///
    /// # Errors
    /// As for [`Thread::start`].
    pub fn start_busy<F: FnOnce(ThisThread) + Send + 'static>(name: &CStr, f: F) -> Result<Self> {
        Self::start_with(name, f, false)
    }

    fn start_with<F: FnOnce(ThisThread) + Send + 'static>(
        name: &CStr,
        f: F,
        is_urgent: bool,
    ) -> Result<Self> {
        let _closure = KBox::new(UnsafeCell::new(Some(f)), GFP_KERNEL)?;
        let (data, format) = (_closure.get().cast(), c"%s".as_char_ptr());
        // SAFETY: The format takes one string; `data` is what thread_main::<F>() expects, and outlives the thread.
        let raw = from_err_ptr(unsafe {
            c::kthread_create_on_node(Some(thread_main::<F>), data, -1, format, name.as_char_ptr())
        })?;
        // SAFETY: A new thread waits to be woken, so it cannot have ended. The reference keeps its task for drop(),
        // even if the thread ends by itself.
        let task = unsafe {
            if is_urgent {
                c::sched_set_fifo_low(raw);
            } else {
                c::sched_set_normal(raw, BUSY_NICE);
            }
            ARef::from(&*raw.cast::<Task>())
        };
        task.wake_up();
        Ok(Self { task, _closure })
    }

    /// Whether the calling thread, which must be one of these, is being stopped.
    pub fn should_stop() -> bool {
        // SAFETY: The current task is valid, and only a kernel thread is asked.
        unsafe { (*c::get_current()).flags & c::PF_KTHREAD != 0 && c::kthread_should_stop() }
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        // SAFETY: Our reference keeps the task.
        unsafe { c::kthread_stop(self.task.as_ptr()) };
    }
}

/// The calling thread, which is a [`Thread`]. Not `Send`, because it is meaningless in another task.
pub struct ThisThread(NotThreadSafe);

const INTERRUPT: c_int = c::SIGUSR1 as c_int;

/// The calling thread, whose waits other tasks can interrupt.
pub struct Worker(NotThreadSafe);

impl Worker {
    /// Makes the calling thread a worker, with the priority of an ordinary thread.
    pub fn new(thread: ThisThread) -> Self {
        // SAFETY: The caller is a kernel thread of the module, as `thread` proves.
        unsafe {
            c::sched_set_normal(c::get_current(), 0);
            c::allow_kernel_signal(INTERRUPT);
        }
        Self(thread.0)
    }

    /// The object that interrupts this worker.
    pub fn interrupter(&self) -> Interrupter {
        Interrupter(ARef::from(&**current!()))
    }

    /// Clears pending interruptions.
    pub fn settle(&self) {
        // SAFETY: The caller is a kernel thread of the module, as the type proves.
        unsafe { c::flush_signals(c::get_current()) }
    }
}

/// Interrupts a [`Worker`].
#[derive(Clone)]
pub struct Interrupter(ARef<Task>);

impl Interrupter {
    /// Interrupts the current wait of the thread. Does not sleep.
    pub fn interrupt(&self) {
        // SAFETY: The task is referenced.
        unsafe { c::send_sig(INTERRUPT, self.0.as_ptr(), 1) };
    }
}

/// Lets other tasks run, if that is due.
pub fn cond_resched() {
    // SAFETY: The caller may sleep.
    unsafe { c::_cond_resched() };
}
