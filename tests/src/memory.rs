// SPDX-License-Identifier: MIT OR Apache-2.0

//! The memory and the mapped files of programs that move.

pub(crate) mod copies;
pub(crate) mod following;
pub(crate) mod missing;
pub mod pressure;
