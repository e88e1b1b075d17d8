// SPDX-License-Identifier: GPL-2.0-only

//! Calls from the file system of segments. shim/segment.h declares them. The C side passes valid pointers, which the
//! references in these signatures stand for.

use super::errno;
use crate::dsm::futex::FutexOrder;
use crate::dsm::wire::{Attributes, Change, Listed, Name, Op};
use crate::sys::handlers::handlers;
use crate::sys::mm::segment::{Mounted, Need, OpenSegment, SegmentHandlers};
use crate::sys::prelude::*;
use kernel::sync::Arc;
use zerocopy::IntoBytes;

/// What an open file has.
type Open = Arc<dyn OpenSegment>;

fn segments() -> &'static SegmentHandlers {
    &handlers().segments
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_segment_mount() -> c_int {
    // SAFETY: The C side has set the superblock up, and calls the next function before it frees it.
    errno(unsafe { Mounted::new() }.and_then(segments().mount))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_segment_unmount() {
    (segments().unmount)();
    Mounted::wait_for_all();
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_segment_lookup(name: &Name, found: &mut Attributes) -> c_int {
    errno((segments().lookup)(name).map(|attributes| *found = attributes))
}

/// # Safety
/// `to` has room for `count` entries.
#[no_mangle]
pub(crate) unsafe extern "C" fn ssi_rs_segment_list(
    after: &Name,
    to: *mut Listed,
    count: &mut u32,
) -> c_int {
    errno((segments().list)(after, *count as usize).map(|all| {
        *count = (*count).min(all.len() as u32);
        // SAFETY: Both have that many.
        unsafe { to.copy_from_nonoverlapping(all.as_ptr(), *count as usize) }
    }))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_segment_create(
    name: Option<&Name>,
    attributes: &mut Attributes,
) -> c_int {
    errno((segments().create)(name, *attributes).map(|created| *attributes = created))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_segment_rename(
    id: u64,
    from: Option<&Name>,
    to: Option<&Name>,
    replaced: u64,
    is_directory: bool,
) -> c_int {
    errno((segments().rename)(id, from, to, replaced, is_directory))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_segment_change(
    id: u64,
    change: &Change,
    offset: &mut u64,
) -> c_int {
    errno((segments().change)(id, change).map(|reserved| *offset = reserved))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_segment_refresh(id: u64) -> c_int {
    errno((segments().refresh)(id))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_segment_copies(id: u64, copies: &mut u16) -> c_int {
    errno((segments().copies)(id).map(|found| *copies = found))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_segment_next_unnamed(after: u64, found: &mut Attributes) -> c_int {
    errno((segments().next_unnamed)(after).map(|attributes| *found = attributes))
}

/// Without room, only says how much is needed.
///
/// # Safety
/// `to` has room for `bytes`.
#[no_mangle]
pub(crate) unsafe extern "C" fn ssi_rs_segment_figures(
    id: u64,
    to: *mut c_void,
    bytes: &mut usize,
) -> c_int {
    errno((segments().figures)(id).and_then(|figures| {
        let all = figures.as_slice().as_bytes();
        match core::mem::replace(bytes, all.len()) {
            0 => {}
            room if room < all.len() => return Err(ERANGE),
            // SAFETY: The caller guarantees the room.
            _ => unsafe { to.copy_from_nonoverlapping(all.as_ptr().cast(), all.len()) },
        }
        Ok(())
    }))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_segment_ask_all(id: u64, op: u32, sum: &mut u64) -> c_int {
    let op = Op::from_u32(op).ok_or(EINVAL);
    let asked = op.and_then(|op| (segments().ask_all)(id, op));
    errno(asked.map(|answer| *sum = answer))
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_segment_open(id: u64, to: &mut *mut c_void) -> c_int {
    errno((segments().open)(id).and_then(|open| {
        *to = KBox::into_raw(KBox::new(open, GFP_KERNEL)?).cast();
        Ok(())
    }))
}

/// # Safety
/// `open` is from [`ssi_rs_segment_open`], and is not used again.
#[no_mangle]
pub(crate) unsafe extern "C" fn ssi_rs_segment_close(open: *mut c_void) {
    // SAFETY: The caller guarantees this.
    drop(unsafe { KBox::<Open>::from_raw(open.cast()) });
}

/// # Safety
/// `open` is from [`ssi_rs_segment_open`].
#[no_mangle]
pub(crate) unsafe extern "C" fn ssi_rs_segment_try(
    open: *mut c_void,
    page: u64,
    need: u32,
) -> c_int {
    // SAFETY: The caller guarantees this.
    errno(unsafe { &*open.cast::<Open>() }.try_page(page, Need(need)))
}

/// # Safety
/// `open` is from [`ssi_rs_segment_open`].
#[no_mangle]
pub(crate) unsafe extern "C" fn ssi_rs_segment_wait(
    open: *mut c_void,
    page: u64,
    need: u32,
) -> c_int {
    // SAFETY: The caller guarantees this.
    errno(unsafe { &*open.cast::<Open>() }.wait(page, Need(need)))
}

/// # Safety
/// `open` is from [`ssi_rs_segment_open`].
#[no_mangle]
pub(crate) unsafe extern "C" fn ssi_rs_segment_read_ahead(open: *mut c_void, page: u64, need: u32) {
    // SAFETY: The caller guarantees this.
    unsafe { &*open.cast::<Open>() }.read_ahead(page, Need(need));
}

/// # Safety
/// `open` is from [`ssi_rs_segment_open`].
#[no_mangle]
pub(crate) unsafe extern "C" fn ssi_rs_segment_sync(open: *mut c_void) -> c_int {
    // SAFETY: The caller guarantees this.
    errno(unsafe { &*open.cast::<Open>() }.sync())
}

/// # Safety
/// `open` is from [`ssi_rs_segment_open`].
#[no_mangle]
pub(crate) unsafe extern "C" fn ssi_rs_segment_begin_append(
    open: *mut c_void,
    reserves: &mut bool,
) -> c_int {
    // SAFETY: The caller guarantees this.
    errno(
        unsafe { &*open.cast::<Open>() }
            .begin_append()
            .map(|must| *reserves = must),
    )
}

/// # Safety
/// `open` is from [`ssi_rs_segment_open`].
#[no_mangle]
pub(crate) unsafe extern "C" fn ssi_rs_segment_end_append(open: *mut c_void) {
    // SAFETY: The caller guarantees this.
    unsafe { &*open.cast::<Open>() }.end_append();
}

/// # Safety
/// `open` is from [`ssi_rs_segment_open`].
#[no_mangle]
pub(crate) unsafe extern "C" fn ssi_rs_segment_seek(
    open: *mut c_void,
    page: u64,
    is_hole: bool,
) -> u64 {
    // SAFETY: The caller guarantees this.
    unsafe { &*open.cast::<Open>() }.seek(page, is_hole)
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_segment_futex(order: &FutexOrder, done: u32) -> u32 {
    (segments().carry_out)(order, done)
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_segment_wake_others(id: u64, offset: u64) {
    (segments().wake_others)(id, offset);
}

/// Called in a probe, which must not sleep.
#[no_mangle]
pub(crate) extern "C" fn ssi_rs_segment_wake_missed() {
    (segments().wake_missed)();
}
