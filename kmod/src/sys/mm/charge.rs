// SPDX-License-Identifier: GPL-2.0-only

//! Memory that the module's own threads allocate for a program, and that counts towards its cgroup.

use super::filling::Filling;
use super::segment::Payer;
use crate::sys::c;
use crate::sys::mm::{DataPage, Memory};
use crate::sys::prelude::*;
use core::ptr::NonNull;

impl Payer {
    /// The one that pays for the memory of a process.
    pub fn of(memory: &Memory) -> Self {
        // SAFETY: The memory is referenced.
        Self(unsafe { c::ssi_payer_of(memory.raw()) })
    }

    /// The one that pays for a file whose pages follow.
    pub fn of_filling(file: &Filling) -> Self {
        // SAFETY: The file is referenced.
        Self(unsafe { c::ssi_payer_of_filling(file.0.as_ptr()) })
    }

    /// The lowest limit that it or a cgroup above it has.
    pub fn limit_pages(&self) -> u64 {
        // SAFETY: The cgroup is referenced.
        unsafe { c::ssi_payer_limit(self.0) }
    }

    /// Runs `f`, and pays in place of the caller.
    pub fn pay_for<T>(&self, f: impl FnOnce() -> T) -> T {
        // SAFETY: The cgroup is referenced until it is replaced again.
        let before = unsafe { c::ssi_payer_swap(self.0) };
        let result = f();
        // SAFETY: Whoever has set that one still has it.
        unsafe { c::ssi_payer_swap(before) };
        result
    }

    /// Like [`DataPage::new`]. The page counts even beyond the limit, so this waits for no cgroup. It does not count while the machine
    /// is short of memory.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn page(&self, old: Option<DataPage>, data: &[u8]) -> Result<DataPage> {
        // SAFETY: No requirements.
        let charged = || NonNull::new(unsafe { c::ssi_page_charged() }).map(DataPage);
        DataPage::new(old.or_else(|| self.pay_for(charged)), data)
    }
}
