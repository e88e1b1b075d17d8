// SPDX-License-Identifier: GPL-2.0-only

//! The table of the functions that handle calls from the module's C side.
//!
//! `sys` is the lowest layer, and knows nothing of the others. So it passes these calls to the functions in
//! [`Handlers`], which the root of the module fills in.

use super::task::view::Place;
use crate::proto::view::{Hiding, Record};
use crate::sys::prelude::*;

/// The functions that handle calls from the C side.
pub struct Handlers {
    /// What the mounts of ssi_proc.ko show.
    pub view: ViewHandlers,
}

/// What the mounts of ssi_proc.ko show. `show` and `show_machine` print to their last argument. Like `refresh`, they
/// may sleep; the others must not.
#[allow(missing_docs, reason = "each is a function of the same name in `view`")]
pub struct ViewHandlers {
    pub refresh: fn(u32),
    pub place: fn(u32) -> Place,
    pub next: fn(u32) -> Option<u32>,
    pub next_thread: fn(u32, u32) -> Option<u32>,
    pub with_record: fn(u32, u32, &mut dyn FnMut(&Record, Hiding)) -> Option<()>,
    /// Whether the user ID of a process belongs to somebody else here than at its home.
    pub is_strangers: fn(u32, u32) -> bool,
    pub show: fn(u32, u32, u32, &mut dyn FnMut(&[u8])) -> Result,
    pub show_machine: fn(u32, &mut dyn FnMut(&[u8])) -> Result,
}

unsafe extern "Rust" {
    /// The table, which ssi_main.rs defines with this type.
    safe static SSI_HANDLERS: Handlers;
}

/// The table of handlers.
pub(super) fn handlers() -> &'static Handlers {
    &SSI_HANDLERS
}
