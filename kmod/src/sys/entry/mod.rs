// SPDX-License-Identifier: GPL-2.0-only

//! The functions that the module's C side calls by name. Most call those in [`super::handlers`]. Functions that the kernel gets
//! as pointers stand where they are registered: see `pids.rs`, `calls.rs` and `work.rs`.

use super::handlers::handlers;
use crate::sys::prelude::*;

fn errno(r: Result) -> c_int {
    r.map_or_else(|e| e.to_errno(), |()| 0)
}
