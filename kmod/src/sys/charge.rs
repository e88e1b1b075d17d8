// SPDX-License-Identifier: GPL-2.0-only

//! Memory that the module's own threads allocate for a program, and that counts towards its cgroup.

use super::filling::Filling;
use super::mm::{DataPage, Memory};
use super::segment::Payer;
use crate::sys::prelude::*;
use core::ptr::NonNull;
use kernel::bindings::{mm_struct, page};

#[allow(
    improper_ctypes,
    reason = "only pointers to them cross, and their layout is bindgen's"
)]
unsafe extern "C" {
    fn ssi_payer_of(mm: *mut mm_struct) -> *mut c_void;
    fn ssi_payer_of_filling(f: *mut c_void) -> *mut c_void;
    fn ssi_payer_swap(payer: *mut c_void) -> *mut c_void;
    fn ssi_payer_limit(payer: *mut c_void) -> u64;
    safe fn ssi_page_charged() -> *mut page;
}

impl Payer {
    /// The one that pays for the memory of a process.
    pub fn of(memory: &Memory) -> Self {
        // SAFETY: The memory is referenced.
        Self(unsafe { ssi_payer_of(memory.raw()) })
    }

    /// The one that pays for a file whose pages follow.
    pub fn of_filling(file: &Filling) -> Self {
        // SAFETY: The file is referenced.
        Self(unsafe { ssi_payer_of_filling(file.0.as_ptr()) })
    }

    /// The lowest limit that it or a cgroup above it has.
    pub fn limit_pages(&self) -> u64 {
        // SAFETY: The cgroup is referenced.
        unsafe { ssi_payer_limit(self.0) }
    }

    /// Runs `f`, and pays in place of the caller.
    pub fn pay_for<T>(&self, f: impl FnOnce() -> T) -> T {
        // SAFETY: The cgroup is referenced until it is replaced again.
        let before = unsafe { ssi_payer_swap(self.0) };
        let result = f();
        // SAFETY: Whoever has set that one still has it.
        unsafe { ssi_payer_swap(before) };
        result
    }

    /// Like [`DataPage::new`]. The page counts even beyond the limit, so this waits for no cgroup. It does not count while the machine
    /// is short of memory.
    ///
    /// # Errors
    /// `ENOMEM`.
    pub fn page(&self, old: Option<DataPage>, data: &[u8]) -> Result<DataPage> {
        let charged = || NonNull::new(ssi_page_charged()).map(DataPage);
        DataPage::new(old.or_else(|| self.pay_for(charged)), data)
    }
}
