// SPDX-License-Identifier: GPL-2.0-only

//! Interrupted system calls of the caller, which continue through a restart block or are made again.
//!
//! sigtimedwait(2), semtimedop(2), io_getevents(2) and epoll_wait(2) have no restart block, and keep their deadline on the kernel stack.
//! So a probe notes it when they go to sleep or wake up, and shortens the sleep of a call that is made again. The note is in the futex
//! fields of the task's unused restart block. The probe is on only around moves.

use super::{current, now_ns, TaskRef, ThreadState};
use crate::image::RESUMED_CALL;
use crate::sys::c;
use crate::sys::compat::{nanoseconds, Deadline};
use crate::sys::prelude::*;
use crate::sys::probe::function::{Entry, OnDemand, Probe, Switch};
use crate::sys::probe::{pids, syscall, trace};
use core::sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed};

/// The kinds of restart. 0 is any other call.
const SLEEP: u32 = 1;
const POLL: u32 = 2;
const FUTEX: u32 = 3;
const TIMED_WAIT: u32 = ThreadState::TIMED_WAIT;

/// The functions that restart the first three, with their addresses once these are known. Sleeps on a CPU-time clock are interrupted
/// in the same system calls as others, but have another function.
static FUNCTIONS: [(&CStr, AtomicUsize); 3] = [
    (c"hrtimer_nanosleep_restart", AtomicUsize::new(0)),
    (c"do_restart_poll", AtomicUsize::new(0)),
    (c"futex_wait_restart", AtomicUsize::new(0)),
];

/// Tells a note from other contents of the block, and from the notes of an earlier probe, which has missed calls since.
static NOTE_MARK: AtomicU32 = AtomicU32::new(0);

static PROBE: OnDemand<(Probe, trace::Probe, trace::Grace)> = OnDemand::new();
/// Ends what [`watch_deadlines`] begins, which must last while [`is_deadline_due`].
pub static DEADLINE_SWITCH: &dyn Switch = &PROBE;

fn function_of(kind: u32) -> Option<usize> {
    let (_, address) = FUNCTIONS.get(kind.checked_sub(1)? as usize)?;
    Some(address.load(Relaxed)).filter(|address| *address != 0)
}

/// The function and the arguments in the caller's restart block, which no other task uses. Any bits are valid arguments.
fn block() -> (*mut usize, *mut c::restart_block__bindgen_ty_1) {
    // SAFETY: The task is the caller.
    unsafe {
        let block = &raw mut (*current()).restart_block;
        (
            (&raw mut (*block).fn_).cast(),
            &raw mut (*block).__bindgen_anon_1,
        )
    }
}

/// do_no_restart_syscall(), which is not exported. restart_syscall(2) must not use a note.
fn no_restart() -> usize {
    // SAFETY: This field never changes.
    unsafe { c::init_task.restart_block.fn_ }.map_or(0, |f| f as usize)
}

/// The stack pointer, which tells the call from one that a signal handler makes meanwhile, and the deadline.
fn note() -> Option<(usize, i64)> {
    // SAFETY: See block().
    let (function, futex) = unsafe { (*block().0, (*block().1).futex) };
    (function == no_restart() && futex.flags == NOTE_MARK.load(Relaxed))
        .then_some((futex.uaddr as usize, nanoseconds(futex.time)))
}

fn set_note(sp: usize, deadline: i64) {
    // SAFETY: See block().
    let (function, futex) = unsafe { (&mut *block().0, &mut (*block().1).futex) };
    *function = no_restart();
    (futex.flags, futex.uaddr, futex.time) = (
        NOTE_MARK.load(Relaxed),
        sp as *mut u32,
        deadline as Deadline,
    );
}

fn drop_note() {
    if note().is_some() {
        // SAFETY: See block().
        unsafe { (*block().1).futex.flags = 0 }
    }
}

