// SPDX-License-Identifier: GPL-2.0-only

//! Calls from sys/mm/area.c about park pages, from shim/hook.c about faults in mappings whose pages are elsewhere, and from
//! sys/mm/device.c.

use crate::sys::c;
use crate::sys::handlers::handlers;
use crate::sys::mm::{Backing, Found};
use crate::sys::prelude::*;
use kernel::bindings;
use kernel::sync::Arc;

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_park() -> c_int {
    (handlers().park)() as c_int
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_become(token: u64) -> c_long {
    super::errno((handlers().become_guest)(token)) as c_long
}

/// # Safety
/// `to` has room for `size` bytes, which are initialised.
#[no_mangle]
pub(crate) unsafe extern "C" fn ssi_rs_describe(to: *mut u8, size: usize) -> usize {
    // SAFETY: The caller guarantees this, and uses the buffer for nothing else meanwhile.
    (handlers().describe)(unsafe { core::slice::from_raw_parts_mut(to, size) })
}

/// The object that provides the pages of a mapping.
///
/// # Safety
/// `backing` is the pointer that ssi_hook() got, and the mapping or the caller keeps it while the result lives.
unsafe fn borrow<'a>(backing: *mut c_void) -> &'a Arc<dyn Backing> {
    // SAFETY: The caller guarantees this.
    unsafe { &*backing.cast() }
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_backing_lookup(
    backing: *mut c_void,
    addr: u64,
    writes: c_int,
    page: *mut *mut bindings::page,
) -> c::found {
    // SAFETY: The shim passes what a mapping has, and keeps it during the call.
    match unsafe { borrow(backing) }.lookup(addr, writes != 0) {
        Found::Zero => c::FOUND_ZERO,
        Found::Data(p) => {
            // SAFETY: The shim provides room for the pointer, and takes over the reference.
            unsafe { *page = p.into_raw() };
            c::FOUND_DATA
        }
        Found::File => c::FOUND_FILE,
        Found::Absent => c::FOUND_ABSENT,
        Found::Rest => c::FOUND_REST,
        Found::Lost => c::FOUND_LOST,
    }
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_backing_fetch(
    backing: *mut c_void,
    addr: u64,
    end: u64,
    writes: c_int,
    interruptible: c_int,
) {
    // SAFETY: The shim passes what a mapping has, and keeps it during the call.
    unsafe { borrow(backing) }.fetch(addr, end, writes != 0, interruptible != 0);
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_backing_fetch_all(backing: *mut c_void) {
    // SAFETY: The shim passes what a file has, and keeps it during the call.
    unsafe { borrow(backing) }.fetch_all();
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_backing_forget(backing: *mut c_void, start: u64, end: u64) {
    // SAFETY: The shim passes what a mapping has, and keeps it during the call.
    unsafe { borrow(backing) }.forget(start, end);
}

#[no_mangle]
pub(crate) extern "C" fn ssi_rs_backing_free(backing: *mut c_void) {
    // SAFETY: The shim passes the box that ssi_hook() got, and does not use it again.
    drop(unsafe { KBox::<Arc<dyn Backing>>::from_raw(backing.cast()) });
}
