// SPDX-License-Identifier: GPL-2.0-only

//! Replaces the credentials of an open file. The kernel uses them without a reference, so the old ones must outlive the file.

use crate::sys::c;
use crate::sys::fs::file::Held;
use crate::sys::prelude::*;
use crate::sys::sync::table::table;
use core::sync::atomic::{AtomicI64, AtomicPtr, Ordering};
use kernel::sync::Arc;

table! {
    /// By the address of the new credentials.
    replaced: Replaced
}

/// References to the new and the old credentials of a file.
pub struct Replaced {
    new: usize,
    old: AtomicPtr<c::cred>,
}

impl Replaced {
    fn is_closed(&self) -> bool {
        // SAFETY: The credentials are referenced, and their counter is atomic.
        let usage =
            unsafe { AtomicI64::from_ptr((&raw mut (*(self.new as *mut c::cred)).usage).cast()) };
        usage.load(Ordering::Acquire) == 1
    }
}

impl Drop for Replaced {
    fn drop(&mut self) {
        // SAFETY: Both references are ours. If the file outlives the module, its old credentials stay for good.
        unsafe {
            if self.is_closed() {
                c::put_cred(*self.old.get_mut());
            }
            c::put_cred(self.new as *const c::cred);
        }
    }
}

/// Keeps the old credentials while the module is loaded.
pub struct Openers(());

impl Openers {
    /// Starts without any.
    pub fn start() -> Self {
        replaced::init();
        Self(())
    }

    /// Frees those whose files are closed.
    pub fn prune() {
        for (key, entry) in replaced::all().filter(|(_, entry)| entry.is_closed()) {
            replaced::remove_exact(key, &entry);
        }
    }
}

impl Drop for Openers {
    fn drop(&mut self) {
        replaced::keys().for_each(|key| drop(replaced::remove(key)));
    }
}

/// # Safety
/// The caller hands over the only reference to `new`.
pub(super) unsafe fn replace(file: &Held, new: *mut c::cred) -> Result {
    let entry = Replaced {
        new: new as usize,
        old: AtomicPtr::default(),
    };
    let entry = Arc::new(entry, GFP_KERNEL)?;
    // SAFETY: The file is referenced. It gets the second reference to `new`, and the entry gets its old one.
    unsafe {
        c::get_cred(new);
        replaced::insert(new as u64, entry.clone()).inspect_err(|_| c::put_cred(new))?;
        let place = AtomicPtr::<c::cred>::from_ptr((&raw mut (*file.raw()).f_cred).cast());
        entry
            .old
            .store(place.swap(new, Ordering::AcqRel), Ordering::Release);
    }
    Ok(())
}
