// SPDX-License-Identifier: GPL-2.0-only

//! Other modules, on which this one does not depend.

use crate::sys::c;
use crate::sys::prelude::*;
use core::ptr::NonNull;
use kernel::error::to_result;
use kernel::types::Opaque;

/// An exported symbol, whose module stays loaded until this is dropped. That does not sleep.
pub(super) struct Symbol<T> {
    name: &'static CStr,
    pub(super) address: T,
}

impl<T> Symbol<T> {
    /// `None` unless its module is loaded.
    ///
    /// # Safety
    /// `T` is a raw pointer, or the type of that function.
    pub(super) unsafe fn get(name: &'static CStr) -> Option<Self> {
        // SAFETY: The name ends with a zero, and the caller vouches for the type.
        let address = unsafe {
            core::mem::transmute_copy(&NonNull::new(c::__symbol_get(name.as_char_ptr()))?)
        };
        Some(Self { name, address })
    }
}

impl<T> Drop for Symbol<T> {
    fn drop(&mut self) {
        // SAFETY: The reference is ours.
        unsafe { c::__symbol_put(self.name.as_char_ptr()) }
    }
}

#[repr(C)]
struct Notifier {
    block: Opaque<c::notifier_block>,
    event: (&'static [u8], u32),
    handler: fn(),
}

/// Until this is dropped, a function runs whenever a module enters a state.
pub(super) struct Watch(KBox<Notifier>);

// SAFETY: Any task may unregister it.
unsafe impl Send for Watch {}
// SAFETY: `&self` offers nothing.
unsafe impl Sync for Watch {}

/// # Safety
/// Only as the notifier of modules that a [`Watch`] has registered.
unsafe extern "C" fn changes(
    block: *mut c::notifier_block,
    state: c_ulong,
    module: *mut c_void,
) -> c_int {
    // SAFETY: The block is the first field of a `Notifier`. This chain passes a module, whose name ends with a zero.
    let (this, name) = unsafe {
        (
            &*block.cast::<Notifier>(),
            CStr::from_char_ptr((*module.cast::<c::module>()).name.as_ptr()),
        )
    };
    if this.event == (name.to_bytes(), state as u32) {
        (this.handler)();
    }
    c::NOTIFY_DONE as c_int
}

impl Watch {
    /// `handler` may sleep. It runs before the kernel takes a module that goes out of its probes.
    pub(super) fn new(module: &'static [u8], state: u32, handler: fn()) -> Result<Self> {
        let block = Opaque::new(c::notifier_block {
            notifier_call: Some(changes),
            priority: 1,
            ..Default::default()
        });
        let event = (module, state);
        let new = KBox::new(
            Notifier {
                block,
                event,
                handler,
            },
            GFP_KERNEL,
        )?;
        // SAFETY: The block stays in its place until it is unregistered.
        to_result(unsafe { c::register_module_notifier(new.block.get()) })?;
        Ok(Self(new))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        // SAFETY: It is registered. This waits for the handler.
        unsafe { c::unregister_module_notifier(self.0.block.get()) };
    }
}