const TIMED_WAITS: [u32; 6] = [
    c::__NR_io_getevents,
    c::__NR_epoll_wait,
    c::__NR_epoll_pwait,
    c::__NR_epoll_pwait2,
    c::__NR_rt_sigtimedwait,
    c::__NR_semtimedop,
];
/// The result of a call that has not returned.
const NO_RESULT: i64 = -(c::ENOSYS as i64);

fn is_timed_wait() -> bool {
    TIMED_WAITS.contains(&(syscall::number() as u32)) && !syscall::is_compat()
}

/// The number of the caller's system call, with the marks in the upper half, which the kernel ignores.
fn marked_number() -> u64 {
    // SAFETY: The registers are the caller's own.
    unsafe { (*syscall::registers()).orig_ax as u64 }
}

/// epoll_wait(2) can fail with `EINTR` before it sleeps. Then the note of an earlier call must not be taken for its own.
fn epoll_begins(_: &mut Entry) {
    if marked_number() & RESUMED_CALL == 0 {
        drop_note();
    }
}

/// schedule_hrtimeout_range(expires, slack, mode). sigtimedwait(2) and semtimedop(2) get here before they can fail with `EINTR`.
///
/// # Safety
/// It is the handler of that function.
unsafe fn sleeps(call: &mut Entry) {
    if syscall::is_from_user() && is_timed_wait() {
        // SAFETY: The argument is null, or a time on the caller's stack.
        keep_deadline(unsafe { call.pointer::<i64>(0).as_mut() }, call.argument(2));
    }
}

/// hrtimer_sleeper_start_expires(sleeper, mode), by which io_getevents(2) starts its timer.
///
/// # Safety
/// It is the handler of that function.
unsafe fn timer_starts(call: &mut Entry) {
    if syscall::is_from_user()
        && is_timed_wait()
        && syscall::number() as u32 == c::__NR_io_getevents
    {
        // SAFETY: The timer is the caller's, and does not run yet.
        let timer = unsafe { &mut (*call.pointer::<c::hrtimer_sleeper>(0)).timer };
        let slack = timer.node.expires.saturating_sub(timer._softexpires);
        keep_deadline(Some(&mut timer._softexpires), call.argument(1));
        timer.node.expires = timer._softexpires.saturating_add(slack);
    }
}

/// Notes when the sleep of a timed wait `expires`. If the call is made again, that is no later than the first time.
fn keep_deadline(expires: Option<&mut i64>, mode: usize) {
    // SAFETY: These are the caller's own fields.
    let (state, sp) = unsafe {
        (
            (&raw const (*current()).__state).read_volatile(),
            (*syscall::registers()).sp,
        )
    };
    // Another sleep: after the call has returned, or in a driver during a page fault.
    if syscall::result() != NO_RESULT || state & c::TASK_UNINTERRUPTIBLE != 0 {
        return;
    }
    let Some(expires) = expires else {
        return drop_note();
    };
    let is_relative = mode as u32 & c::HRTIMER_MODE_REL != 0;
    let base = if is_relative { now_ns() as i64 } else { 0 };
    if let Some((_, deadline)) =
        note().filter(|note| note.0 == sp && marked_number() & RESUMED_CALL != 0)
    {
        *expires = deadline.saturating_sub(base).max(0).min(*expires);
    }
    set_note(sp, base.saturating_add(*expires));
}

/// The sleep may have begun before the probe was on. Its timer still has the deadline. Linux 6.12 inlines hrtimer_cancel() there.
///
/// # Safety
/// It is the handler of the tracepoint of that name.
unsafe extern "C" fn wakes(_: *mut c_void, timer: *mut c::hrtimer) {
    if !syscall::is_from_user() || !is_timed_wait() || syscall::result() != NO_RESULT {
        return;
    }
    let sleeper = timer.cast::<c::hrtimer_sleeper>();
    // SAFETY: Behind any timer on the caller's stack, there are at least its registers.
    unsafe {
        if c::object_is_on_stack(sleeper.cast()) != 0
            && (&raw const (*sleeper).task).read_volatile() == current()
        {
            set_note((*syscall::registers()).sp, (*sleeper).timer._softexpires);
        }
    }
}

