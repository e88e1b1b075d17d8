// SPDX-License-Identifier: GPL-2.0-only

//! The range from which the kernel takes new PIDs.

use super::function::{Entry, OnDemand, Probe, Switch};
use super::trace;
use crate::sys::c;
use crate::sys::fs::file::Held;
use crate::sys::numbers::slot;
use crate::sys::prelude::*;
use crate::sys::sync::single::{Claim, Single};
use crate::sys::sync::turn::{TimedLock, Turn};
use crate::sys::sync::wait::Until;
use crate::sys::task::{self, TaskRef};
use kernel::sync::atomic::{Acquire, Atomic, Full, Relaxed, Release};
use kernel::sync::rcu;

/// The range from which new PIDs are taken; empty while there is none.
static FIRST: Atomic<u32> = Atomic::new(0);
static END: Atomic<u32> = Atomic::new(0);
/// Above this number of PIDs in use, no task gets one that it has not chosen. Otherwise the kernel would take one from the range of the
/// next node. Not all of them are in the range of this node. So while this permits one more, that range and its margin have free
/// PIDs: as many as the margin has, at least.
static MOST: Atomic<u32> = Atomic::new(0);

const MARKS: usize = 4096;
/// Tasks that chose the PID of their last child themselves, by a hash of the task.
static CHOSEN: [Atomic<u64>; MARKS] = [const { Atomic::new(0) }; MARKS];

fn mark(task: u64) -> &'static Atomic<u64> {
    let hash = task.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 52;
    slot(&CHOSEN, hash as usize)
}

/// Gets the PID of a new task before that runs, and whether its parent chose it. Preemption is off.
pub type Born = fn(u32, bool);

/// Keeps new PIDs in a range until it is dropped.
pub struct Steering {
    _probes: (trace::Probe, trace::Grace, Probe),
    _claim: Claim,
}

static STEERING: Single = Single::new();

impl Steering {
    /// From now on, new PIDs are in `first..end`, and `born` is called for each of them. When
    /// `most` PIDs are in use, no task is created any more.
    ///
    /// # Errors
    /// `EBUSY` when there is another one; the errors of the probes: `ENOENT` when this kernel lacks them, `ENOMEM`.
    pub fn start(first: u32, end: u32, most: u32, born: Born) -> Result<Self> {
        let _claim = STEERING.claim()?;
        FIRST.store(first, Relaxed);
        END.store(end, Relaxed);
        MOST.store(most, Relaxed);
        // SAFETY: The handlers are for this function, and for this tracepoint with this data.
        let _probes = unsafe {
            let before = Probe::all([c"alloc_pid"], allocates)?;
            let after = trace::Probe::register(
                c"sched_process_fork",
                forked as *const (),
                born as *mut c_void,
            )?;
            (after, trace::Grace, before)
        };
        steer();
        Ok(Self { _probes, _claim })
    }
}

/// Moves the kernel's PID cursor back into the range.
fn steer() {
    let (first, end) = (FIRST.load(Relaxed), END.load(Relaxed));
    // SAFETY: The cursor may be read and set at any time: the search for a free PID only starts there.
    unsafe {
        let at = c::idr_get_cursor(c::ssi_pids());
        let next = super::reserved::clear_from(
            if (first..end).contains(&at) {
                at
            } else {
                first
            },
            first..end,
        );
        if next != at {
            c::idr_set_cursor(c::ssi_pids(), next);
        }
    }
}

/// Probes alloc_pid(ns, set_tid, set_tid_size). The caller has chosen the PID in the initial namespace only if it names one for
/// every level.
///
/// # Safety
/// It is the handler of that function.
unsafe fn allocates(call: &mut Entry) {
    // SAFETY: The first argument is a namespace.
    let chosen = call.argument(2) > unsafe { c::ssi_pids_level(call.pointer(0)) };
    /// What alloc_pid() returns when no PID is free.
    extern "C" fn none() -> *mut c::pid {
        EAGAIN.to_ptr()
    }
    // SAFETY: It has that result, and ignores the arguments. The module stays until a task sleeps.
    unsafe {
        if !chosen && c::ssi_pids_in_use() >= MOST.load(Relaxed) {
            return call.divert(none as *const ());
        }
    }
    let task = task::current() as u64;
    let mark = mark(task);
    if chosen {
        mark.store(task, Relaxed);
        return;
    }
    if mark.load(Relaxed) == task {
        mark.store(0, Relaxed);
    }
    steer();
}

/// # Safety
/// Only the kernel calls this.
#[expect(improper_ctypes_definitions, reason = "C only passes it on")]
unsafe extern "C" fn forked(born: Born, parent: *mut c::task_struct, child: *mut c::task_struct) {
    let chosen = mark(parent as u64).load(Relaxed) == parent as u64;
    // SAFETY: The tracepoint gives valid tasks.
    born(unsafe { (*child).pid } as u32, chosen);
}

/// While a `Choice` exists, one task at a time can be allowed to choose the PID of a new task, without the privilege for
/// that.
pub struct Choice {
    task: TaskRef,
    _turn: Turn<'static>,
}

static CHOICES: TimedLock = TimedLock::new();
const CHOICE_WAIT_MS: u32 = 20_000;
/// The task that may choose, the PID or 0, and the credentials that allow it.
static CHOOSER: Atomic<usize> = Atomic::new(0);
static ALLOWED: Atomic<u32> = Atomic::new(0);
static RIGHTS: Atomic<usize> = Atomic::new(0);
/// The number of tasks that act with these credentials, or are about to.
static CHOOSING: Atomic<u32> = Atomic::new(0);
static CHOICE_PROBE: OnDemand = OnDemand::new();
/// Ends what [`Choice::prepare`] begins, which must last while [`Choice::exists`].
pub static CHOICE_SWITCH: &dyn Switch = &CHOICE_PROBE;

