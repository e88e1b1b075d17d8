// SPDX-License-Identifier: GPL-2.0-only

//! System calls on futexes in segments.
//!
//! Every operation on a futex begins with `futex_hash()`, which is traced while the file system is mounted. A thread that is about
//! to wait is queued there, and hidden from the kernel's wakers. So the kernel only checks the arguments of a call that wakes. The
//! rest is done when that call returns, where it can wait for other nodes.

use super::futex::{carry_out, wake_missed, wake_others};
use super::waiters;
use crate::dsm::futex::{FutexOrder, Word};
use crate::sys::mm::caller::Caller;
use crate::sys::mm::{vma, PAGE64};
use crate::sys::prelude::*;
use crate::sys::probe::futex::{self, word_at, Observer, ANY};
use crate::sys::probe::syscall;

/// The bits of the last argument of `FUTEX_WAKE_OP` that describe its comparison.
const COMPARISON_BITS: u32 = 0x0f00_0fff;
/// Size of `struct futex_waitv`: the value, the address and the flags.
const ENTRY_BYTES: u64 = 24;

/// Has the caller run `finish` when its call returns. That gets what the kernel has returned, and returns the result of the call.
fn finish_with(finish: impl FnOnce(u32) -> Result<u32> + 'static) -> bool {
    let site = futex::call_site();
    let is_noted = waiters::once_on_return(move || {
        if Caller::new().is_err() {
            wake_missed();
        } else if futex::call_site() != site {
            // A debugger has changed the registers.
            let _ = finish(0);
        } else if let done @ 0.. = syscall::result() {
            syscall::set_result(
                finish(done as u32).map_or_else(|e| e.to_errno().into(), i64::from),
            );
        }
    });
    is_noted.inspect_err(|_| wake_missed()) == Ok(true)
}

fn wake(word: Word, count: u32, bitset: u32, done: u32) -> u32 {
    let count = (count as i32).max(1) as u32;
    carry_out(&FutexOrder::to_wake(word, count, bitset), done)
}

fn wake_all(word: Word) {
    let all = FutexOrder::to_wake(word, u32::MAX, ANY);
    waiters::carry_out(&all);
    if syscall::on_return(move || wake_others(&all)).is_err() {
        wake_missed();
    }
}

/// The two futexes in the arguments of futex(2).
fn words([first, .., second, _]: [u64; 6], memory: vma::MmapGuard<'_>) -> [Word; 2] {
    [word_at(&memory, first), word_at(&memory, second)]
}

fn requeue(a: [u64; 6], compares: bool, done: u32) -> Result<u32> {
    let [from, to] = words(a, vma::lock_current().ok_or(EINTR)?);
    let [_, _, wakes, requeues, _, expected] = a.map(|n| n as u32);
    let mut order = FutexOrder::to_wake(from, wakes, ANY);
    (order.to, order.requeues) = (to, requeues.into());
    let done = carry_out(&order, done);
    // If the word has changed since the kernel compared it, a thread may have been requeued that came too late for that.
    if compares && done > wakes && !futex::has_value(a[0], expected) {
        wake(to, i32::MAX as u32, ANY, 0);
    }
    Ok(done)
}

/// The comparison in an operation of `FUTEX_WAKE_OP`, if it is valid.
fn comparison(code: u32) -> Option<fn(&i32, &i32) -> bool> {
    // In the order of the `FUTEX_OP_CMP_*`.
    let all = [i32::eq, i32::ne, i32::lt, i32::le, i32::gt, i32::ge];
    all.get((code as usize >> 24) & 15).copied()
}

/// Carries out such an operation, and returns the result of its comparison.
fn operate(address: u64, code: u32) -> Result<bool> {
    let signed_12_bits = |bits: u32| (bits << 20) as i32 >> 20;
    let operand = match (code >> 28) & futex::FUTEX_OP_OPARG_SHIFT {
        0 => signed_12_bits(code >> 12),
        _ => 1 << ((code >> 12) & 31),
    };
    let old = futex::change(address, (code >> 28) & 7, operand)?;
    Ok(comparison(code).ok_or(ENOSYS)?(&old, &signed_12_bits(code)))
}

