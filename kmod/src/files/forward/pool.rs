// SPDX-License-Identifier: GPL-2.0-only

//! Threads for jobs that may block for any time, for example in a read from a pipe. So a thread is added whenever all
//! are busy, and a thread ends when it has been idle for a while.
//!
//! Jobs that block until another task does something have threads of their own. If a user has as many of them as he may
//! have, further ones are refused with `ENOMEM`. All other jobs end soon, unless storage hangs. If a user has too many
//! of these, further ones wait until one of them ends, and do not delay the jobs of other users.
//!
//! Lock order: no other lock is held when `members` is taken; `inner` is held only briefly.

use crate::proto::share::{Places, Turns};
use crate::sys::prelude::*;
use crate::sys::sync::slot::Slot;
use crate::sys::sync::wait::{Until, WaitQueue, Woken};
use crate::sys::sync::work::{self, ThisThread, Thread, Worker};
use kernel::rbtree::{RBTree, RBTreeNodeReservation};
use kernel::sync::atomic::{Acquire, Atomic, Release};
use kernel::sync::{new_mutex, new_spinlock, Arc, Mutex, SpinLock};

/// Maximum number of jobs that block, and of those of one group of users.
const MAX_BLOCKED: u32 = 8192;
const MAX_BLOCKED_OF_GROUP: u32 = 2048;
/// Maximum number of other jobs that are carried out at the same time, and of those of one group of users.
const MAX_BRIEF: u32 = 512;
const MAX_BRIEF_OF_GROUP: u32 = 128;
/// Maximum number of threads.
const MAX_THREADS: usize = (MAX_BLOCKED + MAX_BRIEF) as usize;
/// Number of threads that stay when there is nothing to do.
const KEPT_THREADS: usize = 2;
/// How long the other threads wait for work, ms.
const IDLE_MS: u32 = 10_000;

/// The place that a job takes, and the user for whom it counts.
#[derive(Clone, Copy)]
pub enum Place {
    /// For a job that may keep its thread for any time, until another task does something.
    Blocked(u32),
    /// For a job that ends soon.
    Brief(u32),
    /// For a job that ends soon, and that its caller has counted already.
    Uncounted,
}

/// A job. It is called once: with the thread that carries it out, or with the error if it is refused.
type Job = KBox<dyn FnMut(Result<&Worker>) + Send>;

/// A job, how it counts, and whether it is refused.
struct Task {
    job: Job,
    place: Place,
    is_refused: bool,
}

/// Where a job waits: [`FOR_THREAD`], or for its turn in the line of a group of users; then in the order in which the
/// jobs were queued.
type Position = (usize, u64);
const FOR_THREAD: usize = 0;

/// The line of a group of users.
fn line_of(group: usize) -> usize {
    group.saturating_add(FOR_THREAD + 1)
}

#[pin_data]
struct Pool {
    #[pin]
    inner: SpinLock<Inner>,
    #[pin]
    wake: WaitQueue,
    #[pin]
    members: Mutex<KVec<Member>>,
}

struct Inner {
    jobs: RBTree<Position, Task>,
    /// Number of jobs that wait for a thread, and number of jobs that were ever queued.
    waiting: usize,
    pushed: u64,
    /// Threads that jobs take, or will take as soon as there is one: those that block, and all others.
    blocked: Places,
    brief: Turns,
    /// Number of threads that wait for work, including those that were started and will wait.
    idle: usize,
    total: usize,
    growing: bool,
    closing: bool,
}

impl Inner {
    /// Counts a new job. Returns the line in which it waits.
    fn admit(&mut self, job: Job, wanted: Place) -> (usize, Task) {
        let (place, is_refused) = match wanted {
            // Telling the job that it is refused does not take long.
            Place::Blocked(user) if !self.blocked.take(user) => (Place::Brief(user), true),
            place => (place, false),
        };
        let line = match place {
            Place::Brief(user) => self.brief.begin(user).map_or_else(line_of, |()| FOR_THREAD),
            Place::Blocked(_) | Place::Uncounted => FOR_THREAD,
        };
        let task = Task {
            job,
            place,
            is_refused,
        };
        (line, task)
    }

    /// A job has ended. Returns the one that has waited for its turn and begins now.
    fn end(&mut self, place: Place) -> Option<Task> {
        let user = match place {
            Place::Blocked(user) => {
                self.blocked.free(user);
                return None;
            }
            Place::Brief(user) => user,
            Place::Uncounted => return None,
        };
        let line = line_of(self.brief.end(user)?);
        let first = *self.jobs.cursor_lower_bound(&(line, 0))?.current().0;
        self.jobs.remove(&first)
    }
}

struct Member {
    _thread: Thread,
    ended: Arc<Atomic<bool>>,
}

static POOL: Slot<Pool> = Slot::new();

/// Creates the pool.
///
/// # Errors
/// `EBUSY`, `ENOMEM`.
pub fn open() -> Result {
    POOL.put(Arc::pin_init(
        pin_init!(Pool {
            inner <- new_spinlock!(Inner {
                jobs: RBTree::new(),
                waiting: 0,
                pushed: 0,
                blocked: Places::new(MAX_BLOCKED, MAX_BLOCKED_OF_GROUP),
                brief: Turns::new(MAX_BRIEF, MAX_BRIEF_OF_GROUP),
                idle: 0,
                total: 0,
                growing: false,
                closing: false,
            }),
            wake <- WaitQueue::new(),
            members <- new_mutex!(KVec::new()),
        }),
        GFP_KERNEL,
    )?)
}