/// Whether a task has yet to make such a call again: it may be stopped, or wait for a page. Looks at all tasks.
pub fn is_deadline_due() -> bool {
    let is_resumed = |value: usize| {
        TIMED_WAITS
            .iter()
            .any(|nr| value as u64 == RESUMED_CALL | u64::from(*nr))
    };
    // SAFETY: The task is referenced. While it has its memory, which the lock keeps, it also has its stack.
    let is_due = |task: TaskRef| unsafe {
        let t = task.as_ptr();
        c::task_lock(t);
        let is_due = !(*t).mm.is_null() && {
            let r = c::ssi_user_registers(t).read_volatile();
            let sleeps = (&raw const (*t).__state).read_volatile() & c::TASK_INTERRUPTIBLE != 0;
            is_resumed(r.ax) || is_resumed(r.orig_ax) && !(sleeps && r.ax as i64 == NO_RESULT)
        };
        c::task_unlock(t);
        is_due
    };
    let all = core::iter::successors(pids::next_used(1), |last| {
        pids::next_used(last.0.checked_add(1)?)
    });
    all.filter_map(|used| TaskRef::find(used.0)).any(is_due)
}

/// From now on, those four calls keep their deadlines when the module interrupts them.
///
/// # Errors
/// `ENOENT` when this kernel lacks the functions that are watched.
pub fn watch_deadlines() -> Result {
    // SAFETY: The handlers are for these functions.
    PROBE.open(|| unsafe {
        // No other use of the block sets the top bit there.
        NOTE_MARK.store(c::get_random_u32() | (1 << 31), Relaxed);
        let grace = trace::Grace;
        let functions = Probe::new(
            &[
                (c"schedule_hrtimeout_range", sleeps),
                (c"hrtimer_sleeper_start_expires", timer_starts),
                (c"arch_do_signal_or_restart", super::ring_wait::has_ended),
                (c"__x64_sys_epoll_wait", epoll_begins),
                (c"__x64_sys_epoll_pwait", epoll_begins),
                (c"__x64_sys_epoll_pwait2", epoll_begins),
            ],
            None,
        )?;
        let cancels = trace::Probe::on(c"hrtimer_cancel", wakes as *const ())?;
        Ok((functions, cancels, grace))
    })
}

/// If the caller is about to continue an interrupted system call through its restart block, remembers the function of
/// that block as the one of `kind`, and returns true.
pub fn learn_restart(kind: u32) -> bool {
    if syscall::result() != i64::from(ERESTART_RESTARTBLOCK.to_errno()) {
        return false;
    }
    let unknown = FUNCTIONS
        .get(kind.wrapping_sub(1) as usize)
        .filter(|_| !restart_known(kind));
    if let Some((wanted, address)) = unknown {
        let mut name = [0; 32];
        // SAFETY: See block(). The format suits its argument, and the buffer has that size.
        unsafe {
            c::snprintf(
                name.as_mut_ptr(),
                name.len(),
                c"%ps".as_char_ptr(),
                *block().0,
            );
            if name.starts_with(wanted.to_bytes_with_nul()) {
                address.store(*block().0, Relaxed);
            }
        }
    }
    true
}

/// Like [`learn_restart`], but the number of the system call determines the kind.
pub fn learn_restart_by_call() {
    learn_restart(match syscall::number() as u32 {
        c::__NR_nanosleep | c::__NR_clock_nanosleep => SLEEP,
        c::__NR_poll => POLL,
        c::__NR_futex => FUTEX,
        _ => 0,
    });
}

/// Whether restarts of `kind` can be set up on this node.
pub fn restart_known(kind: u32) -> bool {
    kind == TIMED_WAIT || function_of(kind).is_some()
}

