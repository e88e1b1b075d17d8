// SPDX-License-Identifier: GPL-2.0-only

//! Notices the use of futexes in segments, and reaches the threads that wait for them.

use super::syscall;
use crate::dsm::futex::Word;
use crate::dsm::wire::ID_BITS;
use crate::sys::c;
use crate::sys::fs::file::{zero_ended, Held};
use crate::sys::mm::segment::FUTEX_MARK;
use crate::sys::mm::vm_flags::{VM_MAYSHARE, VM_WRITE};
use crate::sys::mm::vma::{MmapGuard, VmArea};
use crate::sys::mm::PAGE64;
use crate::sys::prelude::*;
use crate::sys::task::{self, has_flag};
use kernel::error::to_result;
use kernel::task::Task;
use kernel::types::Opaque;

pub use c::{
    __NR_futex, __NR_futex_requeue, __NR_futex_wait, __NR_futex_waitv, __NR_futex_wake,
    __NR_restart_syscall, FUTEX2_PRIVATE, FUTEX_BITSET_MATCH_ANY as ANY, FUTEX_CMD_MASK,
    FUTEX_CMP_REQUEUE, FUTEX_OP_ADD, FUTEX_OP_OPARG_SHIFT, FUTEX_OWNER_DIED, FUTEX_PRIVATE_FLAG,
    FUTEX_REQUEUE, FUTEX_TID_MASK, FUTEX_WAIT, FUTEX_WAITERS, FUTEX_WAITV_MAX, FUTEX_WAIT_BITSET,
    FUTEX_WAKE, FUTEX_WAKE_BITSET, FUTEX_WAKE_OP,
};

/// The futex at an address.
pub fn word_at(memory: &MmapGuard<'_>, address: u64) -> Word {
    let shows_file = |area: &&VmArea| area.has(VM_MAYSHARE) || !area.has(VM_WRITE);
    let Some(area) = memory.lookup(address).filter(shows_file) else {
        return Word::default();
    };
    let offset = address
        .wrapping_sub(area.start())
        .wrapping_add(area.pgoff().wrapping_mul(PAGE64));
    Word {
        segment: area.with_file(Held::segment).unwrap_or(0).into(),
        offset: offset.into(),
    }
}

/// Runs in the threads that use futexes, and must not sleep.
pub trait Observer {
    /// The caller uses a futex in a segment. Returns whether it waits. Then it gets a key under which no waker looks.
    fn touches(word: Word) -> bool;
    /// The caller begins `FUTEX_WAKE_OP` with this operation. Returns another one for the kernel.
    fn operates(code: u32) -> Option<u32>;
}

/// All other futexes of the machine pay for the first test only.
///
/// # Safety
/// ftrace calls it for its function.
unsafe extern "C" fn hashed<O: Observer>(
    _: usize,
    _: usize,
    _: *mut c::ftrace_ops,
    regs: *mut c::ftrace_regs,
) {
    // SAFETY: The arguments were saved, and the first one is a key that the caller keeps. It is only changed before a wait, while no
    // other task knows it.
    unsafe {
        let key = (*regs.cast::<c::pt_regs>()).di as *mut c::futex_key;
        let shared = (*key).shared;
        if shared.offset & c::FUT_OFF_INODE == 0 || shared.i_seq & !ID_BITS != FUTEX_MARK {
            return;
        }
        let offset = (shared.pgoff as u64).wrapping_mul(PAGE64) | u64::from(shared.offset & !3);
        let (segment, offset) = ((shared.i_seq & ID_BITS).into(), offset.into());
        if !has_flag(c::PF_KTHREAD) && O::touches(Word { segment, offset }) {
            (*key).shared.i_seq ^= ID_BITS + 1;
        }
    }
}

/// # Safety
/// ftrace calls it for its function.
unsafe extern "C" fn operates<O: Observer>(
    _: usize,
    _: usize,
    _: *mut c::ftrace_ops,
    regs: *mut c::ftrace_regs,
) {
    // SAFETY: The arguments were saved. The sixth comes from the program, so it may have any value.
    let code = unsafe { &mut (*regs.cast::<c::pt_regs>()).r9 };
    if let Some(other) = O::operates(*code as u32) {
        *code = other as usize;
    }
}

/// A function is traced until this is dropped. That costs its callers less than an fprobe.
pub struct Tracer(KBox<Opaque<c::ftrace_ops>>);

// SAFETY: Any task may unregister it.
unsafe impl Send for Tracer {}
// SAFETY: It has no methods.
unsafe impl Sync for Tracer {}

impl Tracer {
    /// Begins to call `O`.
    ///
    /// # Errors
    /// Those of ftrace.
    pub fn for_futexes<O: Observer>() -> Result<[Self; 2]> {
        Ok([
            Self::new(c"futex_hash", Some(hashed::<O>))?,
            Self::new(c"futex_wake_op", Some(operates::<O>))?,
        ])
    }

