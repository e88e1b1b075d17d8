// SPDX-License-Identifier: MIT OR Apache-2.0

//! The file systems that a process sees, from `/proc/PID/mountinfo`.

use std::fs;

pub use unum_api::mounts::{Mounted, parse, unescaped};

/// The file systems that a process sees, in the order in which they were mounted. There are none if it has ended.
pub fn of(pid: u32) -> Vec<Mounted> {
    parse(&fs::read(super::proc::living(pid).join("mountinfo")).unwrap_or_default())
}
