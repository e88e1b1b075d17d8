// SPDX-License-Identifier: GPL-2.0-only

//! Probes on the kernel's tracepoints.

use crate::sys::c;
use crate::sys::prelude::*;
use core::ptr::{self, NonNull};
use kernel::error::to_result;

/// A function that runs at a tracepoint until this is dropped.
///
/// It may still be running on another processor after the drop: [`synchronize`] waits for that.
pub struct Probe {
    tracepoint: NonNull<c::tracepoint>,
    function: *mut c_void,
    data: *mut c_void,
}

// SAFETY: Tracepoints are registered and unregistered under a lock of their own.
unsafe impl Send for Probe {}
// SAFETY: `&self` offers nothing.
unsafe impl Sync for Probe {}

impl Probe {
    /// Has `function` run at the tracepoint `name`, with `data` as its first argument.
    ///
    /// # Safety
    /// `function` must be an `extern "C"` function of the module that takes `data` and then the
    /// arguments of this tracepoint. What `data` points to must live until [`synchronize`] has
    /// returned after the drop.
    ///
    /// # Errors
    /// `ENOENT` when this kernel has no such tracepoint; `ENOMEM`, `EEXIST`.
    pub unsafe fn register(name: &CStr, function: *const (), data: *mut c_void) -> Result<Self> {
        let tracepoint = find(name).ok_or(ENOENT)?;
        let function = function.cast_mut().cast::<c_void>();
        // SAFETY: The tracepoint belongs to the kernel itself, so it stays. The caller guarantees the rest.
        to_result(unsafe { c::tracepoint_probe_register(tracepoint.as_ptr(), function, data) })?;
        Ok(Self {
            tracepoint,
            function,
            data,
        })
    }

    /// Like [`Probe::register`], without data.
    ///
    /// # Safety
    /// The requirements of [`Probe::register`]; the first argument of `function` is null.
    ///
    /// # Errors
    /// The errors of [`Probe::register`].
    pub unsafe fn on(name: &CStr, function: *const ()) -> Result<Self> {
        // SAFETY: The caller guarantees this.
        unsafe { Self::register(name, function, ptr::null_mut()) }
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        // SAFETY: It was registered with the same three values.
        unsafe {
            c::tracepoint_probe_unregister(self.tracepoint.as_ptr(), self.function, self.data);
        }
    }
}

/// Waits until no processor runs a probe that was dropped before. The module must call this before it is unloaded, and
/// before it frees anything that probes use.
pub fn synchronize() {
    // SAFETY: No preconditions.
    unsafe { c::tracepoint_synchronize_unregister() }
}

/// Most tracepoints are not exported, so they must be searched for.
fn find(name: &CStr) -> Option<NonNull<c::tracepoint>> {
    type Search<'a> = (&'a CStr, *mut c::tracepoint);
    /// # Safety
    /// Only the kernel calls this.
    unsafe extern "C" fn look(tracepoint: *mut c::tracepoint, search: *mut c_void) {
        // SAFETY: The kernel passes a tracepoint, and the argument from below.
        unsafe {
            let (name, found) = &mut *search.cast::<Search<'_>>();
            if CStr::from_char_ptr((*tracepoint).name) == *name {
                *found = tracepoint;
            }
        }
    }
    let mut search: Search<'_> = (name, ptr::null_mut());
    // SAFETY: The search lives until this returns.
    unsafe { c::for_each_kernel_tracepoint(Some(look), (&raw mut search).cast()) };
    NonNull::new(search.1)
}

/// Calls [`synchronize`] when it is dropped. It is the field behind the probes.
pub(in crate::sys) struct Grace;

impl Drop for Grace {
    fn drop(&mut self) {
        synchronize();
    }
}
