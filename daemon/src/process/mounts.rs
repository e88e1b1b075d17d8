// SPDX-License-Identifier: MIT OR Apache-2.0

//! The file systems that a process sees, from `/proc/PID/mountinfo`.

use std::fs;

pub use unum_api::mounts::{Mounted, parse, unescaped};

/// The file systems that a process sees, in the order in which they were mounted. There are none if it has ended.
pub fn of(pid: u32) -> Vec<Mounted> {
    match fs::read(super::proc::living(pid).join("mountinfo")) {
        // `hidepid` hides process 1 from a thread that acts for a user.
        Err(_) if pid == 1 => unum_api::mounts::own().unwrap_or_default(),
        table => parse(&table.unwrap_or_default()),
    }
}
