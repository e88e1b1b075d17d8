// SPDX-License-Identifier: MIT OR Apache-2.0

//! Reads the counters of `/proc` and of cgroups. Everything here blocks.

use std::fs;
use std::path::PathBuf;

/// The number after `name` in a text with a name and a number in each line.
pub(crate) fn number(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        words.next().filter(|first| *first == name)?;
        words.next()?.parse().ok()
    })
}

/// The text of a file of the kernel; empty if it cannot be read.
pub(in crate::migration) fn read(path: impl Into<PathBuf>) -> String {
    String::from_utf8_lossy(&fs::read(path.into()).unwrap_or_default()).into_owned()
}
