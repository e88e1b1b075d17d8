// SPDX-License-Identifier: GPL-2.0-only

//! Safe wrappers of the kernel's C interfaces. Only this part of the module uses `unsafe`, the kernel's bindings and
//! the functions of its own C.

mod c;
mod compat;
pub mod fs;
pub mod ipc;
pub mod lz4;
pub mod mm;
mod modules;
pub mod net;
pub mod nr;
pub mod numbers;
pub mod prelude;
pub mod probe;
pub mod spare;
pub mod sync;
pub mod task;
mod zeros;
