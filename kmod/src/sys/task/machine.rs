// SPDX-License-Identifier: GPL-2.0-only

//! What a program can find out about this machine.

use crate::image::Machine;
use crate::sys::c;
use crate::sys::sync::work::linux_series;
use kernel::sync::SetOnce;

/// This machine, once it was read. That takes dozens of CPUID instructions, and each one stops a virtual machine.
static MACHINE: SetOnce<Machine> = SetOnce::new();

/// What a program can find out about this machine. Does not sleep.
pub fn machine() -> Machine {
    if let Some(known) = MACHINE.as_ref() {
        return *known;
    }
    let cpuid = |leaf, subleaf| {
        let mut r = [0; 4];
        // SAFETY: There are four registers.
        unsafe { c::ssi_cpuid(leaf, subleaf, r.as_mut_ptr()) };
        r
    };
    let machine = Machine::read(linux_series(), xcr0(), cpuid);
    MACHINE.populate(machine);
    machine
}

/// The registers that this kernel saves for programs.
pub fn xcr0() -> u64 {
    // SAFETY: No preconditions.
    unsafe { c::ssi_xcr0() }
}
