// SPDX-License-Identifier: MIT OR Apache-2.0

//! The registers of the processor, and mappings of files.

use std::arch::asm;
use std::arch::x86_64::{__cpuid_count, _xgetbv};
use std::fs::File;
use std::io;
use std::mem::offset_of;
use std::ops::Range;
use std::sync::atomic::{AtomicU32, AtomicU64};

use nix::libc;
use rustix::mm::{MapFlags, ProtFlags, mmap};

pub(crate) const PAGE_BYTES: usize = 4096;
/// The state components of XSAVE that [`hold`] loads: x87, SSE, AVX, AVX-512, PKRU and APX. Any bits are valid in them.
const LOADED: u64 = 0b111 | 0b111 << 5 | 1 << PKRU | 1 << 19;
const PKRU: u32 = 9;
const AMX_TILES: u64 = 18;
const ARCH_GET_XCOMP_PERM: libc::c_long = 0x1022;
const ARCH_REQ_XCOMP_PERM: libc::c_long = 0x1023;

/// Registers in the standard layout of XSAVE, whose start is that of FXSAVE.
#[repr(C, align(64))]
pub(crate) struct Area(pub(crate) [u8; 4 * PAGE_BYTES]);

#[repr(C)]
struct Frame {
    saved: Area,
    load: Area,
    found: Area,
    components: u32,
    sleeps: u32,
}

/// The bits of the state components that [`hold`] loads on this machine; none without XSAVE.
pub(crate) fn components() -> u32 {
    if !is_x86_feature_detected!("xsave") {
        return 0;
    }
    // SAFETY: The processor has XSAVE, and the kernel has enabled it.
    u32::try_from(unsafe { _xgetbv(0) } & LOADED).unwrap_or_default()
}

/// Where a state component from 2 on is in an [`Area`].
pub(crate) fn place(component: u32) -> Range<usize> {
    let found = __cpuid_count(0xd, component);
    found.ebx as usize..found.ebx as usize + found.eax as usize
}

/// Fills all registers with a pattern, adds 1 to `loaded`, and spins or sleeps until the futex `ended` is not 0. Returns what is
/// in the extended and in six general registers then.
pub(crate) fn hold(
    seed: u8,
    sleeps: bool,
    loaded: &AtomicU32,
    ended: &AtomicU32,
) -> (Area, [u64; 6]) {
    let empty = || Area([0; _]);
    let mut frame = Frame {
        saved: empty(),
        load: empty(),
        found: empty(),
        components: components(),
        sleeps: sleeps.into(),
    };
    let has = |component: &u32| frame.components >> component & 1 != 0;
    let load = &mut frame.load.0;
    for range in (2..32).filter(has).map(place).chain(Some(32..416)) {
        for at in range {
            load[at] = seed ^ u8::try_from(at % 251).unwrap_or_default();
        }
    }
    // Both units round to zero, with all exceptions masked. All x87 registers are in use.
    load[..5].copy_from_slice(&[0x7f, 0x0f, 0, 0, 0xff]);
    load[24..26].copy_from_slice(&[0x80, 0x7f]);
    load[512..516].copy_from_slice(&frame.components.to_le_bytes());
    if has(&PKRU) {
        // All memory has key 0.
        load[place(PKRU).start] &= !3;
    }
    let mut general = [1, 2, 3, 4, 5, 6].map(|n| u64::from_le_bytes([seed ^ n; 8]));
    // SAFETY: The areas are aligned, and the loop above has shown that each component fits. The header and the control words of
    // `load` are valid. The block restores the extended registers and rbx, and declares the other ones that it changes.
    unsafe {
        asm!(
            "push rbx",
            "mov rbx, rdi",
            "mov eax, [rbx + {components}]", "xor edx, edx", "test eax, eax", "jz 2f",
            "xsave64 [rbx + {saved}]", "xrstor64 [rbx + {load}]", "jmp 3f",
            "2:", "fxsave64 [rbx + {saved}]", "fxrstor64 [rbx + {load}]",
            "3:", "lock inc dword ptr [rsi]", "mov rdi, rcx",
            "4:", "cmp dword ptr [rdi], 0", "jne 5f", "cmp dword ptr [rbx + {sleeps}], 0", "je 4b",
            "mov eax, {futex}", "mov esi, {wait}", "xor edx, edx", "xor r10d, r10d", "syscall", "jmp 4b",
            "5:", "mov eax, [rbx + {components}]", "xor edx, edx", "test eax, eax", "jz 6f",
            "xsave64 [rbx + {found}]", "xrstor64 [rbx + {saved}]", "jmp 7f",
            "6:", "fxsave64 [rbx + {found}]", "fxrstor64 [rbx + {saved}]",
            "7:", "pop rbx",
            saved = const offset_of!(Frame, saved),
            load = const offset_of!(Frame, load),
            found = const offset_of!(Frame, found),
            components = const offset_of!(Frame, components),
            sleeps = const offset_of!(Frame, sleeps),
            futex = const libc::SYS_futex,
            wait = const libc::FUTEX_WAIT | libc::FUTEX_PRIVATE_FLAG,
            inout("rdi") &raw mut frame => _,
            inout("rsi") loaded.as_ptr() => _,
            inout("rcx") ended.as_ptr() => _,
            inout("r8") general[0], inout("r9") general[1], inout("r12") general[2],
            inout("r13") general[3], inout("r14") general[4], inout("r15") general[5],
            out("rax") _, out("rdx") _, out("r10") _, out("r11") _,
        );
    }
    (frame.found, general)
}

/// Asks for the right to use AMX, which fails without that.
pub(crate) fn request_amx() {
    // SAFETY: The call takes no pointer.
    unsafe { libc::syscall(libc::SYS_arch_prctl, ARCH_REQ_XCOMP_PERM, AMX_TILES) };
}

pub(crate) fn may_use_amx() -> bool {
    let mut permitted = 0_u64;
    // SAFETY: The kernel writes eight bytes.
    unsafe {
        libc::syscall(
            libc::SYS_arch_prctl,
            ARCH_GET_XCOMP_PERM,
            &raw mut permitted,
        )
    };
    permitted >> AMX_TILES & 1 != 0
}

/// Makes a file one page long, maps it for good, and returns its first word.
pub(crate) fn map(file: &File, flags: MapFlags) -> io::Result<&'static AtomicU64> {
    file.set_len(PAGE_BYTES as u64)?;
    let rights = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: The kernel chooses an aligned, free address, and nothing unmaps it. An atomic may change behind the program's back.
    unsafe {
        let page = mmap(std::ptr::null_mut(), PAGE_BYTES, rights, flags, file, 0)?;
        Ok(AtomicU64::from_ptr(page.cast()))
    }
}
