// SPDX-License-Identifier: MIT OR Apache-2.0

//! The *anchor*: what systemd runs in place of a service's main process that has arrived from another node.
//!
//! systemd learns how a process has ended only if that is its child. So the anchor passes signals on, and ends as the real process
//! does. It has only the rights of the service.

use std::ffi::CStr;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;
use std::{fs, io};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::SigSet;
use nix::sys::signalfd::{SfdFlags, SignalFd};
use sd_notify::NotifyState;

use super::fate::{ENDS, Fate, State};
use super::proc;
use crate::sys::die_of;

const NAME: &CStr = c"ssi-anchor";

/// The path of the program that a process runs, also after an upgrade.
fn program(pid: u32) -> Option<String> {
    let path = fs::read_link(proc::directory(pid).join("exe")).ok()?;
    Some(path.to_str()?.trim_end_matches(" (deleted)").to_owned())
}

/// The settings of a unit that call [`run`]. systemd opens the input, because the unit may hide that file.
pub(super) fn settings(main: u32, to_all: u32) -> Option<String> {
    let (path, name) = (program(std::process::id())?, NAME.to_str().ok()?);
    let input = match Path::new(ENDS).exists() {
        true => format!("file:{ENDS}"),
        false => "null".to_owned(),
    };
    Some(format!(
        "StandardInput={input}\nExecStart=@{path} {name} --anchor {main} {to_all}\n"
    ))
}

/// The process for which `pid` stands, if that is an anchor.
pub fn main_of(pid: u32) -> Option<u32> {
    if proc::comm(pid).as_bytes() != NAME.to_bytes() || program(pid) != program(std::process::id())
    {
        return None;
    }
    let words = fs::read_to_string(proc::directory(pid).join("cmdline")).ok()?;
    words.split('\0').nth(2)?.parse().ok()
}

/// Stands for the process `main` while that is in the same cgroup. Otherwise it only waits to be stopped, so that a move causes no
/// restart. systemd sends the signal `to_all` to each process itself.
///
/// # Errors
/// When the process does not exist, or the unit forbids a system call.
pub fn run(main: u32, to_all: u32) -> io::Result<ExitCode> {
    prctl::set_name(NAME)?;
    prctl::set_dumpable(false)?;
    SigSet::all().thread_block()?;
    let signals = SignalFd::with_flags(&SigSet::all(), SfdFlags::SFD_NONBLOCK)?;
    let ends = io::stdin().as_fd().try_clone_to_owned()?;
    let main = Fate::through(Some(ends.into()), main)?;
    // A filter of the unit must strike before the service depends on this process.
    main.signal(0);
    let manager = std::os::unix::process::parent_id();
    sd_notify::notify(&[NotifyState::Ready])?;
    loop {
        let signal = signals.read_signal()?;
        let State {
            status,
            shares_cgroup,
        } = main.state()?;
        match (shares_cgroup, status, signal) {
            (true, Some(status), _) => return Ok(end_with(status)),
            (true, None, Some(s)) if (s.ssi_pid, s.ssi_signo) != (manager, to_all) => {
                main.signal(s.ssi_signo);
            }
            (false, _, Some(s)) if s.ssi_pid == manager => return Ok(ExitCode::SUCCESS),
            _ => {}
        }
        let mut awaited = vec![PollFd::new(signals.as_fd(), PollFlags::POLLIN)];
        awaited.extend(
            status
                .is_none()
                .then(|| PollFd::new(main.as_fd(), PollFlags::empty())),
        );
        poll(&mut awaited, PollTimeout::NONE)?;
    }
}

fn end_with(status: i32) -> ExitCode {
    if libc::WIFSIGNALED(status) {
        die_of(libc::WTERMSIG(status));
        return ExitCode::FAILURE;
    }
    u8::try_from(libc::WEXITSTATUS(status)).map_or(ExitCode::FAILURE, ExitCode::from)
}
