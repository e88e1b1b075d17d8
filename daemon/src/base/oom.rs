// SPDX-License-Identifier: MIT OR Apache-2.0

//! Keeps the OOM killer and page reclaim away from this daemon: without it, the node is declared dead and all its guests are killed.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

/// The kernel kills ordinary programs first, but can still kill a daemon that has taken all memory itself.
const PROTECTED: &str = "-900";
const OWN: &str = "/proc/self/oom_score_adj";

static IS_PROTECTED: AtomicBool = AtomicBool::new(false);

/// Protects this process, unless the administrator has given it a score.
///
/// # Errors
/// Without `CAP_SYS_RESOURCE`.
pub fn protect() -> io::Result<()> {
    if fs::read_to_string(OWN)?.trim() == "0" {
        fs::write(OWN, PROTECTED)?;
    }
    IS_PROTECTED.store(true, Ordering::Relaxed);
    Ok(())
}

/// Keeps the code that this process has run in memory. Before the kernel kills a program that fills the memory, it drops the pages
/// of executables again and again, and a daemon that waits for them sends no heartbeats.
///
/// # Errors
/// Without `CAP_IPC_LOCK`.
pub fn keep_code() -> io::Result<()> {
    crate::sys::lock_used_pages()
}

/// A command that runs `program` without the protection. For a program that forks, [`expose`] might come too late.
pub fn exposed(program: &str) -> Command {
    if !IS_PROTECTED.load(Ordering::Relaxed) {
        return Command::new(program);
    }
    let mut command = Command::new("choom");
    command.args(["-n", "0", "--", program]);
    command
}

/// Takes the inherited protection from a new child. That also resets the lowest score which it may ask for without privileges.
///
/// # Errors
/// When the child exists and keeps its score.
pub fn expose(child: u32) -> io::Result<()> {
    if !IS_PROTECTED.load(Ordering::Relaxed) {
        return Ok(());
    }
    match fs::write(format!("/proc/{child}/oom_score_adj"), "0") {
        Err(e) if matches!(e.raw_os_error(), Some(libc::ENOENT | libc::ESRCH)) => Ok(()),
        written => written,
    }
}
