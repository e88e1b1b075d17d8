// SPDX-License-Identifier: GPL-2.0-only

//! The table of the functions that handle calls from the module's C side.
//!
//! `sys` is the lowest layer, and knows nothing of the others. So it passes these calls to the functions in
//! [`Handlers`], which the root of the module fills in.

use crate::sys::prelude::*;

/// The functions that handle calls from the C side.
pub struct Handlers {}

unsafe extern "Rust" {
    /// The table, which ssi_main.rs defines with this type.
    safe static SSI_HANDLERS: Handlers;
}

/// The table of handlers.
pub(super) fn handlers() -> &'static Handlers {
    &SSI_HANDLERS
}
