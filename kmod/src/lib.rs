// SPDX-License-Identifier: GPL-2.0-only OR MIT

//! The part of the module that does not need the kernel: formats, numbers and decisions, without `unsafe`. User space
//! and tests on the host link it as a library. In the kernel module, `ssi_main.rs` is the root of the same files.

#![cfg_attr(not(test), no_std)]
#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod dsm;
mod formats;
pub mod image;
pub mod linux;
pub mod procfs;
pub mod proto;
