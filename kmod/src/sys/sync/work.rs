// SPDX-License-Identifier: GPL-2.0-only

//! The queues of jobs, which may block for a long time, and the kernel threads of the module.

use crate::proto::share::{group_of, GROUPS};
use crate::sys::c;
use crate::sys::prelude::*;
use core::ptr::{self, NonNull};
use kernel::bindings;
use kernel::error::from_err_ptr;
use kernel::sync::atomic::{Acquire, Atomic, Full};
use kernel::sync::Arc;

/// Maximum number of jobs that run at the same time in a queue that all users share. The kernel allows no more, and
/// divides it among the memory nodes of the machine.
const MAX_SHARED: c_int = 2048;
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
            Queue::Requested(user) => SHARED + group_of(user),
            Queue::Pushed(user) => SHARED + GROUPS + group_of(user),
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

/// The code of the module. This is dropped last, and waits until no task runs that code any more.
pub struct Text(());

impl Text {
    /// Must be created before everything else.
    #[expect(clippy::new_without_default, reason = "there is one, and no default")]
    pub fn new() -> Self {
        Self(())
    }
}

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
struct Queues([*mut bindings::workqueue_struct; SHARED + 2 * GROUPS]);

impl Queues {
    fn new() -> Result<Self> {
        let mut all = Self([ptr::null_mut(); SHARED + 2 * GROUPS]);
        for (n, q) in all.0.iter_mut().enumerate() {
            let max = if n < SHARED { MAX_SHARED } else { MAX_OF_GROUP };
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
            unsafe { bindings::destroy_workqueue(*q) };
        }
    }
}

/// The queues, null while there are none.
static QUEUES: Atomic<*mut Queues> = Atomic::new(ptr::null_mut());

/// The pool of threads for jobs, which exists while the module is loaded.
pub struct Pool(());

impl Pool {
    /// Creates the queues.
    ///
    /// # Errors
    /// `EBUSY` when there are some already; `ENOMEM`.
    pub fn new() -> Result<Self> {
        let queues = KBox::into_raw(KBox::new(Queues::new()?, GFP_KERNEL)?);
        if QUEUES.cmpxchg(ptr::null_mut(), queues, Full).is_err() {
            // SAFETY: From into_raw() above. Nothing has found them.
            drop(unsafe { KBox::from_raw(queues) });
            return Err(EBUSY);
        }
        Ok(Self(()))
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        let queues = QUEUES.xchg(ptr::null_mut(), Full);
        // A spawn() on another processor may have read the pointer just before.
        synchronize_rcu();
        if !queues.is_null() {
            // SAFETY: From into_raw() in new(), taken out once. Nothing can find the queues any more.
            drop(unsafe { KBox::from_raw(queues) });
        }
    }
}

/// Waits for an RCU grace period. The kernel crate has this function from Linux 7.3 on.
pub(in crate::sys) fn synchronize_rcu() {
    // SAFETY: The only precondition is that the caller may sleep.
    unsafe { bindings::synchronize_rcu() }
}

/// The version of this kernel: 0x703 for 7.3.
pub fn linux_series() -> u32 {
    c::LINUX_VERSION_CODE >> 8
}

#[repr(C)]
struct Job<F> {
    work: bindings::work_struct,
    f: F,
}

