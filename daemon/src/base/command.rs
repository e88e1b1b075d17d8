// SPDX-License-Identifier: MIT OR Apache-2.0

//! Runs other programs.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::process::Stdio;

/// Longest output that is read.
const MAX_BYTES: u64 = 4 << 20;

/// Runs a program with timeout(1), which gets these arguments, and returns what it prints. Its exit status remains unknown: the
/// daemon reaps all its children in one place.
///
/// # Errors
/// When the program cannot be started, or its output cannot be read.
pub fn output(arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> io::Result<Vec<u8>> {
    output_up_to(MAX_BYTES, arguments)
}

/// Like [`output`], with another limit for what is read.
///
/// # Errors
/// The same.
pub fn output_up_to(
    max_bytes: u64,
    arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
) -> io::Result<Vec<u8>> {
    let child = crate::base::oom::exposed("timeout")
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let mut text = Vec::new();
    if let Some(out) = child.stdout {
        out.take(max_bytes).read_to_end(&mut text)?;
    }
    Ok(text)
}
