// SPDX-License-Identifier: MIT OR Apache-2.0

//! What holds for each process of a family: the root, a child that has moved with it, and a child that was born on the host.

pub mod attack;
mod boundary;
pub(crate) mod children;
mod cost;
mod ends;
pub mod exec;
pub mod family;
mod group;
mod history;
pub mod host_name;
mod landlock;
mod member;
pub mod program;
mod relations;
mod seccomp;
pub mod signal;
pub mod sleep;
pub mod state;
pub mod status;
pub(crate) mod threads;
mod unfinished;

use std::time::Duration;

use anyhow::Result;

use crate::harness::proc::Proc;
use crate::harness::suite::Test;

/// The tests.
pub fn tests() -> Vec<Test> {
    let parts = [
        boundary::tests(),
        cost::tests(),
        ends::tests(),
        history::tests(),
        relations::tests(),
        member::tests(),
        landlock::tests(),
        seccomp::tests(),
        group::tests(),
        unfinished::tests(),
    ];
    parts.into_iter().flatten().collect()
}

/// Waits for a line with this word and a number.
fn number_after(proc: &Proc<'_>, word: &str) -> Result<u32> {
    let line = proc.wait_line(word, Duration::from_secs(60))?;
    Ok(line.trim_start_matches(word).trim().parse()?)
}
