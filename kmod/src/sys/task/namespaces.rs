// SPDX-License-Identifier: GPL-2.0-only

//! A user namespace with one ID, and the namespaces that it owns.

use super::TaskRef;
use crate::image::Namespaces;
use crate::sys::c;
use crate::sys::prelude::*;

impl TaskRef {
    /// Its namespaces, if they are not all those of the machine.
    ///
    /// # Errors
    /// What cannot be described.
    pub fn namespaces(&self) -> Result<Namespaces, &'static [u8]> {
        let mut n = Namespaces::default();
        // SAFETY: The task is referenced.
        match unsafe { c::ssi_namespaces_get(self.as_ptr(), &mut n) } {
            0 => Ok(n),
            1 => {
                Err(b"a user namespace that is nested, has settings, or does not map just its user")
            }
            3 => Err(b"an IPC namespace with objects or settings"),
            _ => Err(b"a namespace that cannot be created again"),
        }
    }
}

/// How many processes live in the user namespace with this key, or below it.
pub fn users(key: u32) -> usize {
    // SAFETY: No preconditions.
    unsafe { c::ssi_namespaces_users(key) as usize }
}

/// Completes the namespaces that a stub has entered, and sets its capabilities in them. It must not act for anybody else.
///
/// # Errors
/// `EPERM` outside of a user namespace; `ENOMEM`.
pub fn complete(n: &Namespaces) -> Result {
    // SAFETY: The caller is a user task.
    kernel::error::to_result(unsafe { c::ssi_namespaces_set(n) })
}
