// SPDX-License-Identifier: GPL-2.0-only

//! The name of this machine.

use crate::sys::c;

/// Size of each field of uname(2).
pub const NAME_BYTES: usize = 65;

/// The name, padded with zeros to whole words.
pub fn of_machine() -> [u8; NAME_BYTES.next_multiple_of(8)] {
    let mut name = [0; NAME_BYTES.next_multiple_of(8)];
    // SAFETY: It has room for the longest name.
    unsafe { c::ssi_host_name(name.as_mut_ptr()) };
    name
}

/// Whether the caller has a UTS namespace of its own.
pub fn is_private() -> bool {
    // SAFETY: No preconditions.
    unsafe { c::ssi_has_private_host_name() }
}
