// SPDX-License-Identifier: GPL-2.0-only

//! Module parameters, read where they are used.

use crate::module_parameters;
use crate::proto::id::OWN_NUMBERS;
use crate::proto::pages::MAX_ASKED;
use crate::proto::wire::{Versions, SPOKEN};

/// Maximum number of pages that one page fault requests.
pub fn prefetch() -> u32 {
    module_parameters::prefetch
        .value()
        .clamp(1, MAX_ASKED as u32)
}

/// Whether the source of a migration sends pages before they are requested.
pub fn push() -> bool {
    module_parameters::push.value() != 0
}

/// Whether pushed pages may be compressed.
pub fn compress() -> bool {
    module_parameters::compress.value() != 0
}

/// Number of TLS records in one direction after which the module asks ssid for a new socket of the link. AES-GCM allows
/// about 2^24.5 records.
const RENEW_RECORDS: u64 = 1 << 23;

/// Number of TLS records after which a socket should be replaced. After twice as many it is no longer used. Only builds
/// with `SSI_BENCH` can set another number.
pub fn renew_records() -> u64 {
    #[cfg(SSI_BENCH)]
    if let told @ 1.. = crate::sys::net::renew_records() {
        return told.into();
    }
    RENEW_RECORDS
}

/// Number of PIDs in use at which this node creates no task any more. Only builds with `SSI_BENCH` can set another number.
pub fn most_numbers() -> u32 {
    #[cfg(SSI_BENCH)]
    if let told @ 1.. = crate::sys::probe::pids::most_numbers() {
        return told;
    }
    OWN_NUMBERS
}

/// The versions of the protocol between modules that this module speaks. A build for tests can also speak the next one.
pub fn spoken() -> Versions {
    #[cfg(SSI_BENCH)]
    if crate::sys::net::speaks_next() {
        return Versions {
            newest: SPOKEN.newest + 1,
            ..SPOKEN
        };
    }
    SPOKEN
}

/// Whether this build was told to behave as if there were no memory when a task ends, and when a fact is reported for the
/// first time. Only builds with `SSI_BENCH` can be told so.
pub fn finds_no_memory() -> bool {
    #[cfg(SSI_BENCH)]
    return crate::sys::task::finds_no_memory();
    #[cfg(not(SSI_BENCH))]
    false
}

/// Parts of a process that a migration carries. A build for tests can be told to drop them.
#[derive(Clone, Copy)]
pub enum Carried {
    /// The extended register state.
    Xstate = 1,
    /// The signal mask.
    Mask = 2,
    /// The offsets of open files.
    Offset = 4,
    /// The vdso of the new kernel. Without it the program keeps its old vdso, as it does where the two differ.
    Vdso = 8,
}

/// Whether this build was told to drop `what`. Only builds with `SSI_BENCH` can be told so.
pub fn drops(_what: Carried) -> bool {
    #[cfg(SSI_BENCH)]
    return crate::sys::task::broken() & _what as u32 != 0;
    #[cfg(not(SSI_BENCH))]
    false
}
