// SPDX-License-Identifier: GPL-2.0-only

//! Terminals. What a process may do with one depends on its session and its process group, which are at home. So its
//! deputy carries out these operations.

use super::{answer_with, Ioctl, Kind, FIONREAD};
use crate::linux::{TCGETS2, TIOCGWINSZ};
use crate::process::processes;
use crate::proto::file::{FileKind, What, MAX_IOCTL_BYTES};
use crate::sys::fs::file::{self, Held};
use crate::sys::prelude::*;
use crate::sys::task;
use core::sync::atomic::Ordering::Relaxed;

/// A terminal returns no more in one read.
const MAX_READ_BYTES: usize = 4096;
const TCGETS: u32 = 0x5401;
const TIOCGPGRP: u32 = 0x540f;
const TIOCSPGRP: u32 = 0x5410;
const TIOCGSID: u32 = 0x5429;

pub(super) struct Terminal;

impl Kind for Terminal {
    fn number(&self) -> FileKind {
        FileKind::Tty
    }

    fn has_job_control(&self) -> bool {
        true
    }

    fn has_ioctl(&self, _cmd: u32) -> bool {
        true
    }

    fn is_personal(&self, what: What, cmd: u32) -> bool {
        match what {
            What::Read | What::Write => true,
            What::Ioctl => !matches!(cmd, TCGETS | TCGETS2 | TIOCGWINSZ),
            _ => false,
        }
    }

    fn max_read_bytes(&self) -> usize {
        MAX_READ_BYTES
    }

    fn ioctl(&self, file: &Held, call: &Ioctl<'_>, answer: &mut [u8]) -> Result<i64> {
        match call.cmd {
            TCGETS | TCGETS2 => return answer_with(answer, &file.termios()?),
            TIOCGWINSZ => return answer_with(answer, &file.winsize()?),
            FIONREAD if call.scratch.is_none() => {
                return answer_with(answer, &file.unread()?.to_le_bytes())
            }
            _ => {}
        }
        let Some(at) = call.scratch else {
            // The caller is no process of this node, so it has no terminal here, and no rights to the terminals of
            // others.
            return Err(match call.cmd {
                TIOCGPGRP | TIOCSPGRP | TIOCGSID => ENOTTY,
                _ => EPERM,
            });
        };
        if call.input.is_empty() && answer.is_empty() {
            return file.ioctl(call.cmd, call.arg);
        }
        let mut buf = [0u8; MAX_IOCTL_BYTES];
        let room = call.input.len().max(answer.len());
        let buf = buf.get_mut(..room).ok_or(EINVAL)?;
        if let Some(input) = buf.get_mut(..call.input.len()) {
            input.copy_from_slice(call.input);
        }
        task::user_write(at, buf)?;
        let result = file.ioctl(call.cmd, at);
        file::user_read(buf, at)?;
        if let Ok(group) = <&mut [u8; 4]>::try_from(&mut *buf) {
            track_foreground(call, result, group);
        }
        let result = result?;
        answer_with(answer, buf)?;
        Ok(result)
    }
}

/// A terminal cannot be given to a group that exists only on a host. A job that was meant to have it must not be stopped, though.
/// So it counts as the foreground when its host asks for it, with the group as the argument of `TIOCGPGRP`.
fn track_foreground(call: &Ioctl<'_>, result: Result<i64>, group: &mut [u8; 4]) {
    processes::peek(task::tgid().into(), |p| match (call.cmd, result) {
        (TIOCSPGRP, Ok(_)) => p.foreground.store(0, Relaxed),
        (TIOCSPGRP, Err(e)) if e == ESRCH || e == EPERM => {
            p.foreground.store(u32::from_ne_bytes(*group), Relaxed)
        }
        (TIOCGPGRP, Ok(_))
            if call.arg != 0 && call.arg == u64::from(p.foreground.load(Relaxed)) =>
        {
            *group = (call.arg as u32).to_ne_bytes();
        }
        _ => {}
    });
}