/// This and the next function run around alloc_pid(). In there, only one check uses the credentials, and nothing returns to user
/// mode. The credentials of the new task were copied before.
///
/// # Safety
/// It is the handler of that function.
unsafe fn choice_begins(call: &mut Entry) {
    let is_chooser = || task::current() as usize == CHOOSER.load(Acquire);
    if !is_chooser() {
        return;
    }
    // Either the drop of the `Choice` sees this, or the second look sees the drop.
    CHOOSING.fetch_add(1, Full);
    // SAFETY: The second argument has as many PIDs as the third says, the cluster's last. The credentials stay while it is counted.
    unsafe {
        let level = c::ssi_pids_level(c::task_active_pid_ns(task::current()));
        if is_chooser()
            && call.argument(2) == level.saturating_add(1)
            && *call.pointer::<u32>(1).add(level) == ALLOWED.load(Relaxed)
        {
            let own = c::override_creds(RIGHTS.load(Relaxed) as *const c::cred);
            return call.watch_return([own as usize, 0]);
        }
    }
    CHOOSING.fetch_sub(1, Release);
}

/// # Safety
/// It gets what [`choice_begins`] has kept.
unsafe fn choice_ends([own, _]: [usize; 2]) {
    // SAFETY: These are the credentials that the caller had.
    unsafe { c::revert_creds(own as *const c::cred) };
    CHOOSING.fetch_sub(1, Release);
}

impl Choice {
    /// Does the slow part of [`Choice::new`] beforehand.
    ///
    /// # Errors
    /// Those of the probe.
    pub fn prepare() -> Result {
        CHOICE_PROBE.open(|| {
            // SAFETY: The handlers are for this function.
            unsafe { Probe::new(&[(c"alloc_pid", choice_begins)], Some(choice_ends)) }
        })
    }

    /// Whether there is one.
    pub fn exists() -> bool {
        RIGHTS.load(Acquire) != 0
    }

    /// Prepares this for `task`.
    ///
    /// # Errors
    /// `EBUSY` when other callers do the same for a long time; `ENOMEM`; the errors of the probe.
    pub fn new(task: TaskRef) -> Result<Self> {
        let _turn = CHOICES
            .lock(Until::Kill, CHOICE_WAIT_MS)
            .map_err(|_| EBUSY)?;
        // SAFETY: The task is referenced, and nobody else has the new credentials.
        let rights = unsafe { c::prepare_kernel_cred(task.as_ptr()).as_mut() }.ok_or(ENOMEM)?;
        rights.cap_effective.val |= 1 << c::CAP_CHECKPOINT_RESTORE;
        RIGHTS.store(core::ptr::from_mut(rights) as usize, Relaxed);
        let this = Self { task, _turn };
        Self::prepare()?;
        this.announce();
        Ok(this)
    }

    /// From now on, `task` may choose instead of the one before.
    pub fn give_to(&mut self, task: TaskRef) {
        let _before = core::mem::replace(&mut self.task, task);
        self.announce();
    }

    fn announce(&self) {
        self.allow(0);
        CHOOSER.store(self.task.as_ptr() as usize, Release);
    }

    /// Allows the PID `nr`, and no other any more.
    pub fn allow(&self, nr: u32) {
        ALLOWED.store(nr, Relaxed);
    }
}

impl Drop for Choice {
    fn drop(&mut self) {
        // A task inside alloc_pid() must leave it with its own credentials, so the probe stays until then.
        CHOOSER.xchg(0, Full);
        while CHOOSING.load(Acquire) != 0 {
            task::sleep_ms(1);
        }
        // SAFETY: The reference is ours, and no task acts with them.
        unsafe { c::put_cred(RIGHTS.xchg(0, Release) as *const c::cred) }
    }
}

/// Tries to free the PID `nr` for a process that returns, if only the group or the session that it has left here still has it.
/// These get a new number, for which all CPUs stop for a moment.
pub fn reclaim(nr: u32) {
    // SAFETY: Any numbers are fine.
    unsafe { c::ssi_pids_renumber(nr, FIRST.load(Relaxed), END.load(Relaxed)) };
}

/// One more than the largest possible PID, by the caller's `/proc`. Not every kernel exports the variable.
///
/// # Errors
/// Those of reading that file.
pub fn max() -> Result<u32> {
    let mut text = [0; 16];
    let bytes = Held::open_here(b"/proc/sys/kernel/pid_max", 0)?.read(&mut text, 0)?;
    let number = text
        .get(..bytes)
        .and_then(|text| core::str::from_utf8(text).ok());
    number
        .and_then(|text| text.trim().parse().ok())
        .ok_or(EINVAL)
}

/// The first PID in use from `nr` on, and the name of its task, padded with zeros.
pub fn next_used(nr: u32) -> Option<(u32, [u8; 16])> {
    let rcu = rcu::read_lock();
    // SAFETY: The RCU read lock is held, and the PID may be null.
    let found = unsafe { c::pid_nr(c::find_ge_pid(nr as i32, &raw mut c::init_pid_ns)) } as u32;
    drop(rcu);
    (found != 0).then(|| (found, TaskRef::find(found).map_or([0; 16], |t| t.comm())))
}

/// The module parameter `numbers` of test builds; 0: the default.
#[cfg(SSI_BENCH)]
pub fn most_numbers() -> u32 {
    // SAFETY: The parameter does not change while the module is loaded.
    unsafe { c::ssi_most_numbers }
}
