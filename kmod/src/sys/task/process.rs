// SPDX-License-Identifier: GPL-2.0-only

//! The state that the threads of a process share. All functions are about the caller's process.

use crate::image::{Shift, Usage};
use crate::sys::c;
use crate::sys::prelude::*;
use kernel::error::to_result;

/// How far the caller's clocks are ahead of this kernel's own.
pub fn clock_offsets() -> Shift {
    let mut s = Shift::default();
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_clock_offsets(&mut s.monotonic_ns, &mut s.boottime_ns) };
    s
}

/// When the caller's process was started, on its own boot-time clock, ns.
pub fn started_ns() -> u64 {
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_started_get() }
}

/// Sets when the caller's process was started, on its own boot-time clock, ns.
pub fn set_started_ns(ns: u64) {
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_started_set(ns) }
}

/// The resources that the caller's process has used so far.
pub fn usage() -> Usage {
    let mut u = Usage::default();
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_usage_get(&mut u) };
    u
}

/// Raises the used resources of the caller's process to at least `u`.
pub fn raise_usage(u: Usage) {
    let u = u.bounded();
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_usage_raise(&u) };
}

/// Like [`raise_usage`], for a process that goes on: its clock of processor time goes on, too, and so does its limit.
/// So do the clocks of `threads`, which are thread IDs with their [`crate::image::ThreadState::used_ns`].
pub fn continue_usage(u: Usage, threads: &[(u32, [u64; 3])]) {
    let u = u.bounded();
    // Together the threads get no more than the process, so no sum overflows.
    let mut left = [u.utime_ns, u.stime_ns, u.runtime_ns];
    for &(tid, mut used_ns) in threads {
        for (used, rest) in used_ns.iter_mut().zip(&mut left) {
            *used = (*used).min(*rest);
            *rest = rest.saturating_sub(*used);
        }
        // SAFETY: The caller is a user task, and there are three numbers.
        unsafe { c::ssi_thread_time_raise(tid, used_ns.as_ptr()) };
    }
    raise_usage(u);
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_processor_time_count() };
}

/// Reports a core dump to the parent of the caller, which a signal is ending.
pub fn say_core_dumped() {
    // SAFETY: The caller is a user task.
    unsafe { c::ssi_say_core_dumped() }
}

/// Sets the caller's resource limits.
pub fn set_rlimits(r: &[[u64; 2]; 16]) {
    // SAFETY: There are 16 pairs.
    unsafe { c::ssi_rlimits_set(r.as_ptr()) }
}

/// Sets one of the caller's resource limits: soft and hard.
pub fn set_rlimit(which: u32, [soft, hard]: [u64; 2]) {
    // SAFETY: An invalid number of a limit changes nothing.
    unsafe { c::ssi_rlimit_set(which, soft, hard) }
}

/// Sets the caller's OOM score adjustment.
pub fn set_oom_score_adj(adj: i32) {
    // SAFETY: No preconditions.
    unsafe { c::ssi_oom_score_adj_set(adj) }
}

/// Path of the caller's working directory.
pub fn cwd() -> Result<KVec<u8>> {
    let mut buf = KVec::of_zeros(4096)?;
    // SAFETY: The buffer has that many bytes.
    let n = unsafe { c::ssi_cwd(buf.as_mut_ptr(), 4096) };
    if n < 0 {
        return Err(Error::from_errno(n));
    }
    buf.truncate(n as usize);
    Ok(buf)
}

/// Makes `path` the caller's working directory. The caller needs no permission to search the directory itself.
///
/// # Errors
/// `EACCES`, `ENOENT`, `ENOTDIR`, `ENOMEM`.
pub fn set_cwd(path: &[u8], follows_links: bool) -> Result {
    let mut name = KVec::with_capacity(path.len().saturating_add(1), GFP_KERNEL)?;
    name.extend_from_slice(path, GFP_KERNEL)?;
    name.push(0, GFP_KERNEL)?;
    // SAFETY: It ends in a zero; the caller is a user task.
    to_result(unsafe { c::ssi_cwd_set(name.as_ptr(), follows_links) })
}
