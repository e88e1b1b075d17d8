// SPDX-License-Identifier: MIT OR Apache-2.0

//! Questions to the person at the terminal.

use std::io::{self, IsTerminal, Write};

use rustix::process::getpgrp;
use rustix::termios::tcgetpgrp;

use crate::fail::Fail;

/// Whether somebody would see a question, and could answer it. A job in the background would stop at it.
pub(crate) fn is_attended() -> bool {
    io::stderr().is_terminal() && tcgetpgrp(io::stdin()) == Ok(getpgrp())
}

/// Whether the answer is yes. Without a terminal it is no.
pub(crate) fn is_confirmed(question: &str) -> Result<bool, Fail> {
    let mut answer = String::new();
    if io::stdin().is_terminal() {
        let _ = io::stderr().write_all(format!("{question} [y/N] ").as_bytes());
        let read = io::stdin().read_line(&mut answer);
        read.map_err(|e| Fail::other(&e))?;
    }
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}