/// Waits for the end of all threads. The jobs that they carry out must have been interrupted.
pub fn close() {
    let Some(pool) = POOL.take() else { return };
    let jobs = {
        let mut i = pool.inner.lock();
        i.closing = true;
        core::mem::replace(&mut i.jobs, RBTree::new())
    };
    drop(jobs);
    pool.wake.wake();
    let members = core::mem::take(&mut *pool.members.lock());
    drop(members);
}

/// Has a thread call `f`. May sleep, but does not wait for that. If the job is refused, `f` gets the error instead of
/// the thread; for lack of memory, before this returns. When the pool is being closed, `f` is dropped.
pub fn push<F: FnOnce(Result<&Worker>) + Send + 'static>(place: Place, f: F) {
    let Some(pool) = POOL.get() else { return };
    let (Ok(room), Ok(node)) = (
        KBox::new_uninit(GFP_KERNEL),
        RBTreeNodeReservation::new(GFP_KERNEL),
    ) else {
        pr_err!("files: a job is refused: {:?}\n", ENOMEM);
        return f(Err(ENOMEM));
    };
    let mut f = Some(f);
    let job = KBox::write(room, move |thread: Result<&Worker>| {
        if let Some(f) = f.take() {
            f(thread);
        }
    }) as Job;
    let grow = {
        let mut i = pool.inner.lock();
        if i.closing {
            return;
        }
        let (line, task) = i.admit(job, place);
        i.pushed = i.pushed.saturating_add(1);
        let node = node.into_node((line, i.pushed), task);
        i.jobs.insert(node);
        if line != FOR_THREAD {
            return;
        }
        i.waiting = i.waiting.saturating_add(1);
        let grow = i.waiting > i.idle && i.total < MAX_THREADS && !i.growing;
        i.growing |= grow;
        grow
    };
    pool.wake.wake_one();
    if grow {
        let p = pool.clone();
        if work::spawn(move || p.grow()).is_err() {
            pool.inner.lock().growing = false;
        }
    }
}

impl Pool {
    /// Adds threads until there is an idle one for each job that waits.
    fn grow(self: &Arc<Self>) {
        self.reap();
        loop {
            {
                let mut i = self.inner.lock();
                if i.closing || i.waiting <= i.idle || i.total >= MAX_THREADS {
                    i.growing = false;
                    return;
                }
                i.idle = i.idle.saturating_add(1);
                i.total = i.total.saturating_add(1);
            }
            if let Err(e) = self.add() {
                let mut i = self.inner.lock();
                i.idle = i.idle.saturating_sub(1);
                i.total = i.total.saturating_sub(1);
                i.growing = false;
                drop(i);
                pr_err!("files: cannot start a thread: {:?}\n", e);
                return;
            }
        }
    }

    fn add(self: &Arc<Self>) -> Result {
        let ended = Arc::new(Atomic::new(false), GFP_KERNEL)?;
        let mut m = self.members.lock();
        m.reserve(1, GFP_KERNEL)?;
        if self.inner.lock().closing {
            return Err(ENODEV);
        }
        let (pool, flag) = (self.clone(), ended.clone());
        let thread = Thread::start(c"ssi-file", move |thread| {
            pool.serve(thread);
            drop(pool);
            flag.store(true, Release);
        })?;
        m.push(
            Member {
                _thread: thread,
                ended,
            },
            GFP_KERNEL,
        )?;
        Ok(())
    }

    /// Removes threads that have ended.
    fn reap(&self) {
        let mut m = self.members.lock();
        m.retain(|m| !m.ended.load(Acquire));
    }

    fn serve(&self, thread: ThisThread) {
        let me = Worker::new(thread);
        loop {
            let woken = self.wake.wait_idle(Until::Signal, IDLE_MS, || {
                let i = self.inner.lock();
                i.waiting > 0 || i.closing
            });
            let (task, more) = {
                let mut i = self.inner.lock();
                let first = i.jobs.keys().next().copied();
                let task = first
                    .filter(|at| at.0 == FOR_THREAD)
                    .and_then(|at| i.jobs.remove(&at));
                i.waiting = i.waiting.saturating_sub(usize::from(task.is_some()));
                let surplus = woken == Woken::Timeout && i.total > KEPT_THREADS;
                if task.is_some() {
                    i.idle = i.idle.saturating_sub(1);
                } else if i.closing || surplus {
                    i.idle = i.idle.saturating_sub(1);
                    i.total = i.total.saturating_sub(1);
                    return;
                }
                (task, i.waiting > 0)
            };
            if let Some(task) = task {
                if more {
                    // The wake-up for the next job may have gone to this thread, which was awake already.
                    self.wake.wake_one();
                }
                self.carry_out(task, &me);
                let mut i = self.inner.lock();
                i.idle = i.idle.saturating_add(1);
            }
            me.settle();
        }
    }

    /// Carries out a job, and then those whose turn comes when it has ended.
    fn carry_out(&self, mut task: Task, me: &Worker) {
        loop {
            let place = task.place;
            let refused = task.is_refused.then_some(ENOMEM);
            (task.job)(refused.map_or(Ok(me), Err));
            drop(task.job);
            me.settle();
            let next = self.inner.lock().end(place);
            match next {
                Some(next) => task = next,
                None => return,
            }
        }
    }
}
