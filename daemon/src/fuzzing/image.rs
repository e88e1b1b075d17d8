// SPDX-License-Identifier: MIT OR Apache-2.0

//! The files of a stored program.

/// Reads the bytes as each of them.
///
/// # Panics
/// If they do harm.
pub fn run(data: &[u8]) {
    crate::checkpoint::fuzzing::run(data);
}
