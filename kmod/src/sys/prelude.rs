// SPDX-License-Identifier: GPL-2.0-only

//! The kernel's prelude, [`KVVec`], [`Length`] and [`Zeros`]. A name listed here hides the kernel's own.

pub use crate::sys::numbers::Length;
pub use crate::sys::spare::KVVec;
pub use crate::sys::zeros::Zeros;
pub use kernel::prelude::*;
