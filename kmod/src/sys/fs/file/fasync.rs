// SPDX-License-Identifier: GPL-2.0-only

//! The signals of a proxy file that has the flag `O_ASYNC`.

use crate::sys::c;
use kernel::types::Opaque;

/// Who gets the signals of a file: struct ssi_fasync. Only the C side reads and changes it.
pub struct Fasync(pub(in crate::sys) Opaque<c::ssi_fasync>);

// SAFETY: The C side uses RCU and the locks of the kernel.
unsafe impl Send for Fasync {}
// SAFETY: As above.
unsafe impl Sync for Fasync {}

impl Default for Fasync {
    fn default() -> Self {
        Self(Opaque::zeroed())
    }
}

impl Fasync {
    /// Whether the file has `O_ASYNC`.
    pub fn is_on(&self) -> bool {
        // SAFETY: The pointers are null, or the C side has set them. It clears them before their objects go.
        unsafe { c::ssi_fasync_is_on(self.0.get()) }
    }

    /// Tells the owner of the file about these events of poll(2), if the file has `O_ASYNC`.
    pub fn send(&self, events: u32) {
        // SAFETY: As in `is_on`.
        unsafe { c::ssi_fasync_send(self.0.get(), events) }
    }
}
