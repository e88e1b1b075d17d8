// SPDX-License-Identifier: MIT OR Apache-2.0

//! The stub: the program that a guest runs before it becomes the migrated process.
//!
//! ssid starts it with the process number of the guest. Descriptor 0 is the module's device, and the first argument is
//! the token of the migration. The stub hands itself over to the module and never returns from that call. If the module
//! rejects it, it exits with status 1. With the token 0, which no migration has, it is a keeper: it only has its process number,
//! and the thread IDs that follow the token after commas, until it is killed. It is linked to an address range that no other
//! program uses, and needs no libc, heap or relocation.

#![no_std]
#![no_main]

use core::arch::{asm, naked_asm};

const SYS_IOCTL: usize = 16;
const SYS_RT_SIGPROCMASK: usize = 14;
const SYS_PAUSE: usize = 34;
const SYS_PRCTL: usize = 157;
const PR_SET_NAME: usize = 15;
const PR_SET_THP_DISABLE: usize = 41;
const SYS_EXIT_GROUP: usize = 231;
const SYS_CLONE3: usize = 435;
/// Size of a signal mask, the fourth argument of rt_sigprocmask. For prctl, that argument must be 0.
const MASK_BYTES: usize = 8;
const BECOME: usize = decimal(env!("SSI_BECOME").as_ptr());

/// Parses the number at `text`. It ends at the first byte that is not a digit.
const fn decimal(mut text: *const u8) -> usize {
    let mut n: usize = 0;
    loop {
        // SAFETY: an argument ends with a zero, the constant with a dot: reading stops there.
        let c = unsafe { *text };
        if !c.is_ascii_digit() {
            return n;
        }
        n = n.wrapping_mul(10).wrapping_add((c - b'0') as usize);
        // SAFETY: the byte at `text` was a digit, so another follows it.
        text = unsafe { text.add(1) };
    }
}

fn syscall(number: usize, a: usize, b: usize, c: usize) -> usize {
    let d = match number {
        SYS_RT_SIGPROCMASK => MASK_BYTES,
        _ => 0,
    };
    let result;
    // SAFETY: rt_sigprocmask and prctl read the mask and the name of `keep`. The other calls touch no memory of this program.
    unsafe {
        asm!("syscall", inlateout("rax") number => result, in("rdi") a, in("rsi") b, in("rdx") c,
             in("r10") d, in("r8") 0, lateout("rcx") _, lateout("r11") _);
    }
    result
}

/// Starts a thread with this ID, if that is free. The thread does nothing.
fn reserve(tid: usize) {
    /// `CLONE_VM`, `CLONE_FS`, `CLONE_FILES`, `CLONE_SIGHAND` and `CLONE_THREAD`.
    const FLAGS: usize = 0x10f00;
    // `struct clone_args` up to `set_tid` and its length.
    let arguments = [FLAGS, 0, 0, 0, 0, 0, 0, 0, (&raw const tid) as usize, 1];
    // SAFETY: the call only reads its arguments. The new thread stays in the loop, where it touches no memory.
    unsafe {
        asm!("syscall", "test rax, rax", "jnz 3f", "2:", "mov eax, {pause}", "syscall", "jmp 2b", "3:",
             pause = const SYS_PAUSE, inlateout("rax") SYS_CLONE3 => _, in("rdi") &raw const arguments,
             in("rsi") size_of_val(&arguments), lateout("rcx") _, lateout("r11") _);
    }
}

/// Reserves the thread IDs in the argument `text`, and does nothing until it is killed. All other signals are blocked.
fn keep(mut text: *const u8) -> ! {
    const SIG_BLOCK: usize = 0;
    let all = u64::MAX;
    syscall(SYS_PRCTL, PR_SET_NAME, c"ssi-keeper".as_ptr() as usize, 0);
    syscall(SYS_RT_SIGPROCMASK, SIG_BLOCK, (&raw const all) as usize, 0);
    // SAFETY: an argument ends with a zero: reading stops there.
    while let c @ 1.. = unsafe { *text } {
        text = text.wrapping_add(1);
        if c == b',' {
            reserve(decimal(text));
        }
    }
    loop {
        syscall(SYS_PAUSE, 0, 0, 0);
    }
}

extern "C" fn main(stack: *const *const u8) -> ! {
    // SAFETY: the kernel puts the argument count, then the arguments, at the first stack pointer.
    let (count, token) = unsafe { (*stack.cast::<usize>(), *stack.add(2)) };
    // ssid disables huge pages for itself, and its children inherit that. The guest should have them again.
    syscall(SYS_PRCTL, PR_SET_THP_DISABLE, 0, 0);
    if count == 2 {
        match decimal(token) {
            0 => keep(token),
            token => syscall(SYS_IOCTL, 0, BECOME, token),
        };
    }
    loop {
        syscall(SYS_EXIT_GROUP, 1, 0, 0);
    }
}

/// The entry point of the program.
#[unsafe(naked)]
#[unsafe(no_mangle)]
extern "C" fn _start() -> ! {
    naked_asm!("mov rdi, rsp", "and rsp, -16", "call {main}", "ud2", main = sym main)
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    loop {
        syscall(SYS_EXIT_GROUP, 1, 0, 0);
    }
}
