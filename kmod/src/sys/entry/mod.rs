// SPDX-License-Identifier: GPL-2.0-only

//! The functions that the module's C side calls by name. Most call those in [`super::handlers`]. Functions that the kernel gets
//! as pointers stand where they are registered: see `pids.rs`, `calls.rs` and `work.rs`.

pub(super) mod memory;
pub(super) mod segments;
pub(super) mod view;

use super::handlers::handlers;
use super::probe::remote::Named;
use super::sync::alarm::Alarm;
use super::task::{self, TaskRef, When};
use crate::sys::c;
use crate::sys::prelude::*;
use core::ptr::NonNull;
use kernel::bindings;

/// How soon to look for ends that could not be handled when they came, ms.
const MISSED_MS: u32 = 100;

fn errno(r: Result) -> c_int {
    r.map_or_else(|e| e.to_errno(), |()| 0)
}

/// Runs a piece of work that was queued for the calling task.
#[no_mangle]
pub(crate) extern "C" fn ssi_rs_task_work(arg: *mut c_void) {
    // SAFETY: The C side passes on what ssi_task_work_add() got, and does so once.
    unsafe { task::run_queued(arg) }
}

/// Called by a task that is ending.
#[no_mangle]
pub(crate) extern "C" fn ssi_rs_exiting(
    t: *mut bindings::task_struct,
    tid: u32,
    tgid: u32,
    last: c_int,
) {
    if !(handlers().matters)(tid, tgid) {
        return;
    }
    // The task is the caller, so it cannot go away. The handler may sleep, so the task runs it later, after it has
    // closed its files.
    let handle = move || {
        let status = TaskRef::find(tid).map_or(0, |t| t.exit_code());
        (handlers().task_ended)(tid, tgid, last != 0, status);
    };
    if (handlers().finds_no_memory)() || later(t, When::Whenever, handle).is_err() {
        // The kernel may be ending the task for the very reason that there is no memory.
        Alarm::Ends.set_within(MISSED_MS);
    }
}

/// Called when a process has executed another program.
#[no_mangle]
pub(crate) extern "C" fn ssi_rs_executed(t: *mut bindings::task_struct, tgid: u32) {
    if !(handlers().executed)(tgid) {
        return;
    }
    // The process runs this before its new program starts.
    if later(t, When::OnReturn, move || (handlers().program_ended)(tgid)).is_err() {
        pr_err!("process {tgid}: cannot handle its exec\n");
    }
}

/// Has the caller run `f` a little later, because it must not sleep now.
fn later(me: *mut bindings::task_struct, when: When, f: impl FnOnce() + Send + 'static) -> Result {
    let me = NonNull::new(me).ok_or(ESRCH)?;
    // SAFETY: The task is the caller. The reference is not ours, so it is never dropped.
    let me = core::mem::ManuallyDrop::new(unsafe { TaskRef::from_raw(me) });
    me.work_atomic(when, task::job_atomic(f)?)
}

/// Called before a PID is allocated for a new task; preemption is off.
#[no_mangle]
pub(crate) extern "C" fn ssi_rs_alloc_pid(task: c_ulong, chosen: c_int) {
    super::probe::pids::allocating(task as u64, chosen != 0);
}

/// Called when a system call that names the process `pid` begins; preemption is off. If that process may be on another
/// node, the caller runs the handler `finish_call` after the call. If the call would change a deputy, the kernel must
/// find no such process. Then this returns room for other registers, which stays until the call has returned.
#[no_mangle]
pub(crate) unsafe extern "C" fn ssi_rs_call_entered(
    call: u32,
    pid: i32,
    arguments: *const u64,
) -> *mut c::pt_regs {
    let none = core::ptr::null_mut();
    let Some(call) = Named::from_u32(call) else {
        return none;
    };
    // SAFETY: The C side passes the arguments of the call, which live until this returns.
    let arguments = unsafe { *arguments.cast::<[u64; 4]>() };
    let spares_group = call == Named::Kill && (handlers().kill_begins)(pid, arguments[1] as i32);
    if pid == 0 || !(handlers().may_be_elsewhere)(call, pid) {
        return none;
    }
    if call.is_wait() {
        (handlers().wait_begins)(call, arguments);
        return none;
    }
    let spares_deputy = spares_group
        || (call.is_change(&arguments) && (handlers().is_away)(pid))
        || (call.is_signal() && (handlers().takes_no_signals)(pid.unsigned_abs()));
    finish_later(call, pid, arguments, spares_deputy).unwrap_or_else(|_| {
        pr_warn!("{:?} of process {}: not tried on other nodes\n", call, pid);
        none
    })
}

/// Has the caller run the handler `finish_call` after its system call. Returns the room for other registers, if it is
/// needed.
fn finish_later(
    call: Named,
    pid: i32,
    arguments: [u64; 4],
    needs_room: bool,
) -> Result<*mut c::pt_regs> {
    let mut room = needs_room
        .then(|| KBox::new(c::pt_regs::default(), GFP_ATOMIC))
        .transpose()?;
    let at = room
        .as_mut()
        .map_or(core::ptr::null_mut(), |r| &raw mut **r);
    let job = task::job_atomic(move || {
        (handlers().finish_call)(call, pid, arguments);
        drop(room);
    })?;
    let me = TaskRef::find(task::tid()).ok_or(ESRCH)?;
    me.work_atomic(When::OnReturn, job)?;
    Ok(at)
}