unsafe extern "C" fn run<F: FnOnce() + Send>(work: *mut bindings::work_struct) {
    // SAFETY: spawn() has queued the first field of a boxed `Job<F>`, and this is its one run.
    let job = unsafe { KBox::from_raw(work.cast::<Job<F>>()) };
    let Job { f, .. } = KBox::into_inner(job);
    f();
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
    // SAFETY: All zeroes is a valid `work_struct`; it is initialised below.
    let work = unsafe { core::mem::zeroed() };
    let job = KBox::into_raw(KBox::new(Job { work, f }, GFP_KERNEL)?);
    // The pool cannot end while this lock is held.
    let guard = kernel::sync::rcu::read_lock();
    // SAFETY: The pointer is null, or comes from into_raw(). The guard keeps the queues.
    let queues = unsafe { QUEUES.load(Acquire).as_ref() };
    let Some(q) = queues.and_then(|all| all.0.get(queue.index())) else {
        drop(guard);
        // SAFETY: It was not queued, so it is still ours.
        drop(unsafe { KBox::from_raw(job) });
        return Err(ENODEV);
    };
    // SAFETY: `job` is valid and stays until run() takes it; the queue is held by the guard.
    unsafe {
        c::init_work_with_key(
            &raw mut (*job).work,
            Some(run::<F>),
            false,
            c"ssi job".as_char_ptr(),
            kernel::static_lock_class!().as_ptr(),
        );
        c::queue_work(*q, &raw mut (*job).work);
    }
    drop(guard);
    Ok(())
}

/// While a `NoIo` exists, memory allocations of its task do not wait for I/O.
pub struct NoIo {
    flags: c_uint,
    // It belongs to the task that created it.
    _task: core::marker::PhantomData<*mut ()>,
}

impl NoIo {
    /// Starts this state, which lasts until the result is dropped.
    pub fn enter() -> Self {
        // SAFETY: drop() undoes this in the same task.
        Self {
            flags: unsafe { c::memalloc_noio_save() },
            _task: core::marker::PhantomData,
        }
    }
}

impl Drop for NoIo {
    fn drop(&mut self) {
        // SAFETY: The flags come from memalloc_noio_save() in this task, because the type is not `Send`.
        unsafe { c::memalloc_noio_restore(self.flags) }
    }
}

/// Sleeps for this time. Signals do not interrupt it, and it does not count in the load average.
pub fn sleep(ms: u32) {
    let jiffies = kernel::time::msecs_to_jiffies(ms) as c_long;
    // SAFETY: May be called wherever sleeping is allowed.
    unsafe { bindings::schedule_timeout_idle(jiffies) };
}

/// Like [`sleep`], for times that may be shorter than a tick.
pub fn sleep_us(us: u32) {
    // SAFETY: May be called wherever sleeping is allowed.
    unsafe { c::usleep_range_idle(us as usize, us as usize * 9 / 8) }
}

/// A random number other than 0.
pub fn random_nonzero() -> u64 {
    loop {
        // SAFETY: No preconditions.
        let n = unsafe { bindings::get_random_u64() };
        if n != 0 {
            return n;
        }
    }
}

/// The nice value of threads that may be busy for seconds. A program that competes with one gets a tenth of the processor.
const BUSY_NICE: c_int = -10;

/// A kernel thread. Dropping it stops the thread and waits for its end.
pub struct Thread {
    task: NonNull<bindings::task_struct>,
    /// Its closure, in case the thread is stopped before it runs for the first time.
    data: *mut c_void,
    discard: unsafe fn(*mut c_void),
}

// SAFETY: A task reference and a closure that is `Send`.
unsafe impl Send for Thread {}
// SAFETY: `&self` offers nothing.
unsafe impl Sync for Thread {}

unsafe extern "C" fn thread_main<F: FnOnce(ThisThread) + Send>(data: *mut c_void) -> c_int {
    // SAFETY: start() has left the boxed closure to the only run of this function.
    let f = KBox::into_inner(unsafe { KBox::from_raw(data.cast::<F>()) });
    // The thread never returns to user mode, so this can last until the thread ends.
    let _noio = NoIo::enter();
    f(ThisThread(core::marker::PhantomData));
    0
}

