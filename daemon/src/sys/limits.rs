// SPDX-License-Identifier: MIT OR Apache-2.0

//! Makes disk quotas and reserved blocks hold for a thread of this daemon.

use std::io;

use super::check;

const VERSION_3: u32 = 0x2008_0522;
const CAP_SYS_RESOURCE: u32 = 24;

/// Calls capget(2) or capset(2) for this thread. The effective capabilities come first in `sets`.
fn exchange(call: libc::c_long, sets: &mut [u32; 6]) -> io::Result<()> {
    let mut header = [VERSION_3, 0];
    // SAFETY: both arrays have the sizes that this version of the calls uses.
    check(unsafe { libc::syscall(call, header.as_mut_ptr(), sets.as_mut_ptr()) }).map(drop)
}

/// Calls `f` on this thread without `CAP_SYS_RESOURCE`, which setfsuid(2) leaves in force.
///
/// # Errors
/// Errors of the system calls.
pub fn within_quotas<R>(f: impl FnOnce() -> R) -> io::Result<R> {
    let mut before = [0; 6];
    exchange(libc::SYS_capget, &mut before)?;
    let mut fewer = before;
    fewer[0] &= !(1 << CAP_SYS_RESOURCE);
    exchange(libc::SYS_capset, &mut fewer)?;
    let done = f();
    exchange(libc::SYS_capset, &mut before).map(|()| done)
}
