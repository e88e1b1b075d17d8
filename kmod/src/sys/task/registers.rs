// SPDX-License-Identifier: GPL-2.0-only

//! The caller's registers, and the areas in its memory that the kernel uses.

use super::process::clock_offsets;
use crate::image::{
    set_xstate_features, xstate_features, xstate_parts, ThreadState, KEY_RIGHTS, XSTATE_HEAD_BYTES,
};
use crate::sys::c;
use crate::sys::prelude::*;
use crate::sys::task::machine::xcr0;
use kernel::error::to_result;

/// Offset and size of the registers of a feature in a signal frame, for [`crate::image::xstate_parts`].
fn place(feature: u32) -> (usize, usize) {
    let (mut offset, mut size) = (0, 0);
    // SAFETY: Both are filled.
    unsafe { c::ssi_xstate_place(feature, &mut offset, &mut size) };
    (offset as usize, size as usize)
}

/// Converts extended registers from the layout of a signal frame to that of an image, for a machine that saves the
/// registers `there`.
pub(in crate::sys) fn xstate_for_image(frame: &[u8], there: u64) -> Result<KVec<u8>> {
    let features = xstate_features(frame) & !(KEY_RIGHTS & !there);
    let mut x = KVec::new();
    x.extend_from_slice(frame.get(..XSTATE_HEAD_BYTES).ok_or(ENODEV)?, GFP_KERNEL)?;
    set_xstate_features(&mut x, features);
    for (from, _) in xstate_parts(features, place) {
        x.extend_from_slice(frame.get(from).ok_or(ENODEV)?, GFP_KERNEL)?;
    }
    Ok(x)
}

/// Converts extended registers from the layout of an image to that of a signal frame, which ends with the last registers
/// that contain anything. From a frame that is longer than the thread's own, the kernel would restore only the x87 and
/// SSE registers.
///
/// # Errors
/// `EOPNOTSUPP` when this kernel does not save some of these registers; `EBADMSG`; `ENOMEM`.
pub fn xstate_for_frame(image: &[u8]) -> Result<KVec<u8>> {
    let features = xstate_features(image);
    if features & !xcr0() != 0 {
        return Err(EOPNOTSUPP);
    }
    let mut x = KVec::new();
    let mut end = XSTATE_HEAD_BYTES;
    x.extend_from_slice(image.get(..XSTATE_HEAD_BYTES).ok_or(EBADMSG)?, GFP_KERNEL)?;
    for (to, from) in xstate_parts(features, place) {
        end = from.end;
        let part = image.get(from).ok_or(EBADMSG)?;
        x.pad_to(to.end)?;
        x.get_mut(to).ok_or(EBADMSG)?.copy_from_slice(part);
    }
    if end != image.len() {
        return Err(EBADMSG);
    }
    Ok(x)
}

/// The caller's registers, signal masks and pointers to user memory.
pub fn thread_state() -> Result<ThreadState> {
    let mut t = ThreadState::default();
    // SAFETY: The caller is a user task.
    to_result(unsafe { c::ssi_thread_get(&mut t) })?;
    (t.restart_kind, t.restart) = super::restart::restart();
    t.shift_restart(clock_offsets());
    Ok(t)
}

/// Sets the registers with which the caller leaves the kernel. Bits that ptrace forbids are masked.
pub fn set_regs(r: &[u64; 27]) {
    // SAFETY: 27 numbers; flags and segments are forced to what user mode may have.
    unsafe { c::ssi_regs_set(r.as_ptr()) }
}

/// The registers of a puppet when it stops: ip, sp, ax, di, si.
#[derive(Clone, Copy, Default, Debug)]
#[allow(missing_docs)]
pub struct PuppetRegs {
    pub ip: u64,
    pub sp: u64,
    pub ax: u64,
    pub di: u64,
    pub si: u64,
}

/// The caller's registers as a puppet.
pub fn puppet_regs() -> PuppetRegs {
    let mut r = PuppetRegs::default();
    // SAFETY: There are five numbers.
    unsafe { c::ssi_puppet_regs(&mut r.ip, &mut r.sp, &mut r.ax, &mut r.di, &mut r.si) };
    r
}

/// Has the caller continue at a park page.
pub fn puppet_park(ip: u64, sp: u64) {
    // SAFETY: This changes only user-mode registers.
    unsafe { c::ssi_puppet_park(ip, sp) }
}

/// Has the caller continue at a `syscall` instruction, with a call in its registers.
pub fn puppet_call(ip: u64, sp: u64, nr: u64, args: &[u64; 6]) {
    // SAFETY: There are six numbers; this changes only user-mode registers.
    unsafe { c::ssi_puppet_call(ip, sp, nr, args.as_ptr()) }
}

/// Drops the caller's registrations in user memory (futexes, signal stack, rseq), because the memory lives on
/// elsewhere.
pub fn forget_user_memory() {
    // SAFETY: Only the caller's own fields.
    unsafe { c::ssi_forget_user_memory() }
}

/// Sets the caller's rseq area to that of `t`.
pub fn set_rseq(t: &ThreadState) {
    // SAFETY: Only the caller's own fields; the kernel checks the address at each use.
    unsafe { c::ssi_rseq_set(t) }
}

/// Drops only the caller's rseq area, until [`set_rseq`].
pub fn suspend_rseq() {
    // SAFETY: Only the caller's own fields.
    unsafe { c::ssi_rseq_forget() }
}