unsafe fn discard<F>(data: *mut c_void) {
    // SAFETY: The caller guarantees that `data` is a boxed `F` which nothing else uses.
    drop(unsafe { KBox::from_raw(data.cast::<F>()) });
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
        let data = KBox::into_raw(KBox::new(f, GFP_KERNEL)?).cast::<c_void>();
        // SAFETY: The format takes one string; `data` is what thread_main::<F>() expects.
        let task = from_err_ptr(unsafe {
            bindings::kthread_create_on_node(
                Some(thread_main::<F>),
                data,
                -1,
                c"%s".as_char_ptr(),
                name.as_char_ptr(),
            )
        });
        let task = match task.map(NonNull::new) {
            Ok(Some(t)) => t,
            other => {
                // SAFETY: No thread was created, so the closure is still ours.
                unsafe { discard::<F>(data) };
                return Err(other.err().unwrap_or(ENOMEM));
            }
        };
        // SAFETY: A new thread waits to be woken, so it cannot have ended. The reference keeps its task for drop(),
        // even if the thread ends by itself.
        unsafe {
            bindings::get_task_struct(task.as_ptr());
            if is_urgent {
                bindings::sched_set_fifo_low(task.as_ptr());
            } else {
                bindings::sched_set_normal(task.as_ptr(), BUSY_NICE);
            }
            bindings::wake_up_process(task.as_ptr());
        }
        Ok(Self {
            task,
            data,
            discard: discard::<F>,
        })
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
        let r = unsafe { bindings::kthread_stop(self.task.as_ptr()) };
        if r == EINTR.to_errno() {
            // SAFETY: This result of kthread_stop() means that the thread never ran, because thread_main() returns 0.
            unsafe { (self.discard)(self.data) };
        }
        // SAFETY: The reference is ours, and is released once.
        unsafe { bindings::put_task_struct(self.task.as_ptr()) };
    }
}

/// The calling thread, which is a [`Thread`]. Not `Send`, because it is meaningless in another task.
pub struct ThisThread(core::marker::PhantomData<*mut ()>);

const INTERRUPT: c_int = c::SIGUSR1 as c_int;

/// The calling thread, whose waits other tasks can interrupt.
pub struct Worker {
    interrupter: Arc<Interrupter>,
    _thread: ThisThread,
}

impl Worker {
    /// Makes the calling thread a worker, with the priority of an ordinary thread.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn new(thread: ThisThread) -> Result<Self> {
        // SAFETY: The caller is a kernel thread of the module, as `thread` proves. The reference is ours; it is never
        // null.
        let interrupter = unsafe {
            let me = c::get_current();
            c::sched_set_normal(me, 0);
            c::allow_kernel_signal(INTERRUPT);
            c::get_task_struct(me);
            Interrupter(NonNull::new_unchecked(me))
        };
        Ok(Self {
            interrupter: Arc::new(interrupter, GFP_KERNEL)?,
            _thread: thread,
        })
    }

    /// The object that interrupts this worker.
    pub fn interrupter(&self) -> Arc<Interrupter> {
        self.interrupter.clone()
    }

    /// Clears pending interruptions.
    pub fn settle(&self) {
        // SAFETY: The caller is a kernel thread of the module, as the type proves.
        unsafe { c::flush_signals(c::get_current()) }
    }
}

/// Interrupts a [`Worker`].
pub struct Interrupter(NonNull<bindings::task_struct>);

// SAFETY: A task reference may be held anywhere.
unsafe impl Send for Interrupter {}
// SAFETY: Signals may be sent from anywhere.
unsafe impl Sync for Interrupter {}

impl Interrupter {
    /// Interrupts the current wait of the thread. Does not sleep.
    pub fn interrupt(&self) {
        // SAFETY: The task is referenced.
        unsafe { c::send_sig(INTERRUPT, self.0.as_ptr(), 1) };
    }
}

impl Drop for Interrupter {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        unsafe { bindings::put_task_struct(self.0.as_ptr()) }
    }
}

/// Lets other tasks run, if that is due.
pub fn cond_resched() {
    // SAFETY: The caller may sleep.
    unsafe { c::_cond_resched() };
}
