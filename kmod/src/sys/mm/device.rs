// SPDX-License-Identifier: GPL-2.0-only

//! The control device, through which stubs become guests, and through which a developer reads the state of the module.

use crate::sys::c;
use crate::sys::fs::file::{status, Table};
use crate::sys::prelude::*;
use kernel::sync::SetOnce;
use kernel::types::Opaque;

const BECOME: u32 = 0xb501;
const STATE_BYTES: usize = 256 * 1024;

/// What the device does.
pub struct Control {
    /// Handles `ioctl(BECOME)` of a stub, which waits for the image with this token from now on.
    pub become_guest: fn(u64) -> Result,
    /// Describes the state of the module in this buffer, and returns the length of the text.
    pub describe: fn(&mut [u8]) -> usize,
}

static CONTROL: SetOnce<Control> = SetOnce::new();

extern "C" fn ioctl(_file: *mut c::file, command: u32, token: usize) -> isize {
    let result = match CONTROL.as_ref().filter(|_| command == BECOME) {
        None => Err(ENOTTY),
        // SAFETY: No requirements.
        Some(_) if !unsafe { c::capable(c::CAP_SYS_ADMIN as c_int) } => Err(EPERM),
        Some(control) => (control.become_guest)(token as u64),
    };
    status(result) as isize
}

/// # Safety
/// `at` is valid.
unsafe extern "C" fn read(_file: *mut c::file, to: *mut u8, room: usize, at: *mut i64) -> isize {
    let Ok(mut text) = KVVec::<u8>::of_zeros(STATE_BYTES) else {
        return ENOMEM.to_errno() as isize;
    };
    let len = CONTROL.as_ref().map_or(0, |c| (c.describe)(&mut text));
    text.truncate(len);
    // SAFETY: The kernel passes a valid position, and the copy checks the user address.
    unsafe { c::simple_read_from_buffer(to.cast(), room, at, text.as_ptr().cast(), text.len()) }
}

static OPERATIONS: Table<c::file_operations> = Table(c::file_operations {
    owner: &raw mut c::__this_module,
    read: Some(read),
    unlocked_ioctl: Some(ioctl),
    // SAFETY: All operations may be null.
    ..unsafe { core::mem::zeroed() }
});

/// The device, which exists until this is dropped.
pub struct Device(KBox<Opaque<c::miscdevice>>);

// SAFETY: Any task may remove it.
unsafe impl Send for Device {}
// SAFETY: It has no methods.
unsafe impl Sync for Device {}

impl Device {
    /// Creates it.
    ///
    /// # Errors
    /// Those of its registration.
    pub fn new(control: Control) -> Result<Self> {
        CONTROL.populate(control);
        let device = c::miscdevice {
            minor: c::MISC_DYNAMIC_MINOR as c_int,
            name: c"ssi".as_char_ptr(),
            fops: &OPERATIONS.0,
            mode: 0o600,
            ..Default::default()
        };
        let device = KBox::new(Opaque::new(device), GFP_KERNEL)?;
        // SAFETY: It stays at its address until it is removed.
        kernel::error::to_result(unsafe { c::misc_register(device.get()) })?;
        Ok(Self(device))
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        // SAFETY: It is registered.
        unsafe { c::misc_deregister(self.0.get()) }
    }
}
