// SPDX-License-Identifier: GPL-2.0-only

//! Threads that wait in io_uring_enter(2), as one of MariaDB always does.
//!
//! That call runs task work without returning, so only a signal ends it. The thread pretends to have one. On its way out, a probe has
//! the call be made again in place of `EINTR`, and keeps the thread at the edge of user mode for a moment, where a move can stop it.

use super::{current, sleep_ms, TaskRef};
use crate::image::RESUMED_CALL;
use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::probe::function::Entry;
use crate::sys::probe::syscall;
use crate::sys::sync::wait::{has_work, signal_pending};

/// How often the thread sleeps for a millisecond at the edge of user mode.
const NAPS: u32 = 50;

/// Whether io_uring_enter(2) with these registers can be made again: it submits nothing, and waits for one completion without a
/// time limit or a signal mask.
fn can_repeat(r: &c::pt_regs) -> bool {
    let flags = r.r10 as u32 & !c::IORING_ENTER_NO_IOWAIT;
    (r.si as u32, r.dx as u32, flags, r.r8) == (0, 1, c::IORING_ENTER_GETEVENTS, 0)
}

/// Whether a thread is in an io_uring_enter(2) that [`leave`] does not end.
pub fn is_stuck(tid: u32) -> bool {
    // SAFETY: The task is referenced. While it has its memory, which the lock keeps, it also has its stack.
    TaskRef::find(tid).is_some_and(|task| unsafe {
        let t = task.as_ptr();
        c::task_lock(t);
        let is_stuck = !(*t).mm.is_null() && (*t).flags & c::PF_IO_WORKER == 0 && {
            let r = c::ssi_user_registers(t).read_volatile();
            r.orig_ax as u32 == c::__NR_io_uring_enter && !can_repeat(&r)
        };
        c::task_unlock(t);
        is_stuck
    })
}

/// Ends the caller's wait, if it can be repeated. The caller runs task work inside a system call, and a move has the probe on.
pub fn leave() {
    // SAFETY: The registers and the flags are the caller's own.
    unsafe {
        let r = &mut *syscall::registers();
        if r.orig_ax as u32 == c::__NR_io_uring_enter && !syscall::is_compat() && can_repeat(r) {
            r.orig_ax |= RESUMED_CALL as usize;
            c::set_tsk_thread_flag(current(), c::TIF_SIGPENDING as c_int);
        }
    }
}

/// The handler of arch_do_signal_or_restart(). The handler of a real signal still ends the wait.
pub(super) fn has_ended(_: &mut Entry) {
    // SAFETY: The registers are the caller's own.
    let number = unsafe { &mut (*syscall::registers()).orig_ax };
    if *number as u64 != RESUMED_CALL | u64::from(c::__NR_io_uring_enter) {
        return;
    }
    *number = c::__NR_io_uring_enter as usize;
    // SAFETY: The caller has signal handlers, and holds no lock.
    unsafe { c::ssi_signal_look() };
    if syscall::result() != i64::from(EINTR.to_errno()) {
        return;
    }
    syscall::set_result(ERESTARTNOHAND.to_errno().into());
    if !has_work() {
        let naps = (0..NAPS).take_while(|_| !has_work() && !signal_pending());
        // Without the pause, the move tries again.
        let _ = syscall::on_return(|| naps.for_each(|_| sleep_ms(1)));
    }
}
