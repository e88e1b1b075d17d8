// SPDX-License-Identifier: GPL-2.0-only

//! The functions, types and constants of the kernel and of the module's C. kmod/bindings/generate makes those that `sys` names.

#![allow(
    clippy::all,
    clippy::undocumented_unsafe_blocks,
    dead_code,
    improper_ctypes,
    missing_docs,
    non_camel_case_types,
    non_snake_case,
    non_upper_case_globals,
    unreachable_pub,
    unsafe_op_in_unsafe_fn
)]

pub use kernel::bindings::*;
use kernel::ffi;

/// The types that a function `ssi_rs_*` may take where its prototype has `C`.
trait Argument<C> {}
impl<T> Argument<T> for T {}
impl<T> Argument<*const T> for &T {}
impl<T> Argument<*const T> for Option<&T> {}
impl<T> Argument<*mut T> for &mut T {}

include!(env!("SSI_BINDINGS"));
