// SPDX-License-Identifier: MIT OR Apache-2.0

//! What holds for each process of a family: the root, a child that has moved with it, and a child that was born on the host.

mod rights;
mod signals;
mod unfinished;

use crate::suite::Test;

/// The tests.
pub fn tests() -> Vec<Test> {
    let parts = [rights::tests(), signals::tests(), unfinished::tests()];
    parts.into_iter().flatten().collect()
}