/// If the kernel has carried out the operation, the comparison counts as true.
fn wake_op(a: [u64; 6], is_carried_out: bool, done: u32) -> Result<u32> {
    let words = words(a, vma::lock_current().ok_or(EINTR)?);
    let [_, _, counts @ .., second, code] = a;
    let holds = is_carried_out || operate(second, code as u32)?;
    let meant = words
        .into_iter()
        .zip(counts)
        .take(if holds { 2 } else { 1 });
    let woken = meant.map(|(word, count)| wake(word, count as u32, ANY, 0));
    Ok(woken.fold(done, u32::wrapping_add))
}

/// The command and the arguments with which futex(2) would do the same as the caller's system call.
fn as_futex_call() -> Option<(u32, [u64; 6])> {
    let a = syscall::arguments();
    Some(match futex::call()? {
        futex::__NR_futex => ((a[1] as i32 & futex::FUTEX_CMD_MASK) as u32, a),
        futex::__NR_restart_syscall => (futex::FUTEX_WAIT_BITSET, futex::restarted_wait()),
        futex::__NR_futex_wait => (futex::FUTEX_WAIT_BITSET, [a[0], 0, a[1], 0, 0, a[2]]),
        futex::__NR_futex_wake => (futex::FUTEX_WAKE_BITSET, [a[0], 0, a[2], 0, 0, a[1]]),
        futex::__NR_futex_requeue => {
            let [value, from, _, _, to, _] = syscall::peek::<[u64; 6]>(a[0])?;
            (futex::FUTEX_CMP_REQUEUE, [from, 0, a[2], a[3], to, value])
        }
        _ => return None,
    })
}

/// futex_waitv(2): queues the caller for the entries with this futex. If none is found, the call is restarted.
fn wait_in_vector(word: Word, [vector, count, ..]: [u64; 6]) {
    let mut is_found = false;
    if let Some(memory) = vma::try_lock_current() {
        for index in 0..(count as u32).min(futex::FUTEX_WAITV_MAX) {
            let entry = vector.wrapping_add(ENTRY_BYTES.saturating_mul(index.into()));
            let Some([value, address, flags]) = syscall::peek::<[u64; 3]>(entry) else {
                break;
            };
            if flags as u32 & futex::FUTEX2_PRIVATE == 0
                && address % PAGE64 == word.offset.get() % PAGE64
                && word_at(&memory, address) == word
            {
                waiters::wait(word, address, value as u32, ANY, index);
                is_found = true;
            }
        }
    }
    if !is_found {
        futex::skip_sleep();
    }
}

pub(super) struct FutexCalls;

impl Observer for FutexCalls {
    /// Not inlined, so that other futexes do not pay for its stack frame.
    #[inline(never)]
    fn touches(word: Word) -> bool {
        if futex::call() == Some(futex::__NR_futex_waitv) {
            wait_in_vector(word, syscall::arguments());
            return true;
        }
        let Some((command, a)) = as_futex_call() else {
            wake_all(word);
            return false;
        };
        let value = a[2] as u32;
        let has_bitset = !matches!(command, futex::FUTEX_WAIT | futex::FUTEX_WAKE);
        let bitset = if has_bitset { a[5] as u32 } else { ANY };
        match command {
            futex::FUTEX_WAIT | futex::FUTEX_WAIT_BITSET => {
                waiters::wait(word, a[0], value, bitset, 0);
                return true;
            }
            futex::FUTEX_WAKE | futex::FUTEX_WAKE_BITSET => {
                finish_with(move |done| Ok(wake(word, value, bitset, done)));
            }
            futex::FUTEX_REQUEUE | futex::FUTEX_CMP_REQUEUE => {
                finish_with(move |done| requeue(a, command == futex::FUTEX_CMP_REQUEUE, done));
            }
            futex::FUTEX_WAKE_OP => {
                finish_with(move |done| wake_op(a, true, done));
            }
            _ => wake_all(word),
        }
        false
    }

    /// The kernel does not tell the result of the comparison. So it gets an operation that changes nothing, and the real one follows.
    fn operates(code: u32) -> Option<u32> {
        let a = syscall::arguments();
        let is_taken_over = futex::call() == Some(futex::__NR_futex)
            && a[1] as u32 & futex::FUTEX_PRIVATE_FLAG == 0
            && code == a[5] as u32
            && comparison(code).is_some()
            && words(a, vma::try_lock_current()?).map(|w| w.segment != 0) == [true; 2]
            && finish_with(move |done| wake_op(a, false, done));
        is_taken_over.then_some((futex::FUTEX_OP_ADD << 28) | (code & COMPARISON_BITS))
    }
}