    fn new(name: &CStr, func: c::ftrace_func_t) -> Result<Self> {
        let ops = c::ftrace_ops {
            func,
            flags: c::FTRACE_OPS_FL_SAVE_ARGS as usize,
            ..Default::default()
        };
        let (mut text, len) = (zero_ended(name.to_bytes())?, name.count_bytes() as c_int);
        let this = Self(KBox::new(Opaque::new(ops), GFP_KERNEL)?);
        // SAFETY: It stays at its address until it is unregistered. The filter admits only the function that the handler suits.
        unsafe {
            to_result(c::ftrace_set_filter(
                this.0.get(),
                text.as_mut_ptr(),
                len,
                1,
            ))?;
            to_result(c::register_ftrace_function(this.0.get()))?;
        }
        Ok(this)
    }
}

impl Drop for Tracer {
    fn drop(&mut self) {
        // SAFETY: It is ours. The kernel waits for the handlers that run.
        unsafe {
            if (*self.0.get()).flags & c::FTRACE_OPS_FL_ENABLED as usize != 0 {
                c::unregister_ftrace_function(self.0.get());
            }
            c::ftrace_free_filter(self.0.get());
        }
    }
}

/// The number that the caller's system call has for 64-bit programs, unless the caller uses a futex for another reason.
pub fn call() -> Option<u32> {
    let is_compat = syscall::is_compat();
    // SAFETY: Only the caller changes this field.
    let has_ring = unsafe { !(*task::current()).io_uring.is_null() };
    // A thread that ends releases its robust mutexes. io_uring also works while another call returns.
    let is_returning = has_ring && !is_compat && syscall::result() != const { -(c::ENOSYS as i64) };
    match syscall::number() as u32 {
        _ if is_returning || has_flag(c::PF_EXITING | c::PF_IO_WORKER) => None,
        // The newer calls have one number for all programs.
        number if !is_compat || number >= c::__NR_futex_waitv => Some(number),
        c::__NR_ia32_futex | c::__NR_ia32_futex_time64 => Some(c::__NR_futex),
        c::__NR_ia32_restart_syscall => Some(c::__NR_restart_syscall),
        _ => None,
    }
}

/// The number and the address of the caller's system call, to notice if a debugger changes the registers.
pub fn call_site() -> (usize, usize) {
    // SAFETY: The registers are the caller's own.
    let registers = unsafe { &*syscall::registers() };
    (registers.orig_ax, registers.ip)
}

/// The wait that the caller restarts, as arguments of futex(2).
pub fn restarted_wait() -> [u64; 6] {
    // SAFETY: Only the caller uses its restart block, and any bits are valid arguments.
    let w = unsafe { (*task::current()).restart_block.__bindgen_anon_1.futex };
    [w.uaddr as u64, 0, w.val.into(), 0, 0, w.bitset.into()]
}

/// Whether a word of the caller can be read, and has this value.
pub fn has_value(address: u64, value: u32) -> bool {
    // SAFETY: The access checks the user address.
    unsafe { c::ssi_futex_has_value(address, value) }
}

/// The same without a fault.
pub fn has_value_now(address: u64, value: u32) -> bool {
    // SAFETY: Faults are enabled again.
    unsafe {
        c::pagefault_disable();
        let has = has_value(address, value);
        c::pagefault_enable();
        has
    }
}

/// Changes a word of the caller by a `FUTEX_OP_*`, and returns its old value.
///
/// # Errors
/// `EFAULT`, `ENOSYS`.
pub fn change(address: u64, operation: u32, operand: i32) -> Result<i32> {
    let (mut old, operation) = (0, operation as c_int);
    // SAFETY: The access checks the user address.
    to_result(unsafe {
        c::arch_futex_atomic_op_inuser(operation, operand, &mut old, address as *mut u32)
    })?;
    Ok(old)
}

/// The C library notes a robust mutex in the caller's list before it waits. Nothing else tells such a word from a number.
pub fn is_robust(address: u64) -> bool {
    // SAFETY: Only the caller changes this field.
    let list = unsafe { *c::ssi_robust_list() as u64 };
    let is_noted = |[_, offset, pending]: [u64; 3]| (pending & !3).wrapping_add(offset) == address;
    list != 0 && syscall::peek(list).is_some_and(is_noted)
}

/// Whether the caller has a real signal, and not only work that counts as one.
pub fn has_signal() -> bool {
    // SAFETY: No requirements.
    unsafe { c::task_sigpending(task::current()) != 0 }
}

/// Has the caller restart its system call instead of sleeping.
pub fn skip_sleep() {
    // SAFETY: The flag may be set at any time.
    unsafe { c::set_tsk_thread_flag(task::current(), c::TIF_NOTIFY_SIGNAL as c_int) }
}

/// The real-time priority of the caller, the lower the more urgent. All other threads have the same.
pub fn priority() -> i32 {
    // SAFETY: A task that runs is referenced.
    unsafe { (*task::current()).normal_prio }.min(c::MAX_RT_PRIO as c_int)
}

/// Ends the sleep of a thread as a signal without a handler does.
pub fn interrupt(thread: &Task) {
    // SAFETY: The task is referenced, and the flag may be set at any time.
    unsafe { c::set_tsk_thread_flag(thread.as_ptr(), c::TIF_NOTIFY_SIGNAL as c_int) };
    thread.wake_up();
}