/// The kind and the arguments of the caller's restart block.
pub(super) fn restart() -> (u32, [u64; 6]) {
    // SAFETY: See block().
    unsafe {
        let from = *block().1;
        let (s, p, f) = (from.nanosleep, from.poll, from.futex);
        let kind = (SLEEP..=FUTEX).find(|kind| function_of(*kind) == Some(*block().0));
        let kind = kind.or(note().map(|_| TIMED_WAIT)).unwrap_or(0);
        let (left, end) = (s.__bindgen_anon_1.rmtp, || c::ssi_poll_end());
        let arguments = match kind {
            SLEEP => [
                s.clockid as u64,
                s.type_.into(),
                left as u64,
                s.expires as u64,
                0,
                0,
            ],
            POLL => [
                p.ufds as u64,
                p.nfds as u64,
                p.has_timeout as u64,
                end() as u64,
                0,
                0,
            ],
            FUTEX => [
                f.uaddr as u64,
                f.val.into(),
                f.flags.into(),
                f.bitset.into(),
                f.time as u64,
                f.uaddr2 as u64,
            ],
            TIMED_WAIT => [f.uaddr as u64, 0, 0, 0, f.time as u64, 0],
            _ => [0u64; 6],
        };
        (kind, arguments)
    }
}

/// Sets the caller's restart block, if `kind` is known. Times are on this kernel's clocks.
pub fn set_restart(kind: u32, a: &[u64; 6]) {
    if kind == TIMED_WAIT {
        // It is on, unless the caller was stopped until long after its move. Without it, the wait begins anew.
        let _ = watch_deadlines();
        return set_note(a[0] as usize, a[4].try_into().unwrap_or(i64::MAX));
    }
    let Some(function) = function_of(kind) else {
        return;
    };
    // SAFETY: See block(). The function is the kernel's own for these arguments.
    unsafe {
        *block().0 = function;
        let to = &mut *block().1;
        match kind {
            SLEEP => {
                let s = &mut to.nanosleep;
                (s.clockid, s.type_) = (a[0] as i32, a[1] as u32);
                (s.__bindgen_anon_1.rmtp, s.expires) = (a[2] as *mut _, a[3] as Deadline);
            }
            POLL => {
                let p = &mut to.poll;
                (p.ufds, p.nfds, p.has_timeout) = (a[0] as *mut _, a[1] as i32, (a[2] != 0).into());
                c::ssi_poll_set_end(a[3] as i64);
            }
            _ => {
                let f = &mut to.futex;
                (f.uaddr, f.val, f.flags) = (a[0] as *mut u32, a[1] as u32, a[2] as u32);
                (f.bitset, f.time, f.uaddr2) = (a[3] as u32, a[4] as Deadline, a[5] as *mut u32);
            }
        }
    }
}

/// Has a system call that only the module has interrupted be made again, instead of failing.
pub fn restart_interrupted() {
    // SAFETY: The task is the caller.
    let has_signal = unsafe { c::task_sigpending(current()) } != 0;
    if syscall::result() != i64::from(EINTR.to_errno())
        || (marked_number() as i64) < 0
        || has_signal
    {
        return;
    }
    // A stop signal ends these waits, as always.
    // SAFETY: The task is the caller.
    if is_timed_wait() && unsafe { c::ssi_is_stopping(current()) } {
        return;
    }
    // A handler for a signal that comes during the move ends these waits, as always.
    let ends = is_timed_wait() || marked_number() == u64::from(c::__NR_semop);
    let restart = if ends { ERESTARTNOHAND } else { ERESTARTNOINTR };
    syscall::set_result(restart.to_errno().into());
    if is_timed_wait() && note().is_some() {
        // SAFETY: The registers are the caller's own.
        unsafe { (*syscall::registers()).orig_ax |= RESUMED_CALL as usize }
    }
}
