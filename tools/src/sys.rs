// SPDX-License-Identifier: MIT OR Apache-2.0

//! Hands a command the descriptors and signal state with which this program was started. Rust's runtime changes them before `main`:
//! it ignores SIGPIPE, and opens `/dev/null` in place of a closed standard stream.
#![allow(unsafe_code)]

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::OnceLock;
use std::{mem, ptr};

use nix::libc;

/// The signals whose actions this program changes.
const SIGNALS: [i32; 2] = [libc::SIGPIPE, libc::SIGCHLD];

#[derive(Clone, Copy)]
struct Start {
    is_ignored: [bool; 2],
    is_closed: [bool; 3],
    has_sigchld: bool,
}

static START: OnceLock<Start> = OnceLock::new();

#[used]
#[unsafe(link_section = ".init_array")]
static BEFORE_RUNTIME: extern "C" fn() = note_start;

extern "C" fn note_start() {
    // SAFETY: Zeros are valid for these structures, and the calls only fill them.
    START.get_or_init(|| unsafe {
        let (mut action, mut pending): (libc::sigaction, _) = mem::zeroed();
        libc::sigpending(&raw mut pending);
        Start {
            is_ignored: SIGNALS.map(|signal| {
                libc::sigaction(signal, ptr::null(), &raw mut action) == 0
                    && action.sa_sigaction == libc::SIG_IGN
            }),
            is_closed: [0, 1, 2].map(|fd| libc::fcntl(fd, libc::F_GETFD) < 0),
            has_sigchld: libc::sigismember(&raw const pending, libc::SIGCHLD) == 1,
        }
    });
}

/// Takes the blocked SIGCHLD that a helper has left, unless an inherited child has something to report.
fn discard_sigchld() {
    // SAFETY: Zeros are valid for these structures, which outlive the calls.
    unsafe {
        let (mut info, mut set, now): (libc::siginfo_t, _, libc::timespec) = mem::zeroed();
        let any = libc::WEXITED | libc::WSTOPPED | libc::WNOHANG | libc::WNOWAIT;
        libc::sigaddset(&raw mut set, libc::SIGCHLD);
        if libc::sigtimedwait(&raw const set, ptr::null_mut(), &raw const now) == libc::SIGCHLD
            && libc::waitid(libc::P_ALL, 0, &raw mut info, any) == 0
            && info.si_pid() != 0
        {
            libc::kill(libc::getpid(), libc::SIGCHLD);
        }
    }
}

/// Has the command start with that state.
pub(crate) fn as_started(command: &mut Command) -> &mut Command {
    let Some(&start) = START.get() else {
        return command;
    };
    // SAFETY: The closure only makes system calls. The streams that it closes belong to no object.
    unsafe {
        command.pre_exec(move || {
            for (signal, _) in SIGNALS.into_iter().zip(start.is_ignored).filter(|s| s.1) {
                libc::signal(signal, libc::SIG_IGN);
            }
            for (fd, _) in (0..).zip(start.is_closed).filter(|fd| fd.1) {
                libc::close(fd);
            }
            if !start.has_sigchld {
                discard_sigchld();
            }
            Ok(())
        })
    }
}
