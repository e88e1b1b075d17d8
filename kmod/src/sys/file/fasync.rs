// SPDX-License-Identifier: GPL-2.0-only

//! The signals of a proxy file that has the flag `O_ASYNC`.

use core::sync::atomic::AtomicUsize;

#[allow(improper_ctypes, reason = "an atomic has the layout of its number")]
unsafe extern "C" {
    fn ssi_fasync_is_on(a: *const Fasync) -> bool;
    fn ssi_fasync_send(a: *const Fasync, events: u32);
}

/// Who gets the signals of a file: struct ssi_fasync. Only the C side reads and changes it.
#[repr(C)]
#[derive(Default)]
pub struct Fasync {
    _pointers: [AtomicUsize; 2],
}
const _: () = assert!(size_of::<Fasync>() == 16);

impl Fasync {
    /// Whether the file has `O_ASYNC`.
    pub fn is_on(&self) -> bool {
        // SAFETY: The pointers are null, or the C side has set them. It clears them before their objects go.
        unsafe { ssi_fasync_is_on(self) }
    }

    /// Tells the owner of the file about these events of poll(2), if the file has `O_ASYNC`.
    pub fn send(&self, events: u32) {
        // SAFETY: As in `is_on`.
        unsafe { ssi_fasync_send(self, events) }
    }
}
